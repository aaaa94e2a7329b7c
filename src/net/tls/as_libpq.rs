//! TLS with the modes of libpq, and with the names of its options in the errors.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;

pub(crate) use super::check::Checked;
use super::{Check, ClientFiles, Contents, Like, PROVIDER, Unfit, client_config};

/// A file that an option names can't be used.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) struct UnfitOption(Unfit);

/// Reads the files.
pub(crate) fn config(files: &ClientFiles, checked: Checked) -> Result<Arc<ClientConfig>, UnfitOption> {
    config_of(&files.read(), checked, files.alpn)
}

/// The same from files that have been read.
pub(crate) fn config_of(
    contents: &Contents,
    checked: Checked,
    alpn: Option<&str>,
) -> Result<Arc<ClientConfig>, UnfitOption> {
    let check = Check::new(contents, Like::Database, checked);
    let made = check.and_then(|check| client_config(contents, check, alpn));
    made.map(|(config, _expiry)| Arc::new(config))
        .map_err(UnfitOption)
}

/// Whether the client's certificate and its key can be used.
pub(crate) fn check_pair((certificate, key): &(PathBuf, PathBuf)) -> Result<(), UnfitOption> {
    let files = Contents::read(&[("cert_file", certificate.clone()), ("key_file", key.clone())]);
    files.pair(&PROVIDER).map(drop).map_err(UnfitOption)
}

impl fmt::Display for UnfitOption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.key == "ca_file" {
            f.write_str("sslrootcert: ")?;
        }
        f.write_str(&self.0.for_options("sslrootcert", "sslcert"))
    }
}
