//! The ledger in etcd: the durable storage of the *marks* (each resource's highest token) that several gates share
//! below one key prefix. Either all gates are active (`all/`), or one at a time *owns* the prefix and may admit writes
//! (`one/`). The files in this folder serve both modes.
//!
//! An [`EtcdAgent`] waits on its own thread until the prefix has no owner. Then one transaction makes this gate the owner.
//! The agent reads the marks, and hands out an [`EtcdLedger`] that works only for this *term* (period of ownership).
//! A gate never acts as the owner for longer than etcd keeps the others out. It ignores responses from another cluster
//! or from a restored copy. `contributing/marks.md` describes the keys.

mod adopt;
mod all;
mod cluster;
mod error;
mod floors;
mod health;
mod history;
mod jobs;
mod leases;
mod lifecycle;
mod member;
mod member_choice;
mod metadata;
mod one;
mod open_error;
mod pages;
mod prefix_state;
mod probe;
mod quota;
mod raiser_value;
mod raisers;
mod restore_check;
mod settings;
mod stamps;
mod term;
mod values;
mod version;

use crate::config::ActiveMode;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

pub use self::adopt::{PrefixReader, adopt};
use self::all::{DeclareError, GroupLedgerHandle};
pub(crate) use self::all::{GateStatus, GateStatusKind, RulesCheck, WaitingChange};
use self::cluster::EtcdCluster;
pub(crate) use self::health::EtcdHealth;
use self::jobs::{AgentJob, QueuedChange, WaitingCaller};
use self::leases::OwnerLeases;
use self::lifecycle::AgentLifecycle;
pub(crate) use self::metadata::open_metadata;
use self::one::sessions::OwnerSessions;
pub(crate) use self::open_error::EtcdOpenError;
use self::probe::WriteProbe;
use self::quota::{DatabaseSize, DatabaseSizes};
pub use self::settings::{EtcdLedgerLogin, EtcdLedgerSettings};
use self::term::OwnerTerm;
pub(crate) use self::term::ValidityWatchdog;
pub use self::values::NAME_BYTES_MAX;
pub(crate) use self::values::{FORMAT, FORMAT_ALL, FORMAT_FLOORS};
use super::{
    AuditEntry, CommitCallback, FloorChange, Floors, Ledger, LedgerError, MarkChange, MetadataStore,
    NamedMarks, RaiseRecord, RaiseRecorder, RaisedBy, RecoveryRecord, RunMarker, SessionRecorder,
    UsageTracking,
};
use crate::net::task;

/// A change of the ownership. Events come in the order in which they happen.
pub enum OwnershipEvent {
    /// This gate owns the prefix.
    Elected {
        /// The ledger of this term. Once the term has ended, it refuses everything for ever.
        ledger: Arc<EtcdLedger>,
        /// All marks, read after this gate became the owner.
        marks: NamedMarks,
        /// How the previous owner's run has ended.
        found: RunMarker,
        /// When etcd answered the transaction that made this gate the owner. The wait after an unclean stop
        /// counts from here, and begins with [`EtcdLedger::overlap`].
        answered_at: Instant,
    },
    /// The lease could not be renewed in time, so all connections to the store must be reset. The lease may
    /// still exist in etcd, so [`OwnershipEvent::Regained`] may follow.
    Lapsed,
    /// The lease was renewed after all. No other gate owned the prefix meanwhile, and the same ledger goes on.
    Regained,
    /// The term has ended, for this reason. Another [`OwnershipEvent::Elected`] may follow.
    Ended(String),
    /// This gate can't serve. No other event follows.
    Fatal(EtcdOpenError),
}

/// The role of this gate for the prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum OwnershipRole {
    /// This gate doesn't own the prefix.
    #[default]
    Standby,
    /// This gate has become the owner, and is still reading the marks.
    Candidate,
    /// This gate owns the prefix.
    Owner,
    /// This gate could not renew its lease in time. It may still own the prefix, but can't be sure.
    Lapsed,
    /// The agent has ended.
    Closed,
}

/// The state of the ownership, for operators and for the readiness check.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OwnershipStatus {
    /// The role of this gate.
    pub role: OwnershipRole,
    /// The owner's name, if it is known.
    pub owner: Option<String>,
    /// Why etcd doesn't answer. `None` while it does.
    pub unreachable: Option<String>,
    /// Why this gate distrusts etcd, for example after a restore, until an operator runs `fencegate store adopt`.
    /// `None` while the gate trusts etcd.
    pub history: Option<String>,
}

