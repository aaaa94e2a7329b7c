//! Settings and gates of any protocol, for the server, which knows no protocol.

use std::any::Any;
use std::fmt::Debug;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::net::TcpStream;

use super::recheck::Recheck;
use super::sessions::Change;
use super::{Asked, CurrentGate, Gate, GateContext, GateOnCore, PROOF_MAX, Protocol, Siblings, entry};
use crate::base::Idle;
use crate::config::{self, Listener};
use crate::decide::proof::{self, Case};
use crate::decide::rules::{Former, Mode, Rename, Renaming, RuleTerms, Rules, take_over_all};
use crate::gate::upstream::{Amiss, Finding, OwnLogin};
use crate::net::Watched;
use crate::observe::{Decisions, UpstreamLevels};

/// A listener's settings, of any protocol.
pub trait Settings: Debug + Send + Sync {
    /// The gate of a listener with these settings. `before` is the gate that it replaces.
    fn gate(
        &self,
        listener: &Arc<Listener>,
        context: &GateContext,
        before: Option<&dyn AnyGate>,
    ) -> Arc<dyn AnyGate>;

    /// [`Settings::gate`] for a listener that takes the clients of several gates. The one that it replaces
    /// comes first.
    fn merged_gate(
        &self,
        listener: &Arc<Listener>,
        context: &GateContext,
        before: &[&dyn AnyGate],
    ) -> Arc<dyn AnyGate> {
        self.gate(listener, context, before.first().copied())
    }

    /// See [`Protocol::explain`].
    ///
    /// # Errors
    /// What is wrong with the question.
    fn explain(&self, listener: &Listener, asked: &Asked) -> Result<String, String>;

    /// The name of the lock that guards a resource, if an entry of `locks` covers it.
    fn lock_of(&self, _resource: &str) -> Option<String> {
        None
    }

    /// Whether some requests get other names than under `before`. False if `before` is of another protocol.
    fn renames(&self, before: &dyn Settings) -> bool;

    /// What the rules do with the requests that those of `before` fence. `None` if `before` is of another protocol.
    #[doc(hidden)]
    fn renaming(&self, _before: &dyn Settings) -> Option<Renaming> {
        None
    }

    /// The fences whose names differ from those of `before`, or without it from those of all earlier rules.
    #[doc(hidden)]
    fn renamed_fences(&self, _before: Option<&dyn Settings>) -> Vec<Rename> {
        Vec::new()
    }

    /// Takes over the names of these earlier settings now, and not only when the gate is made.
    #[doc(hidden)]
    fn inherit(&self, _before: &[&dyn Settings]) {}

    /// Takes over the names of settings that an earlier run or another gate had. The gate may exist already.
    #[doc(hidden)]
    fn recall(&self, _earlier: &dyn Settings) {}

    /// See [`AnyGate::keeps_old_names`].
    #[doc(hidden)]
    fn keeps_old_names(&self) -> bool {
        false
    }

    /// `s3.domains`, if the listener has the key `s3`.
    #[doc(hidden)]
    fn s3_domains(&self) -> Option<Vec<String>> {
        None
    }

    /// The description of the rules, and then those of the earlier rules whose names they keep. `describe` makes the
    /// first one, once.
    #[doc(hidden)]
    fn descriptions(&self, describe: &dyn Fn() -> String) -> Vec<Arc<str>> {
        vec![describe().into()]
    }

    /// What reads other settings of the same protocol.
    #[doc(hidden)]
    fn reader(&self) -> fn(&str) -> Option<Box<dyn Settings>> {
        |_| None
    }

    /// Whether the rules could stop a write that those of `before` let through.
    fn is_stricter_than(&self, _before: &dyn Settings) -> bool {
        true
    }

    /// See [`Protocol::credentials`].
    fn credentials(&self) -> Option<Arc<dyn Watched>>;

    /// See [`Protocol::records_sessions`].
    #[doc(hidden)]
    fn records_sessions(&self) -> bool {
        false
    }

    /// See [`Protocol::proves_alone`].
    #[doc(hidden)]
    fn proves_alone(&self) -> bool {
        false
    }

