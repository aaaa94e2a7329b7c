//! The keys by which the gate gets temporary S3 credentials for an IAM role: `web_identity` (from STS, the Security
//! Token Service of AWS) and `credential_process` (from a program). Reading the configuration neither contacts STS nor
//! runs the program.

use std::time::Duration;

use super::kinds::Optional;
use super::listener::ListenerKeys;
use super::reader::{ConfigItem, ConfigReader, KeyPlaces};
use super::shape::ScalarForm;
use super::values::{File, Positive, Text};
use super::{ScalarKind, tls};
use crate::clients::aws::{RoleSource, StsUrl, WebIdentity};
use crate::{scalars, section};

section! {
    /// A role whose keys STS gives in exchange for a token.
    pub(crate) struct WebIdentityKeys = "web_identity" => RoleSource {
        /// The role's ARN.
        role_arn: Text => "arn:aws:iam::123456789012:role/fencegate",
        /// The file with the OpenID Connect token. fencegate reads it for each renewal.
        token_file: File => "/run/secrets/web-identity-token",
        /// The address of STS. fencegate uses no proxy, and follows no redirect.
        sts_url: StsAddress => "https://sts.us-east-1.amazonaws.com",
        /// The certificate authorities that may have issued the certificate of STS, in PEM. If left out, those that
        /// this machine trusts.
        ca_file: Optional<File> => "/etc/fencegate/sts-ca.pem",
        /// The session's name in the store's logs. If left out, fencegate.
        session_name: Optional<SessionName> => "fencegate",
        /// How long the keys live. AWS takes 15m to 12h, if the role allows it. If left out, STS decides.
        duration: Optional<Positive> => "1h",
    }
}

scalars! {
    /// The address of STS.
    pub(crate) StsAddress(String): "a URL", "URLs", ScalarForm::Like("https?://.+"), sts_address;
    /// The name of a role's session.
    pub(crate) SessionName(String): "a name", "names", ScalarForm::Text, session_name;
    /// A program, or one of its arguments.
    pub(crate) CommandWord(String): "a word", "words", ScalarForm::Text, Text::parse => hide_argument;
}

impl WebIdentityKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<RoleSource> {
        let places = &self.places;
        let identity = WebIdentity {
            role_arn: self.role_arn,
            token_file: self.token_file,
            sts_url: StsUrl::parse(&self.sts_url).expect("`sts_address` has read it"),
            ca_file: self.ca_file,
            session_name: self.session_name,
            duration: self.duration,
        };
        if identity.ca_file.is_some() && !identity.sts_url.has_tls() {
            reader.problem_at_key(places, "ca_file", "needs an sts_url with https://");
        }
        if self
            .duration
            .is_some_and(|duration| duration < Duration::from_secs(1))
        {
            reader.problem_at_key(places, "duration", "must be at least 1s");
        }
        tls::report_file_error(reader, places, identity.tls())?;
        // Only a warning, because the platform may write the file later, and the gate then finds it.
        let unread = identity.token().err().map(|cause| cause.to_string());
        reader.warn_at_value(places, "token_file", unread);
        Some(RoleSource::WebIdentity(identity))
    }
}

impl ListenerKeys {
    /// Reports a problem if clients could use this listener's IAM role without a login. Returns true if they can't. A
    /// check of the client's address is not enough, because every process of a host has that address.
    pub(crate) fn check_role_clients(&self, reader: &mut ConfigReader, upstream: &KeyPlaces) -> bool {
        let verifies = self.tls.iter().any(|tls| tls.client_ca_file.is_some());
        let is_safe = verifies || reader.access.checks_logins();
        if !is_safe {
            let predicate = "has a role, which the gate lends only to clients whose login it checks; give the listener \
                `clients: [{ name: job, s3: { access_key_file: FILE, secret_key_file: FILE } }]` with keys that you make up \
                for the job, or ask for certificates with tls.client_ca_file";
            reader.problem_at_key(upstream, "credentials", predicate);
        }
        is_safe
    }
}

fn sts_address(text: &str) -> Result<String, String> {
    StsUrl::parse(text)?;
    Ok(text.to_owned())
}

fn session_name(text: &str) -> Result<String, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=,.@-".contains(&byte);
    match (2..=64).contains(&text.len()) && text.bytes().all(is_plain) {
        true => Ok(text.to_owned()),
        false => Err("this name must have 2 to 64 letters, digits and _ + = , . @ -".into()),
    }
}

/// Parses a word of a command. The admin address shows only the program's name, because an argument may be a secret.
fn hide_argument(reader: &mut ConfigReader, item: &ConfigItem<'_>, text: &str) -> Result<String, String> {
    if !item.path.ends_with("[0]") {
        reader.set_canonical_spelling(item, "(redacted)");
    }
    Text::parse(text)
}
