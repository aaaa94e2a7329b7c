//! All that a local port can report.

use std::time::Duration;

use super::failure::RequestFailure;
use super::request::{JobRequest, JobRequestTarget, RequestEffect, WriteFingerprint};
use crate::report::{GateRefusal, RefusalKind};
use crate::wire::report::FencingStatus;

/// One local port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::hold) struct PortId {
    pub(in crate::hold) route: usize,
    /// A way has several gates if its client chooses among the URL's hosts. The nodes of a cluster share one.
    pub(in crate::hold) gate: usize,
    pub(in crate::hold) number: u16,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::hold) struct JobConnectionId {
    pub(in crate::hold) port: PortId,
    /// No two connections have the same.
    pub(in crate::hold) serial: u64,
}

/// What happens on one connection. Requests are answered in the order in which they were sent.
#[derive(Clone, Debug)]
pub(in crate::hold) enum ConnectionEvent {
    /// The client has connected.
    Opened,
    /// `hold` has needed this long to reach the gate, and has read no request meanwhile.
    Delayed(Duration),
    /// The client's command line. See [`super::JobJudge::wants_command`].
    Command(WriteFingerprint),
    /// The oldest request is a login to this database, which is the target of all later requests.
    LogsIn {
        database: JobRequestTarget,
        effect: RequestEffect,
    },
    Sent(JobRequest),
    /// The newest request has got a further part. `what` is a better name for it.
    Extended {
        what: Option<String>,
        effect: RequestEffect,
    },
    /// The answer to the oldest request has begun, and may be long.
    ResponseBegan,
    /// The answer to the oldest request shows that its path exists.
    PathExists,
    /// The oldest request has a rule with `action: pass`.
    Exempt,
    /// The gate takes the oldest request for a write, with this effect.
    IsWrite(RequestEffect),
    /// The gate takes the oldest request for a read.
    IsRead,
    /// The oldest request has ended.
    Finished(RequestOutcome),
    /// `hold` resets the connection, and has not forwarded the client's last bytes.
    Unsent,
    /// The client or the store has given the open transaction up.
    RolledBack,
    /// The open transaction can't commit, because a part of it has failed.
    Aborted,

    /// The rest of the connection is not made of requests and answers.
    Upgraded,
    /// The whole connection is plain TCP. `has_begun` if the gate has said that it has reached the store.
    Plain {
        what: String,
        has_begun: bool,
    },
    BytesSent,
    BytesReceived,
    /// The answer to [`super::ConnectionTracker::needs_probe`].
    Probed {
        is_store_alive: bool,
    },

    /// The client has said goodbye in its protocol.
    Goodbye,
    /// The client sends no more, and the gate has got all that it has sent.
    ClientEnded,
    /// No more answers come. The client may still send requests.
    GateEnded {
        is_broken: bool,
        is_reset: bool,
    },
    /// Both directions have stopped. `None` if the connection never got to the gate.
    Closed(Option<RelayEnd>),
}

/// How a request has ended.
#[derive(Clone, Debug)]
pub(in crate::hold) enum RequestOutcome {
    /// It has succeeded, and no transaction is open.
    Done,
    /// It takes effect with a later [`RequestOutcome::Done`].
    Uncommitted,
    /// The store's own error. That is the job's business.
    Declined,
    /// The same, but the store may not have looked at the request. So this repeats no write.
    Unavailable,
    /// The store has refused a login. That is the job's business, and shows nothing about the store.
    NoSession,
    /// The answer is neither the store's nor a refusal with a reason. A proxy gives such answers, or a check of logins.
    Intercepted(RequestFailure),
    /// The gate has refused its login, with this detail. Many clients send the right one only after such an answer.
    WrongLogin(String),
    Refused(RefusalWithHint),
    /// It got no answer.
    Failed(RequestFailure),
}

/// A refusal of the gate.
#[derive(Clone, Debug)]
pub(in crate::hold) struct RefusalWithHint {
    pub(in crate::hold) refusal: GateRefusal,
    /// What the user can do, as the end of a message.
    pub(in crate::hold) hint: &'static str,
    /// A refusal for the token counts also if the request is no write.
    pub(in crate::hold) counts_for_reads: bool,
}

/// How a connection has ended.
#[derive(Clone, Copy, Debug)]
pub(in crate::hold) struct RelayEnd {
    /// The client has ended its side before the gate.
    pub(in crate::hold) is_by_client: bool,
    /// The connection to the gate has not ended in good order.
    pub(in crate::hold) is_broken: bool,
}

/// What happens at a local port, apart from the requests of a connection. `what` names a request or a session.
#[derive(Clone, Debug)]
pub(in crate::hold) enum PortEvent {
    /// The job has connected.
    Used,
    /// The gate takes no connection.
    Unreachable {
        why: String,
    },
    /// The gate has closed a connection whose client waited for an answer.
    Disconnected,
    /// A request has passed. `fencing` is what its answer says, if that is a gate's.
    Passed {
        what: String,
        fencing: Option<FencingStatus>,
        has_token: bool,
    },
    /// `hold` itself has dropped a write, because it could not tell whose it was.
    Dropped {
        what: String,
    },
    Node {
        what: String,
        event: NodeEvent,
    },
}

/// The start of a session of plain TCP under `--catch`.
#[derive(Clone, Debug)]
pub(in crate::hold) enum NodeEvent {
    /// `hold` asks the gate for the session, while the job's `connect` waits.
    Asked,
    /// The gate has not answered yet, but `connect` has succeeded. The job may take what it writes now for sent.
    Late,
    Opened,
    Refused(RefusalWithHint),
    /// The gate or the lock service has failed, with this message.
    Failed(String),
}

impl RequestOutcome {
    /// `None` if the store has answered.
    pub(super) fn failure_kind(&self) -> Option<RefusalKind> {
        match self {
            RequestOutcome::Done
            | RequestOutcome::Uncommitted
            | RequestOutcome::Declined
            | RequestOutcome::Unavailable
            | RequestOutcome::NoSession => None,
            RequestOutcome::Intercepted(failure) | RequestOutcome::Failed(failure) => Some(failure.kind),
            RequestOutcome::WrongLogin(_) => Some(RefusalKind::Final),
            RequestOutcome::Refused(refused) => Some(refused.refusal.kind()),
        }
    }
}