    /// The protocol's own type of settings.
    fn as_any(&self) -> &dyn Any;
}

/// Reads the text of a configuration with one listener, without environment variables. `None` if it is not valid.
pub(crate) type ReadSettings = fn(&str) -> Option<Box<dyn Settings>>;

/// A gate of any protocol.
pub trait AnyGate: Any + Debug + Send + Sync {
    /// Makes one core's part.
    fn part(self: Arc<Self>) -> Box<dyn Part>;
    /// Whether requests are also fenced under names of earlier configurations.
    fn keeps_old_names(&self) -> bool;
    /// Each rule with its counters. `None` stands for the requests that no rule matches.
    fn rule_counters(&self) -> Vec<(Option<&RuleTerms>, &Decisions)>;
    /// See [`Protocol::explain`]. It may block the thread while it asks the backend.
    ///
    /// # Errors
    /// What is wrong with the question.
    fn explain(&self, asked: &Asked) -> Result<String, String>;
    /// See [`Protocol::probe`].
    fn probe(self: Arc<Self>) -> Pin<Box<dyn Future<Output = Result<(), Amiss>> + Send>>;
    /// See [`Protocol::try_login`]. A fault stays in [`AnyGate::finding`] until a later trial succeeds.
    #[doc(hidden)]
    fn try_login(&self) -> Pin<Box<dyn Future<Output = OwnLogin> + Send + '_>> {
        Box::pin(async { OwnLogin::Absent })
    }
    /// What the gate knows about the roles of its servers. `None` if it doesn't ask them.
    #[doc(hidden)]
    fn finding(&self) -> Option<Finding> {
        None
    }
    /// The state of its connections to the backend, for the metrics.
    #[doc(hidden)]
    fn upstream_levels(&self) -> Option<UpstreamLevels> {
        None
    }
    /// Drops what all gates know about older and newer primaries. It blocks the thread. `None` if the listener has a
    /// single server.
    #[doc(hidden)]
    fn forget_primary(&self) -> Option<Result<(), String>> {
        None
    }
    /// See [`Protocol::prove`].
    #[doc(hidden)]
    fn prove<'a>(&'a self, _cases: &'a [Arc<Case>]) -> Proving<'a> {
        Box::pin(std::future::ready(Vec::new()))
    }
    /// For a gate that a reload has replaced or removed: ends its sessions that could write past the rules
    /// of `others`, and returns their number. `latest` is its listener's gate of this moment, if there is one.
    fn end_outdated_sessions(&self, _latest: Option<&dyn AnyGate>, _others: &[&dyn AnyGate]) -> usize {
        0
    }
    /// Compares the rules with those of an earlier gate in advance. Its sessions ask for the result, and must not
    /// stop their core to work it out.
    fn prepare_for_sessions_of(&self, _earlier: &dyn AnyGate) {}
    /// Tells a new gate where it finds the gates of the other listeners.
    fn join(&self, _siblings: &Arc<Siblings>) {}
    /// Ends the sessions that can't move to `latest`, because it leads to another server. Returns their number.
    #[doc(hidden)]
    fn end_stranded_sessions(&self, _latest: &dyn AnyGate) -> usize {
        0
    }
    /// Whether a write may be under way that began under these rules, and the last `others` have stricter ones.
    #[doc(hidden)]
    fn has_overruled_work(&self) -> bool {
        false
    }
    /// How many sessions have commands at the store that could write past the rules of the last `others`.
    fn loose_sessions(&self) -> usize {
        0
    }
}

type Proving<'a> = Pin<Box<dyn Future<Output = Vec<proof::Finding>> + Send + 'a>>;

