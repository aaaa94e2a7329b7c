//! The ledger in etcd, for marks that several instances share. Either all of them are active (`all/`), or one at a
//! time owns the prefix and may admit writes (`one/`). The files in this folder serve both.
//!
//! An [`Agent`] stands by on a thread of its own until the prefix has no owner. Then one transaction makes
//! this instance the owner and writes the marker. The agent reads the marks, and gives out an [`EtcdLedger`]
//! that works for this tenure only. An instance never takes itself for the owner longer than etcd keeps
//! others out, and it ignores answers of another history of etcd. `contributing/marks.md` describes the keys
//! below the prefix.

mod adopt;
mod all;
mod cluster;
mod failure;
mod floors;
mod health;
mod history;
mod jobs;
mod leases;
mod lifecycle;
mod lookout;
mod member;
mod memos;
mod one;
mod pages;
mod probe;
mod raiser_value;
mod raisers;
mod route;
mod settings;
mod space;
mod stamps;
mod standby;
mod tenure;
mod values;
mod version;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

pub use self::adopt::{Adopted, Reader, View, adopt};
use self::all::Link;
pub(crate) use self::all::{Member, MemberState, Objection, Pending as PendingChange};
use self::cluster::Cluster;
use self::failure::Failure;
pub(crate) use self::health::Health;
use self::jobs::{Caller, Job, Pending};
use self::leases::Leases;
use self::lifecycle::Lifecycle;
pub(crate) use self::memos::memos_of;
use self::one::sessions::OwnSessions;
use self::probe::Probe;
pub use self::settings::{Login, Settings, Tls};
use self::space::{Space, Spaces};
use self::tenure::Tenure;
pub(crate) use self::tenure::Watchdog;
pub use self::values::NAME_BYTES_MAX;
pub(crate) use self::values::{FORMAT, FORMAT_ALL, FORMAT_FLOORS};
use super::{
    AuditEntry, Change, Done, FloorChange, Floors, Footprint, Found, Ledger, MarksId, Memos, NamedMarks,
    Presence, RaiseRecord, RaiseRecords, RaisedBy, Sessions, StoreError,
};
use crate::net::task;

/// A change of the ownership. Events come in the order in which they happen.
pub enum Event {
    /// This instance owns the prefix.
    Elected {
        /// The ledger of this tenure. Once the tenure has ended, it refuses everything for ever.
        ledger: Arc<EtcdLedger>,
        /// All marks, read after this instance became the owner.
        marks: NamedMarks,
        /// What the earlier owner has left.
        found: Found,
        /// When the answer came to the transaction that made this instance the owner. The wait after an
        /// unclean end counts from here, and begins with [`EtcdLedger::overlap`].
        answered_at: Instant,
    },
    /// The lease could not be renewed in time, so all connections to the backend must be reset. The lease may
    /// still live, so [`Event::Regained`] may follow.
    Lapsed,
    /// The lease was renewed after all. No other instance owned the prefix meanwhile, and the same ledger
    /// goes on.
    Regained,
    /// The tenure is over, for this reason. Another [`Event::Elected`] may follow.
    Ended(String),
    /// This instance can't serve. No other event follows.
    Fatal(OpenError),
}

/// Why there is no ledger in etcd.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The settings can't be used.
    #[error("{0}")]
    Settings(String),
    /// fencegate doesn't write such a value.
    #[error("etcd: the key {key:?} can't be read: {what}; {WAY_OUT}")]
    Unreadable {
        /// The key.
        key: String,
        /// What is wrong with its value.
        what: String,
    },
    /// Another version of this program has written the value.
    #[error(
        "etcd: the key {key:?} has format {found}, which this version does not know; run the version that wrote it"
    )]
    Version {
        /// The key.
        key: String,
        /// The format of its value.
        found: u64,
    },
    /// A key is gone.
    #[error("etcd: the key {key:?} is missing, although {beside:?} exists; {WAY_OUT}")]
    Incomplete {
        /// The missing key.
        key: String,
        /// A key that shows that the prefix was in use.
        beside: String,
    },
    /// The system gave no thread, or etcd gave no answer.
    #[error("{0}")]
    Failed(String),
}

