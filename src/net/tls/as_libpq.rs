//! TLS with the modes of libpq, and with the names of its options in the errors.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;

pub(crate) use super::check::Checked;
use super::{Check, ClientFiles, Contents, Like, PROVIDER, Unfit, client_config};

/// Reads the files.
pub(crate) fn config(files: &ClientFiles, checked: Checked) -> Result<Arc<ClientConfig>, String> {
    let contents = files.read();
    let check = Check::new(&contents, Like::Database, checked);
    let made = check.and_then(|check| client_config(&contents, check, files.alpn));
    made.map(|(config, _expiry)| Arc::new(config))
        .map_err(|unfit| text_of(&unfit))
}

/// Whether the client's certificate and its key can be used.
pub(crate) fn check_pair((certificate, key): &(PathBuf, PathBuf)) -> Result<(), String> {
    let files = Contents::read(&[("cert_file", certificate.clone()), ("key_file", key.clone())]);
    files.pair(&PROVIDER).map(drop).map_err(|unfit| text_of(&unfit))
}

fn text_of(unfit: &Unfit) -> String {
    let text = unfit.for_options("sslrootcert", "sslcert");
    if unfit.key == "ca_file" {
        format!("sslrootcert: {text}")
    } else {
        text
    }
}
