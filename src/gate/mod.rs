//! The interface between a protocol and the rest of the program. Each protocol implements [`Protocol`] in its
//! own folder and gets a line in the table of `protocols/mod.rs`. No other module knows which protocols there
//! are.
//!
//! A [`Gate`] is the state that all connections of one listener share under one configuration. A reload gives the
//! listener a new gate, and its connections stay open. A connection calls [`CurrentGate::get`] before each request,
//! and a request ends under the gate that it began with. A session that can't move to the new gate stays under the
//! old one, unless it could bypass the new settings (`sessions.rs`, `successors.rs`).
//!
//! A *core* is a worker thread with its own runtime. The *keeper* holds each resource's state, including its *mark*
//! (its highest token). The *owner* is an instance that may admit writes, which matters if several share the marks.

mod accept;
pub mod admission;
mod erased;
mod explain;
mod login;
mod origin;
mod other_host;
mod phase;
mod recheck;
pub(crate) mod report;
mod session_state;
mod sessions;
mod siblings;
mod successors;
mod traffic;
mod typed;
pub mod upstream;

use std::fmt::Debug;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use prometheus_client::metrics::counter::Counter;
use tokio::net::TcpStream;
use tokio::sync::Notify;

pub(crate) use self::erased::{AnyGate, AnySettings, CoreListener, SettingsParser};
pub use self::explain::ExplainQuery;
pub(crate) use self::explain::{ExplainOutput, VerdictUnit};
pub(crate) use self::login::{LoginFailure, READ_ONLY_LOGIN};
pub(crate) use self::origin::{ClientOrigin, read_proxy_header};
pub(crate) use self::other_host::RefusedHost;
pub(crate) use self::phase::ListenerPhase;
pub(crate) use self::session_state::{HeldToken, HolderKey, SessionState, TrackedSession};
use self::sessions::OpenSessions;
pub(crate) use self::sessions::{OUTDATED_SESSION_MESSAGE, OpenSession};
pub(crate) use self::siblings::SiblingGates;
use self::successors::SuccessorSettings;
use self::typed::TypedSettings;
use self::upstream::{
    ConnSlots, OwnLoginStatus, PrimarySearch, PrimaryTracker, SearchHandle, UpstreamPool, UpstreamProbeError,
    UpstreamRoute,
};
use crate::base::IdleFlag;
use crate::config::{
    self, CheckedListener, ConfigReader, ConfigSection, KeyMap, ListenerConfig, ProtocolEntry,
};
use crate::decide::proof::{OrphanedSession, ProbeFinding};
use crate::decide::rules::{RuleList, RuleMode, S3Domains, take_over};
use crate::marks::keeper::{CurrentKeeper, WaitLimit};
use crate::net::WatchedFiles;
use crate::observe::recent::traffic::TrafficRecorder;
use crate::observe::{DecisionCounters, Metrics, UpstreamFailures};

/// A checked configuration, from whose listeners gates can be created.
pub type GateConfig = config::Config<Box<dyn AnySettings>>;

/// A configuration with its warnings, or all its problems.
pub type LoadedGateConfig = config::LoadResult<Box<dyn AnySettings>>;

/// One protocol's entry in the table of protocols.
pub type ProtocolTableEntry = ProtocolEntry<Box<dyn AnySettings>>;

/// The parts of the server that each new gate gets.
#[derive(Clone, Debug)]
pub struct GateContext {
    /// Whether the listener still takes requests.
    pub(crate) phase: Arc<ListenerPhase>,
    /// The current keeper of the marks. It is replaced when the ownership changes.
    pub(crate) current_keeper: Arc<CurrentKeeper>,
    /// The metrics.
    pub(crate) metrics: Arc<Metrics>,
    /// How long a stop may take.
    pub(crate) shutdown_timeout: Duration,
    /// Requests are fenced only under the names that the present rules give, and not also under those of
    /// earlier rules.
    pub(crate) forget_old_names: bool,
}

