//! The outcome of one check of `fencegate verify`: the checked property is shown, refuted or unknown. An error during
//! a check never shows or refutes anything, so it converts to "unknown".

use crate::clients::ClientError;

/// The variants are ordered from best to worst. Of two outcomes, the worse one counts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckOutcome {
    /// The check has passed. The text says what was seen.
    Shown(String),
    /// The check has no result. The text says why.
    Unknown(String),
    /// The check has found a problem. The text has a hint on how to fix it.
    Refuted(CheckSeverity, String),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckSeverity {
    /// A warning doesn't change the exit code.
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

    /// Combines the outcomes of several tries of one check.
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
