//! The three results of a check. An error can only become the unknown one.

use crate::clients::ClientError;

/// Of two outcomes, the greater one counts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    /// With what was seen.
    Shown(String),
    /// With the reason.
    Unknown(String),
    /// With the cure.
    Refuted(Severity, String),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    /// It leaves the exit code as it is.
    Warning,
    Failure,
}

impl Outcome {
    pub(crate) fn failure(cure: String) -> Outcome {
        Outcome::Refuted(Severity::Failure, cure)
    }

    pub(crate) fn warning(cure: String) -> Outcome {
        Outcome::Refuted(Severity::Warning, cure)
    }

    /// The outcome of a check with several tries.
    pub(crate) fn worst(tries: Vec<Outcome>) -> Outcome {
        let worst = tries.into_iter().max();
        worst.unwrap_or_else(|| Outcome::Unknown("there was nothing to try".into()))
    }
}

impl From<Result<Outcome, ClientError>> for Outcome {
    fn from(checked: Result<Outcome, ClientError>) -> Outcome {
        checked.unwrap_or_else(|error| Outcome::Unknown(error.to_string()))
    }
}
