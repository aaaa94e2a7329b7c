//! A session that stays with a member that works. A task asks the member all the time, and moves the session
//! to another one when the answer is late. Questions follow the session.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use zookeeper_client::Error;

use super::link::{Layout, Link, SHORT_SESSION, Search};
use super::{Ensemble, settings, trouble_of};
use crate::base::clock::boot_now;
use crate::base::pause::Pause;
use crate::locks::servers::PATIENCE;
use crate::locks::{OBSERVER_TTL, Trouble, random_id};

/// The times of a session.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    /// The session timeout to ask for.
    pub(super) timeout: Duration,
    /// The time from one touch to the next.
    pub(super) beat: Duration,
    /// How long a member that is usually quick may be silent.
    pub(super) patience: Duration,
}

impl Pace {
    /// For a client that makes no nodes.
    pub(super) const READER: Pace = Pace {
        timeout: OBSERVER_TTL,
        beat: Duration::from_millis(500),
        patience: Duration::from_millis(500),
    };
}

/// One session after the other.
pub(super) struct Sessions {
    pub(super) ensemble: Ensemble,
    pub(super) pace: Pace,
    last: Option<Rc<Session>>,
}

/// When it is dropped, it runs out at the server.
pub(super) struct Session {
    /// No other session has it.
    pub(super) id: String,
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

struct Shared {
    link: watch::Sender<Arc<Link>>,
    /// Why the session has ended.
    end: watch::Sender<Option<Trouble>>,
    pace: Pace,
    /// The last two round trips.
    trips: Mutex<[Duration; 2]>,
}

impl Sessions {
    pub(super) fn new(ensemble: Ensemble, pace: Pace) -> Sessions {
        Sessions {
            ensemble,
            pace,
            last: None,
        }
    }

    /// The last session, even if it has ended.
    pub(super) fn last(&self) -> Option<Rc<Session>> {
        self.last.clone()
    }

    /// Gives up a session that has lost its connection. A server that was restored would not take it back, and the
    /// client would try that for longer than the session's timeout. Returns whether there was such a session.
    pub(super) fn drop_if_cut(&mut self) -> bool {
        let is_cut = |session: &mut Rc<Session>| session.has_ended() || !session.link().is_connected();
        self.last.take_if(is_cut).is_some()
    }

    /// The session, opened anew if it has ended.
    pub(super) async fn open(&mut self) -> Result<Rc<Session>, Trouble> {
        if let Some(session) = self.last().filter(|session| !session.has_ended()) {
            return Ok(session);
        }
        let search = Search {
            ensemble: &self.ensemble,
            timeout: self.pace.timeout,
            from: None,
            stagger: FIRST_STAGGER,
        };
        let start = self.last.as_ref().map_or(0, |last| last.link().host + 1);
        let link = search.run(start).await?;
        settings::check(&self.ensemble, &link);
        let session = Session::start(self.ensemble.clone(), self.pace, link);
        Ok(Rc::clone(self.last.insert(Rc::new(session))))
    }
}

impl Session {
    fn start(ensemble: Ensemble, pace: Pace, link: Link) -> Session {
        let trip = boot_now().since(link.opened_at) / 3;
        let shared = Arc::new(Shared {
            link: watch::Sender::new(Arc::new(link)),
            end: watch::Sender::new(None),
            pace,
            trips: Mutex::new([trip; 2]),
        });
        Session {
            id: random_id(),
            task: tokio::spawn(Arc::clone(&shared).run(ensemble)),
            shared,
        }
    }

    /// Asks about the node `path`. The question is asked again after a lost connection, and of each member
    /// that the session moves to. The first answer counts.
    pub(super) async fn ask<T>(
        &self,
        path: &str,
        question: impl AsyncFn(&Link) -> Result<T, Error>,
    ) -> Result<T, Trouble> {
        let (mut links, mut end) = (self.shared.link.subscribe(), self.shared.end.subscribe());
        let asking = async {
            let mut attempts = FuturesUnordered::new();
            loop {
                if let Some(trouble) = end.borrow_and_update().clone() {
                    return Err(trouble);
                }
                let link = Arc::clone(&links.borrow_and_update());
                attempts.push(self.retry(link, &question));
                tokio::select! {
                    biased;
                    Some(answer) = attempts.next() => return answer.map_err(|error| trouble_of(&error, path)),
                    _ = links.changed() => {}
                    _ = end.changed() => {}
                }
            }
        };
        let limit = PATIENCE + 2 * self.shared.patience();
        let late = |_| Err(Trouble::Away(format!("no answer within {limit:.1?}")));
        timeout(limit, asking).await.unwrap_or_else(late)
    }