/// One core's part of a listener of any protocol. It stays when the listener gets a new gate.
pub trait Part: Debug + Send {
    /// See [`Protocol::serve`].
    fn serve(
        &self,
        socket: TcpStream,
        peer: SocketAddr,
        idle: Arc<Idle>,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>>;
    /// From now on requests begin under this gate. It must be of the same protocol.
    fn replace(&self, gate: Arc<dyn AnyGate>);
    /// See [`Protocol::sweep`].
    fn sweep(&self);
    /// See [`Protocol::reset`].
    fn reset(&self);
    /// See [`Protocol::end`].
    fn end(&self);
}

impl<P: Protocol> Settings for TypedSettings<P> {
    fn gate(
        &self,
        listener: &Arc<Listener>,
        context: &GateContext,
        before: Option<&dyn AnyGate>,
    ) -> Arc<dyn AnyGate> {
        self.merged_gate(listener, context, before.as_slice())
    }

    fn merged_gate(
        &self,
        listener: &Arc<Listener>,
        context: &GateContext,
        before: &[&dyn AnyGate],
    ) -> Arc<dyn AnyGate> {
        let before: Vec<&Gate<P>> = before.iter().filter_map(|before| typed(*before)).collect();
        Arc::new(Gate::new(
            Arc::clone(listener),
            Arc::clone(&self.0),
            context,
            &before,
        ))
    }

    fn explain(&self, listener: &Listener, asked: &Asked) -> Result<String, String> {
        P::explain(listener, &self.0, asked)
    }

    fn lock_of(&self, resource: &str) -> Option<String> {
        P::rules(&self.0).former().guards.name_of(resource)
    }

    fn renames(&self, before: &dyn Settings) -> bool {
        self.renaming(before) == Some(Renaming::Renamed)
    }

    fn renaming(&self, before: &dyn Settings) -> Option<Renaming> {
        let before = before.as_any().downcast_ref::<P::Settings>()?;
        Some(Former::renaming(&**P::rules(&self.0), P::rules(before)))
    }

