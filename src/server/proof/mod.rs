//! The part of proof that all protocols share. It tells each keeper which resources the listeners can write at which
//! backend, and `poller.rs` has the gates look for old sessions.

mod own_logins;
mod poller;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

pub(super) use self::own_logins::OwnLogins;
use self::poller::{Poller, Provers};
use super::Failure;
use super::succession::{One, successors};
use crate::config::Listener;
use crate::decide::proof::{Reach, Upstreams, Wait};
use crate::decide::rules::NamePattern;
use crate::gate::AnyGate;
use crate::marks::keeper::{CurrentKeeper, Keeper};
use crate::marks::ledger::StoreError;

/// What the process knows about its backends.
pub struct Proof {
    current_keeper: Arc<CurrentKeeper>,
    /// A keeper is replaced under this lock, so that it misses no change.
    state: Mutex<State>,
    /// There is another keeper, or there are other gates.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// By upstream, for all configurations since the start: sessions can outlast a reload.
    reaches: BTreeMap<String, (Patterns, bool)>,
    /// The present listeners, each with the number of its rules, and the patterns for its names.
    listeners: Vec<(Arc<Listener>, usize, Patterns)>,
    provers: Arc<Provers>,
}

type Patterns = BTreeSet<String>;

impl Proof {
    /// Comes before the first listeners open.
    pub fn start(current_keeper: &Arc<CurrentKeeper>, all: &[One]) -> Result<Arc<Proof>, Failure> {
        let proof = Proof {
            current_keeper: Arc::clone(current_keeper),
            state: Mutex::default(),
            changed: Notify::new(),
        };
        proof.prepare(all, false).map_err(not_described)?;
        current_keeper.get().cases().set_upstreams(upstreams_of(all));
        Ok(Arc::new(proof))
    }

    /// Records what these listeners can write, before they serve. It may wait for the store.
    pub fn prepare(&self, all: &[One], forget_old_names: bool) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        for (one, patterns) in all.iter().zip(state.patterns_of(all, forget_old_names)) {
            let reach = state.reaches.entry(one.listener.upstream.to_string());
            let (known, records_sessions) = reach.or_insert((Patterns::new(), true));
            // A listener without fences has no fenced writes.
            *records_sessions &= one.settings.records_sessions() || patterns.is_empty();
            known.extend(patterns);
        }
        let (reaches, keeper) = (state.reaches(), self.current_keeper.get());
        drop(state);
        keeper.describe(&reaches)
    }

    /// The listeners serve now, with these gates in the same order.
    pub fn serve(
        &self,
        all: &[One],
        gates: impl Iterator<Item = (Arc<Listener>, Arc<dyn AnyGate>)>,
        forget_old_names: bool,
    ) {
        let mut provers = Provers::new();
        for (one, (listener, gate)) in all.iter().zip(gates) {
            if one.settings.proves_alone() {
                provers
                    .entry(listener.upstream.to_string())
                    .or_default()
                    .push(gate);
            }
        }
        let mut state = self.state.lock();
        let named = all.iter().zip(state.patterns_of(all, forget_old_names));
        state.listeners = named
            .map(|(one, patterns)| (Arc::clone(&one.listener), one.rules, patterns))
            .collect();
        state.provers = Arc::new(provers);
        let keeper = self.current_keeper.get();
        keeper.cases().set_upstreams(upstreams_of(all));
        drop(state);
        // A raise may wait for a prover that has gone.
        keeper.close_cases();
        self.changed.notify_one();
    }

    /// Records more patterns for each of the present listeners, before it fences under them. It may wait for the store.
    pub fn add_names(&self, added: Vec<Vec<String>>) -> Result<(), StoreError> {
        if added.iter().all(Vec::is_empty) {
            return Ok(());
        }
        let mut state = self.state.lock();
        let State {
            reaches, listeners, ..
        } = &mut *state;
        for ((listener, _, patterns), added) in listeners.iter_mut().zip(added) {
            patterns.extend(added);
            let (known, _) = reaches.entry(listener.upstream.to_string()).or_default();
            known.extend(patterns.iter().cloned());
        }
        let (reaches, keeper) = (state.reaches(), self.current_keeper.get());
        drop(state);
        keeper.describe(&reaches)
    }

    /// Lets a new keeper admit, once it knows the backends.
    pub fn replace_keeper(&self, keeper: Arc<Keeper>) -> Result<(), Failure> {
        let state = self.state.lock();
        match keeper.describe(&state.reaches()) {
            Ok(()) => self.current_keeper.replace(keeper),
            // Its tenure is over already, and the next one brings another keeper.
            Err(StoreError::NotOwner | StoreError::Closed) => {}
            Err(error) => return Err(not_described(error)),
        }
        self.changed.notify_one();
        Ok(())
    }

    /// Whether a finding is to come that can end a wait early.
    pub fn is_coming(&self) -> bool {
        let (keeper, now) = (self.current_keeper.get(), Instant::now());
        let registry = keeper.cases();
        let mut cases = registry.unresolved().into_iter();
        cases.any(|case| case.has_prover() && case.wait(registry, now) == Wait::Proof)
    }

    /// Gives the open cases to the gates, until the task is aborted.
    pub async fn poll_upstreams(self: Arc<Self>) {
        let mut poller = Poller::default();
        loop {
            let keeper = self.current_keeper.get();
            // Before the cases are read, so that no new one is missed.
            let opened = keeper.cases().opened.notified();
            let provers = Arc::clone(&self.state.lock().provers);
            let due = poller.begin_looks(&keeper, &provers);
            drop(provers);
            // No branch loses anything if another one wins.
            tokio::select! {
                biased;
                () = opened => poller.hurry(),
                () = self.changed.notified() => poller.hurry(),
                () = poller.end_look() => {}
                () = tokio::time::sleep_until(due.into()) => {}
            }
        }
    }
}

impl State {
    /// The patterns for each of the new listeners. A listener may also fence under the names of those that it follows.
    fn patterns_of(&self, all: &[One], forget_old_names: bool) -> Vec<Patterns> {
        let before = self.listeners.iter();
        let before: Vec<_> = before.map(|(listener, rules, _)| (&**listener, *rules)).collect();
        let patterns = all.iter().zip(successors(all, &before)).map(|(one, successor)| {
            let own = one
                .fences
                .iter()
                .map(|(_, fence)| NamePattern::of_fence(fence).to_string());
            let predecessors = successor.predecessors.iter().filter(|_| !forget_old_names);
            let former = predecessors.flat_map(|at| self.listeners[*at].2.iter().cloned());
            own.chain(former).collect()
        });
        patterns.collect()
    }

    fn reaches(&self) -> Vec<Reach> {
        let reaches = self
            .reaches
            .iter()
            .map(|(upstream, (patterns, records_sessions))| Reach {
                upstream: upstream.clone(),
                patterns: patterns.iter().cloned().collect(),
                records_sessions: *records_sessions,
            });
        reaches.collect()
    }
}

fn upstreams_of(all: &[One]) -> Upstreams {
    let urls = |counts: fn(&One) -> bool| {
        let listeners = all.iter().filter(|one| counts(one));
        listeners.map(|one| one.listener.upstream.to_string()).collect()
    };
    Upstreams {
        all: urls(|one| one.settings.records_sessions()),
        provers: urls(|one| one.settings.proves_alone()),
    }
}

#[allow(clippy::needless_pass_by_value)] // for `map_err`
fn not_described(error: StoreError) -> Failure {
    Failure::System(std::io::Error::other(format!(
        "the stores can't be recorded beside the marks: {error}"
    )))
}
