//! Connects the configuration's lock services, which issue the tokens, with the gate's *marks*. A mark is a resource's
//! highest token, and lower tokens are refused.
//!
//! - `watch.rs` raises a mark when its lock's holder is gone.
//! - `confirm.rs` checks that a new token belongs to the lock's current holder.
//! - `rollback.rs` detects a service whose tokens went back, as after a restore.
//! - `reset_plan.rs` plans the reset of the marks after that.
//!
//! The tasks run on their own thread, so a slow service delays no request that doesn't need it.

mod confirm;
mod reset_plan;
mod rollback;
mod watch;

use std::any::Any;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::LocalSet;

use self::confirm::ConfirmQuery;
pub(crate) use self::reset_plan::ResetPlan;
use self::rollback::RollbackEvidence;
use crate::base::Token;
use crate::config::LockServiceConfig;
use crate::locks::{LockError, LockObserver};
use crate::marks::keeper::{CurrentKeeper, Keeper, TokenIssuers};
use crate::net::task;
use crate::observe::Metrics;

/// The thread for the lock services of one configuration. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct LockWatcher {
    services: Arc<WatchedServices>,
    current_keeper: Arc<CurrentKeeper>,
    /// The first message on the channel starts the tasks, and closing the channel stops them.
    thread: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

#[derive(Debug)]
struct WatchedServices(Vec<(Arc<WatchedService>, mpsc::Sender<ConfirmQuery>)>);

/// One lock service, and the state that its tasks share.
#[derive(Debug)]
pub(crate) struct WatchedService {
    pub(crate) config: LockServiceConfig,
    metrics: Arc<Metrics>,
    /// For each lock, the resources that it guards and that have a mark.
    guarded: Mutex<HashMap<String, BTreeMap<Box<str>, GuardedResource>>>,
    /// For each lock, the token of a holder that was confirmed, and that the watch may not have seen.
    confirmed: Mutex<HashMap<String, Token>>,
    /// For each [`ServiceTask`], why its last request has failed.
    errors: Mutex<[Option<String>; 2]>,
    evidence: Mutex<RollbackEvidence>,
    /// See [`WatchedService::restart_watch`].
    restart: Notify,
}

/// What the watch knows about a resource, even while this gate doesn't use it.
#[derive(Clone, Copy, Debug, Default)]
struct GuardedResource {
    /// The mark has this token, or a raise to it was requested. Only a higher token from the watch can raise the mark.
    known_token: Option<Token>,
    /// Whether the lock was free when it was first checked, and has had no holder since; see
    /// [`TokenIssuers::is_unheld`].
    is_unheld: bool,
}

/// A task that sends requests to a lock service. Each has its own client.
#[derive(Clone, Copy)]
enum ServiceTask {
    Watch,
    Confirm,
}

impl LockWatcher {
    /// Spawns the thread, which does nothing before [`LockWatcher::start`].
    ///
    /// # Errors
    /// If the thread or its runtime can't be created.
    pub(crate) fn new(
        configs: &[LockServiceConfig],
        current_keeper: &Arc<CurrentKeeper>,
        metrics: &Arc<Metrics>,
    ) -> io::Result<LockWatcher> {
        let mut services = Vec::new();
        let mut work = Vec::new();
        for config in configs {
            let service = Arc::new(WatchedService {
                config: config.clone(),
                metrics: Arc::clone(metrics),
                guarded: Mutex::default(),
                confirmed: Mutex::default(),
                errors: Mutex::default(),
                evidence: Mutex::default(),
                restart: Notify::new(),
            });
            let (queries_sender, queries) = mpsc::channel(QUERIES_MAX);
            services.push((Arc::clone(&service), queries_sender));
            work.push((service, queries));
        }
        Ok(LockWatcher {
            thread: (!work.is_empty())
                .then(|| spawn(work, Arc::clone(current_keeper)))
                .transpose()?,
            services: Arc::new(WatchedServices(services)),
            current_keeper: Arc::clone(current_keeper),
        })
    }

    /// Starts the tasks. From now on the gate uses these services, in place of those of the previous configuration.
    pub(crate) fn start(&self) {
        let issuers = self
            .thread
            .is_some()
            .then(|| Arc::clone(&self.services) as Arc<dyn TokenIssuers>);
        // Do this before the watch reads the marks, so that it misses no new resource.
        self.current_keeper.set_issuers(issuers);
        if let Some((start, _)) = &self.thread {
            let _has_started_before = start.try_send(());
        }
    }
}

impl Drop for LockWatcher {
    fn drop(&mut self) {
        if let Some((start, thread)) = self.thread.take() {
            drop(start);
            let _a_panic_was_logged = thread.join();
        }
    }
}

fn spawn(
    work: Vec<(Arc<WatchedService>, mpsc::Receiver<ConfirmQuery>)>,
    current_keeper: Arc<CurrentKeeper>,
) -> io::Result<(mpsc::Sender<()>, JoinHandle<()>)> {
    let runtime = task::runtime()?;
    let (start, mut started) = mpsc::channel(1);
    let thread = std::thread::Builder::new()
        .name("fencegate-locks".into())
        .spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                started.recv().await?;
                for (service, queries) in work {
                    if service.config.watch || service.config.confirm {
                        tokio::task::spawn_local(rollback::run(
                            Arc::clone(&service),
                            Arc::clone(&current_keeper),
                        ));
                    }
                    if service.config.watch {
                        tokio::task::spawn_local(watch::run(
                            Arc::clone(&service),
                            Arc::clone(&current_keeper),
                        ));
                    }
                    if service.config.confirm {
                        tokio::task::spawn_local(confirm::run(service, queries));
                    }
                }
                started.recv().await
            });
            // A name lookup that hangs must not delay a reload or a stop.
            runtime.shutdown_background();
        })?;
    Ok((start, thread))
}

