//! Finds the job's keys in the order of the AWS tools: the variables, a web identity, the file `credentials`, a
//! `credential_process`, and the file `config`. No metadata address is asked.

use std::time::SystemTime;

use aws_credential_types::Credentials;
use parking_lot::Mutex;

use super::process::{Messages, split_words};
use super::profile::Profile;
use super::source::{ATTEMPT_MAX, KeysError, Source};
use super::web_identity::{StsUrl, WebIdentity};
use crate::endpoint::variable;

pub(super) struct Job {
    variable: fn(&str) -> Option<String>,
    profile: Profile,
}

pub(super) enum Found {
    Fixed(Credentials),
    Role(Source),
}

/// The keys that a source gave last, and when it is asked again. One command signs many requests.
static LAST: Mutex<Option<(Source, Credentials, Option<SystemTime>)>> = Mutex::new(None);

impl Job {
    pub(super) fn of_process() -> Job {
        Job {
            variable,
            profile: Profile::of_job(),
        }
    }

    pub(super) fn find(&self) -> Result<Option<Found>, KeysError> {
        if let Some(keys) = fixed(|key| (self.variable)(&key.to_uppercase())) {
            return Ok(Some(keys));
        }
        if let Some(identity) = self.web_identity()? {
            return Ok(Some(Found::Role(Source::WebIdentity(identity))));
        }
        match self.profile.get("credential_process") {
            Some(line) if self.profile.get_shared("aws_access_key_id").is_none() => {
                let words = split_words(&line).ok_or(KeysError::Line)?;
                Ok(Some(Found::Role(Source::Process(words))))
            }
            Some(_) | None => Ok(fixed(|key| self.profile.get(key))),
        }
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

/// Asks the source, unless its last keys are in the first half of their life.
pub(super) async fn keys_of(source: Source) -> Result<Credentials, KeysError> {
    if let Some((last, keys, due)) = &*LAST.lock()
        && *last == source
        && due.is_none_or(|due| SystemTime::now() < due)
    {
        return Ok(keys.clone());
    }
    let keys = source.fetch(ATTEMPT_MAX, Messages::Shown).await?;
    let now = SystemTime::now();
    let due = keys
        .expiry()
        .map(|end| now + end.duration_since(now).unwrap_or_default() / 2);
    *LAST.lock() = Some((source, keys.clone(), due));
    Ok(keys)
}

fn fixed(get: impl Fn(&str) -> Option<String>) -> Option<Found> {
    Some(Found::Fixed(Credentials::new(
        get("aws_access_key_id")?,
        get("aws_secret_access_key")?,
        get("aws_session_token"),
        None,
        "job",
    )))
}

#[cfg(test)]
mod tests {
    use super::{Found, Job, Profile};

    fn found(variable: fn(&str) -> Option<String>, shared: &str, config: &str) -> String {
        let profile = Profile {
            name: "job".into(),
            files: [format!("[job]\n{shared}"), format!("[profile job]\n{config}")],
        };
        match (Job { variable, profile }).find() {
            Ok(Some(Found::Fixed(keys))) => keys.access_key_id().to_owned(),
            Ok(Some(Found::Role(source))) => source.to_string(),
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
        assert_eq!(found(|_| None, "", "role_arn = r"), "nothing");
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
