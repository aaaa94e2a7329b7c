//! Asks one server again and again what it is. Each server has a task and a connection of its own, so a server
//! that hangs delays no other's answer. Listeners with the same server and login share both.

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

/// A server, and the gate's own login there.
pub(crate) trait PolledServer: Send + Sync + 'static {
    /// A connection after its login.
    type Link: Send;
    type Answer: Clone + Send + Sync + 'static;

    /// Whether both would get the same answers, and the same errors.
    fn is_like(&self, other: &Self) -> bool;

    fn open(&self) -> impl Future<Output = Result<Self::Link, PollError>> + Send;

    fn query(
        &self,
        connection: &mut Self::Link,
    ) -> impl Future<Output = Result<Self::Answer, PollError>> + Send;

    /// Notifies `hurry` whenever the server announces news, for ever.
    fn listen(&self, _hurry: &Notify) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}

/// Why a server has given no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum PollError {
    /// Nothing listens at its address, so it takes no writes.
    #[error("nothing listens there")]
    Down,
    /// It runs, and refuses the gate's login or question. The text has the cure.
    #[error("{0}")]
    Refused(String),
    /// It runs, and the gate's user has all the connections that it may have. That can pass.
    #[error("{0}; raise this user's limit of connections")]
    UserLimit(String),
    /// It may run or not.
    #[error("{0}")]
    NoResponse(String),
}

/// One answer.
#[derive(Clone, Debug)]
pub(crate) struct PollResult<A> {
    pub(crate) response: Result<A, PollError>,
    /// The answer shows the server's state at this moment, or a later one.
    pub(crate) sent_at: Instant,
}

/// How a server is asked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct PollTimes {
    /// The pause between an answer and the next question.
    pub(crate) pause: Duration,
    /// After so long without an answer, the server counts as silent.
    pub(crate) timeout: Duration,
}

impl PollTimes {
    /// For a server that may become the primary, or knows of it.
    pub(crate) fn of_search(timeout: Duration) -> PollTimes {
        let pause = Duration::from_millis(250);
        PollTimes { pause, timeout }
    }
}

/// The task that asks one member. It ends when this is dropped.
struct PollTask<M: PolledServer> {
    server: Arc<M>,
    times: PollTimes,
    latest: watch::Receiver<Option<PollResult<M::Answer>>>,
    _task: JoinSet<()>,
}

/// Sends each answer with this label, until nobody takes them. `server` gives the login of this moment, because a
/// password can change.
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
        let (server, mut task) = (Arc::new(server), JoinSet::new());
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

/// Asks for ever. `wake` ends a pause.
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
        // A late answer is still awaited, because MySQL blocks a host that breaks off many logins.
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
            Err(PollError::Refused(_)) => Backoff::jittered(times.pause * REFUSED_PAUSES),
            // It doesn't grow, because this server may be the next primary.
            Err(PollError::Down | PollError::UserLimit(_) | PollError::NoResponse(_)) => {
                Backoff::jittered(times.pause)
            }
            Ok(_) => times.pause,
        };
        responses.send_replace(Some(PollResult { response, sent_at }));
        // Neither branch loses anything.
        tokio::select! {
            () = sleep(pause) => {}
            () = wake.notified() => {}
        }
    }
}

/// Takes the answers of a member, each with a label.
type PollResultSender<L, M> = mpsc::Sender<(L, PollResult<<M as PolledServer>::Answer>)>;

/// A connection, and when it was opened.
type OpenPollConnection<M> = (<M as PolledServer>::Link, Instant);

/// Asks on the open connection, or else on a new one.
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
        // A server without a free connection still has its role.
        (Err(PollError::UserLimit(_) | PollError::NoResponse(_)), Some(spare)) => Ok(spare),
        (Err(error), _) => Err(error),
    }
}

impl PollError {
    /// A sentence about this server.
    pub(crate) fn of(&self, server: &UpstreamUrl) -> String {
        format!("{server}: {self}")
    }

    /// A server's own words, at a length that fits into a log line.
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

/// After so long without an answer, a new connection is tried.
const RECONNECT_AFTER: Duration = Duration::from_secs(15);
/// A refused login fills the server's log, so it is repeated only after so many pauses.
const REFUSED_PAUSES: u32 = 8;
