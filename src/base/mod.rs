//! Small types that all other modules use: tokens, reasons, clocks, buffers. Nothing here does I/O.

pub(crate) mod addresses;
pub mod atomic;
pub mod buf;
pub mod cert;
pub mod clock;
#[cfg(test)]
pub(crate) mod dice;
pub(crate) mod encoding;
pub mod field;
pub(crate) mod home;
pub mod idle;
pub mod json;
pub(crate) mod labels;
#[cfg(not(fence_loom))]
pub(crate) mod lock_down;
pub(crate) mod pause;
pub mod per_thread;
pub mod percent;
pub mod reason;
pub mod secret;
pub mod time;
pub mod token;
pub(crate) mod url;

pub use buf::Buf;
pub use cert::ClientCert;
pub use clock::{Clock, Moment};
pub use idle::Idle;
pub(crate) use labels::Labels;
pub use reason::Reason;
pub use secret::Secret;
pub use token::{Malformed, Token, TokenFormat};

/// Two lower-case hex digits for each byte.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
