//! Reacts to changes of ownership, if several instances share their marks (each resource's highest token) in etcd.
//! An instance is an *owner* while it holds its lease there, and only an owner may admit writes.
//!
//! Each time this instance becomes an owner, a *term* begins. Each term gets a new [`Keeper`], which holds the state of
//! all resources in memory and starts from the stored marks. When the term ends, its requests in flight end too. The
//! task runs until the end of the process, even while a stop waits for requests in flight.

use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwap;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;

use super::core::{CoreMessage, WorkerCores};
use super::empty_start::{self, PreviousRun};
use super::kill_timer::KillTimer;
use super::ledger::{crash_wait_of, metadata_error};
use super::naming::{NamingSync, RecallError, etcd_retry, run_blocking};
use super::proof::ProofCoordinator;
use super::{OnPause, ServerError, end_crash_wait};
use crate::config::LedgerConfig;
use crate::decide::rules::IncomparableMarks;
use crate::marks::keeper::{CurrentKeeper, Keeper, LoadedMarks};
use crate::marks::ledger::etcd::{EtcdLedger, EtcdOpenError, OwnershipEvent};
use crate::marks::ledger::{Ledger, Mark, MetadataError, RunMarker, SettleAfter};
use crate::observe::events::InstanceRole;
use crate::observe::{Metrics, OwnershipChange, record};
use crate::server::admin::EffectiveConfig;

/// The parts of the process that the beginning and the end of a term use or change.
pub(crate) struct OwnershipFollower {
    pub(crate) current_keeper: Arc<CurrentKeeper>,
    /// Tells each new keeper which resources can be written at which backend, and then installs it.
    pub(crate) proof: Arc<ProofCoordinator>,
    pub(crate) cores: WorkerCores,
    pub(crate) metrics: Arc<Metrics>,
    /// The present configuration: its rules must be able to read the stored marks.
    pub(crate) effective: Arc<ArcSwap<EffectiveConfig>>,
    /// How long a write of this instance may still take effect after a crash. The next owner has to wait that long.
    pub(crate) settle_after: SettleAfter,
    pub(crate) on_pause: OnPause,
    /// The configuration's `store`. It becomes `None` once a term has found out whether the marks are empty.
    pub(crate) unchecked_ledger: Option<LedgerConfig>,
    /// Keeps the names of resources consistent with those of other gates and of earlier runs.
    pub(crate) naming: Arc<Mutex<NamingSync>>,
    /// The task that notices when the wait for a crashed owner's writes is over. Replacing the set aborts it.
    pub(crate) crash_wait: JoinSet<()>,
}

impl OwnershipFollower {
    /// Reacts to the ownership events from etcd. Returns when this instance can't go on.
    pub(crate) async fn follow(mut self, mut events: UnboundedReceiver<OwnershipEvent>) -> ServerError {
        while let Some(event) = events.recv().await {
            match event {
                OwnershipEvent::Elected {
                    ledger,
                    marks,
                    found,
                    answered_at,
                } => {
                    let predecessor = self.detect_empty_start(&ledger).await;
                    let _no_reload = match self.recall_names(&ledger).await {
                        Ok(Some(naming)) => naming,
                        Ok(None) => continue,
                        Err(error) => {
                            // This term has sent nothing, so the ledger keeps the earlier owner's flag of a clean
                            // or unclean stop.
                            let _only_a_longer_wait = ledger.close(found.clean);
                            return metadata_error(&error);
                        }
                    };
                    if let Err(failure) = self.begin(ledger, marks, found, predecessor, answered_at) {
                        return failure;
                    }
                }
                OwnershipEvent::Lapsed => {
                    self.report_change(OwnershipChange::Lapsed, "it could not renew its lease in time");
                    tracing::warn!("{}", record::LEASE_EXPIRED);
                    self.current_keeper.get().expire();
                    self.cores.broadcast(|| CoreMessage::OwnershipLost);
                }
                OwnershipEvent::Regained => {
                    self.report_change(OwnershipChange::Regained, "its lease was renewed after all");
                    tracing::info!("{}", record::REGAINED);
                }
                OwnershipEvent::Ended(why) => self.end(&why),
                OwnershipEvent::Fatal(error) => return ServerError::OpenEtcd(error),
            }
        }
        // The sender lives longer than this task, unless its thread has failed.
        ServerError::OpenEtcd(EtcdOpenError::Failed(
            "the thread for the marks in etcd has ended by itself; this is a bug".to_owned(),
        ))
    }

