//! Why the store has not answered a request: a refusal of the gate, or what `hold` has seen itself.

use super::refusals::printable;
use crate::report::{Refusal, RefusalKind};

#[derive(Clone)]
pub(super) struct Failure {
    pub(super) kind: RefusalKind,
    pub(super) why: String,
}

impl Failure {
    pub(super) fn new(kind: RefusalKind, why: &str) -> Failure {
        Failure {
            kind,
            why: printable(why),
        }
    }

    pub(super) fn of(refusal: &Refusal) -> Failure {
        Failure::new(refusal.kind(), &refusal.to_string())
    }

    pub(super) fn broken() -> Failure {
        Failure::new(
            RefusalKind::InDoubt,
            "its connection has ended too early; check that the gate and the store run",
        )
    }

    pub(super) fn timed_out() -> Failure {
        Failure::new(
            RefusalKind::Temporary,
            "the client has left before the answer; check that the gate and the store run, or raise the client's timeout",
        )
    }

    pub(super) fn login() -> Failure {
        Failure::new(
            RefusalKind::Final,
            "the login was missing or wrong; correct the job's login, or the listener's clients",
        )
    }
}
