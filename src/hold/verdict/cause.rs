//! `fencegate hold` runs a job (the user's command) under a lock, and watches whether its writes reach the store
//! through a gate. This file has the texts: the reasons why `hold` doesn't accept the job's exit code 0, and the
//! warnings that it prints while the job runs.
//!
//! A *route* is one `--via` or `--catch`. A failed write is *repeated* if the job sends it again later.

use std::fmt;

use super::repetitions::KEPT_MAX;
use crate::base::Moment;
use crate::hold::printable::printable;
use crate::report::GateRefusal;

/// Why the job's success is refuted or unknown. In each variant, `route` is the label of a `--via` or `--catch`.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(in crate::hold) enum VerdictCause {
    #[error("{}{}", first.describe(route), more_writes(*more))]
    Rejected {
        route: String,
        first: RejectedWrites,
        more: usize,
    },
    /// `--direct` has refused a connection of the job.
    #[error("{0}")]
    Direct(String),
    #[error("hold collects evidence only under --strict")]
    NotStrict,
    #[error("{UNPROTECTED}: at {route}, {gap}")]
    Unprotected { route: String, gap: ProtectionGap },
    #[error("{UNPROTECTED}: {0}")]
    Unconfirmed(UnconfirmedRoute),
    #[error(
        "{NO_EVIDENCE}: {} at {route} has failed, and was not repeated: {why}",
        printable(what)
    )]
    Missing {
        route: String,
        what: String,
        why: String,
    },
    #[error("--exact needs each write: {0}")]
    Unrepeated(UnrepeatedWrite),
    #[error("{NO_EVIDENCE}: more than {KEPT_MAX} writes at {route} have failed")]
    TooManyFailures { route: String },
    #[error(
        "{NO_EVIDENCE}: no request at {route} has gone through to the store, except any with action: pass; {ELSEWHERE}"
    )]
    NoResponse { route: String },
    /// Only explains why a job has failed. It changes no exit code.
    #[error("its last request at {route} has failed: {why}")]
    LastRequest { route: String, why: String },
}

/// A failed write without an exact repetition. It fails the job only under `--exact`.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(in crate::hold) enum UnrepeatedWrite {
    #[error(
        "{} at {route} has failed, and hold has found no exact repetition: {why}",
        printable(what)
    )]
    Write {
        route: String,
        what: String,
        why: String,
        is_in_doubt: bool,
    },
    #[error("more than {KEPT_MAX} writes at {route} have failed, which is more than hold can compare")]
    TooMany { route: String },
}

/// A failed write that `--exact` counts as repeated, although `hold` saw only its start. It only causes a warning.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "{} at {route} has failed before hold had seen all its values or data. The same command line then sent a write that \
    begins in the same way, and hold can't know whether the rest is the same",
    printable(what)
)]
pub(in crate::hold) struct AssumedRepetition {
    pub(super) route: String,
    pub(super) what: String,
}

/// Writes that the gate has refused or reset, or that `hold` has dropped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::hold) struct RejectedWrites {
    /// The description of the first of these writes.
    what: String,
    pub(super) kind: RejectionKind,
    at: Moment,
    pub(super) count: usize,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum RejectionKind {
    /// The gate has refused the write because of its token, or because this host is not allowed.
    Refused {
        why: String,
    },
    /// `hold` has not forwarded the write, because its client left before `hold` could check it.
    Dropped,
    /// The gate has reset the write's connection.
    Reset,
    SessionFailed {
        why: String,
    },
    /// The gate has not answered the request for a session.
    SessionWaits,
}

/// A sign that the job is not protected, so that a stale holder could write.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(in crate::hold) enum ProtectionGap {
    #[error("{NO_GATE}")]
    NoGate,
    #[error("{UNFENCED}: {}: {why}", printable(what))]
    Unfenced { what: String, why: &'static str },
    /// The reason comes from the gate's response to a query of `hold`.
    #[error("{0}")]
    Reported(String),
}

/// A route on which no request of the job is known to have reached a gate. The job may have written to the store
/// directly.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(in crate::hold) enum UnconfirmedRoute {
    #[error(
        "the command has sent nothing to {route}; its writes to other addresses are not protected, unless --catch names them. \
         If some runs don't need this store, name it in --may-skip, or may_skip in the job's file"
    )]
    NothingSent { route: String },
    #[error("{route} has caught no connection; {ELSEWHERE}")]
    NothingCaught { route: String },
    #[error(
        "no gate has confirmed the command's requests at {route}; check the address and the login, and that the gate runs"
    )]
    Unconfirmed { route: String },
}