    fn renamed_fences(&self, before: Option<&dyn Settings>) -> Vec<Rename> {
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

    fn inherit(&self, before: &[&dyn Settings]) {
        let before = before.iter().filter_map(|one| one.as_any().downcast_ref());
        take_over_all(&**P::rules(&self.0), before.map(P::rules));
    }

    fn descriptions(&self, describe: &dyn Fn() -> String) -> Vec<Arc<str>> {
        let former = P::rules(&self.0).former();
        let present = former.description.get_or_init(|| describe().into());
        let earlier = former.iter().filter_map(|rules| rules.former().description.get());
        [present].into_iter().chain(earlier).cloned().collect()
    }

    fn recall(&self, earlier: &dyn Settings) {
        if let Some(earlier) = earlier.as_any().downcast_ref() {
            Former::recall(&**P::rules(&self.0), P::rules(earlier));
        }
    }

    fn keeps_old_names(&self) -> bool {
        !P::rules(&self.0).former().is_empty()
    }

    fn s3_domains(&self) -> Option<Vec<String>> {
        Some(P::rules(&self.0).former().s3.as_ref()?.names())
    }

    fn reader(&self) -> ReadSettings {
        |text| {
            let (mut config, _warnings) = config::parse("", text, &|_| None, &[&entry::<P>()]).ok()?;
            Some(config.listeners.pop()?.settings)
        }
    }

    fn is_stricter_than(&self, before: &dyn Settings) -> bool {
        let before = before.as_any().downcast_ref::<P::Settings>();
        before.is_none_or(|before| P::rules(&self.0).is_stricter_than(P::rules(before)))
    }

    fn credentials(&self) -> Option<Arc<dyn Watched>> {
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
    fn part(self: Arc<Self>) -> Box<dyn Part> {
        Box::new(CorePart {
            current_gate: CurrentGate::new(self),
            replaced: Mutex::default(),
            recheck: Recheck::default(),
        })
    }

    fn rule_counters(&self) -> Vec<(Option<&RuleTerms>, &Decisions)> {
        let rules = P::rules(&self.settings).terms().map(Some);
        rules.chain([None]).zip(&self.decisions).collect()
    }

    fn explain(&self, asked: &Asked) -> Result<String, String> {
        P::explain(&self.listener, &self.settings, asked)
    }

    fn keeps_old_names(&self) -> bool {
        !P::rules(&self.settings).former().is_empty()
    }

    fn probe(self: Arc<Self>) -> Pin<Box<dyn Future<Output = Result<(), Amiss>> + Send>> {
        Box::pin(async move { P::probe(&self).await })
    }

    fn try_login(&self) -> Pin<Box<dyn Future<Output = OwnLogin> + Send + '_>> {
        Box::pin(async {
            let trying = tokio::time::timeout(PROOF_MAX, P::try_login(self));
            let found = trying.await.unwrap_or(OwnLogin::Unknown);
            if let Some(following) = &self.following {
                following.note_login(&found);
            }
            found
        })
    }

    fn finding(&self) -> Option<Finding> {
        self.following.as_ref()?.finding()
    }

    fn upstream_levels(&self) -> Option<UpstreamLevels> {
        Some(self.slots.levels())
    }

    fn forget_primary(&self) -> Option<Result<(), String>> {
        let outcome = self.following.as_ref()?.overrule()?;
        Some(outcome.map_err(|error| error.to_string()))
    }

    fn prove<'a>(&'a self, cases: &'a [Arc<Case>]) -> Proving<'a> {
        Box::pin(P::prove(self, cases))
    }

    fn end_outdated_sessions(&self, latest: Option<&dyn AnyGate>, others: &[&dyn AnyGate]) -> usize {
        let follows = latest
            .and_then(typed)
            .is_some_and(|latest| P::follows(self, latest));
        let mut changes = Vec::new();
        for other in others {
            if let Some(other) = typed::<P>(*other) {
                changes.extend(other.changes_from(self, follows));
                self.add_successor(other);
            } else {
                let mut rules = other.rule_counters().into_iter().filter_map(|(rule, _)| rule);
                changes.extend(
                    rules
                        .any(|rule| rule.mode == Mode::Enforce)
                        .then_some(Change::Other),
                );
            }
        }
        self.sessions.end_outdated(changes, follows)
    }

    fn end_stranded_sessions(&self, latest: &dyn AnyGate) -> usize {
        match typed(latest).is_some_and(|latest| P::follows(self, latest)) {
            true => 0,
            false => self.sessions.end_outdated(vec![Change::Other], false),
        }
    }

    fn has_overruled_work(&self) -> bool {
        self.sessions.has_overruled_work()
    }

    fn prepare_for_sessions_of(&self, earlier: &dyn AnyGate) {
        if let Some(earlier) = typed::<P>(earlier) {
            P::rules(&self.settings).is_stricter_than(P::rules(&earlier.settings));
        }
    }

    fn join(&self, siblings: &Arc<Siblings>) {
        self.siblings.get_or_init(|| Arc::clone(siblings));
    }

    fn loose_sessions(&self) -> usize {
        self.sessions.loose()
    }
}

/// The gate with its own type, if it speaks `P`.
fn typed<P: Protocol>(gate: &dyn AnyGate) -> Option<&Gate<P>> {
    (gate as &dyn Any).downcast_ref()
}

/// One core's part of a listener, and the earlier gates that are still in use.
#[derive(Debug)]
struct CorePart<P: Protocol> {
    current_gate: CurrentGate<P>,
    /// Requests that began under an earlier gate give their connections back to it.
    replaced: Mutex<Vec<Weak<GateOnCore<P>>>>,
    recheck: Recheck,
}

impl<P: Protocol> CorePart<P> {
    /// Does this for the core's part of the current gate, and of the earlier ones that are still in use.
    fn each(&self, act: fn(&P::Core)) {
        act(&self.current_gate.get().core);
        self.replaced.lock().retain(|earlier| {
            let earlier = earlier.upgrade();
            earlier.iter().for_each(|earlier| act(&earlier.core));
            earlier.is_some()
        });
    }
}

impl<P: Protocol> Part for CorePart<P> {
    fn serve(
        &self,
        socket: TcpStream,
        peer: SocketAddr,
        idle: Arc<Idle>,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let gate = &self.current_gate.get().gate;
        if !gate.takes_host(peer.ip()) {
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
        self.each(P::sweep);
        self.recheck.start_if_due(&self.current_gate.get().gate);
    }

    fn reset(&self) {
        self.each(P::reset);
    }

    fn end(&self) {
        self.each(P::end);
    }
}
