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

use crate::base::pause::Pause;
use crate::config::{Common, Url};

/// A server, and the gate's own login there.
pub(crate) trait Member: Send + Sync + 'static {
    /// A connection after its login.
    type Link: Send;
    type Answer: Clone + Send + Sync + 'static;

    /// Whether both would get the same answers, and the same errors.
    fn is_like(&self, other: &Self) -> bool;

    fn open(&self) -> impl Future<Output = Result<Self::Link, PollError>> + Send;

    fn ask(&self, link: &mut Self::Link) -> impl Future<Output = Result<Self::Answer, PollError>> + Send;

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
    Refuses(String),
    /// It runs, and the gate's user has all the connections that it may have. That can pass.
    #[error("{0}; raise this user's limit of connections")]
    UserLimit(String),
    /// It may run or not.
    #[error("{0}")]
    Silent(String),
}

/// One answer.
#[derive(Clone, Debug)]
pub(crate) struct Polled<A> {
    pub(crate) answer: Result<A, PollError>,
    /// The answer shows the server's state at this moment, or a later one.
    pub(crate) asked_at: Instant,
}

/// How a server is asked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct PollTimes {
    /// The pause between an answer and the next question.
    pub(crate) pause: Duration,
    /// After so long without an answer, the server counts as silent.
    pub(crate) patience: Duration,
}

impl PollTimes {
    /// For a server that may become the primary, or knows of it.
    pub(crate) fn of_search(patience: Duration) -> PollTimes {
        let pause = Duration::from_millis(250);
        PollTimes { pause, patience }
    }
}

/// The task that asks one member. It ends when this is dropped.
struct Asker<M: Member> {
    member: Arc<M>,
    times: PollTimes,
    latest: watch::Receiver<Option<Polled<M::Answer>>>,
    _task: JoinSet<()>,
}

/// Sends each answer with this label, until nobody takes them. `member` gives the login of this moment, because a
/// password can change.
pub(crate) async fn keep_asking<M: Member, L: Clone + Send>(
    common: Arc<Common>,
    member: impl Fn() -> M,
    times: PollTimes,
    (label, answers): (L, Answers<L, M>),
) {
    loop {
        let wanted = member();
        let fits = |asker: &Asker<M>| asker.times == times && asker.member.is_like(&wanted);
        let asker = common.find_or_add(fits, || Asker::start(member(), times));
        let mut latest = asker.latest.clone();
        while asker.member.is_like(&member()) {
            let polled = latest.borrow_and_update().clone();
            if let Some(polled) = polled
                && answers.send((label.clone(), polled)).await.is_err()
            {
                return;
            }
            if latest.changed().await.is_err() {
                return;
            }
        }
    }
}

impl<M: Member> Asker<M> {
    fn start(member: M, times: PollTimes) -> Asker<M> {
        let (member, mut task) = (Arc::new(member), JoinSet::new());
        let (answers, latest) = watch::channel(None);
        let asked = Arc::clone(&member);
        task.spawn(async move {
            let hurry = Notify::new();
            tokio::join!(poll(&*asked, times, &hurry, answers), asked.listen(&hurry));
        });
        Asker {
            member,
            times,
            latest,
            _task: task,
        }
    }
}

/// Asks for ever. `hurry` ends a pause.
async fn poll<M: Member>(
    member: &M,
    times: PollTimes,
    hurry: &Notify,
    answers: watch::Sender<Option<Polled<M::Answer>>>,
) {
    let mut link = None;
    loop {
        let asked_at = Instant::now();
        let silent = || Err(PollError::Silent("no answer within connect_timeout".into()));
        // A late answer is still awaited, because MySQL blocks a host that breaks off many logins.
        let mut asking = pin!(timeout(times.patience.max(GIVE_UP), ask(member, link.take())));
        let asked = match timeout(times.patience, &mut asking).await {
            Ok(asked) => asked,
            Err(_late) => {
                let answer = silent();
                answers.send_replace(Some(Polled { answer, asked_at }));
                asking.await
            }
        };
        let answer = match asked {
            Ok(Ok((answer, kept))) => {
                link = Some(kept);
                Ok(answer)
            }
            Ok(Err(error)) => Err(error),
            Err(_given_up) => silent(),
        };
        let pause = match answer {
            Err(PollError::Refuses(_)) => Pause::jittered(times.pause * REFUSED_PAUSES),
            // It doesn't grow, because this server may be the next primary.
            Err(PollError::Down | PollError::UserLimit(_) | PollError::Silent(_)) => {
                Pause::jittered(times.pause)
            }
            Ok(_) => times.pause,
        };
        answers.send_replace(Some(Polled { answer, asked_at }));
        // Neither branch loses anything.
        tokio::select! {
            () = sleep(pause) => {}
            () = hurry.notified() => {}
        }
    }
}

/// Takes the answers of a member, each with a label.
type Answers<L, M> = mpsc::Sender<(L, Polled<<M as Member>::Answer>)>;

/// A connection, and when it was opened.
type Kept<M> = (<M as Member>::Link, Instant);

/// Asks on the open connection, or else on a new one.
async fn ask<M: Member>(member: &M, kept: Option<Kept<M>>) -> Result<(M::Answer, Kept<M>), PollError> {
    let mut spare = None;
    if let Some((mut link, opened_at)) = kept
        && let Ok(answer) = member.ask(&mut link).await
    {
        if opened_at.elapsed() < super::AGE_MAX {
            return Ok((answer, (link, opened_at)));
        }
        spare = Some((answer, (link, Instant::now())));
    }
    match (member.open().await, spare) {
        (Ok(mut link), _) => Ok((member.ask(&mut link).await?, (link, Instant::now()))),
        // A server without a free connection still has its role.
        (Err(PollError::UserLimit(_) | PollError::Silent(_)), Some(spare)) => Ok(spare),
        (Err(error), _) => Err(error),
    }
}

impl PollError {
    /// A sentence about this server.
    pub(crate) fn of(&self, server: &Url) -> String {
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
            io::ErrorKind::InvalidData => PollError::Refuses(format!(
                "TLS fails: {}; its certificate must be signed by ca_file, and be valid for its host or for server_name",
                PollError::quoted(error)
            )),
            io::ErrorKind::TimedOut => PollError::Silent("no answer within connect_timeout".into()),
            _ => PollError::Silent(PollError::quoted(error)),
        }
    }
}

/// After so long without an answer, a new connection is tried.
const GIVE_UP: Duration = Duration::from_secs(15);
/// A refused login fills the server's log, so it is repeated only after so many pauses.
const REFUSED_PAUSES: u32 = 8;
