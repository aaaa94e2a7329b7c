//! Finds the S3 keys of the job, the user's program, in the order of botocore: the variables, a web identity, the file
//! `credentials`, a `credential_process`, the file `config`, and the files of boto 2. No metadata service is queried.
//!
//! If botocore would get the keys from a source that isn't supported here, that is an error. With other keys or none,
//! the resulting gate would check the wrong login, or no login.

use std::time::SystemTime;

use aws_credential_types::Credentials;
use parking_lot::Mutex;

use super::file::AwsFile;
use super::ini::IniValues;
use super::process::{StderrMode, split_words};
use super::profile::{ACCESS_KEY, AwsProfile, SECRET_KEY};
use super::profile_error::ProfileError;
use super::source::{ATTEMPT_MAX, KeysError, RoleSource};
use super::web_identity::{StsUrl, WebIdentity};
use crate::endpoint::variable;

pub(super) struct JobAwsEnvironment {
    variable: fn(&str) -> Option<String>,
    profile: AwsProfile,
}

pub(super) enum FoundKeys {
    Fixed(Credentials),
    Role(RoleSource),
}

/// A cache of the last source, its keys, and when to fetch them again. One command signs many requests.
static CACHED_ROLE_KEYS: Mutex<Option<(RoleSource, Credentials, Option<SystemTime>)>> = Mutex::new(None);

impl JobAwsEnvironment {
    pub(super) fn of_process() -> JobAwsEnvironment {
        JobAwsEnvironment {
            variable,
            profile: AwsProfile::of_job(),
        }
    }

    /// Finds the keys or their source. Returns `None` only if nothing suggests that the job has keys.
    pub(super) fn find(&self) -> Result<Option<FoundKeys>, KeysError> {
        if let Some(keys) = self.in_variables() {
            return Ok(Some(FoundKeys::Fixed(keys)));
        }
        // Without the access key, botocore ignores the secret.
        if (self.variable)("AWS_ACCESS_KEY_ID").is_some() {
            return Err(ProfileError::HalfPairInVariables.into());
        }
        self.profile.check()?;
        if let Some(found) = self.in_profile()? {
            return Ok(Some(found));
        }
        self.refuse_variable(&["AWS_CREDENTIAL_FILE"])?;
        if let Some(keys) = self.in_boto_files()? {
            return Ok(Some(FoundKeys::Fixed(keys)));
        }
        self.check_no_keys()?;
        Ok(None)
    }

    /// The keys that another SDK may find where [`JobAwsEnvironment::find`] fails.
    pub(super) fn guess_fixed(&self) -> Option<Credentials> {
        let has_role = self
            .get("AWS_WEB_IDENTITY_TOKEN_FILE", "web_identity_token_file")
            .is_some();
        let mut sections = self.profile.in_any_form().filter(|_| !has_role);
        sections.find_map(|values| static_credentials(|key| values.get(key).cloned()))
    }

    fn in_variables(&self) -> Option<Credentials> {
        static_credentials(|key| (self.variable)(&key.to_uppercase()))
    }

    fn in_profile(&self) -> Result<Option<FoundKeys>, KeysError> {
        let profile = &self.profile;
        if profile.get("role_arn").is_some() && profile.get("web_identity_token_file").is_none() {
            self.refuse_key(&["source_profile", "credential_source"])?;
        }
        if let Some(identity) = self.web_identity()? {
            return Ok(Some(FoundKeys::Role(RoleSource::WebIdentity(identity))));
        }
        self.refuse_key(&["role_arn", "sso_account_id", "sso_role_name"])?;
        if let Some(keys) = in_section(&profile.credentials, profile.name(), profile.in_credentials())? {
            return Ok(Some(FoundKeys::Fixed(keys)));
        }
        self.refuse_key(&["login_session"])?;
        if let Some(line) = profile.get("credential_process") {
            let words = split_words(&line).ok_or(KeysError::MalformedProcessLine)?;
            return Ok(Some(FoundKeys::Role(RoleSource::Process(words))));
        }
        Ok(in_section(&profile.config, profile.name(), profile.in_config())?.map(FoundKeys::Fixed))
    }

    /// The keys in the files of boto 2, which botocore still reads.
    fn in_boto_files(&self) -> Result<Option<Credentials>, ProfileError> {
        let usual = || vec!["/etc/boto.cfg".into(), "~/.boto".into()];
        for path in (self.variable)("BOTO_CONFIG").map_or_else(usual, |path| vec![path]) {
            let file = AwsFile::at(path.into());
            file.check()?;
            let values = file.ini.values(|heading| heading == BOTO_SECTION);
            if let Some(keys) = in_section(&file, BOTO_SECTION, values)? {
                return Ok(Some(keys));
            }
        }
        Ok(None)
    }

