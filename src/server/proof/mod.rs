//! Coordinates *proof* for all protocols. Proof is a store's confirmation that an old session is gone, so that none of
//! its writes can still take effect. Without proof, a new lock holder has to wait for the timeout `settle_after`
//! before its higher token is accepted (a *raise*). A session that awaits proof is an *orphan*.
//!
//! This module tells each keeper (the holder of all resources' state) which resources the listeners can write at which
//! backend. It also knows the *provers*: the listeners' gates that can probe a backend for orphans without a client's
//! login. `poller.rs` schedules their probes.

mod own_logins;
mod poller;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

pub(super) use self::own_logins::OwnLoginChecks;
use self::poller::{OrphanPoller, ProversByUpstream};
use super::ServerError;
use super::succession::{ConfiguredListener, successors};
use crate::config::ListenerConfig;
use crate::decide::proof::{ProofUpstreams, RaiseWait, UpstreamReach};
use crate::decide::rules::NamePattern;
use crate::gate::AnyGate;
use crate::marks::keeper::{CurrentKeeper, Keeper};
use crate::marks::ledger::LedgerError;

/// The backends of the process, with the resources that can be written at each, and their provers.
pub(crate) struct ProofCoordinator {
    current_keeper: Arc<CurrentKeeper>,
    /// A keeper is replaced under this lock, so that the new keeper misses no change.
    state: Mutex<CoordinatorState>,
    /// Is notified when the keeper or the gates are replaced.
    changed: Notify,
}

#[derive(Default)]
struct CoordinatorState {
    /// For each backend: the patterns of its resource names, and whether all its fenced sessions are recorded. This
    /// covers all configurations since the start, because sessions can outlast a reload.
    reaches: BTreeMap<String, (NamePatternSet, bool)>,
    /// The present listeners, each with the number of its rules, and the patterns for its names.
    listeners: Vec<(Arc<ListenerConfig>, usize, NamePatternSet)>,
    provers: Arc<ProversByUpstream>,
}

type NamePatternSet = BTreeSet<String>;

impl ProofCoordinator {
    /// Records what the listeners can write. Call it before the first listeners open.
    pub(crate) fn start(
        current_keeper: &Arc<CurrentKeeper>,
        all: &[ConfiguredListener],
    ) -> Result<Arc<ProofCoordinator>, ServerError> {
        let proof = ProofCoordinator {
            current_keeper: Arc::clone(current_keeper),
            state: Mutex::default(),
            changed: Notify::new(),
        };
        proof.prepare(all, false).map_err(record_stores_error)?;
        current_keeper.get().orphans().set_upstreams(upstreams_of(all));
        Ok(Arc::new(proof))
    }

    /// Records what these listeners can write. Call it before they serve. It may block on the ledger.
    pub(crate) fn prepare(
        &self,
        all: &[ConfiguredListener],
        forget_old_names: bool,
    ) -> Result<(), LedgerError> {
        let mut state = self.state.lock();
        for (configured, patterns) in all.iter().zip(state.patterns_of(all, forget_old_names)) {
            let reach = state.reaches.entry(configured.listener.upstream.to_string());
            let (known, records_sessions) = reach.or_insert((NamePatternSet::new(), true));
            // A listener without fences has no fenced writes.
            *records_sessions &= configured.settings.records_sessions() || patterns.is_empty();
            known.extend(patterns);
        }
        let reaches = state.reaches();
        let keeper = self.current_keeper.get();
        drop(state);
        keeper.record_upstreams(&reaches)
    }

    /// Records that these listeners serve now. `gates` are their gates, in the same order.
    pub(crate) fn serve(
        &self,
        all: &[ConfiguredListener],
        gates: impl Iterator<Item = (Arc<ListenerConfig>, Arc<dyn AnyGate>)>,
        forget_old_names: bool,
    ) {
        let mut provers = ProversByUpstream::new();
        for (configured, (listener, gate)) in all.iter().zip(gates) {
            if configured.settings.proves_alone() {
                provers
                    .entry(listener.upstream.to_string())
                    .or_default()
                    .push(gate);
            }
        }
        let mut state = self.state.lock();
        let named = all.iter().zip(state.patterns_of(all, forget_old_names));
        state.listeners = named
            .map(|(configured, patterns)| (Arc::clone(&configured.listener), configured.rules, patterns))
            .collect();
        state.provers = Arc::new(provers);
        let keeper = self.current_keeper.get();
        keeper.orphans().set_upstreams(upstreams_of(all));
        drop(state);
        // A raise may be waiting for a prover that the reload has removed.
        keeper.close_orphans();
        self.changed.notify_one();
    }