/// A background thread that tries to become the owner of a prefix, and to stay the owner as long as possible.
pub struct EtcdAgent {
    cluster: Arc<EtcdCluster>,
    status: Arc<Mutex<OwnershipStatus>>,
    health: EtcdHealth,
    metadata: Arc<MetadataStore>,
    db_sizes: Arc<DatabaseSizes>,
    stop: watch::Sender<bool>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl EtcdAgent {
    /// Starts the agent as a standby, even if etcd doesn't answer yet.
    ///
    /// `on_commit` gets the duration of each commit. `events` closes after the last event.
    ///
    /// # Errors
    /// [`EtcdOpenError`] if the settings can't be used.
    pub fn start(
        settings: EtcdLedgerSettings,
        on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
        events: UnboundedSender<OwnershipEvent>,
    ) -> Result<EtcdAgent, EtcdOpenError> {
        settings.check()?;
        let group_state = (settings.active == ActiveMode::All).then(Arc::default);
        let marks_id = settings.marks_id.clone();
        let standby_reason = Arc::default();
        let cluster = Arc::new(EtcdCluster::new(settings));
        let status = Arc::<Mutex<OwnershipStatus>>::default();
        let (stop, stopped) = watch::channel(false);
        let lifecycle = AgentLifecycle {
            cluster: cluster.clone(),
            marks_id,
            events,
            status: status.clone(),
            group_state: group_state.clone(),
            standby_reason: Arc::clone(&standby_reason),
            on_commit,
            stop: stopped,
            leases: OwnerLeases::default(),
            has_checked_versions: Cell::new(false),
            has_done_trial_read: Cell::new(false),
            renewals_were_late: Cell::new(false),
        };
        let (metadata, serve_metadata) = metadata::open(Arc::clone(&cluster));
        let probe = Arc::<WriteProbe>::default();
        let db_sizes = Arc::<DatabaseSizes>::default();
        let shared = (Arc::clone(&cluster), Arc::clone(&probe), Arc::clone(&db_sizes));
        let thread = spawn(|| async move {
            serve_metadata();
            // These tasks end with the thread.
            let (cluster, probe, db_sizes) = shared;
            for at in cluster.members_in_order() {
                tokio::task::spawn_local(Arc::clone(&db_sizes).run(Arc::clone(&cluster), at));
            }
            if cluster.settings.endpoints.len() > 1 {
                tokio::task::spawn_local(member_choice::prefer_quick_members(Arc::clone(&cluster)));
            }
            tokio::task::spawn_local(Arc::clone(&probe).watch_silence(Arc::clone(&cluster)));
            tokio::task::spawn_local(probe.run(cluster));
            Box::pin(lifecycle.run()).await;
        })?;
        Ok(EtcdAgent {
            cluster,
            status,
            health: EtcdHealth {
                probe,
                group_state,
                standby_reason,
            },
            metadata: Arc::new(metadata),
            db_sizes,
            stop,
            thread: Mutex::new(Some(thread)),
        })
    }

    /// The state of the ownership.
    #[must_use]
    pub fn status(&self) -> OwnershipStatus {
        OwnershipStatus {
            unreachable: self.cluster.last_error(),
            ..self.status.lock().clone()
        }
    }

    /// Why etcd would not accept a write now. The result is at most a few seconds old.
    pub(crate) fn why_unwritable(&self) -> Option<String> {
        self.health.probe.last_error()
    }

    /// The database size of the etcd member that is nearest to its quota.
    pub(crate) fn fullest_database(&self) -> Option<DatabaseSize> {
        self.db_sizes.fullest()
    }

    pub(crate) fn health(&self) -> EtcdHealth {
        self.health.clone()
    }

    /// The metadata lists of the prefix.
    pub(crate) fn metadata(&self) -> Arc<MetadataStore> {
        Arc::clone(&self.metadata)
    }

    /// The gates of the prefix, as far as this gate knows. `None` with `store.active: one`.
    pub(crate) fn gates(&self) -> Option<Vec<GateStatus>> {
        Some(self.health.group_state.as_ref()?.gates.lock().clone())
    }

    /// The first `limit` changes of marks that wait for an active gate, of resources whose names start with `prefix`.
    /// The call blocks the thread for at most two seconds, and returns none if etcd doesn't answer.
    pub(crate) fn pending(&self, prefix: &str, limit: usize) -> Vec<WaitingChange> {
        let group_state = self
            .health
            .group_state
            .as_ref()
            .filter(|_| self.cluster.last_error().is_none());
        group_state
            .and_then(|group_state| group_state.pending(prefix, limit))
            .unwrap_or_default()
    }

    /// Why this gate is a standby, if another gate's mode or rules keep it from serving.
    pub(crate) fn why_standing_by(&self) -> Option<String> {
        self.health.standby_reason.lock().clone()
    }

    /// Publishes this gate's rules for naming resources to the other active gates. `check` checks the rules of
    /// each other gate. While this gate serves, the call waits for etcd.
    pub(crate) fn declare(&self, rules: String, check: RulesCheck) -> Result<(), DeclareError> {
        self.health
            .group_state
            .as_ref()
            .map_or(Ok(()), |group_state| group_state.declare(rules, check))
    }

    /// Ends the agent within a few seconds. If this gate still owns the prefix, because [`Ledger::close`]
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

impl Drop for EtcdAgent {
    fn drop(&mut self) {
        self.stop();
    }
}

impl std::fmt::Debug for EtcdAgent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EtcdAgent")
            .field("status", &self.status())
            .finish()
    }
}