    /// Runs after no keys were found. Fails if a setting suggests that the job has keys all the same.
    fn check_no_keys(&self) -> Result<(), ProfileError> {
        self.refuse_variable(&[
            "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        ])?;
        self.refuse_key(&["sso_session", "sso_start_url"])?;
        if (self.variable)("AWS_SECRET_ACCESS_KEY").is_some() {
            return Err(ProfileError::HalfPairInVariables);
        }
        if self.profile.get(SECRET_KEY).is_some() {
            let place = format!("the profile {:?}", self.profile.name());
            return Err(ProfileError::HalfPair { place });
        }
        self.profile.check_no_keys()
    }

    fn refuse_key(&self, keys: &[&'static str]) -> Result<(), ProfileError> {
        let found = keys.iter().find(|key| self.profile.get(key).is_some());
        found.map_or(Ok(()), |key| Err(ProfileError::Unsupported(key)))
    }

    fn refuse_variable(&self, names: &[&'static str]) -> Result<(), ProfileError> {
        let found = names.iter().find(|name| (self.variable)(name).is_some());
        found.map_or(Ok(()), |name| Err(ProfileError::Unsupported(name)))
    }

    pub(super) fn region(&self) -> String {
        let region = (self.variable)("AWS_REGION").or_else(|| self.get("AWS_DEFAULT_REGION", "region"));
        region.unwrap_or_else(|| "us-east-1".into())
    }

    fn web_identity(&self) -> Result<Option<WebIdentity>, KeysError> {
        let Some(token_file) = self.get("AWS_WEB_IDENTITY_TOKEN_FILE", "web_identity_token_file") else {
            return Ok(None);
        };
        let ca_file = self.get("AWS_CA_BUNDLE", "ca_bundle");
        Ok(Some(WebIdentity {
            role_arn: self.get("AWS_ROLE_ARN", "role_arn").ok_or(KeysError::NoRole)?,
            token_file: token_file.into(),
            sts_url: self.sts_url()?,
            ca_file: ca_file
                .or_else(|| (self.variable)("SSL_CERT_FILE"))
                .map(Into::into),
            session_name: self.get("AWS_ROLE_SESSION_NAME", "role_session_name"),
            duration: None,
        }))
    }

    pub(super) fn sts_url(&self) -> Result<StsUrl, KeysError> {
        let ignores = self.get(
            "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS",
            "ignore_configured_endpoint_urls",
        );
        let named = (self.variable)("AWS_ENDPOINT_URL_STS")
            .or_else(|| (self.variable)("AWS_ENDPOINT_URL"))
            .or_else(|| self.profile.sts_url())
            .or_else(|| self.profile.get("endpoint_url"))
            .filter(|_| !ignores.is_some_and(|flag| flag.eq_ignore_ascii_case("true")));
        let url = named.unwrap_or_else(|| {
            let region = self.region();
            let country = if region.starts_with("cn-") { ".cn" } else { "" };
            format!("https://sts.{region}.amazonaws.com{country}")
        });
        StsUrl::parse(&url).map_err(KeysError::StsUrl)
    }

    fn get(&self, variable: &str, key: &str) -> Option<String> {
        (self.variable)(variable).or_else(|| self.profile.get(key))
    }
}

/// Fetches the source's keys, unless the cached ones are in the first half of their lifetime.
pub(super) async fn keys_of(source: RoleSource) -> Result<Credentials, KeysError> {
    if let Some((last, keys, due)) = &*CACHED_ROLE_KEYS.lock()
        && *last == source
        && due.is_none_or(|due| SystemTime::now() < due)
    {
        return Ok(keys.clone());
    }
    let keys = source.fetch(ATTEMPT_MAX, StderrMode::Shown).await?;
    let now = SystemTime::now();
    let due = keys
        .expiry()
        .map(|end| now + end.duration_since(now).unwrap_or_default() / 2);
    *CACHED_ROLE_KEYS.lock() = Some((source, keys.clone(), due));
    Ok(keys)
}

/// The keys in one section; values of several sections are never mixed. `None` if the section has no access key.
fn in_section(
    file: &AwsFile,
    name: &str,
    values: Option<IniValues>,
) -> Result<Option<Credentials>, ProfileError> {
    let Some(values) = values.filter(|values| values.contains_key(ACCESS_KEY)) else {
        return Ok(None);
    };
    let place = format!("the profile {name:?} of {}", file.path.display());
    let Some(keys) = static_credentials(|key| values.get(key).filter(|value| !value.is_empty()).cloned())
    else {
        return Err(ProfileError::HalfPair { place });
    };
    // Only the access key is checked for quotes and comments. A secret may contain any character, and the store
    // refuses a wrong one.
    let access = keys.access_key_id();
    if access.contains(['"', '\'', '\n'])
        || access
            .split_whitespace()
            .skip(1)
            .any(|word| word.starts_with(['#', ';']))
    {
        return Err(ProfileError::NotPlain {
            key: ACCESS_KEY,
            place,
        });
    }
    if keys.secret_access_key().contains('\n') {
        return Err(ProfileError::NotPlain {
            key: SECRET_KEY,
            place,
        });
    }
    Ok(Some(keys))
}

fn static_credentials(get: impl Fn(&str) -> Option<String>) -> Option<Credentials> {
    let token = get("aws_security_token").or_else(|| get("aws_session_token"));
    Some(Credentials::new(
        get(ACCESS_KEY)?,
        get(SECRET_KEY)?,
        token,
        None,
        "job",
    ))
}

const BOTO_SECTION: &str = "Credentials";

#[cfg(test)]
mod tests {
    use super::super::ini::IniFile;
    use super::{AwsFile, AwsProfile, FoundKeys, JobAwsEnvironment};

    fn file(text: &str) -> AwsFile {
        let mut file = AwsFile::default();
        file.ini = IniFile::read(text);
        file
    }

    fn found(variable: fn(&str) -> Option<String>, shared: &str, config: &str) -> String {
        let profile = AwsProfile {
            names: [Some("job".into()), None],
            credentials: file(&format!("[job]\n{shared}")),
            config: file(&format!("[profile job]\n{config}")),
        };
        match (JobAwsEnvironment { variable, profile }).find() {
            Ok(Some(FoundKeys::Fixed(keys))) => keys.access_key_id().to_owned(),
            Ok(Some(FoundKeys::Role(source))) => source.to_string(),
            Ok(None) => "nothing".into(),
            Err(error) => error.to_string(),
        }
    }

    const KEYS: &str = "aws_access_key_id = file\naws_secret_access_key = s\n";
    const ROLE: &str = "web_identity_token_file = t\nrole_arn = r\n";

    #[test]
    fn sources_have_the_order_of_the_aws_tools() {
        let process = &format!("{KEYS}credential_process = 'a b' c\n");
        let with_keys = |name: &str| name.contains("ACCESS_KEY").then(|| "variable".into());
        assert_eq!(found(with_keys, KEYS, ROLE), "variable");
        assert!(found(|_| None, KEYS, ROLE).starts_with("the role r"));
        assert_eq!(found(|_| None, KEYS, process), "file");
        assert_eq!(found(|_| None, "", process), "credential_process a b");
        assert_eq!(found(|_| None, "", KEYS), "file");
        assert!(found(|_| None, KEYS, "role_arn = r").contains("by role_arn"));
        assert!(found(|_| None, KEYS, "web_identity_token_file = t").contains("AWS_ROLE_ARN"));
    }

    #[test]
    fn the_token_goes_to_the_most_specific_address() {
        let at = |variable, config: &str| {
            found(variable, "", &format!("{ROLE}{config}")).replace("the role r at ", "")
        };
        let services = "endpoint_url = http://all\nservices = own\n[services own]\n\
            s3 =\n  endpoint_url = http://s3\nsts =\n  endpoint_url = http://sts";
        let both = |name: &str| {
            name.starts_with("AWS_ENDPOINT_URL")
                .then(|| format!("http://a/{name}"))
        };
        let general = |name: &str| (name == "AWS_ENDPOINT_URL").then(|| "http://general".into());
        assert_eq!(at(both, services), "http://a/AWS_ENDPOINT_URL_STS");
        assert_eq!(at(general, services), "http://general");
        assert_eq!(at(|_| None, services), "http://sts");
        assert_eq!(at(|_| None, "endpoint_url = http://all"), "http://all");
        let regional = at(|_| None, "s3 =\n  endpoint_url = http://s3\nregion = eu-west-1");
        assert_eq!(regional, "https://sts.eu-west-1.amazonaws.com");
    }
}
