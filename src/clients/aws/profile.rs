//! Selects the AWS profile of the job, the user's program, and reads its values from `~/.aws/credentials` and
//! `~/.aws/config`. It follows botocore, so that fencegate uses the same keys as the job.

use super::file::AwsFile;
use super::ini::{IniValues, nested};
use super::process::split_words;
use super::profile_error::ProfileError;
use crate::endpoint::variable;

/// The selected profile and its two files. The type has no `Debug`, because the files contain secrets.
pub(super) struct AwsProfile {
    /// The values of `AWS_PROFILE` and `AWS_DEFAULT_PROFILE`.
    pub(super) names: [Option<String>; 2],
    pub(super) credentials: AwsFile,
    pub(super) config: AwsFile,
}

impl AwsProfile {
    pub(super) fn of_job() -> AwsProfile {
        AwsProfile {
            names: ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"].map(variable),
            credentials: AwsFile::find("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
            config: AwsFile::find("AWS_CONFIG_FILE", "~/.aws/config"),
        }
    }

    pub(super) fn name(&self) -> &str {
        self.names.iter().flatten().next().map_or(DEFAULT, String::as_str)
    }

    /// Fails unless the AWS tools would select this same profile, and both files could be read completely.
    pub(super) fn check(&self) -> Result<(), ProfileError> {
        self.credentials.check()?;
        self.config.check()?;
        match &self.names {
            [Some(one), Some(other)] if one != other => Err(ProfileError::TwoNames),
            [None, None] => Ok(()),
            _ if self.in_credentials().or_else(|| self.in_config()).is_some() => Ok(()),
            _ => Err(ProfileError::NoProfile {
                name: self.name().to_owned(),
                credentials: self.credentials.path.clone(),
                config: self.config.path.clone(),
            }),
        }
    }

    /// Checks a profile that has no keys. Fails if the user has probably meant it to have some.
    pub(super) fn check_no_keys(&self) -> Result<(), ProfileError> {
        for file in [&self.credentials, &self.config] {
            file.check_exists()?;
            if let Some(section) = file.ini.first_with(ACCESS_KEY) {
                return Err(ProfileError::KeysElsewhere {
                    name: self.name().to_owned(),
                    path: file.path.clone(),
                    line: section.line,
                });
            }
        }
        Ok(())
    }

    /// The value of a key from either file. An empty value counts as missing.
    pub(super) fn get(&self, key: &str) -> Option<String> {
        let mut sections = [self.in_credentials(), self.in_config()].into_iter().flatten();
        sections
            .find_map(|mut values| values.remove(key))
            .filter(|value| !value.is_empty())
    }

    pub(super) fn in_credentials(&self) -> Option<IniValues> {
        self.credentials.ini.values(|heading| heading == self.name())
    }

    pub(super) fn in_config(&self) -> Option<IniValues> {
        let name = self.name();
        let fits =
            |heading: &str| heading == DEFAULT && name == DEFAULT || is_heading(heading, "profile", name);
        self.config.ini.values(fits)
    }

    /// The profile's sections under `[NAME]` or `[profile NAME]` in either file, as some other SDKs read them.
    pub(super) fn in_any_form(&self) -> impl Iterator<Item = IniValues> {
        let fits = |heading: &str| heading == self.name() || is_heading(heading, "profile", self.name());
        let files = [&self.credentials, &self.config].into_iter();
        files.filter_map(move |file| file.ini.values(fits))
    }

    /// The address of STS in the section that the key `services` names.
    pub(super) fn sts_url(&self) -> Option<String> {
        let name = self.get("services")?;
        let services = self
            .config
            .ini
            .values(|heading| is_heading(heading, "services", &name))?;
        nested(services.get("sts")?, "endpoint_url").map(str::to_owned)
    }
}

/// Whether a heading is `KIND NAME`. The name may stand in quotes.
fn is_heading(heading: &str, kind: &str, name: &str) -> bool {
    heading.starts_with(kind)
        && split_words(heading).is_some_and(|words| words.len() == 2 && words[1] == name)
}

pub(super) const ACCESS_KEY: &str = "aws_access_key_id";
pub(super) const SECRET_KEY: &str = "aws_secret_access_key";
const DEFAULT: &str = "default";
