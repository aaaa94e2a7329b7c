//! Builds the TLS configuration of a database client in the way of libpq, PostgreSQL's client library. The errors
//! name libpq's options, such as `sslrootcert`.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;

pub(crate) use super::check::VerifyLevel;
use super::{CertRules, CertVerifier, ClientTlsFiles, FileContents, PROVIDER, TlsFileError, client_config};

/// The error for a file that a TLS option names, and that can't be used.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) struct TlsOptionError(TlsFileError);

/// Reads the files, and builds the configuration.
pub(crate) fn config(
    files: &ClientTlsFiles,
    checked: VerifyLevel,
) -> Result<Arc<ClientConfig>, TlsOptionError> {
    config_of(&files.read(), checked, files.alpn)
}

/// Builds the configuration from files that have been read already.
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
