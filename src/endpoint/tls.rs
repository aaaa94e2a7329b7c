//! Whether the client of a database uses TLS, and what it checks.

use std::path::PathBuf;

use super::options::normalize;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DatabaseTls {
    pub(crate) mode: DatabaseTlsMode,
    /// The file of the authorities; the usual ones if there is none.
    pub(crate) authorities: Option<PathBuf>,
    /// The client's certificate and its key.
    pub(crate) pair: Option<(PathBuf, PathBuf)>,
}

/// Each mode demands more than the one before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum DatabaseTlsMode {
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

impl DatabaseTlsMode {
    /// Reads the words of all drivers.
    pub(crate) fn read(word: &str) -> Option<DatabaseTlsMode> {
        Some(match &*normalize(word) {
            "disable" | "disabled" => DatabaseTlsMode::Disable,
            "allow" => DatabaseTlsMode::Allow,
            "prefer" | "preferred" => DatabaseTlsMode::Prefer,
            "require" | "required" | "noverify" | "skipverify" | "trust" => DatabaseTlsMode::Require,
            "verifyca" => DatabaseTlsMode::VerifyCa,
            "verifyfull" | "verifyidentity" => DatabaseTlsMode::VerifyFull,
            _ => return None,
        })
    }
}

impl DatabaseTls {
    /// Anybody can get some certificate from the usual authorities, so with them only the name proves anything.
    pub(crate) fn new(
        mode: DatabaseTlsMode,
        authorities: Option<PathBuf>,
        pair: Option<(PathBuf, PathBuf)>,
    ) -> DatabaseTls {
        let mode = match mode {
            DatabaseTlsMode::VerifyCa if authorities.is_none() => DatabaseTlsMode::VerifyFull,
            mode => mode,
        };
        DatabaseTls {
            mode,
            authorities,
            pair,
        }
    }
}
