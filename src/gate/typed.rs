//! Implements the type-erased traits of `erased.rs` for the settings and the gate of every [`Protocol`]. The server
//! calls these traits, because it knows no protocol. Most methods forward to the protocol or to its rules.

use std::any::Any;
use std::collections::HashMap;
use std::fmt::Debug;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::net::TcpStream;

use super::erased::{AnyGate, AnySettings, CoreListener, ProofFuture, SettingsParser};
use super::recheck::RecheckTask;
use super::sessions::StricterSetting;
use super::{
    CurrentGate, ExplainQuery, Gate, GateContext, GateOnCore, PROOF_MAX, Protocol, SiblingGates, entry,
};
use crate::base::IdleFlag;
use crate::config::{self, ListenerConfig};
use crate::decide::proof::OrphanedSession;
use crate::decide::rules::{
    FenceRename, FormerRules, RenameEffect, RuleList, RuleMode, RuleTerms, take_over,
};
use crate::gate::upstream::{OwnLoginStatus, UpstreamProbeError, UpstreamStatus};
use crate::net::WatchedFiles;
use crate::observe::recent::traffic::ListenerTraffic;
use crate::observe::{DecisionCounters, UpstreamLevels};

impl<P: Protocol> AnySettings for TypedSettings<P> {
    fn gate(
        &self,
        listener: &Arc<ListenerConfig>,
        context: &GateContext,
        before: &[&dyn AnyGate],
    ) -> Arc<dyn AnyGate> {
        let before: Vec<&Gate<P>> = before
            .iter()
            .filter_map(|before| downcast_gate(*before))
            .collect();
        Arc::new(Gate::new(
            Arc::clone(listener),
            Arc::clone(&self.0),
            context,
            &before,
        ))
    }

    fn explain(&self, listener: &ListenerConfig, query: &ExplainQuery) -> Result<String, String> {
        P::explain(listener, &self.0, query)
    }

    fn lock_of(&self, resource: &str) -> Option<String> {
        P::rules(&self.0).guards().name_of(resource)
    }

    fn renames(&self, before: &dyn AnySettings) -> bool {
        self.renaming(before) == Some(RenameEffect::Renamed)
    }

    fn renaming(&self, before: &dyn AnySettings) -> Option<RenameEffect> {
        let before = before.as_any().downcast_ref::<P::Settings>()?;
        Some(P::rules(&self.0).renaming(P::rules(before)))
    }

    fn renamed_fences(&self, before: Option<&dyn AnySettings>) -> Vec<FenceRename> {
        let rules = P::rules(&self.0);
        let earlier: Vec<_> = match before {
            Some(before) => before.as_any().downcast_ref().map(P::rules).into_iter().collect(),
            None => rules.former().iter().collect(),
        };
        earlier
            .into_iter()
            .flat_map(|earlier| rules.renamed_fences(earlier))
            .collect()
    }

    fn inherit(&self, before: &[&dyn AnySettings]) {
        let before = before.iter().filter_map(|one| one.as_any().downcast_ref());
        take_over(&**P::rules(&self.0), before.map(P::rules));
    }

    fn descriptions(&self, describe: &dyn Fn() -> String) -> Vec<Arc<str>> {
        let former = P::rules(&self.0).former();
        let present = former.description.get_or_init(|| describe().into());
        let earlier = former.iter().filter_map(|rules| rules.former().description.get());
        [present].into_iter().chain(earlier).cloned().collect()
    }

    fn set_spellings(&self, by_resource: HashMap<String, Vec<String>>) {
        *P::rules(&self.0).former().spellings.write() = by_resource;
    }

    fn recall(&self, earlier: &dyn AnySettings) {
        if let Some(earlier) = earlier.as_any().downcast_ref() {
            FormerRules::remember(&**P::rules(&self.0), P::rules(earlier));
        }
    }

    fn keeps_old_names(&self) -> bool {
        !P::rules(&self.0).former().is_empty()
    }

    fn s3_domains(&self) -> Option<Vec<String>> {
        Some(P::s3_domains(&self.0)?.names())
    }

    fn parser(&self) -> SettingsParser {
        |text| {
            let (mut config, _warnings) = config::parse("", text, &|_| None, &[&entry::<P>()]).ok()?;
            Some(config.listeners.pop()?.settings)
        }
    }

    fn is_stricter_than(&self, before: &dyn AnySettings) -> bool {
        let before = before.as_any().downcast_ref::<P::Settings>();
        before.is_none_or(|before| P::rules(&self.0).is_stricter_than(P::rules(before)))
    }

    fn credentials(&self) -> Option<Arc<dyn WatchedFiles>> {
        P::credentials(&self.0)
    }

    fn records_sessions(&self) -> bool {
        P::records_sessions(&self.0)
    }

    fn proves_alone(&self) -> bool {
        P::proves_alone(&self.0)
    }

    fn as_any(&self) -> &dyn Any {
        &*self.0
    }
}

/// The settings of a listener that speaks `P`.
#[derive(Debug)]
pub(super) struct TypedSettings<P: Protocol>(pub(super) Arc<P::Settings>);

impl<P: Protocol> AnyGate for Gate<P> {
    fn core_listener(self: Arc<Self>) -> Box<dyn CoreListener> {
        Box::new(TypedCoreListener {
            current_gate: CurrentGate::new(self),
            replaced: Mutex::default(),
            recheck: RecheckTask::default(),
        })
    }

    fn rule_counters(&self) -> Vec<(Option<&RuleTerms>, &DecisionCounters)> {
        let rules = P::rules(&self.settings).terms().map(Some);
        rules.chain([None]).zip(&self.decisions).collect()
    }

