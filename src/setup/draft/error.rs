//! The errors that keep `fencegate init` from beginning its *draft*, which is the configuration that it builds.

use std::io;

use crate::setup::error::SetupInputError;

/// The reason why a draft can't begin. No store has been asked yet.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NewDraftError {
    /// The certificate of `--tls-cert` can't be read, or doesn't name this host. `init` treats that as a usage error.
    #[error("--tls-cert: {0}")]
    TlsCert(io::Error),
    #[error(transparent)]
    Input(#[from] SetupInputError),
    #[error(transparent)]
    Io(#[from] io::Error),
}