/// Runs `work` on a new thread with its own runtime.
fn spawn<F: Future<Output = ()>>(
    work: impl FnOnce() -> F + Send + 'static,
) -> Result<JoinHandle<()>, EtcdOpenError> {
    let runtime = new_runtime()?;
    std::thread::Builder::new()
        .name("fencegate-etcd".into())
        // A build without optimization keeps several copies of etcd's large client on the stack.
        .stack_size(16 * 1024 * 1024)
        .spawn(move || tokio::task::LocalSet::new().block_on(&runtime, work()))
        .map_err(|error| EtcdOpenError::Failed(format!("the thread for the marks can't be started: {error}")))
}

fn new_runtime() -> Result<Runtime, EtcdOpenError> {
    task::runtime()
        .map_err(|error| EtcdOpenError::Failed(format!("the client of etcd can't be started: {error}")))
}

/// The marks in etcd, for one term.
pub struct EtcdLedger {
    term: Arc<OwnerTerm>,
    /// The floors at the beginning of the term.
    floors: Floors,
    jobs: UnboundedSender<AgentJob>,
    recorder: RecoveryRecorder,
    /// This gate's name.
    instance: Arc<str>,
    /// See [`RaiseRecorder::take_loaded`].
    loaded_raises: Mutex<Vec<(String, Arc<RaiseRecord>)>>,
}

/// Records this gate's sessions at the store, so that other gates wait less after its crash ([`RecoveryRecord`]). The
/// variants are the values of `store.active`.
enum RecoveryRecorder {
    One(OwnerSessions),
    All(GroupLedgerHandle),
}

impl EtcdLedger {
    /// Why the term has ended. `None` while it lasts.
    #[must_use]
    pub fn end_reason(&self) -> Option<String> {
        self.term.end_reason()
    }

    /// For how long after the take-over an earlier owner may still send writes, because it doesn't know yet
    /// that its lease has ended. Zero if that owner has recorded its stop.
    #[must_use]
    pub fn overlap(&self) -> Duration {
        self.term.overlap_length
    }

    /// Installs the watchdog, which kills the process if it could still send after its lease has expired. Call this
    /// once, before the first request of this term.
    pub(crate) fn set_watchdog(&self, watchdog: Box<dyn ValidityWatchdog>) {
        self.term.set_watchdog(watchdog);
    }

    fn request<T>(
        &self,
        job: impl FnOnce(SyncSender<Result<T, LedgerError>>) -> AgentJob,
    ) -> Result<T, LedgerError> {
        if self.term.end_reason().is_some() {
            return Err(LedgerError::NotOwner);
        }
        let (reply, response) = sync_channel(1);
        self.jobs.send(job(reply)).map_err(|_| LedgerError::NotOwner)?;
        response.recv().unwrap_or(Err(LedgerError::NotOwner))
    }
}

impl RaiseRecorder for EtcdLedger {
    fn gate(&self) -> Arc<str> {
        Arc::clone(&self.instance)
    }

    fn submit_by(&self, change: MarkChange, raised_by: RaisedBy, done: CommitCallback) {
        // If the thread has ended, the change is dropped here, which fails its caller.
        let _refused = self
            .jobs
            .send(AgentJob::Change(QueuedChange::new(change, raised_by, done)));
    }

    fn read(&self, name: &str) -> Result<RaisedBy, LedgerError> {
        self.request(|reply| AgentJob::Raiser(name.to_owned(), reply))
    }

    fn take_loaded(&self) -> Vec<(String, Arc<RaiseRecord>)> {
        std::mem::take(&mut self.loaded_raises.lock())
    }
}

impl Ledger for EtcdLedger {
    fn submit(&self, change: MarkChange, done: CommitCallback) {
        self.submit_by(change, None, done);
    }

    fn floors(&self) -> Floors {
        self.floors.clone()
    }

    fn change_floors(&self, change: FloorChange, done: CommitCallback) {
        let _refused = self.jobs.send(AgentJob::Floors(change, WaitingCaller::new(done)));
    }

    fn scan(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<NamedMarks, LedgerError> {
        self.request(|reply| AgentJob::Scan {
            prefix: prefix.to_owned(),
            after: after.map(ToOwned::to_owned),
            limit,
            reply,
        })
    }

    fn together(&self, submit: &mut dyn FnMut()) {
        self.term.submit_barrier.during(submit);
    }

    fn audit_trail(&self, limit: usize) -> Result<Vec<AuditEntry>, LedgerError> {
        self.request(|reply| AgentJob::AuditTrail(limit, reply))
    }

    fn recovery_record(&self) -> RecoveryRecord<'_> {
        let (sessions, presence): (&dyn SessionRecorder, _) = match &self.recorder {
            RecoveryRecorder::One(sessions) => (sessions, UsageTracking::Unrecorded),
            RecoveryRecorder::All(group) => (group, UsageTracking::Shared(group)),
        };
        RecoveryRecord {
            sessions: Some(sessions),
            usage_tracking: presence,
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
        self.term.owned()
    }

    fn note_settle_after(&self, settle_after: Duration) -> Result<(), LedgerError> {
        self.request(|reply| AgentJob::Settle(settle_after, reply))
    }

    fn close(&self, clean: bool) -> Result<(), LedgerError> {
        self.request(|reply| AgentJob::Close(clean, reply))
    }
}
