//! The three results of a check. An error can only become the unknown one.

use crate::clients::ClientError;

/// Of two outcomes, the greater one counts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckOutcome {
    /// With what was seen.
    Shown(String),
    /// With the reason.
    Unknown(String),
    /// With the cure.
    Refuted(CheckSeverity, String),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckSeverity {
    /// It leaves the exit code as it is.
    Warning,
    Failure,
}

impl CheckOutcome {
    pub(crate) fn failure(hint: String) -> CheckOutcome {
        CheckOutcome::Refuted(CheckSeverity::Failure, hint)
    }

    pub(crate) fn warning(hint: String) -> CheckOutcome {
        CheckOutcome::Refuted(CheckSeverity::Warning, hint)
    }

    /// The outcome of a check with several tries.
    pub(crate) fn worst(tries: Vec<CheckOutcome>) -> CheckOutcome {
        let worst = tries.into_iter().max();
        worst.unwrap_or_else(|| CheckOutcome::Unknown("there was nothing to try".into()))
    }
}

impl From<Result<CheckOutcome, ClientError>> for CheckOutcome {
    fn from(checked: Result<CheckOutcome, ClientError>) -> CheckOutcome {
        checked.unwrap_or_else(|error| CheckOutcome::Unknown(error.to_string()))
    }
}
