//! Keeps a listener connected to the primary among its servers.
//!
//! Each protocol supplies a [`PrimarySearch`]: a task that polls the servers. The search reports its conclusion to a
//! [`SearchHandle`]. That handle switches the listener's [`UpstreamRoute`] to the new primary, and reports each change to the health
//! checks, the log, the events and the metrics. [`PrimaryTracker`] owns the task.

mod known;
mod shared;

use std::any::Any;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use self::known::StoreIdentity;
pub(super) use self::known::{KnownPrimaries, PrimaryRecord};
use self::shared::SharedPrimaries;
use super::own_login::OwnLoginStatus;
use super::probe::UpstreamProbeError;
use super::route::UpstreamRoute;
use crate::config::{ListenerConfig, UpstreamConfig, UpstreamUrl};
use crate::marks::ledger::{MetadataError, MetadataStore};
use crate::observe::{Metrics, UpstreamChange, UpstreamState};

/// A task that polls the servers of a listener forever, to find the primary.
pub(crate) type PrimarySearch = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The status of a listener's servers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpstreamStatus {
    pub(crate) state: UpstreamState,
    /// The server that gets the connections.
    pub(crate) server: Option<UpstreamUrl>,
    /// The problem and a hint. It must not contain times or counters, because each change of the text is logged.
    pub(crate) error: Option<String>,
}

/// The handle through which a search reports what it has found.
#[derive(Clone, Debug)]
pub struct SearchHandle {
    pub(crate) listener: Arc<ListenerConfig>,
    pub(crate) route: Arc<UpstreamRoute>,
    state: Arc<SearchState>,
    /// Without metrics, no change is reported.
    metrics: Option<Arc<Metrics>>,
}

/// The state of a search. It outlasts a reload that keeps `upstream.url`.
#[derive(Debug)]
struct SearchState {
    /// The latest status, and the last server that was used.
    latest: Mutex<(UpstreamStatus, Option<UpstreamUrl>)>,
    /// The search's own history of older and newer primaries, with the value that [`KnownPrimaries::overruled`] had
    /// when the history began. That value changes when an operator makes the gates forget the primaries.
    history: Mutex<Option<(Box<dyn Any + Send>, u64)>>,
    /// The knowledge shared with other gates. It exists only in a running gate, for a listener with several servers.
    shared: Option<Arc<SharedPrimaries>>,
}

/// A listener's route, and the task that searches for its primary. The task ends when this is dropped.
#[derive(Debug)]
pub(crate) struct PrimaryTracker {
    search_handle: SearchHandle,
    task: Option<AbortHandle>,
    /// The problem with the gate's own login, if there is one.
    login_error: Mutex<Option<String>>,
}

impl PrimaryTracker {
    /// Starts the search, if the protocol has one. `before` belongs to the listener's previous gate, and is stopped.
    pub(crate) fn start(
        listener: &Arc<ListenerConfig>,
        process: Option<(&Arc<Metrics>, &Arc<MetadataStore>)>,
        before: Option<&PrimaryTracker>,
        search: impl FnOnce(SearchHandle) -> Option<PrimarySearch>,
    ) -> PrimaryTracker {
        let (metrics, metadata_lists) = process.unzip();
        before.inspect(|before| before.stop());
        let url = &listener.upstream.url;
        let before = before.map(|before| &before.search_handle);
        let (route, state) = match before.filter(|before| before.listener.upstream.url == *url) {
            Some(same) => (Arc::clone(&same.route), Arc::clone(&same.state)),
            None => (
                UpstreamRoute::new(url, before.map(|before| &before.route)),
                SearchState::new(listener, metadata_lists),
            ),
        };
        let search_handle = SearchHandle {
            listener: Arc::clone(listener),
            route,
            state,
            metrics: metrics.cloned(),
        };
        let search = search(search_handle.clone()).zip(Handle::try_current().ok());
        let exchange = search_handle
            .state
            .shared
            .clone()
            .map(SharedPrimaries::keep_syncing);
        let task = search.map(|(search, runtime)| match exchange {
            Some(exchange) => runtime
                .spawn(async { tokio::join!(exchange, search) })
                .abort_handle(),
            None => runtime.spawn(search).abort_handle(),
        });
        PrimaryTracker {
            search_handle,
            task,
            login_error: Mutex::default(),
        }
    }

    pub(crate) fn route(&self) -> &Arc<UpstreamRoute> {
        &self.search_handle.route
    }

    /// The latest status. `None` if the gate doesn't poll its servers.
    pub(crate) fn status(&self) -> Option<UpstreamStatus> {
        self.task.as_ref()?;
        let latest = self.search_handle.state.latest.lock().0.clone();
        let errors = latest.error.into_iter().chain(self.login_error.lock().clone());
        Some(UpstreamStatus::of(latest.state, latest.server.as_ref(), errors))
    }

    pub(crate) fn record_login(&self, found: &OwnLoginStatus) {
        if *found != OwnLoginStatus::Unknown {
            *self.login_error.lock() = found.error().map(str::to_owned);
        }
    }

