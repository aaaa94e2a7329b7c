//! TLS with the modes of libpq, and with the names of its options in the errors.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;

pub(crate) use super::check::VerifyLevel;
use super::{CertRules, CertVerifier, ClientTlsFiles, FileContents, PROVIDER, TlsFileError, client_config};

/// A file that an option names can't be used.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) struct TlsOptionError(TlsFileError);

/// Reads the files.
pub(crate) fn config(
    files: &ClientTlsFiles,
    checked: VerifyLevel,
) -> Result<Arc<ClientConfig>, TlsOptionError> {
    config_of(&files.read(), checked, files.alpn)
}

/// The same from files that have been read.
pub(crate) fn config_of(
    contents: &FileContents,
    checked: VerifyLevel,
    alpn: Option<&str>,
) -> Result<Arc<ClientConfig>, TlsOptionError> {
    let check = CertVerifier::new(contents, CertRules::Database, checked);
    let made = check.and_then(|check| client_config(contents, check, alpn));
    made.map(|(config, _expiry)| Arc::new(config))
        .map_err(TlsOptionError)
}

/// Whether the client's certificate and its key can be used.
pub(crate) fn check_pair((certificate, key): &(PathBuf, PathBuf)) -> Result<(), TlsOptionError> {
    let files = FileContents::read(&[("cert_file", certificate.clone()), ("key_file", key.clone())]);
    files.pair(&PROVIDER).map(drop).map_err(TlsOptionError)
}

impl fmt::Display for TlsOptionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.key == "ca_file" {
            f.write_str("sslrootcert: ")?;
        }
        f.write_str(&self.0.for_options("sslrootcert", "sslcert"))
    }
}
