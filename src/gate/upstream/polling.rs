//! Polls one server for its role, such as primary or replica. The search for a listener's primary builds on this.
//!
//! Each server has its own task and its own connection, so a server that hangs doesn't delay the responses of the
//! others. Listeners with the same server and the same login share that task and connection.

use std::fmt;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::base::backoff::Backoff;
use crate::config::{SharedValues, UpstreamUrl};

/// A server that can be polled, together with the gate's own login there. Each protocol implements this.
pub(crate) trait PolledServer: Send + Sync + 'static {
    /// A connection after its login.
    type Link: Send;
    type Answer: Clone + Send + Sync + 'static;

    /// Whether polling `other` would give the same responses and the same errors, so that both can share a task.
    fn is_like(&self, other: &Self) -> bool;

    fn open(&self) -> impl Future<Output = Result<Self::Link, PollError>> + Send;

    fn query(
        &self,
        connection: &mut Self::Link,
    ) -> impl Future<Output = Result<Self::Answer, PollError>> + Send;

    /// Notifies `hurry` whenever the server announces a change, so that the next poll begins early. It never returns.
    fn listen(&self, _hurry: &Notify) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}

/// Why a poll got no response.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum PollError {
    /// Nothing listens at the server's address, so it takes no writes.
    #[error("nothing listens there")]
    Down,
    /// The server runs, but refuses the gate's login or query. The text has a hint.
    #[error("{0}")]
    Refused(String),
    /// The server runs, but the gate's user has reached its limit of connections. This may be temporary.
    #[error("{0}; raise this user's limit of connections")]
    UserLimit(String),
    /// It is not known whether the server runs.
    #[error("{0}")]
    NoResponse(String),
}

/// The result of one poll.
#[derive(Clone, Debug)]
pub(crate) struct PollResult<A> {
    pub(crate) response: Result<A, PollError>,
    /// When the poll began. The response shows the server's state at this moment, or at a later one.
    pub(crate) sent_at: Instant,
}

/// The timing of the polls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct PollTimes {
    /// The pause between a response and the next query.
    pub(crate) pause: Duration,
    /// After this time without a response, the poll's result is [`PollError::NoResponse`].
    pub(crate) timeout: Duration,
}

impl PollTimes {
    /// The timing for a server that may become the primary, or that knows which server is the primary.
    pub(crate) fn of_search(timeout: Duration) -> PollTimes {
        let pause = Duration::from_millis(250);
        PollTimes { pause, timeout }
    }
}

/// The task that polls one server. It ends when this is dropped.
struct PollTask<M: PolledServer> {
    server: Arc<M>,
    times: PollTimes,
    latest: watch::Receiver<Option<PollResult<M::Answer>>>,
    _task: JoinSet<()>,
}

/// Sends each poll result to the channel, together with `label`, until the receiver is dropped. `server` is called
/// repeatedly for the server's current login, because a password can change.
pub(crate) async fn keep_polling<M: PolledServer, L: Clone + Send>(
    common: Arc<SharedValues>,
    server: impl Fn() -> M,
    times: PollTimes,
    (label, responses): (L, PollResultSender<L, M>),
) {
    loop {
        let wanted = server();
        let fits = |poll_task: &PollTask<M>| poll_task.times == times && poll_task.server.is_like(&wanted);
        let poll_task = common.find_or_add(fits, || PollTask::start(server(), times));
        let mut latest = poll_task.latest.clone();
        while poll_task.server.is_like(&server()) {
            let polled = latest.borrow_and_update().clone();
            if let Some(polled) = polled
                && responses.send((label.clone(), polled)).await.is_err()
            {
                return;
            }
            if latest.changed().await.is_err() {
                return;
            }
        }
    }
}

impl<M: PolledServer> PollTask<M> {
    fn start(server: M, times: PollTimes) -> PollTask<M> {
        let server = Arc::new(server);
        let mut task = JoinSet::new();
        let (responses, latest) = watch::channel(None);
        let queried = Arc::clone(&server);
        task.spawn(async move {
            let wake = Notify::new();
            tokio::join!(poll(&*queried, times, &wake, responses), queried.listen(&wake));
        });
        PollTask {
            server,
            times,
            latest,
            _task: task,
        }
    }
}

