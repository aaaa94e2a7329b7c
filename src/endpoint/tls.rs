//! The TLS settings of a connection to PostgreSQL or MySQL. The modes are those of libpq's `sslmode`, and the spellings of
//! other drivers are mapped to them.

use std::path::PathBuf;

use super::options::normalize;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DatabaseTls {
    pub(crate) mode: DatabaseTlsMode,
    /// The file with the CA certificates. Without one, the default CAs are used. With one, even the mode `Prefer`
    /// checks the certificate and its name.
    pub(crate) ca_file: Option<PathBuf>,
    /// The client's certificate and its key.
    pub(crate) pair: Option<(PathBuf, PathBuf)>,
}

/// Whether TLS is used, and what is verified. Each mode is stricter than the one before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum DatabaseTlsMode {
    Disable,
    /// TLS if the server refuses a login without it.
    Allow,
    /// TLS unless the server refuses it.
    Prefer,
    /// TLS with any certificate.
    Require,
    /// The certificate must come from a trusted CA.
    VerifyCa,
    /// The certificate must come from a trusted CA, and must have the host's name.
    VerifyFull,
}

impl DatabaseTlsMode {
    /// Parses a mode in the spelling of any driver.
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
    /// Whether a connection with TLS checks the server's certificate.
    pub(crate) fn checks_certificate(&self) -> bool {
        match self.mode {
            DatabaseTlsMode::Disable | DatabaseTlsMode::Require => false,
            DatabaseTlsMode::Allow | DatabaseTlsMode::Prefer => self.ca_file.is_some(),
            DatabaseTlsMode::VerifyCa | DatabaseTlsMode::VerifyFull => true,
        }
    }
}
