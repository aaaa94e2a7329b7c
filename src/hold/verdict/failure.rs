//! Describes why a request of the job (the command that `fencegate hold` runs) got no response from the store: the gate
//! has refused it, or `hold` has seen a broken connection, a timeout or a wrong login. Under `--strict`, the job must
//! make up for a failed write, and the kind of failure decides which later write counts as its repetition.

use crate::hold::printable::printable;
use crate::report::{GateRefusal, RefusalKind};

#[derive(Clone, Debug)]
pub(in crate::hold) struct RequestFailure {
    pub(in crate::hold) kind: RefusalKind,
    pub(in crate::hold) why: String,
    /// The gate has said nothing about the request.
    pub(in crate::hold) is_unanswered: bool,
}

impl RequestFailure {
    pub(in crate::hold) fn new(kind: RefusalKind, why: &str) -> RequestFailure {
        RequestFailure {
            kind,
            why: printable(why),
            is_unanswered: false,
        }
    }

    pub(in crate::hold) fn of(refusal: &GateRefusal) -> RequestFailure {
        // After an interrupted statement, a job may redo the work with other statements, as after a "try again".
        let kind = match refusal.is_interruption() {
            true => RefusalKind::Temporary,
            false => refusal.kind(),
        };
        RequestFailure::new(kind, &refusal.to_string())
    }

    pub(in crate::hold) fn broken() -> RequestFailure {
        let why = "its connection has ended too early; check that the gate and the store run";
        RequestFailure {
            is_unanswered: true,
            ..RequestFailure::new(RefusalKind::InDoubt, why)
        }
    }

    pub(in crate::hold) fn timed_out() -> RequestFailure {
        RequestFailure::new(
            RefusalKind::Temporary,
            "the client has left before the answer; check that the gate and the store run, or raise the client's timeout",
        )
    }

    pub(in crate::hold) fn login() -> RequestFailure {
        RequestFailure::new(
            RefusalKind::Final,
            "the login was missing or wrong; correct the job's login, or the listener's clients",
        )
    }
}
