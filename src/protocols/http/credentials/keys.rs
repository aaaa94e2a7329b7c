//! The configuration keys below `upstream.credentials` of an HTTP listener. They say how the gate logs in to the store:
//! with Basic authentication, with a bearer token, or with keys for S3.

#![allow(
    private_interfaces,
    reason = "no caller outside the crate can name these sections"
)]

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};

use super::UpstreamAuth;
use super::s3::{S3KeySource, S3Signer};
use crate::base::Secret;
use crate::clients::aws::{AwsRole, RoleSource};
use crate::config::{
    AllowKeys, CommandWord, ConfigReader, ConfigSection, File, List, Optional, ScalarForm,
    UpstreamCredentials, WebIdentityKeys,
};
use crate::decide::rules::ClientAllowlist;
use crate::{scalars, section};

section! {
    /// How the gate logs in to the store.
    pub struct HttpCredentialKeys = "credentials" => UpstreamCredentials<UpstreamAuth> {
        /// HTTP Basic authentication.
        basic: Optional<BasicAuthKeys>,
        /// A bearer token.
        bearer: Optional<BearerAuthKeys>,
        /// Keys for S3. fencegate signs each request with them (Signature Version 4).
        s3: Optional<S3CredentialKeys>,
        /// The clients that may use this listener at all, with or without a token. It is required, unless the
        /// listener is on a loopback address, or has clients, allow or tls.client_ca_file.
        allow: Optional<AllowKeys>,
    }
}

section! {
    /// HTTP Basic authentication.
    pub(crate) struct BasicAuthKeys = "basic" {
        /// The user's name.
        username: UserName => "gate",
        /// The file with the user's password.
        password_file: File => "/run/secrets/store",
    }
}

section! {
    /// A bearer token.
    pub(crate) struct BearerAuthKeys = "bearer" {
        /// The file with the bearer token.
        token_file: File => "/run/secrets/store",
    }
}

section! {
    /// Keys for S3.
    pub(crate) struct S3CredentialKeys = "s3" {
        /// The file with the access key ID. It is required, unless web_identity or credential_process gives the keys.
        access_key_file: Optional<File> => "/run/secrets/access-key",
        /// The file with the secret access key. It is required with access_key_file.
        secret_key_file: Optional<File> => "/run/secrets/secret-key",
        /// For temporary keys: the file with the session token.
        session_token_file: Optional<File> => "/run/secrets/session-token",
        /// In place of the files: a role whose keys STS gives in exchange for a token. fencegate renews them. The listener
        /// needs clients or tls.client_ca_file.
        web_identity: Optional<WebIdentityKeys>,
        /// In place of the files: a program and its arguments. It prints keys as JSON, as for the AWS setting of this name.
        /// fencegate runs it without a shell for each renewal. The listener needs clients or tls.client_ca_file.
        credential_process: Optional<List<CommandWord>> => "[aws, configure, export-credentials]",
        /// The store's region.
        region: PlainName = "us-east-1",
        /// The Host field that the store gets. If left out, the store gets the client's Host field.
        host: Optional<PlainName> => "s3.us-east-1.amazonaws.com",
    }
}

scalars! {
    /// A user's name in HTTP Basic authentication.
    pub(crate) UserName(String): "a user's name", "names", ScalarForm::Text, user_name;
    /// The name of a region or a host.
    pub(crate) PlainName(String): "a name", "names", ScalarForm::Text, plain_name;
}

impl HttpCredentialKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<UpstreamCredentials<UpstreamAuth>> {
        match (self.basic, self.bearer, self.s3) {
            (Some(keys), None, None) => keys.load(reader, self.allow),
            (None, Some(keys), None) => keys.load(reader, self.allow),
            (None, None, Some(keys)) => keys.load(reader, self.allow),
            _ => {
                let message = format!("{} needs exactly one of basic, bearer and s3", self.places.name());
                reader.problem(self.places.at, message);
                None
            }
        }
    }
}