impl From<Failure> for OpenError {
    fn from(failure: Failure) -> OpenError {
        OpenError::Failed(failure.to_string())
    }
}

/// The one safe way out if the marks can't be read.
const WAY_OUT: &str = "give this gate a new prefix, once no client holds a lock from before or the token source has \
     been raised above every token ever issued (never put back an older copy: it would admit stale tokens)";

/// The role of this instance for the prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Role {
    /// This instance doesn't own the prefix.
    #[default]
    Standby,
    /// This instance has become the owner, and reads the marks.
    Candidate,
    /// This instance owns the prefix.
    Owner,
    /// This instance may still own the prefix, but is not sure.
    Lapsed,
    /// The agent has ended.
    Closed,
}

/// The state of the ownership, for people and for the readiness check.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// The role of this instance.
    pub role: Role,
    /// The owner's name, if it is known.
    pub owner: Option<String>,
    /// Why etcd gives no answer, if it gives none.
    pub unreachable: Option<String>,
    /// Why this instance doesn't trust etcd's answers until an operator adopts the prefix, if it doesn't.
    pub history: Option<String>,
}

/// Tries to become the owner of a prefix, and stays it as long as possible.
pub struct Agent {
    cluster: Arc<Cluster>,
    status: Arc<Mutex<Status>>,
    health: Health,
    memos: Arc<Memos>,
    spaces: Arc<Spaces>,
    stop: watch::Sender<bool>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Agent {
    /// Stands by from now on, also if etcd doesn't answer yet.
    ///
    /// `on_commit` gets the duration of each commit. `events` closes after the last event.
    ///
    /// # Errors
    /// [`OpenError`] if the settings can't be used.
    pub fn start(
        settings: Settings,
        on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
        events: UnboundedSender<Event>,
    ) -> Result<Agent, OpenError> {
        Agent::start_as(false, None, settings, on_commit, events)
    }

    /// The same for either mode. If all instances are active, this one serves only after [`Agent::declare`].
    /// With `marks_id`, it writes nothing to a prefix that lacks this id.
    pub(crate) fn start_as(
        are_all_active: bool,
        marks_id: Option<MarksId>,
        settings: Settings,
        on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
        events: UnboundedSender<Event>,
    ) -> Result<Agent, OpenError> {
        settings.check()?;
        let (crew_state, barred) = (are_all_active.then(Arc::default), Arc::default());
        let cluster = Arc::new(Cluster::new(settings));
        let status = Arc::<Mutex<Status>>::default();
        let (stop, stopped) = watch::channel(false);
        let lifecycle = Lifecycle {
            cluster: cluster.clone(),
            marks_id,
            events,
            status: status.clone(),
            crew_state: crew_state.clone(),
            barred: Arc::clone(&barred),
            on_commit,
            stop: stopped,
            leases: Leases::default(),
            has_checked_versions: Cell::new(false),
            could_read: Cell::new(false),
            too_slow: Cell::new(false),
        };
        let (memos, serve_memos) = memos::open(Arc::clone(&cluster));
        let (probe, spaces) = (Arc::<Probe>::default(), Arc::<Spaces>::default());
        let shared = (Arc::clone(&cluster), Arc::clone(&probe), Arc::clone(&spaces));
        let thread = spawn(|| async move {
            serve_memos();
            // These tasks end with the thread.
            let (cluster, probe, spaces) = shared;
            for at in cluster.order() {
                tokio::task::spawn_local(Arc::clone(&spaces).run(Arc::clone(&cluster), at));
            }
            if cluster.settings.endpoints.len() > 1 {
                tokio::task::spawn_local(route::prefer_quick_members(Arc::clone(&cluster)));
            }
            tokio::task::spawn_local(Arc::clone(&probe).watch_silence(Arc::clone(&cluster)));
            tokio::task::spawn_local(probe.run(cluster));
            Box::pin(lifecycle.run()).await;
        })?;
        Ok(Agent {
            cluster,
            status,
            health: Health {
                probe,
                crew_state,
                barred,
            },
            memos: Arc::new(memos),
            spaces,
            stop,
            thread: Mutex::new(Some(thread)),
        })
    }

    /// The state of the ownership.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            unreachable: self.cluster.trouble(),
            ..self.status.lock().clone()
        }
    }

    /// Why etcd would not take a write now. The answer is at most some seconds old.
    pub(crate) fn why_unwritable(&self) -> Option<String> {
        self.health.probe.trouble()
    }

    /// The database of the member that is nearest to its quota.
    pub(crate) fn space(&self) -> Option<Space> {
        self.spaces.fullest()
    }

    pub(crate) fn health(&self) -> Health {
        self.health.clone()
    }

    /// The memos of the prefix.
    pub(crate) fn memos(&self) -> Arc<Memos> {
        Arc::clone(&self.memos)
    }

    /// The gates of the prefix, as this one has last heard. `None` if only one is active at a time.
    pub(crate) fn members(&self) -> Option<Vec<Member>> {
        Some(self.health.crew_state.as_ref()?.members.lock().clone())
    }

    /// The first `limit` changes of marks that wait for an active gate, of resources whose names start with `prefix`. It
    /// blocks the thread for at most two seconds, and gives none if etcd doesn't answer.
    pub(crate) fn pending(&self, prefix: &str, limit: usize) -> Vec<PendingChange> {
        let crew_state = self
            .health
            .crew_state
            .as_ref()
            .filter(|_| self.cluster.trouble().is_none());
        crew_state
            .and_then(|crew_state| crew_state.pending(prefix, limit))
            .unwrap_or_default()
    }

    /// Why this instance stands by, if another one keeps it from serving in its own mode.
    pub(crate) fn why_standing_by(&self) -> Option<String> {
        self.health.barred.lock().clone()
    }

    /// Tells the other active gates how this one names resources. `objection` judges the rules of each of them. While
    /// this gate serves, the call waits for etcd.
    ///
    /// # Errors
    /// Why the rules must not be used.
    pub(crate) fn declare(&self, rules: String, objection: Objection) -> Result<(), String> {
        self.health
            .crew_state
            .as_ref()
            .map_or(Ok(()), |crew_state| crew_state.declare(rules, objection))
    }

    /// Ends the agent within some seconds. If this instance still owns the prefix, because [`Ledger::close`]
    /// was not called before, that counts as an unclean stop.
    pub fn stop(&self) {
        let _gone = self.stop.send(true);
        if let Some(thread) = self.thread.lock().take()
            && thread.join().is_err()
        {
            tracing::error!("the thread for the marks in etcd panicked; this is a bug");
        }
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.stop();
    }
}

