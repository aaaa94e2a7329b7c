//! The events that the local ports of `fencegate hold` report while they relay the traffic of the job (the user's
//! command) to a gate. The [`JobJudge`](super::JobJudge) collects them, and decides after the job whether its writes
//! have reached the store.
//!
//! The events are the same for all protocols. A *route* is one `--via` or `--catch`.

use std::time::Duration;

use super::failure::RequestFailure;
use super::request::{JobRequest, JobRequestTarget, RequestEffect, WriteFingerprint};
use crate::report::{GateRefusal, RefusalKind};
use crate::wire::report::FencingStatus;

/// Identifies one local port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::hold) struct PortId {
    pub(in crate::hold) route: usize,
    /// The gate's index in its route. There are several if the client chooses among the URL's hosts. A cluster's
    /// nodes share one.
    pub(in crate::hold) gate: usize,
    pub(in crate::hold) number: u16,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::hold) struct JobConnectionId {
    pub(in crate::hold) port: PortId,
    /// A number that is unique among all connections.
    pub(in crate::hold) serial: u64,
}

/// An event on one connection. Requests are answered in the order in which they were sent, so "the oldest request" is
/// the one that gets the next response.
#[derive(Clone, Debug)]
pub(in crate::hold) enum ConnectionEvent {
    /// The client has connected.
    Opened,
    /// `hold` has needed this long to reach the gate, and has read no request meanwhile.
    Delayed(Duration),
    /// The hash of the client's command line. See [`super::JobJudge::wants_command`].
    Command(WriteFingerprint),
    /// The oldest request is a login to this database, which is the target of all later requests.
    LogsIn {
        database: JobRequestTarget,
        effect: RequestEffect,
    },
    Sent(JobRequest),
    /// The newest request has got a further message. `what` is a better description of the request, if there is one.
    Extended {
        what: Option<String>,
        effect: RequestEffect,
    },
    /// The response to the oldest request has begun, and may be long.
    ResponseBegan,
    /// The response to the oldest request shows that its path exists.
    PathExists,
    /// The gate's rule for the oldest request has `action: pass`, so no token is checked.
    Exempt,
    /// The gate counts the oldest request as a write, with this effect.
    IsWrite(RequestEffect),
    /// The gate counts the oldest request as a read.
    IsRead,
    /// The oldest request has ended.
    Finished(RequestOutcome),
    /// `hold` resets the connection, and has not forwarded the client's last bytes.
    Unsent,
    /// The client or the store has rolled the open transaction back.
    RolledBack,
    /// The open transaction can't commit, because a part of it has failed.
    Aborted,

    /// The connection has switched its protocol, and no longer has requests and responses.
    Upgraded,
    /// The whole connection is plain TCP. `has_begun` is true if the gate has confirmed that it has reached the store.
    Plain {
        what: String,
        has_begun: bool,
    },
    BytesSent,
    BytesReceived,
    /// The result of the check that [`super::ConnectionTracker::needs_probe`] asks for.
    Probed {
        is_store_alive: bool,
    },

    /// The client has sent its protocol's message for closing, such as `COM_QUIT`.
    Goodbye,
    /// The client sends no more, and the gate has got all that it has sent.
    ClientEnded,
    /// No more responses come. The client may still send requests.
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
    /// The request has succeeded, and no transaction is open.
    Done,
    /// The request has succeeded inside a transaction. It takes effect with a later [`RequestOutcome::Done`].
    Uncommitted,
    /// The store has answered with an error of its own. Handling that is left to the job.
    StoreError,
    /// The store has answered with an error, but may not have processed the request. So this request doesn't count as
    /// the repetition of a failed write.
    Unavailable,
    /// The store has refused a login. Handling that is left to the job, and it is no evidence that the store was
    /// reached.
    StoreRefusedLogin,
    /// The response is neither the store's nor a gate's refusal with a reason. It comes from a proxy, or from a
    /// login check.
    Intercepted(RequestFailure),
    /// The gate has refused the login, with this detail. Many clients send the right login only after such a response.
    WrongLogin(String),
    Refused(RefusalWithHint),
    /// The request got no response.
    Failed(RequestFailure),
}

/// A refusal of the gate.
#[derive(Clone, Debug)]
pub(in crate::hold) struct RefusalWithHint {
    pub(in crate::hold) refusal: GateRefusal,
    /// A hint that says what the user can do, as the end of a message.
    pub(in crate::hold) hint: &'static str,
    /// Whether a refusal for the token counts against the job even if the request is not a write.
    pub(in crate::hold) counts_for_reads: bool,
}

/// How a connection has ended.
#[derive(Clone, Copy, Debug)]
pub(in crate::hold) struct RelayEnd {
    /// The client has ended its side before the gate.
    pub(in crate::hold) is_by_client: bool,
    /// The connection to the gate has not ended cleanly.
    pub(in crate::hold) is_broken: bool,
}

/// An event at a local port that doesn't belong to the requests of a connection. `what` describes a request or a
/// session.
#[derive(Clone, Debug)]
pub(in crate::hold) enum PortEvent {
    /// The job has connected.
    Used,
    /// The connection to the gate could not be opened.
    Unreachable {
        why: String,
    },
    /// The gate has closed a connection whose client waited for a response.
    Disconnected,
    /// A request was not refused. `fencing` is the gate's statement whether it was fenced, or `None` if the
    /// response has none.
    Passed {
        what: String,
        fencing: Option<FencingStatus>,
        has_token: bool,
    },
    /// `hold` itself has dropped a write, because it could not check which process had sent it.
    Dropped {
        what: String,
    },
    Node {
        what: String,
        event: NodeEvent,
    },
}

/// A step in the start of a plain TCP session under `--catch`, to one node of the store.
#[derive(Clone, Debug)]
pub(in crate::hold) enum NodeEvent {
    /// `hold` asks the gate for the session, while the job's `connect` waits.
    Asked,
    /// The gate has not answered yet, but `connect` has succeeded. The job may believe that its writes are sent.
    Late,
    Opened,
    Refused(RefusalWithHint),
    /// The gate or the lock service has failed, with this message.
    Failed(String),
}

impl RequestOutcome {
    /// The kind of the failure. `None` if the store has answered.
    pub(super) fn failure_kind(&self) -> Option<RefusalKind> {
        match self {
            RequestOutcome::Done
            | RequestOutcome::Uncommitted
            | RequestOutcome::StoreError
            | RequestOutcome::Unavailable
            | RequestOutcome::StoreRefusedLogin => None,
            RequestOutcome::Intercepted(failure) | RequestOutcome::Failed(failure) => Some(failure.kind),
            RequestOutcome::WrongLogin(_) => Some(RefusalKind::Final),
            RequestOutcome::Refused(refused) => Some(refused.refusal.kind()),
        }
    }
}