impl WatchedServices {
    fn of(&self, resource: &str) -> Option<&(Arc<WatchedService>, mpsc::Sender<ConfirmQuery>)> {
        self.0
            .iter()
            .find(|(service, _)| service.config.names.guard(resource))
    }
}

impl TokenIssuers for WatchedServices {
    fn must_confirm(&self, resource: &str) -> bool {
        self.of(resource)
            .is_some_and(|(service, _)| service.config.confirm)
    }

    fn confirm(&self, resource: &str, token: Token) -> oneshot::Receiver<bool> {
        let (response, answered) = oneshot::channel();
        match self.of(resource).and_then(|(service, queries_sender)| {
            Some((service.config.names.lock_of(resource)?, queries_sender))
        }) {
            // A full queue drops the query, and the request gets 503.
            Some((lock, queries_sender)) => drop(queries_sender.try_send(ConfirmQuery {
                lock,
                token,
                response,
            })),
            None => drop(response.send(false)),
        }
        answered
    }

    fn describe_lock(&self, resource: &str) -> Option<String> {
        self.of(resource)?.0.config.describe_lock(resource)
    }

    fn record_raise(&self, resource: &str) {
        if let Some((service, _)) = self.of(resource).filter(|(service, _)| service.config.watch) {
            service.remember(resource, None);
        }
    }

    fn record_forgotten(&self, resource: &str) {
        self.of(resource).inspect(|(service, _)| service.forget(resource));
    }

    fn record_stale(&self, resource: &str, token: Token, highest: Token) -> Option<String> {
        let (service, _) = self.of(resource)?;
        let went_back = service.evidence.lock().record_stale(resource, token, highest);
        went_back.then(|| service.config.name.clone())
    }

    fn is_unheld(&self, resource: &str) -> bool {
        self.of(resource).is_some_and(|(service, _)| {
            let lock = service.config.names.lock_of(resource);
            let guarded = service.guarded.lock();
            lock.and_then(|lock| guarded.get(&lock)?.get(resource))
                .is_some_and(|known| known.is_unheld)
        })
    }
}

impl WatchedService {
    /// The services that this keeper uses.
    pub(crate) fn all_of(keeper: &Keeper) -> Vec<Arc<WatchedService>> {
        let issuers = keeper.issuers();
        let services = issuers
            .iter()
            .filter_map(|issuers| (&**issuers as &dyn Any).downcast_ref::<WatchedServices>());
        services
            .flat_map(|all| &all.0)
            .map(|(service, _)| Arc::clone(service))
            .collect()
    }

    /// The symptom which shows that this service's tokens went back, if there is one.
    pub(crate) fn rollback_symptom(&self) -> Option<String> {
        self.metrics.locks.went_back(&self.config.name)
    }

    /// Restarts the watch, so that it forgets the holders that it has seen. Otherwise the end of a holder from before
    /// a restore would raise that holder's marks again.
    pub(crate) fn restart_watch(&self) {
        self.confirmed.lock().clear();
        self.restart.notify_waiters();
    }

    /// Records that a resource has a mark. `highest` is its highest token, if that was just read.
    fn remember(&self, resource: &str, highest: Option<Token>) {
        if let Some(lock) = self.config.names.lock_of(resource) {
            let mut guarded = self.guarded.lock();
            // Overwrite the known token even with a lower one, because a reset may have lowered the mark.
            guarded
                .entry(lock)
                .or_default()
                .entry(resource.into())
                .or_default()
                .known_token = highest;
        }
    }

    fn forget(&self, resource: &str) {
        if let Some(lock) = self.config.names.lock_of(resource)
            && let Entry::Occupied(mut resources) = self.guarded.lock().entry(lock)
            && resources.get_mut().remove(resource).is_some()
            && resources.get().is_empty()
        {
            resources.remove();
        }
    }

    /// The client in `slot`. If there is none, each call tries to create it, because its files may have been repaired.
    fn observer<'s>(
        &self,
        slot: &'s mut Option<Box<dyn LockObserver>>,
    ) -> Result<&'s mut dyn LockObserver, LockError> {
        let make = || {
            let mut observer = self.config.url.observer().map_err(LockError::Refused)?;
            if self.config.names.is_one_lock() {
                observer.limit_to(&self.config.names.prefix);
            }
            Ok::<_, LockError>(observer)
        };
        let observer = slot.take().map_or_else(make, Ok)?;
        Ok(&mut **slot.insert(observer))
    }

    /// The key prefix that an observer lists and watches. For a single lock, it excludes the keys of locks with longer
    /// names, because the gate may have no permission for them.
    fn prefix(&self) -> String {
        let names = &self.config.names;
        match names.is_one_lock() && self.config.url.has_keys_below_names() {
            true => format!("{}/", names.prefix),
            false => names.prefix.clone(),
        }
    }

    /// Records a task's outcome for the health metric. The service counts as up only while no task fails. Otherwise
    /// the metric would follow the task that has finished last.
    fn record_outcome<T>(&self, task: ServiceTask, outcome: &Result<T, LockError>) {
        let mut errors = self.errors.lock();
        errors[task as usize] = outcome.as_ref().err().map(ToString::to_string);
        let error = errors.iter().flatten().next().cloned();
        self.metrics.locks.record_result(&self.config.name, error);
    }
}

/// How many marks are read at a time.
const MARKS_PER_PAGE: usize = 10_000;
/// The capacity of the queue of queries. It is larger than the number of resources in one request.
const QUERIES_MAX: usize = 16 * 1024;