    /// Checks once per process whether the marks are empty. If etcd doesn't answer, the next term checks again.
    async fn detect_empty_start(&mut self, ledger: &Arc<EtcdLedger>) -> PreviousRun {
        let Some(store) = self.unchecked_ledger.take() else {
            return PreviousRun::Gate;
        };
        let ledger = Arc::clone(ledger);
        let metadata_lists = Arc::clone(self.current_keeper.metadata_lists());
        let metrics = Arc::clone(&self.metrics);
        let examine = move || {
            empty_start::detect(&store, &*ledger, &metadata_lists, &metrics).map_err(|_| Box::new(store))
        };
        match tokio::task::spawn_blocking(examine).await {
            Ok(Ok(predecessor)) => return predecessor,
            Ok(Err(store)) => self.unchecked_ledger = Some(*store),
            Err(_panic) => {}
        }
        PreviousRun::Gate
    }

    /// Makes this gate also check tokens under the resource names that other gates' rules have used. The returned guard
    /// keeps reloads out. `None` if the term ends before etcd answers.
    async fn recall_names(
        &self,
        ledger: &Arc<EtcdLedger>,
    ) -> Result<Option<OwnedMutexGuard<NamingSync>>, RecallError> {
        let mut retry = etcd_retry();
        while ledger.end_reason().is_none() {
            let marks = Arc::clone(ledger);
            let recall = move |naming: &mut NamingSync| naming.recall(&*marks);
            match run_blocking(Arc::clone(&self.naming).lock_owned().await, recall).await {
                (naming, Ok(())) => return Ok(Some(naming)),
                (_, Err(RecallError::Metadata(MetadataError::Unavailable(why)))) => {
                    tracing::debug!(why, "the earlier names can't be read yet")
                }
                (_, Err(lasting)) => return Err(lasting),
            }
            tokio::time::sleep(retry.next()).await;
        }
        Ok(None)
    }

    /// Begins a term: checks that the stored marks fit the rules, and installs a new keeper. `found` says whether the
    /// earlier owner has stopped cleanly. If it hasn't, higher tokens wait until its writes can no longer take effect.
    fn begin(
        &mut self,
        ledger: Arc<EtcdLedger>,
        stored: Vec<(String, Mark)>,
        found: RunMarker,
        predecessor: PreviousRun,
        answered_at: Instant,
    ) -> Result<(), ServerError> {
        let mut marks = LoadedMarks::default();
        let effective = self.effective.load();
        let mut incomparable = IncomparableMarks::default();
        for (name, mark) in &stored {
            incomparable.check_mark(&effective.kinds, name, mark.format);
            marks.load(name, mark.token);
        }
        let fitting = incomparable
            .problem()
            .map(ServerError::UnfitMarks)
            .map_or(Ok(()), Err);
        if let Err(failure) = fitting.and_then(|()| self.start_kill_timer(&ledger)) {
            // This term has sent nothing, so the ledger keeps the earlier owner's flag of a clean or unclean stop.
            ledger.close(found.clean)?;
            return Err(failure);
        }
        let hold = ledger.overlap() + crash_wait_of(found, self.settle_after.get());
        let keeper = Keeper::since(answered_at, marks, ledger, Arc::clone(&self.metrics), hold);
        if keeper.fences.is_one_of_several {
            tracing::info!(active = "all", "{}", record::ELECTED);
        } else if hold.is_zero() {
            tracing::info!(fences = keeper.fences(), "{}", record::ELECTED);
        } else {
            if predecessor == PreviousRun::Nobody {
                tracing::info!(fences = 0, "{}", record::ELECTED);
            }
            let why = predecessor.explain_wait(&keeper, record::ELECTED_AFTER_CRASH);
            tracing::warn!(fences = keeper.fences(), ?hold, "{why}");
        }
        self.report_change(OwnershipChange::Elected, "it owns the marks");
        self.crash_wait = JoinSet::new();
        let ending = end_crash_wait(Arc::clone(&keeper), self.settle_after.clone());
        self.crash_wait.spawn(ending);
        self.proof.replace_keeper(keeper)
    }

    fn start_kill_timer(&self, ledger: &EtcdLedger) -> Result<(), ServerError> {
        if self.on_pause == OnPause::Die {
            ledger.set_watchdog(Box::new(KillTimer::new(self.cores.clone())?));
            tracing::info!(
                "if this process is paused past store.owner_ttl, the kernel kills it; let a service manager restart it"
            );
        }
        Ok(())
    }

    /// Ends a term: replaces the keeper with one that admits no writes.
    fn end(&mut self, why: &str) {
        tracing::warn!(why, "{}", record::STANDBY);
        self.report_change(OwnershipChange::Ended, why);
        self.crash_wait = JoinSet::new();
        self.current_keeper
            .replace(Keeper::vacant(Arc::clone(&self.metrics)));
        self.cores.broadcast(|| CoreMessage::OwnershipLost);
    }

    /// Counts the change of ownership, and reports it as an event.
    fn report_change(&self, change: OwnershipChange, why: &str) {
        let role = match change {
            OwnershipChange::Elected | OwnershipChange::Regained => InstanceRole::Active,
            OwnershipChange::Lapsed | OwnershipChange::Ended => InstanceRole::Standby,
        };
        self.metrics.owner.count(change);
        self.metrics.events.ownership(role, why);
    }
}
