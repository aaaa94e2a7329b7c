//! Whether the client of a database uses TLS, and what it checks.

use std::path::PathBuf;

use super::options::plain;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Tls {
    pub(crate) mode: Mode,
    /// The file of the authorities; the usual ones if there is none.
    pub(crate) authorities: Option<PathBuf>,
    /// The client's certificate and its key.
    pub(crate) pair: Option<(PathBuf, PathBuf)>,
}

/// Each mode demands more than the one before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Mode {
    Disable,
    /// TLS if the server refuses a login without it.
    Allow,
    /// TLS unless the server refuses it.
    Prefer,
    /// TLS with any certificate.
    Require,
    /// The certificate must come from the authorities.
    VerifyCa,
    /// It must also be for the host's name.
    VerifyFull,
}

impl Mode {
    /// Reads the words of all drivers.
    pub(crate) fn read(word: &str) -> Option<Mode> {
        Some(match &*plain(word) {
            "disable" | "disabled" => Mode::Disable,
            "allow" => Mode::Allow,
            "prefer" | "preferred" => Mode::Prefer,
            "require" | "required" | "noverify" | "skipverify" | "trust" => Mode::Require,
            "verifyca" => Mode::VerifyCa,
            "verifyfull" | "verifyidentity" => Mode::VerifyFull,
            _ => return None,
        })
    }
}

impl Tls {
    /// Anybody can get some certificate from the usual authorities, so with them only the name proves anything.
    pub(crate) fn new(mode: Mode, authorities: Option<PathBuf>, pair: Option<(PathBuf, PathBuf)>) -> Tls {
        let mode = match mode {
            Mode::VerifyCa if authorities.is_none() => Mode::VerifyFull,
            mode => mode,
        };
        Tls {
            mode,
            authorities,
            pair,
        }
    }
}
