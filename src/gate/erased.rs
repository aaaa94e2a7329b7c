//! Type-erased views of a listener's settings, of its gate, and of its part on each core (worker thread).
//!
//! [`Gate`](super::Gate) is generic over its protocol, but the server keeps listeners of all protocols in one list.
//! It uses them through these traits, which `typed.rs` implements for every [`Protocol`].
//!
//! Many methods serve a *rename*: a reload after which the rules give a request another resource name. The gate then
//! also checks tokens under the earlier name, because the resource's highest token so far is stored under that name.

use std::any::Any;
use std::collections::HashMap;
use std::fmt::Debug;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use tokio::net::TcpStream;

#[cfg(doc)]
use super::Protocol;
use super::explain::NO_BODY;
use super::{ExplainQuery, GateContext, SiblingGates};
use crate::base::IdleFlag;
use crate::config::ListenerConfig;
use crate::decide::proof::{self, OrphanedSession};
use crate::decide::rules::{FenceRename, RenameEffect, RuleTerms};
use crate::gate::upstream::{OwnLoginStatus, UpstreamProbeError, UpstreamStatus};
use crate::net::WatchedFiles;
use crate::observe::recent::traffic::ListenerTraffic;
use crate::observe::{DecisionCounters, UpstreamLevels};

/// A listener's settings, of any protocol.
pub trait AnySettings: Debug + Send + Sync {
    /// Creates the gate of a listener with these settings. `before` is the gate that it replaces.
    fn gate(
        &self,
        listener: &Arc<ListenerConfig>,
        context: &GateContext,
        before: Option<&dyn AnyGate>,
    ) -> Arc<dyn AnyGate>;

    /// [`AnySettings::gate`] for a listener that takes over the clients of several gates. The listener's own previous
    /// gate comes first in `before`.
    fn merged_gate(
        &self,
        listener: &Arc<ListenerConfig>,
        context: &GateContext,
        before: &[&dyn AnyGate],
    ) -> Arc<dyn AnyGate> {
        self.gate(listener, context, before.first().copied())
    }

    /// See [`Protocol::explain`].
    ///
    /// # Errors
    /// The query is invalid. The text says why.
    fn explain(&self, listener: &ListenerConfig, query: &ExplainQuery) -> Result<String, String>;

    /// See [`Protocol::explain_with_body`].
    #[doc(hidden)]
    fn explain_with_body(
        &self,
        _: &ListenerConfig,
        _: &ExplainQuery,
        _body: &[u8],
    ) -> Result<String, String> {
        Err(NO_BODY.into())
    }

    /// The name of the lock that guards a resource, if an entry of `locks` covers it.
    fn lock_of(&self, _resource: &str) -> Option<String> {
        None
    }

    /// Whether some requests get other resource names than under `before`. False if `before` has another protocol.
    fn renames(&self, before: &dyn AnySettings) -> bool;

    /// How these rules name the requests that the rules of `before` fence. `None` if `before` has another protocol.
    #[doc(hidden)]
    fn renaming(&self, _before: &dyn AnySettings) -> Option<RenameEffect> {
        None
    }

    /// The pairs of an earlier and a present fence (a rule's entry that names a resource) that may give one request
    /// different names. The earlier fences are those of `before`, or with `None` those of all earlier rules.
    #[doc(hidden)]
    fn renamed_fences(&self, _before: Option<&dyn AnySettings>) -> Vec<FenceRename> {
        Vec::new()
    }

    /// Takes over the resource names of these earlier settings now, before the gate is created.
    #[doc(hidden)]
    fn inherit(&self, _before: &[&dyn AnySettings]) {}

    /// Takes over the resource names from the settings of an earlier run or another gate. This gate may exist already.
    #[doc(hidden)]
    fn recall(&self, _earlier: &dyn AnySettings) {}

    /// Sets other spellings of resource names, such as `order/007` for `order/7`. Until the rename ends, a request for
    /// one of these resources is also fenced under its other spellings.
    #[doc(hidden)]
    fn set_spellings(&self, _by_resource: HashMap<String, Vec<String>>) {}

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

    /// The description of the present rules, followed by those of the earlier rules whose names are kept. `describe`
    /// builds the first description, and is called only once.
    #[doc(hidden)]
    fn descriptions(&self, describe: &dyn Fn() -> String) -> Vec<Arc<str>> {
        vec![describe().into()]
    }

    /// A function that parses another configuration into settings of the same protocol.
    #[doc(hidden)]
    fn reader(&self) -> fn(&str) -> Option<Box<dyn AnySettings>> {
        |_| None
    }

    /// Whether the rules could stop a write that those of `before` let through.
    fn is_stricter_than(&self, _before: &dyn AnySettings) -> bool {
        true
    }

    /// See [`Protocol::credentials`].
    fn credentials(&self) -> Option<Arc<dyn WatchedFiles>>;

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

    /// The settings, for a downcast to the protocol's own type.
    fn as_any(&self) -> &dyn Any;
}