/// Polls the server forever. A notification on `wake` ends the pause before the next poll.
async fn poll<M: PolledServer>(
    server: &M,
    times: PollTimes,
    wake: &Notify,
    responses: watch::Sender<Option<PollResult<M::Answer>>>,
) {
    let mut connection = None;
    loop {
        let sent_at = Instant::now();
        let silent = || Err(PollError::NoResponse("no answer within connect_timeout".into()));
        // A late response is still awaited, because MySQL blocks a host that aborts many logins.
        let mut querying = pin!(timeout(
            times.timeout.max(RECONNECT_AFTER),
            query(server, connection.take())
        ));
        let queried = match timeout(times.timeout, &mut querying).await {
            Ok(queried) => queried,
            Err(_late) => {
                let response = silent();
                responses.send_replace(Some(PollResult { response, sent_at }));
                querying.await
            }
        };
        let response = match queried {
            Ok(Ok((response, kept))) => {
                connection = Some(kept);
                Ok(response)
            }
            Ok(Err(error)) => Err(error),
            Err(_given_up) => silent(),
        };
        let pause = match response {
            Err(PollError::Refused(_)) => Backoff::jittered(times.pause * REFUSED_PAUSE_FACTOR),
            // No backoff here, because this server may be the next primary.
            Err(PollError::Down | PollError::UserLimit(_) | PollError::NoResponse(_)) => {
                Backoff::jittered(times.pause)
            }
            Ok(_) => times.pause,
        };
        responses.send_replace(Some(PollResult { response, sent_at }));
        // Both branches are cancel safe.
        tokio::select! {
            () = sleep(pause) => {}
            () = wake.notified() => {}
        }
    }
}

/// The channel for a server's poll results, each with a label.
type PollResultSender<L, M> = mpsc::Sender<(L, PollResult<<M as PolledServer>::Answer>)>;

/// A connection, and when it was opened.
type OpenPollConnection<M> = (<M as PolledServer>::Link, Instant);

/// Queries the server on the open connection. Opens a new one if there is none, or if it fails or is too old.
async fn query<M: PolledServer>(
    server: &M,
    kept: Option<OpenPollConnection<M>>,
) -> Result<(M::Answer, OpenPollConnection<M>), PollError> {
    let mut spare = None;
    if let Some((mut connection, opened_at)) = kept
        && let Ok(response) = server.query(&mut connection).await
    {
        if opened_at.elapsed() < super::AGE_MAX {
            return Ok((response, (connection, opened_at)));
        }
        spare = Some((response, (connection, Instant::now())));
    }
    match (server.open().await, spare) {
        (Ok(mut connection), _) => Ok((server.query(&mut connection).await?, (connection, Instant::now()))),
        // The response from the old connection is valid, even if the server has no room for a new connection.
        (Err(PollError::UserLimit(_) | PollError::NoResponse(_)), Some(spare)) => Ok(spare),
        (Err(error), _) => Err(error),
    }
}

impl PollError {
    /// The error as a sentence that names the server.
    pub(crate) fn of(&self, server: &UpstreamUrl) -> String {
        format!("{server}: {self}")
    }

    /// A server's own message, without control characters and short enough for a log line.
    pub(crate) fn quoted(text: impl fmt::Display) -> String {
        let text = text.to_string();
        text.chars()
            .filter(|letter| !letter.is_control())
            .take(200)
            .collect()
    }
}

impl From<io::Error> for PollError {
    fn from(error: io::Error) -> PollError {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => PollError::Down,
            io::ErrorKind::InvalidData => PollError::Refused(format!(
                "TLS fails: {}; its certificate must be signed by ca_file, and be valid for its host or for server_name",
                PollError::quoted(error)
            )),
            io::ErrorKind::TimedOut => PollError::NoResponse("no answer within connect_timeout".into()),
            _ => PollError::NoResponse(PollError::quoted(error)),
        }
    }
}

/// After so long without a response, a new connection is tried.
const RECONNECT_AFTER: Duration = Duration::from_secs(15);
/// Each refused login adds to the server's log, so the pause after it is this many times longer.
const REFUSED_PAUSE_FACTOR: u32 = 8;