/// A message for the user while the job runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::hold) struct JobWarning {
    /// The first part of the text. Of several warnings with the same start, only the first is shown.
    pub(in crate::hold) start: String,
    pub(in crate::hold) rest: String,
}

impl VerdictCause {
    /// Names the first rejection, and counts the others. A refusal says more than a reset, so it is preferred.
    pub(super) fn of_rejections<'r>(
        all: impl Iterator<Item = (&'r str, &'r RejectedWrites)>,
    ) -> Option<VerdictCause> {
        let all: Vec<_> = all.collect();
        let count: usize = all.iter().map(|(_, rejection)| rejection.count).sum();
        let (route, first) = all
            .into_iter()
            .min_by_key(|(_, one)| (!one.is_known_lost(), one.at, &one.what))?;
        Some(VerdictCause::Rejected {
            route: route.to_owned(),
            first: first.clone(),
            more: count - 1,
        })
    }
}

impl RejectedWrites {
    pub(super) fn new(what: &str, kind: RejectionKind, at: Moment) -> RejectedWrites {
        RejectedWrites {
            what: printable(what),
            kind,
            at,
            count: 1,
        }
    }

    /// Whether the write is known not to have reached the store.
    fn is_known_lost(&self) -> bool {
        matches!(self.kind, RejectionKind::Refused { .. } | RejectionKind::Dropped)
    }

    fn describe(&self, route: &str) -> String {
        let what = &self.what;
        match &self.kind {
            RejectionKind::Refused { why } => format!("the gate refused {what} at {route}: {why}"),
            RejectionKind::Dropped => format!(
                "{what} at {route} was not forwarded: its client left before hold could check it; let it wait for the answer"
            ),
            RejectionKind::Reset => format!(
                "the gate reset the connection of {what} at {route}, as it does for a stale token or a failed store; its log has the reason"
            ),
            RejectionKind::SessionFailed { why } => JobWarning::failed_session(what, why).to_string(),
            RejectionKind::SessionWaits => {
                format!(
                    "the gate has not answered {what}; with --claim URL, hold waits for older sessions first"
                )
            }
        }
    }
}

impl JobWarning {
    fn new(start: impl Into<String>, rest: impl Into<String>) -> JobWarning {
        JobWarning {
            start: start.into(),
            rest: rest.into(),
        }
    }

    pub(super) fn of_gap(gap: &ProtectionGap) -> JobWarning {
        const START: &str = "warning: the job is not protected";
        match gap {
            ProtectionGap::Unfenced { what, why } => JobWarning::new(
                format!("{START}: {UNFENCED}"),
                format!(": {}: {why}", printable(what)),
            ),
            ProtectionGap::NoGate | ProtectionGap::Reported(_) => {
                JobWarning::new(format!("{START}: {gap}"), "")
            }
        }
    }

    /// The warning for a refusal. `why` is its text with the hint. `write` describes the request, if that counts
    /// as a write.
    pub(super) fn of_refusal(refusal: &GateRefusal, why: &str, write: Option<&str>) -> JobWarning {
        let reason = printable(refusal.heading());
        let rest = match (why.strip_prefix(&reason).unwrap_or_default(), write) {
            ("", Some(what)) => format!(": {}", printable(what)),
            (rest, _) => rest.to_owned(),
        };
        JobWarning::new(format!("the gate refuses a request: {reason}"), rest)
    }

    pub(super) fn failed_session(what: &str, why: &str) -> JobWarning {
        JobWarning::new(format!("{what} has failed: {why}"), "")
    }

    pub(super) fn refused_login(detail: &str) -> JobWarning {
        JobWarning::new("the gate has refused a login", format!(": {}", printable(detail)))
    }

    pub(super) fn closed_connection() -> JobWarning {
        JobWarning::new(
            "the gate closed a connection without an answer",
            ", as it does if it stops or has lost its store; its log has the cause",
        )
    }

    pub(super) fn broken_connection() -> JobWarning {
        JobWarning::new(
            "the gate broke a connection",
            "; it may have refused a write, or received only a part of it",
        )
    }
}

impl fmt::Display for JobWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.start, self.rest)
    }
}

fn more_writes(count: usize) -> String {
    match count {
        0 => String::new(),
        1 => " (and 1 more write)".into(),
        _ => format!(" (and {count} more writes)"),
    }
}

pub(in crate::hold) const NO_GATE: &str = "the address is no gate; \
    name the gate's listener (with TLS, if it has that) and not the store, and see that its allow has this host";
const UNFENCED: &str = "the gate lets a write pass without a fence";
const UNPROTECTED: &str = "--strict counts it as unprotected";
const NO_EVIDENCE: &str = "--strict needs evidence";
const ELSEWHERE: &str = "the command's writes to other addresses are not protected";