/// Parses a configuration with one listener, without environment variables. Returns `None` if it is invalid.
pub(crate) type SettingsParser = fn(&str) -> Option<Box<dyn AnySettings>>;

/// A gate of any protocol.
pub trait AnyGate: Any + Debug + Send + Sync {
    /// Creates the listener's part for one core.
    fn part(self: Arc<Self>) -> Box<dyn CoreListener>;
    /// Whether requests are also fenced under the resource names of earlier configurations.
    fn keeps_old_names(&self) -> bool;
    /// Each rule with its counters. `None` stands for the requests that no rule matches.
    fn rule_counters(&self) -> Vec<(Option<&RuleTerms>, &DecisionCounters)>;
    /// See [`Protocol::explain`]. It may block the thread while it asks the backend.
    ///
    /// # Errors
    /// The query is invalid. The text says why.
    fn explain(&self, query: &ExplainQuery) -> Result<String, String>;
    /// See [`Protocol::explain_with_body`].
    #[doc(hidden)]
    fn explain_with_body(&self, _: &ExplainQuery, _body: &[u8]) -> Result<String, String> {
        Err(NO_BODY.into())
    }
    /// See [`Protocol::probe`].
    fn probe(self: Arc<Self>) -> Pin<Box<dyn Future<Output = Result<(), UpstreamProbeError>> + Send>>;
    /// See [`Protocol::try_login`]. [`AnyGate::finding`] reports a failure until a later attempt succeeds.
    #[doc(hidden)]
    fn try_login(&self) -> Pin<Box<dyn Future<Output = OwnLoginStatus> + Send + '_>> {
        Box::pin(async { OwnLoginStatus::Absent })
    }
    /// Which of the gate's servers is the primary, as far as it knows. `None` if it doesn't poll them.
    #[doc(hidden)]
    fn finding(&self) -> Option<UpstreamStatus> {
        None
    }
    /// The state of the gate's connections to the backend, for the metrics.
    #[doc(hidden)]
    fn upstream_levels(&self) -> Option<UpstreamLevels> {
        None
    }
    /// The requests that the listener has observed, refused or left unmatched.
    #[doc(hidden)]
    fn traffic(&self) -> Option<ListenerTraffic> {
        None
    }
    /// Clears the record that [`AnyGate::traffic`] returns.
    #[doc(hidden)]
    fn reset_traffic(&self) {}
    /// Makes all gates forget which servers were older and newer primaries. It blocks the thread. `None` if the
    /// listener has a single server.
    #[doc(hidden)]
    fn forget_primary(&self) -> Option<Result<(), String>> {
        None
    }
    /// See [`Protocol::prove`].
    #[doc(hidden)]
    fn prove<'a>(&'a self, _orphans: &'a [Arc<OrphanedSession>]) -> ProofFuture<'a> {
        Box::pin(std::future::ready(Vec::new()))
    }
    /// Is called on a gate that a reload has replaced or removed. Ends this gate's sessions that could bypass the rules
    /// of the gates `others`, and returns their number. `latest` is the current gate of its listener, if there is one.
    fn end_outdated_sessions(&self, _latest: Option<&dyn AnyGate>, _others: &[&dyn AnyGate]) -> usize {
        0
    }
    /// Compares the rules with those of an earlier gate in advance. That gate's sessions will need the result, and
    /// computing it then would block their core.
    fn prepare_for_sessions_of(&self, _earlier: &dyn AnyGate) {}
    /// Gives a new gate access to the gates of the other listeners.
    fn join(&self, _siblings: &Arc<SiblingGates>) {}
    /// Ends the sessions that can't move to `latest`, because it leads to another server. Returns their number.
    #[doc(hidden)]
    fn end_stranded_sessions(&self, _latest: &dyn AnyGate) -> usize {
        0
    }
    /// Whether a write may still be under way that this gate's rules let through, but that stricter rules could have
    /// stopped. The stricter rules are those of the gates last passed to [`AnyGate::end_outdated_sessions`].
    #[doc(hidden)]
    fn has_overruled_work(&self) -> bool {
        false
    }
    /// How many sessions have unfenced commands running at the store that could bypass the rules of the gates last
    /// passed to [`AnyGate::end_outdated_sessions`].
    fn loose_sessions(&self) -> usize {
        0
    }
}

pub(super) type ProofFuture<'a> = Pin<Box<dyn Future<Output = Vec<proof::ProbeFinding>> + Send + 'a>>;

/// The part of a listener that lives on one core, for any protocol. It stays when the listener gets a new gate.
pub trait CoreListener: Debug + Send {
    /// See [`Protocol::serve`].
    fn serve(
        &self,
        socket: TcpStream,
        peer: SocketAddr,
        idle: Arc<IdleFlag>,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>>;
    /// Makes new requests begin under `gate`, which must have the same protocol.
    fn replace(&self, gate: Arc<dyn AnyGate>);
    /// See [`Protocol::sweep`].
    fn sweep(&self);
    /// See [`Protocol::reset`].
    fn reset(&self);
    /// See [`Protocol::end`].
    fn end(&self);
}