/// A protocol that listeners can speak.
pub trait Protocol: Debug + Send + Sync + Sized + 'static {
    /// The protocol's name in the configuration.
    const WORD: &'static str;
    /// A short description of the protocol, for the configuration reference.
    const ABOUT: &'static str;
    /// Whether a listener's backend can be several servers, of which [`Protocol::search`] finds the primary.
    const FAILS_OVER: bool = false;
    /// Whether the rules see a session only when it begins, and not its requests.
    const JUDGES_SESSIONS_ONCE: bool = false;
    /// The configuration keys of a listener, as they are read from the file.
    type Keys: ConfigSection;
    /// The checked settings that [`Protocol::check`] builds from the keys.
    type Settings: Debug + Send + Sync + 'static;
    /// The rules of a listener.
    type Rules: RuleList;
    /// The state that each core keeps for a gate, for example idle connections.
    type Core: Debug + Send + Sync + 'static;

    /// Checks the keys of a listener. `None` means that a problem was reported.
    fn check(reader: &mut ConfigReader, keys: Self::Keys) -> Option<CheckedListener<Self::Settings>>;

    /// The rules of a listener with these settings.
    fn rules(settings: &Self::Settings) -> &Arc<Self::Rules>;

    /// How many requests may wait at once for older writes.
    fn max_waiting(settings: &Self::Settings) -> usize;

    /// The files of `upstream.credentials`, if the listener has that key.
    fn credentials(_settings: &Self::Settings) -> Option<Arc<dyn WatchedFiles>> {
        None
    }

    /// `s3.domains`, if the listener has the key `s3`.
    fn s3_domains(_settings: &Self::Settings) -> Option<&S3Domains> {
        None
    }

    /// Describes for people what the gate would do with a request.
    ///
    /// # Errors
    /// The query is invalid. The text says why.
    fn explain(
        listener: &ListenerConfig,
        settings: &Self::Settings,
        query: &ExplainQuery,
    ) -> Result<String, String>;

    /// Creates one core's state for a gate.
    fn core(gate: &Gate<Self>) -> Self::Core;

    /// Serves one client connection until it ends.
    fn serve(
        current_gate: CurrentGate<Self>,
        socket: TcpStream,
        peer: SocketAddr,
        idle: Arc<IdleFlag>,
    ) -> impl Future<Output = ()> + Send;

    /// Tells a client that the listener's `allow` doesn't include its address, and closes the connection.
    fn refuse_host(
        _settings: &Self::Settings,
        host: RefusedHost,
    ) -> impl Future<Output = io::Result<()>> + Send + use<Self> {
        host.respond_to_preface()
    }

    /// Tests whether the backend is there and speaks this protocol, as far as that is possible without
    /// changing anything there.
    fn probe(gate: &Gate<Self>) -> impl Future<Output = Result<(), UpstreamProbeError>> + Send {
        upstream::probe(&gate.listener.upstream)
    }

    /// Logs in as the gate's own user, and checks its rights. It changes nothing at the backend.
    fn try_login(_gate: &Gate<Self>) -> impl Future<Output = OwnLoginStatus> + Send {
        async { OwnLoginStatus::Absent }
    }

    /// The task that polls the listener's servers to find the primary. `None` if the gate can't poll them.
    fn search(_search_handle: SearchHandle, _settings: &Self::Settings) -> Option<PrimarySearch> {
        None
    }

    /// Whether the gate records each backend session before its first fenced write, so that it can be found later.
    fn records_sessions(_settings: &Self::Settings) -> bool {
        false
    }

    /// Whether the gate can probe the store for sessions without a client's login, as [`Protocol::prove`] must.
    fn proves_alone(_settings: &Self::Settings) -> bool {
        false
    }

    /// Ends these orphaned sessions at the gate's servers, and returns one finding for each, in the same order. A write
    /// of such a session can still land until the store confirms that the session is gone (the *proof*).
    ///
    /// The call need not wait for a session to end, because it is repeated while one is alive. It runs on a thread that
    /// serves no clients, and is dropped after `PROOF_MAX`.
    fn prove(
        _gate: &Gate<Self>,
        orphans: &[Arc<OrphanedSession>],
    ) -> impl Future<Output = Vec<ProbeFinding>> + Send {
        let finding = ProbeFinding::Unprovable("its protocol has no sessions".into());
        std::future::ready(vec![finding; orphans.len()])
    }

    /// Whether the open connections of `gate` move to `new`, the listener's next gate, with their next request.
    fn follows(_gate: &Gate<Self>, _new: &Gate<Self>) -> bool {
        true
    }

    /// Closes connections that have been idle for too long. It runs about once a second.
    fn sweep(_core: &Self::Core) {}

    /// Resets all idle connections, because this instance is no longer the owner.
    fn reset(_core: &Self::Core) {}

    /// Closes all idle connections, at the end of the process.
    fn end(_core: &Self::Core) {}
}

/// The timeout of one call of [`Protocol::prove`]. After it, the sessions of that call count as unprovable.
pub(crate) const PROOF_MAX: Duration = Duration::from_secs(10);