impl BasicAuthKeys {
    fn load(
        self,
        reader: &mut ConfigReader,
        allow: Option<ClientAllowlist>,
    ) -> Option<UpstreamCredentials<UpstreamAuth>> {
        let files = [("password_file", Some(self.password_file))];
        UpstreamCredentials::load(reader, &self.places, files, allow, move |files| {
            let pair = format!("{}:{}", self.username, files.secret("password_file")?.reveal());
            let encoded = Secret::of_file(BASE64_STANDARD.encode(pair).as_bytes());
            Ok(UpstreamAuth::Fixed(
                "Basic",
                encoded.expect("base64 is visible ASCII"),
            ))
        })
    }
}

impl BearerAuthKeys {
    fn load(
        self,
        reader: &mut ConfigReader,
        allow: Option<ClientAllowlist>,
    ) -> Option<UpstreamCredentials<UpstreamAuth>> {
        let files = [("token_file", Some(self.token_file))];
        UpstreamCredentials::load(reader, &self.places, files, allow, |files| {
            Ok(UpstreamAuth::Fixed("Bearer", files.secret("token_file")?))
        })
    }
}

impl S3CredentialKeys {
    fn load(
        mut self,
        reader: &mut ConfigReader,
        allow: Option<ClientAllowlist>,
    ) -> Option<UpstreamCredentials<UpstreamAuth>> {
        let has_files = self
            .places
            .first_of(&["access_key_file", "secret_key_file", "session_token_file"]);
        let source = match (
            has_files,
            self.web_identity.take(),
            self.credential_process.take(),
        ) {
            (_, None, None) => return self.load_files(reader, allow),
            (None, Some(source), None) => source,
            (None, None, Some(words)) => RoleSource::Process(words),
            _ => {
                let name = self.places.name();
                let message = format!(
                    "{name} needs exactly one of the files with keys, web_identity and credential_process"
                );
                reader.problem(self.places.at, message);
                return None;
            }
        };
        let login = UpstreamAuth::S3(S3Signer {
            keys: S3KeySource::Role(Arc::new(AwsRole::new(source))),
            region: self.region,
            host: self.host,
        });
        UpstreamCredentials::load(reader, &self.places, [], allow, move |_| Ok(login.clone()))
    }

    fn load_files(
        self,
        reader: &mut ConfigReader,
        allow: Option<ClientAllowlist>,
    ) -> Option<UpstreamCredentials<UpstreamAuth>> {
        if self.access_key_file.is_none() || self.secret_key_file.is_none() {
            for name in ["access_key_file", "secret_key_file"]
                .into_iter()
                .filter(|name| !self.places.has(name))
            {
                reader.lacks(&self.places, &S3CredentialKeys::keys(), name);
            }
            return None;
        }
        let files = [
            ("access_key_file", self.access_key_file),
            ("secret_key_file", self.secret_key_file),
            ("session_token_file", self.session_token_file),
        ];
        UpstreamCredentials::load(reader, &self.places, files, allow, move |files| {
            let keys = aws_credential_types::Credentials::new(
                files.secret("access_key_file")?.reveal(),
                files.password("secret_key_file")?.reveal(),
                files
                    .optional("session_token_file")?
                    .map(|token| token.reveal().to_owned()),
                None,
                "fencegate",
            );
            Ok(UpstreamAuth::S3(S3Signer {
                keys: S3KeySource::Fixed(keys),
                region: self.region.clone(),
                host: self.host.clone(),
            }))
        })
    }
}

fn user_name(text: &str) -> Result<String, String> {
    // The message doesn't repeat the text, because a password may stand behind the colon.
    match text.contains(|c: char| c == ':' || c.is_control()) {
        true => Err("a user's name can't have a colon or a control character".into()),
        false => Ok(text.to_owned()),
    }
}

fn plain_name(text: &str) -> Result<String, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:[]".contains(&byte);
    match !text.is_empty() && text.bytes().all(is_plain) {
        true => Ok(text.to_owned()),
        false => Err("this name must consist of letters, digits and - _ . : [ ]".into()),
    }
}
