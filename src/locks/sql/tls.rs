//! Whether the client of a database uses TLS, and what it checks.

use std::path::PathBuf;

use crate::locks::Trouble;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::locks) struct Tls {
    pub(in crate::locks) mode: Mode,
    /// The file of the authorities; the usual ones if there is none.
    pub(in crate::locks) authorities: Option<PathBuf>,
    /// The client's certificate and its key.
    pub(in crate::locks) pair: Option<(PathBuf, PathBuf)>,
}

/// Each mode demands more than the one before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::locks) enum Mode {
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

/// Why a login has failed.
pub(in crate::locks) struct Failed {
    pub(in crate::locks) trouble: Trouble,
    /// A login with TLS may succeed where this one without it has failed, or the other way round.
    pub(in crate::locks) may_depend_on_tls: bool,
}

impl Mode {
    /// Reads the words of all drivers, in small letters and without `-` and `_`.
    pub(in crate::locks) fn read(plain: &str) -> Option<Mode> {
        Some(match plain {
            "disable" | "disabled" => Mode::Disable,
            "allow" => Mode::Allow,
            "prefer" | "preferred" => Mode::Prefer,
            "require" | "required" | "noverify" | "skipverify" | "trust" => Mode::Require,
            "verifyca" => Mode::VerifyCa,
            "verifyfull" | "verifyidentity" => Mode::VerifyFull,
            _ => return None,
        })
    }

    /// Logs in, and if the mode allows it once more in the other way. `attempt` is told whether to use TLS.
    pub(in crate::locks) async fn log_in<T>(
        self,
        attempt: impl AsyncFn(bool) -> Result<T, Failed>,
    ) -> Result<T, Trouble> {
        let with_tls = self >= Mode::Prefer;
        let first = match attempt(with_tls).await {
            Ok(done) => return Ok(done),
            Err(failed) if failed.may_depend_on_tls && matches!(self, Mode::Allow | Mode::Prefer) => failed,
            Err(failed) => return Err(failed.trouble),
        };
        let second = match attempt(!with_tls).await {
            Ok(done) => return Ok(done),
            Err(failed) => failed,
        };
        Err(match (first.trouble, second.trouble) {
            (Trouble::Refused(why), one) | (one, Trouble::Refused(why)) if why == NOT_OFFERED => one,
            (one, other) if one == other => one,
            (Trouble::Refused(one), Trouble::Refused(other)) => {
                Trouble::Refused(both(with_tls, &one, &other))
            }
            (one, other) => Trouble::Away(both(with_tls, &one.to_string(), &other.to_string())),
        })
    }
}

impl Tls {
    /// Anybody can get some certificate from the usual authorities, so with them only the name proves anything.
    pub(in crate::locks) fn new(
        mode: Mode,
        authorities: Option<PathBuf>,
        pair: Option<(PathBuf, PathBuf)>,
    ) -> Tls {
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

impl Failed {
    pub(in crate::locks) fn not_offered() -> Failed {
        Failed::maybe_for_tls(Trouble::Refused(NOT_OFFERED.into()))
    }

    pub(in crate::locks) fn maybe_for_tls(trouble: Trouble) -> Failed {
        Failed {
            trouble,
            may_depend_on_tls: true,
        }
    }
}

impl From<Trouble> for Failed {
    fn from(trouble: Trouble) -> Failed {
        Failed {
            trouble,
            may_depend_on_tls: false,
        }
    }
}

fn both(began_with_tls: bool, first: &str, second: &str) -> String {
    let way = if began_with_tls { "without" } else { "with" };
    format!("{first}. And {way} TLS: {second}")
}

const NOT_OFFERED: &str = "the server offers no TLS; turn it on there, or don't demand it in the lock's URL";
