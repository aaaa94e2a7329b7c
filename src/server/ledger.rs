//! Opens and closes the *ledger*: the durable storage of the marks (each resource's highest token), in a folder, in
//! etcd or in memory. The configuration calls it `store`. Opening is the first step of a gate's start, and closing is
//! the last step of its stop.
//!
//! Opening also creates the *keeper*, which holds the state of all resources in memory. Closing records whether all
//! writes were *settled*: whether none of them can still take effect. If they were not, or if the process crashed,
//! *raises* (changes of a mark to a higher token) have to wait after the next start.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::empty_start::{self, PreviousRun};
use super::{OnPause, ServerError};
use crate::config::{EtcdLedgerConfig, LedgerConfig};
use crate::decide::owner::take_over;
use crate::decide::rules::{IncomparableMarks, TokenKinds};
use crate::gate::GateConfig;
use crate::marks::keeper::{CurrentKeeper, Keeper, LoadedMarks};
use crate::marks::ledger::etcd::{
    EtcdAgent, EtcdHealth, EtcdLedgerLogin, EtcdLedgerSettings, OwnershipEvent,
};
use crate::marks::ledger::file::FileLedger;
use crate::marks::ledger::memory::MemoryLedger;
use crate::marks::ledger::{FoundId, Ledger, MarksId, MetadataStore, RunMarker, SettleAfter};
use crate::observe::events::InstanceRole;
use crate::observe::{Metrics, ProgressLine, instance, record};

/// An open ledger.
pub(crate) struct OpenedLedger {
    /// Holds the keeper. With etcd, it is a placeholder until this instance becomes the owner, which may admit writes.
    pub(crate) current_keeper: Arc<CurrentKeeper>,
    /// With etcd: the agent, which acquires and renews this instance's lease, and the agent's events.
    pub(crate) shared: Option<(Arc<EtcdAgent>, UnboundedReceiver<OwnershipEvent>)>,
    /// How long the next run has to wait after a crash of this one.
    pub(crate) settle_after: SettleAfter,
}

/// Closes the ledger once: at the end of the process, or earlier to hand the marks in etcd over to another instance.
pub(crate) struct LedgerCloser {
    current_keeper: Arc<CurrentKeeper>,
    agent: Option<Arc<EtcdAgent>>,
    outcome: Option<Result<(), ServerError>>,
}

impl LedgerCloser {
    /// Whether other instances can own the marks.
    pub(crate) fn is_shared(&self) -> bool {
        self.agent.is_some()
    }

    /// Closes a shared ledger, so that another instance takes over while this one still finishes its reads. The keeper
    /// must be sealed, so that no more writes commit. `clean` says that all writes were settled after that.
    pub(crate) fn hand_over(&mut self, clean: bool) {
        if self.is_shared() && self.outcome.is_none() {
            self.outcome = Some(self.close(clean));
        }
    }

    /// Closes the ledger if that has not happened yet, and records there whether all writes were settled.
    ///
    /// # Errors
    /// The ledger could not be closed, or the stop was unclean.
    pub(crate) fn finish(mut self) -> Result<(), ServerError> {
        let clean = self.current_keeper.get().is_settled();
        self.outcome.take().unwrap_or_else(|| self.close(clean))
    }

    fn close(&self, clean: bool) -> Result<(), ServerError> {
        let keeper = self.current_keeper.get();
        let closed = keeper.close(clean);
        if let Some(agent) = &self.agent {
            agent.stop();
        }
        closed?;
        if clean {
            return Ok(());
        }
        Err(ServerError::Unclean {
            in_flight: keeper.in_flight(),
            in_doubt: keeper.in_doubt(),
            hold_ms: keeper.recovery_wait_left().as_millis(),
        })
    }
}

impl OpenedLedger {
    /// Creates the handle that closes this ledger.
    pub(crate) fn closer(&self) -> LedgerCloser {
        LedgerCloser {
            current_keeper: Arc::clone(&self.current_keeper),
            agent: self.agent(),
            outcome: None,
        }
    }

    /// The agent that manages the ownership, if the marks are in etcd.
    pub(crate) fn agent(&self) -> Option<Arc<EtcdAgent>> {
        self.shared.as_ref().map(|(agent, _)| Arc::clone(agent))
    }
}

/// How long raises have to wait at the start, because the earlier run may have left writes that still take
/// effect (S10 in `contributing/design.md`).
pub(crate) fn crash_wait_of(found: RunMarker, settle_after: Duration) -> Duration {
    take_over(Some(found), settle_after).hold
}