impl std::fmt::Debug for Agent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Agent").field("status", &self.status()).finish()
    }
}

/// Runs the work on a thread of its own.
fn spawn<F: Future<Output = ()>>(
    work: impl FnOnce() -> F + Send + 'static,
) -> Result<JoinHandle<()>, OpenError> {
    let runtime = new_runtime()?;
    std::thread::Builder::new()
        .name("fencegate-etcd".into())
        // A build without optimization keeps several copies of etcd's large client on the stack.
        .stack_size(16 * 1024 * 1024)
        .spawn(move || tokio::task::LocalSet::new().block_on(&runtime, work()))
        .map_err(|error| OpenError::Failed(format!("the thread for the marks can't be started: {error}")))
}

fn new_runtime() -> Result<Runtime, OpenError> {
    task::runtime()
        .map_err(|error| OpenError::Failed(format!("the client of etcd can't be started: {error}")))
}

/// The marks in etcd, for one tenure.
pub struct EtcdLedger {
    tenure: Arc<Tenure>,
    /// The floors at the beginning of the tenure.
    floors: Floors,
    jobs: UnboundedSender<Job>,
    recorder: Recorder,
    /// This gate's name.
    instance: Arc<str>,
    /// See [`RaiseRecords::take_loaded`].
    loaded_raises: Mutex<Vec<(String, Arc<RaiseRecord>)>>,
}