    fn explain(&self, query: &ExplainQuery) -> Result<String, String> {
        P::explain(&self.listener, &self.settings, query)
    }

    fn keeps_old_names(&self) -> bool {
        !P::rules(&self.settings).former().is_empty()
    }

    fn probe(self: Arc<Self>) -> Pin<Box<dyn Future<Output = Result<(), UpstreamProbeError>> + Send>> {
        Box::pin(async move { P::probe(&self).await })
    }

    fn try_login(&self) -> Pin<Box<dyn Future<Output = OwnLoginStatus> + Send + '_>> {
        Box::pin(async {
            let trying = tokio::time::timeout(PROOF_MAX, P::try_login(self));
            let found = trying.await.unwrap_or(OwnLoginStatus::Unknown);
            if let Some(tracker) = &self.primary_tracker {
                tracker.record_login(&found);
            }
            found
        })
    }

    fn upstream_status(&self) -> Option<UpstreamStatus> {
        self.primary_tracker.as_ref()?.status()
    }

    fn upstream_levels(&self) -> UpstreamLevels {
        self.slots.levels()
    }

    fn traffic(&self) -> ListenerTraffic {
        self.traffic_report()
    }

    fn reset_traffic(&self) {
        self.begin_new_report();
    }

    fn forget_primary(&self) -> Option<Result<(), String>> {
        let outcome = self.primary_tracker.as_ref()?.forget_primaries()?;
        Some(outcome.map_err(|error| error.to_string()))
    }

    fn prove<'a>(&'a self, orphans: &'a [Arc<OrphanedSession>]) -> ProofFuture<'a> {
        Box::pin(P::prove(self, orphans))
    }

    fn end_outdated_sessions(&self, latest: Option<&dyn AnyGate>, others: &[&dyn AnyGate]) -> usize {
        let follows = latest
            .and_then(downcast_gate)
            .is_some_and(|latest| P::follows(self, latest));
        let mut changes = Vec::new();
        for other in others {
            if let Some(other) = downcast_gate::<P>(*other) {
                changes.extend(other.changes_from(self, follows));
                self.add_successor(other);
            } else {
                let mut rules = other.rule_counters().into_iter().filter_map(|(rule, _)| rule);
                changes.extend(
                    rules
                        .any(|rule| rule.mode == RuleMode::Enforce)
                        .then_some(StricterSetting::Other),
                );
            }
        }
        self.sessions.end_outdated(changes, follows)
    }

    fn end_stranded_sessions(&self, latest: &dyn AnyGate) -> usize {
        match downcast_gate(latest).is_some_and(|latest| P::follows(self, latest)) {
            true => 0,
            false => self.sessions.end_outdated(vec![StricterSetting::Other], false),
        }
    }

    fn has_overruled_work(&self) -> bool {
        self.sessions.has_overruled_work()
    }

    fn prepare_for_sessions_of(&self, earlier: &dyn AnyGate) {
        if let Some(earlier) = downcast_gate::<P>(earlier) {
            P::rules(&self.settings).is_stricter_than(P::rules(&earlier.settings));
        }
    }

    fn join(&self, siblings: &Arc<SiblingGates>) {
        self.siblings.get_or_init(|| Arc::clone(siblings));
    }

    fn loose_sessions(&self) -> usize {
        self.sessions.loose_session_count()
    }
}

/// Downcasts the gate. `None` if it doesn't speak `P`.
fn downcast_gate<P: Protocol>(gate: &dyn AnyGate) -> Option<&Gate<P>> {
    (gate as &dyn Any).downcast_ref()
}

/// One core's part of a listener, and the earlier gates that are still in use.
#[derive(Debug)]
struct TypedCoreListener<P: Protocol> {
    current_gate: CurrentGate<P>,
    /// The earlier gates. A request that began under such a gate returns its connection to that gate's pool.
    replaced: Mutex<Vec<Weak<GateOnCore<P>>>>,
    recheck: RecheckTask,
}

impl<P: Protocol> TypedCoreListener<P> {
    /// Calls `act` with this core's state for the current gate, and for each earlier gate that is still in use.
    fn for_each_core_state(&self, act: fn(&P::Core)) {
        act(&self.current_gate.get().core);
        self.replaced.lock().retain(|earlier| {
            let earlier = earlier.upgrade();
            earlier.iter().for_each(|earlier| act(&earlier.core));
            earlier.is_some()
        });
    }
}

impl<P: Protocol> CoreListener for TypedCoreListener<P> {
    fn serve(
        &self,
        socket: TcpStream,
        peer: SocketAddr,
        idle: Arc<IdleFlag>,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let gate = &self.current_gate.get().gate;
        if !gate.allows_host(peer.ip()) {
            return gate.refuse_host(socket, peer.ip().to_canonical());
        }
        Box::pin(P::serve(self.current_gate.clone(), socket, peer, idle))
    }

    fn replace(&self, gate: Arc<dyn AnyGate>) {
        let gate: Arc<dyn Any + Send + Sync> = gate;
        let gate = gate
            .downcast::<Gate<P>>()
            .expect("a listener that speaks another protocol gets a part of its own");
        let before = self.current_gate.0.swap(GateOnCore::new(gate));
        before.is_replaced.store(true, Ordering::Relaxed);
        before.replacing.notify_waiters();
        self.replaced.lock().push(Arc::downgrade(&before));
    }

    fn sweep(&self) {
        self.for_each_core_state(P::sweep);
        self.recheck.start_if_due(&self.current_gate.get().gate);
    }

    fn reset(&self) {
        self.for_each_core_state(P::reset);
    }

    fn end(&self) {
        self.for_each_core_state(P::end);
    }
}