    /// The backend's only server, or its primary. If the search has just begun, this waits for it.
    ///
    /// # Errors
    /// There is no primary.
    pub(crate) async fn primary(&self) -> Result<UpstreamConfig, UpstreamProbeError> {
        let upstream = &self.search_handle.listener.upstream;
        let began = Instant::now();
        loop {
            let status = self.search_handle.state.latest.lock().0.clone();
            if let Some(server) = &status.server {
                return Ok(upstream.at(server));
            }
            // Allow several timeouts, because Sentinels are polled first, and then the server that they name.
            if status.state != UpstreamState::Searching || began.elapsed() > 3 * upstream.connect_timeout {
                let problem = status
                    .error
                    .unwrap_or_else(|| "no server has answered yet".into())
                    .into();
                return Err(UpstreamProbeError { problem, advice: "" });
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Makes all gates forget which servers were older and newer primaries. It blocks the thread. `None` for a single
    /// server.
    pub(crate) fn forget_primaries(&self) -> Option<Result<(), MetadataError>> {
        Some(self.search_handle.state.shared.as_ref()?.forget())
    }

    fn stop(&self) {
        self.task.iter().for_each(AbortHandle::abort);
    }
}

impl Drop for PrimaryTracker {
    fn drop(&mut self) {
        self.stop();
    }
}

impl SearchState {
    fn new(listener: &ListenerConfig, metadata_lists: Option<&Arc<MetadataStore>>) -> Arc<SearchState> {
        let url = &listener.upstream.url;
        let subject = StoreIdentity::of(listener);
        let first = match url.has_several_servers() {
            true => UpstreamStatus::of(UpstreamState::Searching, None, []),
            false => UpstreamStatus::of(UpstreamState::Unknown, Some(url), []),
        };
        Arc::new(SearchState {
            latest: Mutex::new((first, None)),
            history: Mutex::default(),
            shared: metadata_lists
                .zip(subject)
                .map(|(metadata_lists, subject)| SharedPrimaries::new(Arc::clone(metadata_lists), subject)),
        })
    }
}

impl UpstreamStatus {
    pub(crate) fn of(
        state: UpstreamState,
        server: Option<&UpstreamUrl>,
        errors: impl IntoIterator<Item = String>,
    ) -> UpstreamStatus {
        let error = errors.into_iter().collect::<Vec<_>>().join(". ");
        UpstreamStatus {
            state,
            server: server.cloned(),
            error: Some(error).filter(|error| !error.is_empty()),
        }
    }

    /// The status if no server may be used.
    pub(crate) fn no_primary(errors: impl IntoIterator<Item = String>) -> UpstreamStatus {
        UpstreamStatus::of(UpstreamState::NoPrimary, None, errors)
    }
}

impl SearchHandle {
    /// Calls `decide` with this search's own history, which outlasts a reload, and with what all gates know about the
    /// primaries. Only polls that began after its third argument are surely newer than that shared knowledge.
    /// Returns `None` until the shared knowledge has been read from storage.
    pub(crate) fn with_history<M: Any + Default + Send, T>(
        &self,
        decide: impl FnOnce(&mut M, &mut KnownPrimaries, Instant) -> T,
    ) -> Option<T> {
        let decide = |known: &mut KnownPrimaries, since| {
            let mut history = self.state.history.lock();
            history.take_if(|(_, overruled)| *overruled != known.overruled);
            let (history, _) = history.get_or_insert_with(|| (Box::new(M::default()), known.overruled));
            decide(
                history.downcast_mut().expect("a listener keeps its protocol"),
                known,
                since,
            )
        };
        let Some(shared) = &self.state.shared else {
            return Some(decide(&mut KnownPrimaries::default(), Instant::now()));
        };
        let decision = shared.with(decide);
        if decision.is_none() && shared.error().is_some() {
            self.report(UpstreamStatus::no_primary([]));
        }
        decision
    }

    /// The server in use, or else the one that was used last.
    pub(crate) fn last_used(&self) -> Option<UpstreamUrl> {
        self.state.latest.lock().1.clone()
    }

    /// Applies a status if it differs from the last one: switches the route, and reports the change.
    pub(crate) fn report(&self, status: UpstreamStatus) {
        let metadata_error = self.state.shared.as_ref().and_then(|shared| shared.error());
        let status = UpstreamStatus::of(
            status.state,
            status.server.as_ref(),
            status.error.into_iter().chain(metadata_error),
        );
        let (latest, last_used) = &mut *self.state.latest.lock();
        if *latest == status {
            return;
        }
        let closed = match self.route.follows_primary() {
            true => self.route.switch_to(status.server.as_ref()),
            false => 0,
        };
        let before = last_used
            .clone()
            .filter(|last| status.server.as_ref() != Some(last));
        if let Some(metrics) = &self.metrics {
            let change = UpstreamChange {
                listener: self.listener.name.to_string(),
                state: status.state,
                server: status.server.as_ref().map(UpstreamUrl::to_string),
                before: before.as_ref().map(UpstreamUrl::to_string),
                closed,
                error: status.error.clone(),
            };
            metrics.upstream_changed(change, latest.state);
        }
        *last_used = status.server.clone().or(last_used.take());
        *latest = status;
    }
}