/// Builds a protocol's entry for the table of protocols.
#[must_use]
pub const fn entry<P: Protocol>() -> ProtocolTableEntry {
    fn read<P: Protocol>(
        reader: &mut ConfigReader,
        map: &KeyMap<'_>,
    ) -> Option<CheckedListener<Box<dyn AnySettings>>> {
        let keys = P::Keys::read_keys(reader, map)?;
        let CheckedListener {
            listener,
            settings,
            rules,
            fences,
        } = P::check(reader, keys)?;
        Some(CheckedListener {
            listener,
            settings: Box::new(TypedSettings::<P>(Arc::new(settings))),
            rules,
            fences,
        })
    }
    ProtocolEntry {
        word: P::WORD,
        about: P::ABOUT,
        keys: P::Keys::keys,
        read: read::<P>,
    }
}

/// The state that all connections of one listener share under one configuration.
#[derive(Debug)]
pub struct Gate<P: Protocol> {
    /// The listener.
    pub listener: Arc<ListenerConfig>,
    /// The settings of its protocol.
    pub settings: Arc<P::Settings>,
    /// The current keeper of the marks. It is replaced when the ownership changes.
    pub current_keeper: Arc<CurrentKeeper>,
    /// The metrics.
    pub metrics: Arc<Metrics>,
    /// Whether the listener still takes requests.
    pub phase: Arc<ListenerPhase>,
    /// How long a stop may take.
    pub shutdown_timeout: Duration,
    /// How many requests may wait at once for older writes.
    pub wait_limit: WaitLimit,
    /// The sessions that are open under this gate.
    pub(crate) sessions: Arc<OpenSessions<P::Settings>>,
    /// The settings of later gates for the same data. Empty until a reload has replaced or removed this gate.
    successors: ArcSwap<Vec<Arc<SuccessorSettings<P::Settings>>>>,
    /// See [`AnyGate::join`].
    siblings: OnceLock<Arc<SiblingGates>>,
    /// Counts and limits the connections to the backend.
    slots: Arc<ConnSlots>,
    /// Tracks the server that gets the connections, if the protocol can have several.
    primary_tracker: Option<PrimaryTracker>,
    /// TLS handshakes of clients that failed.
    handshake_failures: Counter,
    /// The counters of each rule, by its index. If some requests fall under no rule, their counters come
    /// last.
    decisions: Vec<DecisionCounters>,
    /// The requests that the listener has observed, refused or left unmatched.
    pub(crate) traffic: Arc<TrafficRecorder>,
}

impl<P: Protocol> Gate<P> {
    /// Creates the gate of a listener. `before` are the earlier gates whose clients may come to this one. The new gate
    /// shares `max_connections` with the first of them.
    fn new(
        listener: Arc<ListenerConfig>,
        settings: Arc<P::Settings>,
        context: &GateContext,
        before: &[&Gate<P>],
    ) -> Gate<P> {
        let rules = P::rules(&settings);
        if !context.forget_old_names && !before.is_empty() {
            take_over(&**rules, before.iter().map(|before| P::rules(&before.settings)));
        }
        let metrics = &context.metrics;
        let decisions = |rule: &str, mode: RuleMode| metrics.decisions(&listener.name, rule, mode.as_str());
        let by_rule = rules.terms().map(|rule| decisions(&rule.name, rule.mode));
        let unmatched = (!rules.matches_all()).then(|| decisions("", listener.mode));
        let slots_before = before
            .first()
            .map(|before| (&before.listener.upstream, &before.slots));
        // Of the gates in `before`, only this listener's own previous gate has the same `phase`.
        let replaced = before
            .first()
            .filter(|before| Arc::ptr_eq(&before.phase, &context.phase));
        let tracker = P::FAILS_OVER.then(|| {
            let before = replaced.and_then(|before| before.primary_tracker.as_ref());
            let process = (metrics, context.current_keeper.metadata_lists());
            PrimaryTracker::start(&listener, Some(process), before, |search_handle| {
                P::search(search_handle, &settings)
            })
        });
        Gate {
            primary_tracker: tracker,
            traffic: traffic::record_for(&listener, &**rules, replaced.copied()),
            sessions: Arc::default(),
            successors: ArcSwap::default(),
            siblings: OnceLock::new(),
            decisions: by_rule.chain(unmatched).collect(),
            wait_limit: WaitLimit::new(P::max_waiting(&settings)),
            slots: ConnSlots::of(&listener.upstream, slots_before),
            handshake_failures: metrics.tls.handshake_failures(&listener.name),
            current_keeper: Arc::clone(&context.current_keeper),
            metrics: Arc::clone(metrics),
            phase: Arc::clone(&context.phase),
            shutdown_timeout: context.shutdown_timeout,
            listener,
            settings,
        }
    }

