//! Small types that all other modules use: tokens, reasons, clocks, buffers. Nothing here does I/O.

pub(crate) mod addresses;
pub(crate) mod atomic;
pub(crate) mod backoff;
pub(crate) mod buf;
pub(crate) mod cert;
pub(crate) mod clock;
pub(crate) mod context;
pub(crate) mod encoding;
pub(crate) mod field;
pub(crate) mod home;
pub(crate) mod idle;
pub(crate) mod json;
pub(crate) mod labels;
#[cfg(not(fence_loom))]
pub(crate) mod lock_down;
pub(crate) mod per_thread;
pub(crate) mod percent;
pub(crate) mod reason;
pub(crate) mod secret;
#[cfg(test)]
pub(crate) mod seeded_rng;
pub(crate) mod time;
pub(crate) mod token;
pub(crate) mod url;

pub use buf::ByteBuf;
pub(crate) use cert::ClientCert;
pub(crate) use clock::{Clock, Moment};
pub use idle::IdleFlag;
pub(crate) use labels::TokenLabels;
pub use reason::Reason;
pub use secret::Secret;
pub use token::{MalformedTokenError, Token, TokenFormat};

/// Two lower-case hex digits for each byte.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
