//! Why the store has not answered a request: a refusal of the gate, or what `hold` has seen itself.

use crate::hold::printable::printable;
use crate::report::{Refusal, RefusalKind};

#[derive(Clone, Debug)]
pub(in crate::hold) struct Failure {
    pub(in crate::hold) kind: RefusalKind,
    pub(in crate::hold) why: String,
    /// The gate has said nothing about the request.
    pub(in crate::hold) is_unanswered: bool,
}

impl Failure {
    pub(in crate::hold) fn new(kind: RefusalKind, why: &str) -> Failure {
        Failure {
            kind,
            why: printable(why),
            is_unanswered: false,
        }
    }

    pub(in crate::hold) fn of(refusal: &Refusal) -> Failure {
        // A job may begin such a statement's work again in other words, as after "try again".
        let kind = match refusal.is_interruption() {
            true => RefusalKind::Temporary,
            false => refusal.kind(),
        };
        Failure::new(kind, &refusal.to_string())
    }

    pub(in crate::hold) fn broken() -> Failure {
        let why = "its connection has ended too early; check that the gate and the store run";
        Failure {
            is_unanswered: true,
            ..Failure::new(RefusalKind::InDoubt, why)
        }
    }

    pub(in crate::hold) fn timed_out() -> Failure {
        Failure::new(
            RefusalKind::Temporary,
            "the client has left before the answer; check that the gate and the store run, or raise the client's timeout",
        )
    }

    pub(in crate::hold) fn login() -> Failure {
        Failure::new(
            RefusalKind::Final,
            "the login was missing or wrong; correct the job's login, or the listener's clients",
        )
    }
}
