//! `upstream.credentials`: the secrets with which the gate logs in to the store on behalf of its clients, and the
//! clients that may use them. Each protocol declares its own keys. A request never reads a file; a task of the server
//! reads the files again when they change.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use super::listener::ListenerKeys;
use super::reader::{ConfigReader, KeyPlaces};
use crate::base::Secret;
use crate::decide::rules::{ClientAllowlist, ClientIdentity};
use crate::net::{FileContents, FromFiles, TlsFileError, WatchedFiles};

/// The gate's credentials for one backend. `L` is what a protocol needs for a login.
#[derive(Clone)]
pub struct UpstreamCredentials<L> {
    files: Arc<FromFiles<L>>,
    allow: Option<ClientAllowlist>,
}

/// The contents of the credentials' files at one moment.
pub(crate) struct SecretFiles<'a>(&'a FileContents);

/// The text of the refusal for a client that [`UpstreamCredentials::allow`] doesn't accept.
pub(crate) const EXCLUDED_CLIENT: &str = "upstream.credentials.allow does not include this client";

impl<L: Send + Sync + 'static> UpstreamCredentials<L> {
    /// Reads the files, and builds the login from them with `make`. `files` pairs each key with its path, and `places`
    /// has the positions of these keys in the configuration. `None` means that a problem was reported.
    pub(crate) fn load(
        reader: &mut ConfigReader,
        places: &KeyPlaces,
        files: impl IntoIterator<Item = (&'static str, Option<PathBuf>)>,
        allow: Option<ClientAllowlist>,
        make: impl Fn(&SecretFiles<'_>) -> Result<L, TlsFileError> + Send + Sync + 'static,
    ) -> Option<Self> {
        let loaded = FromFiles::new(files, move |contents| Ok((make(&SecretFiles(contents))?, None)));
        let files = Arc::new(super::tls::report_file_error(reader, places, loaded)?.only_when_steady());
        Some(UpstreamCredentials { files, allow })
    }

    /// The login that is in use now.
    #[must_use]
    pub(crate) fn current(&self) -> Arc<L> {
        self.files.get()
    }

    /// Whether this client may use the credentials.
    #[must_use]
    pub(crate) fn allow(&self, client: &ClientIdentity<'_>) -> bool {
        self.allow.as_ref().is_none_or(|allow| allow.allows(client))
    }

    /// The clients that may use the credentials; `None` for all.
    #[must_use]
    pub(crate) fn clients(&self) -> Option<&ClientAllowlist> {
        self.allow.as_ref()
    }

    /// The files, for the task that reads them again.
    #[must_use]
    pub(crate) fn watched(&self) -> Arc<dyn WatchedFiles> {
        Arc::clone(&self.files) as _
    }

    /// Reports a listener that would let every host of the network use the credentials.
    pub(crate) fn check_clients(
        &self,
        reader: &mut ConfigReader,
        listener: &ListenerKeys,
        upstream: &KeyPlaces,
    ) {
        let at = upstream.key("credentials");
        let path = upstream.path("credentials");
        let verifies = listener.tls.iter().any(|tls| tls.client_ca_file.is_some());
        let message = match &self.allow {
            _ if verifies => return,
            Some(allow) if allow.client_cert.is_some() => format!(
                "{path}.allow.client_cert needs the listener's tls.client_ca_file: without it no client's certificate is verified"
            ),
            None if reader.access.checks_logins() || reader.access.limits_clients() => return,
            None if !listener.bind.ip().to_canonical().is_loopback() => format!(
                "{path}: every client that reaches {} could use the store with these credentials; give the listener the key clients, name them in credentials.allow, or ask for their certificates with tls.client_ca_file",
                listener.bind
            ),
            Some(_) | None => return,
        };
        reader.problem(at, message);
    }
}

/// Shows the paths, and never what is in the files.
impl<L> fmt::Debug for UpstreamCredentials<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("UpstreamCredentials")
            .field(&self.files)
            .field(&self.allow)
            .finish()
    }
}

impl SecretFiles<'_> {
    /// The secret in the file that this key names.
    ///
    /// # Errors
    /// The file holds no valid secret. The error never shows the file's content.
    pub(crate) fn secret(&self, key: &'static str) -> Result<Secret, TlsFileError> {
        super::secret_text::ascii_secret_in(self.0, key)
    }

    /// The password in the file that this key names. Unlike other secrets, it may have spaces and accents.
    pub(crate) fn password(&self, key: &'static str) -> Result<Secret, TlsFileError> {
        super::secret_text::password_in(self.0, key)
    }

    /// The secret in the file that this key names, or `None` if the key is left out.
    ///
    /// # Errors
    /// The file holds no valid secret.
    pub(crate) fn optional(&self, key: &'static str) -> Result<Option<Secret>, TlsFileError> {
        self.0.get(key).map(|_| self.secret(key)).transpose()
    }
}
