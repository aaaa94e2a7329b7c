//! The keys below `upstream.credentials` of a listener that speaks HTTP.

use base64::prelude::{BASE64_STANDARD, Engine as _};

use super::Login;
use super::s3::Signer;
use crate::base::Secret;
use crate::config::{AllowKeys, Credentials, File, Form, Optional, Reader};
use crate::decide::rules::Allow;
use crate::{scalars, section};

section! {
    /// How the gate logs in to the backend.
    pub struct CredentialKeys = "credentials" => Credentials<Login> {
        /// HTTP Basic authentication.
        basic: Optional<BasicKeys>,
        /// A bearer token.
        bearer: Optional<BearerKeys>,
        /// Keys for S3. fencegate signs each request with them (Signature Version 4).
        s3: Optional<S3Keys>,
        /// The clients that may use this listener at all, with or without a token. It is required, unless the
        /// listener is on a loopback address, or has clients, allow or tls.client_ca_file.
        allow: Optional<AllowKeys>,
    }
}

section! {
    /// HTTP Basic authentication.
    pub struct BasicKeys = "basic" {
        /// The user's name.
        username: UserName => "gate",
        /// The file with the user's password.
        password_file: File => "/run/secrets/store",
    }
}

section! {
    /// A bearer token.
    pub struct BearerKeys = "bearer" {
        /// The file with the bearer token.
        token_file: File => "/run/secrets/store",
    }
}

section! {
    /// Keys for S3.
    pub struct S3Keys = "s3" {
        /// The file with the access key ID.
        access_key_file: File => "/run/secrets/access-key",
        /// The file with the secret access key.
        secret_key_file: File => "/run/secrets/secret-key",
        /// For temporary keys: the file with the session token.
        session_token_file: Optional<File> => "/run/secrets/session-token",
        /// The store's region.
        region: PlainName = "us-east-1",
        /// The Host field that the store gets. If left out, the store gets the client's Host field.
        host: Optional<PlainName> => "s3.us-east-1.amazonaws.com",
    }
}

scalars! {
    /// A user's name in HTTP Basic authentication.
    UserName(String): "a user's name", "names", Form::Text, user_name;
    /// The name of a region or a host.
    PlainName(String): "a name", "names", Form::Text, plain_name;
}

impl CredentialKeys {
    fn check(self, reader: &mut Reader) -> Option<Credentials<Login>> {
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

impl BasicKeys {
    fn load(self, reader: &mut Reader, allow: Option<Allow>) -> Option<Credentials<Login>> {
        let files = [("password_file", Some(self.password_file))];
        Credentials::load(reader, &self.places, files, allow, move |files| {
            let pair = format!("{}:{}", self.username, files.secret("password_file")?.reveal());
            let encoded = Secret::of_file(BASE64_STANDARD.encode(pair).as_bytes());
            Ok(Login::Fixed("Basic", encoded.expect("base64 is visible ASCII")))
        })
    }
}

impl BearerKeys {
    fn load(self, reader: &mut Reader, allow: Option<Allow>) -> Option<Credentials<Login>> {
        let files = [("token_file", Some(self.token_file))];
        Credentials::load(reader, &self.places, files, allow, |files| {
            Ok(Login::Fixed("Bearer", files.secret("token_file")?))
        })
    }
}

impl S3Keys {
    fn load(self, reader: &mut Reader, allow: Option<Allow>) -> Option<Credentials<Login>> {
        let files = [
            ("access_key_file", Some(self.access_key_file)),
            ("secret_key_file", Some(self.secret_key_file)),
            ("session_token_file", self.session_token_file),
        ];
        Credentials::load(reader, &self.places, files, allow, move |files| {
            let keys = aws_credential_types::Credentials::new(
                files.secret("access_key_file")?.reveal(),
                files.password("secret_key_file")?.reveal(),
                files
                    .optional("session_token_file")?
                    .map(|token| token.reveal().to_owned()),
                None,
                "fencegate",
            );
            Ok(Login::S3(Signer {
                keys,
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