    /// Asks for as long as this link is the session's.
    async fn retry<T>(
        &self,
        link: Arc<Link>,
        question: &impl AsyncFn(&Link) -> Result<T, Error>,
    ) -> Result<T, Error> {
        while Arc::ptr_eq(&link, &self.link()) {
            // Without a connection the client would keep the question, and send it when nobody expects it.
            if link.is_connected() {
                match question(&link).await {
                    Err(Error::SessionMoved) => link.mark_unusable(),
                    Err(error) if is_passing(&error) => {}
                    answer => return answer,
                }
            }
            sleep(AGAIN).await;
        }
        drop(link);
        std::future::pending().await
    }

    pub(super) fn link(&self) -> Arc<Link> {
        Arc::clone(&self.shared.link.borrow())
    }

    /// Waits until the session moves or ends. Its watches stay behind.
    pub(super) async fn moved(&self) {
        let (mut links, mut end) = (self.shared.link.subscribe(), self.shared.end.subscribe());
        tokio::select! {
            _ = links.changed() => {}
            _ = end.wait_for(Option::is_some) => {}
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.shared.end.borrow().is_some()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Shared {
    async fn run(self: Arc<Shared>, ensemble: Ensemble) {
        tokio::join!(self.supervise(&ensemble), self.learn_lag(&ensemble));
    }

    /// Asks for a short session, and closes it again. A long one suggests a long tick, so that the lease would
    /// be renewed more often than it needs.
    async fn learn_lag(&self, ensemble: &Ensemble) {
        // Most short jobs have ended by then.
        sleep(PATIENCE).await;
        let link = Arc::clone(&self.link.borrow());
        let is_worthwhile = link.layout == Layout::Followers && link.timeout > SHORT_SESSION;
        let address = link.address.to_string();
        drop(link);
        if is_worthwhile && let Ok(client) = ensemble.connector(SHORT_SESSION).connect(&address).await {
            self.link.borrow().note_shortest(client.session_timeout());
        }
    }

    async fn supervise(&self, ensemble: &Ensemble) {
        loop {
            let (link, began) = (Arc::clone(&self.link.borrow()), Instant::now());
            let moved = tokio::select! {
                biased;
                () = self.beat(&link) => None,
                moved = self.move_on(ensemble, &link) => Some(moved),
            };
            match moved {
                None => sleep_until(began + self.pace.beat).await,
                Some(Ok(link)) => drop(self.link.send_replace(Arc::new(link))),
                Some(Err(trouble)) => return drop(self.end.send_replace(Some(trouble))),
            }
        }
    }

    /// Touches the session until the member answers.
    async fn beat(&self, link: &Link) {
        loop {
            let began = Instant::now();
            if link.is_connected() && link.beat().await.is_ok() {
                let mut trips = self.trips.lock();
                *trips = [trips[1], began.elapsed()];
                return;
            }
            sleep(AGAIN).await;
        }
    }

    /// Gives the member its time, and then looks for another one until the session has ended.
    async fn move_on(&self, ensemble: &Ensemble, link: &Link) -> Result<Link, Trouble> {
        sleep(self.patience()).await;
        let search = Search {
            ensemble,
            timeout: self.pace.timeout,
            from: Some(link),
            stagger: 2 * self.patience(),
        };
        loop {
            match search.run(link.host + 1).await {
                Err(Trouble::Away(_)) => sleep(Pause::jittered(self.pace.beat)).await,
                moved => return moved,
            }
        }
    }

    /// A slow service is slow each time. One late answer says nothing about the next.
    fn patience(&self) -> Duration {
        let [before, last] = *self.trips.lock();
        self.pace.patience.max(2 * before.min(last))
    }
}

/// Whether the error is about the connection. The client library also calls a session expired when it gives
/// up by itself, so only the answer to a new connection ends a session.
fn is_passing(error: &Error) -> bool {
    matches!(
        error,
        Error::ConnectionLoss
            | Error::Custom(_)
            | Error::Timeout
            | Error::Throttled
            | Error::NotReadOnly
            | Error::SessionExpired
            | Error::ClientClosed
            | Error::AuthFailed
    )
}

/// New sessions don't disturb each other, so the next member can be asked early.
const FIRST_STAGGER: Duration = Duration::from_millis(300);
const AGAIN: Duration = Duration::from_millis(20);