/// What keeps the ledger's [`Footprint`], by `store.active`.
enum Recorder {
    One(OwnSessions),
    All(Link),
}

impl EtcdLedger {
    /// Why the tenure is over, if it is.
    #[must_use]
    pub fn over(&self) -> Option<String> {
        self.tenure.over()
    }

    /// For how long after the take-over an earlier owner may still send writes, because it doesn't know yet
    /// that its lease has ended. Zero if it has said that it stopped.
    #[must_use]
    pub fn overlap(&self) -> Duration {
        self.tenure.overlap_length
    }

    /// Call it once, before the first request of this tenure.
    pub(crate) fn set_watchdog(&self, watchdog: Box<dyn Watchdog>) {
        self.tenure.set_watchdog(watchdog);
    }

    fn ask<T>(&self, job: impl FnOnce(SyncSender<Result<T, StoreError>>) -> Job) -> Result<T, StoreError> {
        if self.tenure.over().is_some() {
            return Err(StoreError::NotOwner);
        }
        let (reply, answer) = sync_channel(1);
        self.jobs.send(job(reply)).map_err(|_| StoreError::NotOwner)?;
        answer.recv().unwrap_or(Err(StoreError::NotOwner))
    }
}

impl RaiseRecords for EtcdLedger {
    fn gate(&self) -> Arc<str> {
        Arc::clone(&self.instance)
    }

    fn submit_by(&self, change: Change, raised_by: RaisedBy, done: Done) {
        // If the thread has ended, the change is dropped here, which answers it.
        let _refused = self.jobs.send(Job::Change(Pending::new(change, raised_by, done)));
    }

    fn read(&self, name: &str) -> Result<RaisedBy, StoreError> {
        self.ask(|reply| Job::Raiser(name.to_owned(), reply))
    }

    fn take_loaded(&self) -> Vec<(String, Arc<RaiseRecord>)> {
        std::mem::take(&mut self.loaded_raises.lock())
    }
}

impl Ledger for EtcdLedger {
    fn submit(&self, change: Change, done: Done) {
        self.submit_by(change, None, done);
    }

    fn floors(&self) -> Floors {
        self.floors.clone()
    }

    fn change_floors(&self, change: FloorChange, done: Done) {
        let _refused = self.jobs.send(Job::Floors(change, Caller::new(done)));
    }

    fn scan(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<NamedMarks, StoreError> {
        self.ask(|reply| Job::Scan {
            prefix: prefix.to_owned(),
            after: after.map(ToOwned::to_owned),
            limit,
            reply,
        })
    }

    fn together(&self, submit: &mut dyn FnMut()) {
        self.tenure.gathering.during(submit);
    }

    fn audit_trail(&self, limit: usize) -> Result<Vec<AuditEntry>, StoreError> {
        self.ask(|reply| Job::AuditTrail(limit, reply))
    }

    fn footprint(&self) -> Footprint<'_> {
        let (sessions, presence): (&dyn Sessions, _) = match &self.recorder {
            Recorder::One(sessions) => (sessions, Presence::Unrecorded),
            Recorder::All(crew) => (crew, Presence::Shared(crew)),
        };
        Footprint {
            sessions: Some(sessions),
            presence,
            raises: Some(self),
        }
    }

    fn is_leased(&self) -> bool {
        true
    }

    fn is_shared(&self) -> bool {
        true
    }

    fn owned(&self) -> bool {
        self.tenure.owned()
    }

    fn note_settle_after(&self, settle_after: Duration) -> Result<(), StoreError> {
        self.ask(|reply| Job::Settle(settle_after, reply))
    }

    fn close(&self, clean: bool) -> Result<(), StoreError> {
        self.ask(|reply| Job::Close(clean, reply))
    }
}
