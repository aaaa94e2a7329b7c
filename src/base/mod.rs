//! Small types that all other modules use: tokens, reasons, clocks, buffers. Nothing here does I/O.

pub(crate) mod addresses;
pub mod atomic;
pub(crate) mod backoff;
pub mod buf;
pub mod cert;
pub mod clock;
pub(crate) mod context;
pub(crate) mod encoding;
pub mod field;
pub(crate) mod home;
pub mod idle;
pub mod json;
pub(crate) mod labels;
#[cfg(not(fence_loom))]
pub(crate) mod lock_down;
pub mod per_thread;
pub mod percent;
pub mod reason;
pub mod secret;
#[cfg(test)]
pub(crate) mod seeded_rng;
pub mod time;
pub mod token;
pub(crate) mod url;

pub use buf::ByteBuf;
pub use cert::ClientCert;
pub use clock::{Clock, Moment};
pub use idle::IdleFlag;
pub(crate) use labels::TokenLabels;
pub use reason::Reason;
pub use secret::Secret;
pub use token::{MalformedTokenError, Token, TokenFormat};

/// Two lower-case hex digits for each byte.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
