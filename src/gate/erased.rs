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
    /// Creates the gate of a listener with these settings. `before` are the gates whose clients it takes over. The
    /// listener's own previous gate comes first.
    fn gate(
        &self,
        listener: &Arc<ListenerConfig>,
        context: &GateContext,
        before: &[&dyn AnyGate],
    ) -> Arc<dyn AnyGate>;

    /// See [`Protocol::explain`].
    ///
    /// # Errors
    /// The query is invalid. The text says why.
    fn explain(&self, listener: &ListenerConfig, query: &ExplainQuery) -> Result<String, String>;

    /// The name of the lock that guards a resource, if an entry of `locks` covers it.
    fn lock_of(&self, resource: &str) -> Option<String>;

    /// Whether some requests get other resource names than under `before`. False if `before` has another protocol.
    fn renames(&self, before: &dyn AnySettings) -> bool;

    /// How these rules name the requests that the rules of `before` fence. `None` if `before` has another protocol.
    fn renaming(&self, before: &dyn AnySettings) -> Option<RenameEffect>;

    /// The pairs of an earlier and a present fence (a rule's entry that names a resource) that may give one request
    /// different names. The earlier fences are those of `before`, or with `None` those of all earlier rules.
    fn renamed_fences(&self, before: Option<&dyn AnySettings>) -> Vec<FenceRename>;

    /// Takes over the resource names of these earlier settings now, before the gate is created.
    fn inherit(&self, before: &[&dyn AnySettings]);

    /// Takes over the resource names from the settings of an earlier run or another gate. This gate may exist already.
    fn recall(&self, earlier: &dyn AnySettings);

    /// Sets other spellings of resource names, such as `order/007` for `order/7`. Until the rename ends, a request for
    /// one of these resources is also fenced under its other spellings.
    fn set_spellings(&self, by_resource: HashMap<String, Vec<String>>);

    /// See [`AnyGate::keeps_old_names`].
    fn keeps_old_names(&self) -> bool;

    /// `s3.domains`, if the listener has the key `s3`.
    fn s3_domains(&self) -> Option<Vec<String>>;

    /// The description of the present rules, followed by those of the earlier rules whose names are kept. `describe`
    /// builds the first description, and is called only once.
    fn descriptions(&self, describe: &dyn Fn() -> String) -> Vec<Arc<str>>;

    /// A function that parses another configuration into settings of the same protocol.
    fn parser(&self) -> SettingsParser;

    /// Whether the rules could stop a write that those of `before` let through.
    fn is_stricter_than(&self, before: &dyn AnySettings) -> bool;

    /// See [`Protocol::credentials`].
    fn credentials(&self) -> Option<Arc<dyn WatchedFiles>>;

    /// See [`Protocol::records_sessions`].
    fn records_sessions(&self) -> bool;

    /// See [`Protocol::proves_alone`].
    fn proves_alone(&self) -> bool;

    /// The settings, for a downcast to the protocol's own type.
    fn as_any(&self) -> &dyn Any;
}

/// Parses a configuration with one listener, without environment variables. Returns `None` if it is invalid.
pub(crate) type SettingsParser = fn(&str) -> Option<Box<dyn AnySettings>>;

/// A gate of any protocol.
pub trait AnyGate: Any + Debug + Send + Sync {
    /// Creates the listener's part for one core.
    fn core_listener(self: Arc<Self>) -> Box<dyn CoreListener>;
    /// Whether requests are also fenced under the resource names of earlier configurations.
    fn keeps_old_names(&self) -> bool;
    /// Each rule with its counters. `None` stands for the requests that no rule matches.
    fn rule_counters(&self) -> Vec<(Option<&RuleTerms>, &DecisionCounters)>;
    /// See [`Protocol::explain`]. It may block the thread while it asks the backend.
    ///
    /// # Errors
    /// The query is invalid. The text says why.
    fn explain(&self, query: &ExplainQuery) -> Result<String, String>;
    /// See [`Protocol::probe`].
    fn probe(self: Arc<Self>) -> Pin<Box<dyn Future<Output = Result<(), UpstreamProbeError>> + Send>>;
    /// See [`Protocol::try_login`]. [`AnyGate::upstream_status`] reports a failure until a later attempt succeeds.
    fn try_login(&self) -> Pin<Box<dyn Future<Output = OwnLoginStatus> + Send + '_>>;
    /// Which of the gate's servers is the primary, as far as it knows. `None` if it doesn't poll them.
    fn upstream_status(&self) -> Option<UpstreamStatus>;
    /// The state of the gate's connections to the backend, for the metrics.
    fn upstream_levels(&self) -> UpstreamLevels;
    /// The requests that the listener has observed, refused or left unmatched.
    fn traffic(&self) -> ListenerTraffic;
    /// Clears the record that [`AnyGate::traffic`] returns.
    fn reset_traffic(&self);
    /// Makes all gates forget which servers were older and newer primaries. It blocks the thread. `None` if the
    /// listener has a single server.
    fn forget_primary(&self) -> Option<Result<(), String>>;
    /// See [`Protocol::prove`].
    fn prove<'a>(&'a self, orphans: &'a [Arc<OrphanedSession>]) -> ProofFuture<'a>;
    /// Is called on a gate that a reload has replaced or removed. Ends this gate's sessions that could bypass the rules
    /// of the gates `others`, and returns their number. `latest` is the current gate of its listener, if there is one.
    fn end_outdated_sessions(&self, latest: Option<&dyn AnyGate>, others: &[&dyn AnyGate]) -> usize;
    /// Compares the rules with those of an earlier gate in advance. That gate's sessions will need the result, and
    /// computing it then would block their core.
    fn prepare_for_sessions_of(&self, earlier: &dyn AnyGate);
    /// Gives a new gate access to the gates of the other listeners.
    fn join(&self, siblings: &Arc<SiblingGates>);
    /// Ends the sessions that can't move to `latest`, because it leads to another server. Returns their number.
    fn end_stranded_sessions(&self, latest: &dyn AnyGate) -> usize;
    /// Whether a write may still be under way that this gate's rules let through, but that stricter rules could have
    /// stopped. The stricter rules are those of the gates last passed to [`AnyGate::end_outdated_sessions`].
    fn has_overruled_work(&self) -> bool;
    /// How many sessions have unfenced commands running at the store that could bypass the rules of the gates last
    /// passed to [`AnyGate::end_outdated_sessions`].
    fn loose_sessions(&self) -> usize;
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