/// Opens the configured ledger, and creates the keeper.
///
/// # Errors
/// The ledger is damaged, another process uses it, or its marks can't be compared with the tokens of the
/// rules. It is no error if etcd can't be reached.
pub(crate) fn open(
    config: &GateConfig,
    on_pause: OnPause,
    metrics: &Arc<Metrics>,
) -> Result<OpenedLedger, ServerError> {
    check_folder(config)?;
    let longest = SettleAfter::new(on_pause.settle_after(config));
    let settle_after = longest.get();
    let (marks, ledger, found) = match &config.store {
        LedgerConfig::Etcd(store) => return open_etcd(store, longest, metrics),
        LedgerConfig::File { path, .. } => {
            open_file(path, &TokenKinds::of(config.fences()), settle_after, metrics)?
        }
        LedgerConfig::Memory => {
            let clean = true;
            let settle_after = Duration::ZERO;
            let ledger: Arc<dyn Ledger> = Arc::new(MemoryLedger::new());
            (LoadedMarks::default(), ledger, RunMarker { clean, settle_after })
        }
    };
    let metadata_lists = match &config.store {
        LedgerConfig::File { path, .. } => MetadataStore::in_folder(path),
        LedgerConfig::Etcd(_) | LedgerConfig::Memory => MetadataStore::in_memory(),
    };
    if let Err(error) = metadata_lists.all() {
        // This run has sent nothing, so the ledger keeps the earlier run's flag of a clean or unclean stop.
        ledger.close(found.clean)?;
        return Err(metadata_error(&error));
    }
    let predecessor =
        empty_start::detect(&config.store, &*ledger, &metadata_lists, metrics).unwrap_or_else(|error| {
            tracing::warn!(%error, "it is not known whether the marks are empty");
            PreviousRun::Gate
        });
    let hold = crash_wait_of(found, settle_after);
    let keeper = Keeper::new(marks, ledger, Arc::clone(metrics), hold);
    if !hold.is_zero() {
        let waits = !keeper.recovery_wait_left().is_zero();
        let hold = if waits { hold } else { Duration::ZERO };
        let why = predecessor.explain_wait(&keeper, record::STARTED_AFTER_CRASH);
        tracing::warn!(?hold, "{why}");
        if !waits {
            // The earlier run used no resource, so its `settle_after` doesn't count any more.
            let _only_a_longer_wait = keeper.record_settle_after(settle_after);
        }
    }
    metrics
        .events
        .ownership(InstanceRole::Active, "the marks belong to this gate alone");
    Ok(OpenedLedger {
        current_keeper: CurrentKeeper::new(keeper, Arc::new(metadata_lists), EtcdHealth::default()),
        shared: None,
        settle_after: longest,
    })
}

/// Refuses a folder that doesn't have the marks of `store.id`. It changes nothing in the folder.
pub(crate) fn check_folder(config: &GateConfig) -> Result<(), ServerError> {
    let LedgerConfig::File { path, id: Some(id) } = &config.store else {
        return Ok(());
    };
    let folder = std::path::absolute(path).unwrap_or_else(|_| path.clone());
    let found = FoundId::in_folder(path).map_err(|error| metadata_error(&error))?;
    let checked = MarksId::new(id).check(found);
    checked.map_err(|wrong| ServerError::UnfitMarks(format!("{}: {wrong}", folder.display())))
}

/// The error for a gate that can't read its metadata lists, or whose rules don't fit them. Such a gate doesn't serve
/// (S14 in `contributing/design.md`).
pub(super) fn metadata_error(error: &impl std::error::Error) -> ServerError {
    ServerError::UnfitMarks(error.to_string())
}

fn open_file(
    path: &Path,
    kinds: &TokenKinds,
    settle_after: Duration,
    metrics: &Arc<Metrics>,
) -> Result<(LoadedMarks, Arc<dyn Ledger>, RunMarker), ServerError> {
    let is_new = !path.join("marks").exists();
    let metrics = Arc::clone(metrics);
    let on_commit = Arc::new(move |took| metrics.commit_seconds.observe(took));
    let mut marks = LoadedMarks::default();
    let mut incomparable = IncomparableMarks::default();
    let progress = ProgressLine::start("checking and reading the marks", None);
    let (ledger, found) = FileLedger::open(path, settle_after, on_commit, &mut |name, mark| {
        progress.advance();
        incomparable.check_mark(kinds, name, mark.format);
        marks.load(name, mark.token)
    })?;
    drop(progress);
    if let Some(complaint) = incomparable.problem() {
        // This run has sent nothing, so the ledger keeps the earlier run's flag of a clean or unclean stop.
        ledger.close(found.clean)?;
        return Err(ServerError::UnfitMarks(complaint));
    }
    let folder = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    if !is_new {
        tracing::info!(folder = %folder.display(), "the marks were read");
    }
    Ok((marks, Arc::new(ledger), found))
}

fn open_etcd(
    store: &EtcdLedgerConfig,
    settle_after: SettleAfter,
    metrics: &Arc<Metrics>,
) -> Result<OpenedLedger, ServerError> {
    let of_commits = Arc::clone(metrics);
    let on_commit = Arc::new(move |took| of_commits.commit_seconds.observe(took));
    let (sender, events) = unbounded_channel();
    metrics
        .events
        .ownership(InstanceRole::Standby, "it has not owned the marks yet");
    metrics.owner.show();
    let agent = EtcdAgent::start(settings(store, settle_after.clone()), on_commit, sender)?;
    Ok(OpenedLedger {
        current_keeper: CurrentKeeper::new(
            Keeper::vacant(Arc::clone(metrics)),
            agent.metadata(),
            agent.health(),
        ),
        shared: Some((Arc::new(agent), events)),
        settle_after,
    })
}

/// The settings of the ledger in etcd.
pub(crate) fn settings(store: &EtcdLedgerConfig, settle_after: SettleAfter) -> EtcdLedgerSettings {
    let secure = store.endpoints.iter().any(|url| url.starts_with("https://"));
    EtcdLedgerSettings {
        active: store.active,
        marks_id: store.id.as_deref().map(MarksId::new),
        endpoints: store.endpoints.clone(),
        prefix: store.prefix.clone(),
        owner_ttl: store.owner_ttl,
        login: store.user.as_ref().map(|user| EtcdLedgerLogin {
            username: user.name.clone(),
            password: user.password.clone(),
        }),
        tls: secure.then(|| store.tls.clone()),
        settle_after,
        instance: instance(),
    }
}
