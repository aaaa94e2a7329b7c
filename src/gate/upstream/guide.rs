//! Keeps a listener on its primary. A protocol's search asks the servers, and tells its [`Guide`] what it has
//! found. The guide moves the route, and reports each change to health, the log, the events and the metrics.

mod known;
mod shared;

use std::any::Any;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use self::known::Subject;
pub(super) use self::known::{Known, Server};
use self::shared::Shared;
use super::own_login::OwnLogin;
use super::probe::Amiss;
use super::route::Route;
use crate::config::{Listener, Upstream, Url};
use crate::marks::ledger::{MemoError, Memos};
use crate::observe::{Metrics, UpstreamChange, UpstreamState};

/// Asks the servers of a listener for ever.
pub type Search = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What is known about a listener's servers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    pub(crate) state: UpstreamState,
    /// The server that gets the connections.
    pub(crate) server: Option<Url>,
    /// What is wrong, and its cure. It has no part that changes by itself, because each change is logged.
    pub(crate) trouble: Option<String>,
}

/// A search's handle on its listener.
#[derive(Clone, Debug)]
pub struct Guide {
    pub(crate) listener: Arc<Listener>,
    pub(crate) route: Arc<Route>,
    kept: Arc<Kept>,
    /// Without them, nothing is reported.
    metrics: Option<Arc<Metrics>>,
}

/// What outlasts a reload that keeps `upstream.url`.
#[derive(Debug)]
struct Kept {
    /// The latest finding, and the last server that was used.
    latest: Mutex<(Finding, Option<Url>)>,
    /// What the search has learned about older and newer primaries, and [`Known::overruled`] when it began.
    memory: Mutex<Option<(Box<dyn Any + Send>, u64)>>,
    /// Only a running gate's listener with several servers has it.
    shared: Option<Arc<Shared>>,
}

/// A listener's route, and the task that searches its primary. The task ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Following {
    guide: Guide,
    task: Option<AbortHandle>,
    /// What is wrong with the gate's own login.
    login_trouble: Mutex<Option<String>>,
}

impl Following {
    /// Starts the search, if there is one. It takes the place of `before`, that of the listener's last gate.
    pub(crate) fn start(
        listener: &Arc<Listener>,
        process: Option<(&Arc<Metrics>, &Arc<Memos>)>,
        before: Option<&Following>,
        search: impl FnOnce(Guide) -> Option<Search>,
    ) -> Following {
        let (metrics, memos) = process.unzip();
        before.inspect(|before| before.stop());
        let (url, before) = (&listener.upstream.url, before.map(|before| &before.guide));
        let (route, kept) = match before.filter(|before| before.listener.upstream.url == *url) {
            Some(same) => (Arc::clone(&same.route), Arc::clone(&same.kept)),
            None => (
                Route::new(url, before.map(|before| &before.route)),
                Kept::new(listener, memos),
            ),
        };
        let guide = Guide {
            listener: Arc::clone(listener),
            route,
            kept,
            metrics: metrics.cloned(),
        };
        let search = search(guide.clone()).zip(Handle::try_current().ok());
        let exchange = guide.kept.shared.clone().map(Shared::keep_exchanging);
        let task = search.map(|(search, runtime)| match exchange {
            Some(exchange) => runtime
                .spawn(async { tokio::join!(exchange, search) })
                .abort_handle(),
            None => runtime.spawn(search).abort_handle(),
        });
        Following {
            guide,
            task,
            login_trouble: Mutex::default(),
        }
    }

    pub(crate) fn route(&self) -> &Arc<Route> {
        &self.guide.route
    }

    /// The latest finding. `None` if the gate doesn't ask its servers.
    pub(crate) fn finding(&self) -> Option<Finding> {
        self.task.as_ref()?;
        let latest = self.guide.kept.latest.lock().0.clone();
        let troubles = latest
            .trouble
            .into_iter()
            .chain(self.login_trouble.lock().clone());
        Some(Finding::of(latest.state, latest.server.as_ref(), troubles))
    }

    pub(crate) fn note_login(&self, found: &OwnLogin) {
        if *found != OwnLogin::Unknown {
            *self.login_trouble.lock() = found.trouble().map(str::to_owned);
        }
    }