    /// The gates of all listeners.
    pub(crate) fn siblings(&self) -> &SiblingGates {
        self.siblings.get_or_init(Arc::default)
    }

    /// How long sessions may go on after the listener has closed.
    #[must_use]
    pub fn session_grace_period(&self) -> Duration {
        let grace_period =
            ListenerPhase::session_grace_period(self.shutdown_timeout, self.listener.upstream.settle_after);
        self.phase.grace_period_left(grace_period)
    }

    /// Creates one core's pool of connections to the backend.
    #[must_use]
    pub fn pool(&self) -> UpstreamPool {
        UpstreamPool::new(&self.listener, Arc::clone(&self.slots)).with_route(self.route())
    }

    /// The route to the backend's primary, if the protocol can have several servers.
    pub(crate) fn route(&self) -> Option<&Arc<UpstreamRoute>> {
        self.primary_tracker.as_ref().map(PrimaryTracker::route)
    }

    /// The backend for a request about a session that this gate doesn't know. Soon after a failover the result names no
    /// single server, because the session may have been on the old primary.
    pub(crate) fn stable_upstream(&self) -> config::UpstreamConfig {
        let upstream = &self.listener.upstream;
        let server = self.route().and_then(|route| route.stable_server());
        upstream.at(server.as_ref().unwrap_or(&upstream.url))
    }

    /// The backend's only server, or its primary. If the search for the primary has just begun, this waits for it.
    ///
    /// # Errors
    /// There is no primary.
    pub(crate) async fn primary(&self) -> Result<config::UpstreamConfig, UpstreamProbeError> {
        match &self.primary_tracker {
            Some(tracker) => tracker.primary().await,
            None => Ok(self.listener.upstream.clone()),
        }
    }

    /// The counters of the rule with this index. `None` selects those of the requests that no rule matches.
    #[must_use]
    pub fn decisions(&self, rule: Option<usize>) -> &DecisionCounters {
        &self.decisions[rule.unwrap_or(self.decisions.len() - 1)]
    }

    /// Counts the failures of the store that cause no refusal. [`DecisionCounters::count_refused`] counts the others.
    pub(crate) fn upstream_failures(&self) -> &UpstreamFailures {
        &self.decisions(None).upstream_failures
    }

    /// Warns if `writes` fenced writes took longer than `settle_after`, after which the gate assumes that a write can't
    /// take effect. Call it for writes whose end the store couldn't confirm if the response were lost.
    #[inline]
    pub(crate) fn check_duration(&self, writes: u64, took: Duration, client: IpAddr) {
        let settle_after = self.listener.upstream.settle_after;
        if took > settle_after {
            self.traffic.record_write_time(took);
            self.decisions(None)
                .warnings
                .slow_writes(writes, took, settle_after, client);
        }
    }
}

// ---- the current gate

/// A gate, and one core's part of it.
#[derive(Debug)]
pub struct GateOnCore<P: Protocol> {
    /// The gate, which all cores share.
    pub gate: Arc<Gate<P>>,
    /// This core's state for the gate.
    pub core: Arc<P::Core>,
    /// Only the core's own thread reads and writes this.
    is_replaced: AtomicBool,
    replacing: Notify,
}

impl<P: Protocol> GateOnCore<P> {
    fn new(gate: Arc<Gate<P>>) -> Arc<GateOnCore<P>> {
        let core = Arc::new(P::core(&gate));
        Arc::new(GateOnCore {
            gate,
            core,
            is_replaced: AtomicBool::new(false),
            replacing: Notify::new(),
        })
    }

    /// Whether a new configuration has replaced this gate.
    #[must_use]
    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
    }

    /// Completes when a reload replaces this gate. It never completes if that has happened already.
    pub(crate) fn replacing(&self) -> impl Future<Output = ()> {
        self.replacing.notified()
    }
}

/// The handle through which one core's connections get the current gate of their listener.
#[derive(Debug)]
pub struct CurrentGate<P: Protocol>(Arc<ArcSwap<GateOnCore<P>>>);

impl<P: Protocol> Clone for CurrentGate<P> {
    fn clone(&self) -> Self {
        CurrentGate(Arc::clone(&self.0))
    }
}

impl<P: Protocol> CurrentGate<P> {
    /// Creates a handle whose first gate is `gate`.
    #[must_use]
    pub(crate) fn new(gate: Arc<Gate<P>>) -> CurrentGate<P> {
        CurrentGate(Arc::new(ArcSwap::new(GateOnCore::new(gate))))
    }

    /// The gate for a request that begins now.
    #[must_use]
    pub fn get(&self) -> Arc<GateOnCore<P>> {
        self.0.load_full()
    }
}