    /// Records more name patterns for each present listener, before it fences under them. It may block on the ledger.
    pub(crate) fn add_names(&self, added: Vec<Vec<String>>) -> Result<(), LedgerError> {
        if added.iter().all(Vec::is_empty) {
            return Ok(());
        }
        let mut state = self.state.lock();
        let CoordinatorState {
            reaches, listeners, ..
        } = &mut *state;
        for ((listener, _, patterns), added) in listeners.iter_mut().zip(added) {
            patterns.extend(added);
            let (known, _) = reaches.entry(listener.upstream.to_string()).or_default();
            known.extend(patterns.iter().cloned());
        }
        let reaches = state.reaches();
        let keeper = self.current_keeper.get();
        drop(state);
        keeper.record_upstreams(&reaches)
    }

    /// Describes the backends to a new keeper, and then makes it the current keeper, so that it admits requests.
    pub(crate) fn replace_keeper(&self, keeper: Arc<Keeper>) -> Result<(), ServerError> {
        let state = self.state.lock();
        match keeper.record_upstreams(&state.reaches()) {
            Ok(()) => self.current_keeper.replace(keeper),
            // This gate has already lost the lease that the keeper was made for. The next lease brings a new keeper.
            Err(LedgerError::NotOwner | LedgerError::Closed) => {}
            Err(error) => return Err(record_stores_error(error)),
        }
        self.changed.notify_one();
        Ok(())
    }

    /// Whether a probe is expected to bring proof that ends some wait early.
    pub(crate) fn expects_early_proof(&self) -> bool {
        let keeper = self.current_keeper.get();
        let now = Instant::now();
        let registry = keeper.orphans();
        let mut orphans = registry.unresolved().into_iter();
        orphans.any(|orphan| orphan.has_prover() && orphan.wait(registry, now) == RaiseWait::Proof)
    }

    /// Makes the provers probe for the unresolved orphans. It runs until the task is aborted.
    pub(crate) async fn poll_upstreams(self: Arc<Self>) {
        let mut poller = OrphanPoller::default();
        loop {
            let keeper = self.current_keeper.get();
            // Register for the notification before reading the orphans, so that no new one is missed.
            let opened = keeper.orphans().orphan_added.notified();
            let provers = Arc::clone(&self.state.lock().provers);
            let due = poller.begin_probes(&keeper, &provers);
            drop(provers);
            // No branch loses anything if another one wins.
            tokio::select! {
                biased;
                () = opened => poller.hurry(),
                () = self.changed.notified() => poller.hurry(),
                () = poller.finish_next_probe() => {}
                () = tokio::time::sleep_until(due.into()) => {}
            }
        }
    }
}

impl CoordinatorState {
    /// The name patterns for each of the new listeners. A new listener also gets the patterns of its predecessors among
    /// the old listeners, because it may go on fencing under their resource names.
    fn patterns_of(&self, all: &[ConfiguredListener], forget_old_names: bool) -> Vec<NamePatternSet> {
        let before = self.listeners.iter();
        let before: Vec<_> = before.map(|(listener, rules, _)| (&**listener, *rules)).collect();
        let patterns = all
            .iter()
            .zip(successors(all, &before))
            .map(|(configured, successor)| {
                let own = configured
                    .fences
                    .iter()
                    .map(|(_, fence)| NamePattern::of_fence(fence).to_string());
                let predecessors = successor.predecessors.iter().filter(|_| !forget_old_names);
                let former = predecessors.flat_map(|at| self.listeners[*at].2.iter().cloned());
                own.chain(former).collect()
            });
        patterns.collect()
    }

    fn reaches(&self) -> Vec<UpstreamReach> {
        let reaches = self
            .reaches
            .iter()
            .map(|(upstream, (patterns, records_sessions))| UpstreamReach {
                upstream: upstream.clone(),
                patterns: patterns.iter().cloned().collect(),
                records_sessions: *records_sessions,
            });
        reaches.collect()
    }
}

fn upstreams_of(all: &[ConfiguredListener]) -> ProofUpstreams {
    let urls = |counts: fn(&ConfiguredListener) -> bool| {
        let listeners = all.iter().filter(|configured| counts(configured));
        listeners
            .map(|configured| configured.listener.upstream.to_string())
            .collect()
    };
    ProofUpstreams {
        all: urls(|configured| configured.settings.records_sessions()),
        provers: urls(|configured| configured.settings.proves_alone()),
    }
}

/// The ledger has not stored which resources can be written at which backend.
#[derive(Debug, thiserror::Error)]
#[error("the stores can't be recorded beside the marks: {0}")]
struct RecordStoresError(LedgerError);

fn record_stores_error(error: LedgerError) -> ServerError {
    ServerError::System(std::io::Error::other(RecordStoresError(error)))
}