    /// The one server that the backend has, or its primary. It waits for a search that has just begun.
    ///
    /// # Errors
    /// There is no primary.
    pub(crate) async fn primary(&self) -> Result<Upstream, Amiss> {
        let (upstream, began) = (&self.guide.listener.upstream, Instant::now());
        loop {
            let finding = self.guide.kept.latest.lock().0.clone();
            if let Some(server) = &finding.server {
                return Ok(upstream.at(server));
            }
            // Sentinels are asked first, and then the server that they name.
            if finding.state != UpstreamState::Searching || began.elapsed() > 3 * upstream.connect_timeout {
                let problem = finding
                    .trouble
                    .unwrap_or_else(|| "no server has answered yet".into())
                    .into();
                return Err(Amiss { problem, advice: "" });
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Drops what all gates know about older and newer primaries. It blocks the thread. `None` for a single server.
    pub(crate) fn overrule(&self) -> Option<Result<(), MemoError>> {
        Some(self.guide.kept.shared.as_ref()?.overrule())
    }

    fn stop(&self) {
        self.task.iter().for_each(AbortHandle::abort);
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Kept {
    fn new(listener: &Listener, memos: Option<&Arc<Memos>>) -> Arc<Kept> {
        let (url, subject) = (&listener.upstream.url, Subject::of(listener));
        let first = match url.names_several() {
            true => Finding::of(UpstreamState::Searching, None, []),
            false => Finding::of(UpstreamState::Unknown, Some(url), []),
        };
        Arc::new(Kept {
            latest: Mutex::new((first, None)),
            memory: Mutex::default(),
            shared: memos
                .zip(subject)
                .map(|(memos, subject)| Shared::new(Arc::clone(memos), subject)),
        })
    }
}

impl Finding {
    pub(crate) fn of(
        state: UpstreamState,
        server: Option<&Url>,
        troubles: impl IntoIterator<Item = String>,
    ) -> Finding {
        let trouble = troubles.into_iter().collect::<Vec<_>>().join(". ");
        Finding {
            state,
            server: server.cloned(),
            trouble: Some(trouble).filter(|trouble| !trouble.is_empty()),
        }
    }

    /// No server may be used.
    pub(crate) fn none(troubles: impl IntoIterator<Item = String>) -> Finding {
        Finding::of(UpstreamState::NoPrimary, None, troubles)
    }
}

impl Guide {
    /// Lets `think` use what this search has learned, also before a reload, and what all gates know. Only answers to
    /// questions after the given moment are surely newer than that. `None` until the memo has been read.
    pub(crate) fn with_memory<M: Any + Default + Send, T>(
        &self,
        think: impl FnOnce(&mut M, &mut Known, Instant) -> T,
    ) -> Option<T> {
        let think = |known: &mut Known, since| {
            let mut memory = self.kept.memory.lock();
            memory.take_if(|(_, overruled)| *overruled != known.overruled);
            let (memory, _) = memory.get_or_insert_with(|| (Box::new(M::default()), known.overruled));
            think(
                memory.downcast_mut().expect("a listener keeps its protocol"),
                known,
                since,
            )
        };
        let Some(shared) = &self.kept.shared else {
            return Some(think(&mut Known::default(), Instant::now()));
        };
        let thought = shared.with(think);
        if thought.is_none() && shared.trouble().is_some() {
            self.tell(Finding::none([]));
        }
        thought
    }

    /// The server in use, or else the one that was left last.
    pub(crate) fn last_used(&self) -> Option<Url> {
        self.kept.latest.lock().1.clone()
    }

    /// Acts on a finding, if it is new.
    pub(crate) fn tell(&self, finding: Finding) {
        let of_memo = self.kept.shared.as_ref().and_then(|shared| shared.trouble());
        let finding = Finding::of(
            finding.state,
            finding.server.as_ref(),
            finding.trouble.into_iter().chain(of_memo),
        );
        let (latest, last_used) = &mut *self.kept.latest.lock();
        if *latest == finding {
            return;
        }
        let closed = match self.route.is_followed() {
            true => self.route.switch_to(finding.server.as_ref()),
            false => 0,
        };
        let before = last_used
            .clone()
            .filter(|last| finding.server.as_ref() != Some(last));
        if let Some(metrics) = &self.metrics {
            let change = UpstreamChange {
                listener: self.listener.name.to_string(),
                state: finding.state,
                server: finding.server.as_ref().map(Url::to_string),
                before: before.as_ref().map(Url::to_string),
                closed,
                trouble: finding.trouble.clone(),
            };
            metrics.upstream_changed(change, latest.state);
        }
        *last_used = finding.server.clone().or(last_used.take());
        *latest = finding;
    }
}
