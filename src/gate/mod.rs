//! The interface between a protocol and the rest of the program. Each protocol implements [`Protocol`] in its
//! own folder and gets a line in the table of `protocols.rs`. No other module knows which protocols there
//! are.
//!
//! A gate belongs to one listener of one configuration. When the configuration is replaced, the listener gets
//! a new gate, and its connections stay. A connection asks [`CurrentGate::get`] before each request, and a
//! request ends under the gate that it began with.

mod accept;
mod explain;
mod origin;
mod phase;

use std::any::Any;
use std::fmt::Debug;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::net::TcpStream;
use tokio::sync::Notify;

pub(crate) use self::explain::Unit;
pub use self::explain::{Asked, Lines};
pub use self::origin::{Origin, read_proxy_header};
pub use self::phase::Phase;
use crate::base::Idle;
use crate::config::{self, Configured, Listener, Map, ProtocolEntry, Reader, Section};
use crate::keeper::{CurrentKeeper, WaitLimit};
use crate::net::Watched;
use crate::observe::{Decisions, Metrics};
use crate::rules::{Mode, Renaming, RuleTerms, Rules, take_over};
use crate::upstream::{self, Amiss, Pool, Slots};

/// A configuration from whose listeners gates can be made.
pub type Config = config::Config<Box<dyn Settings>>;

/// A configuration with its warnings, or all its problems.
pub type Loaded = config::Loaded<Box<dyn Settings>>;

/// A protocol of the table.
pub type Entry = ProtocolEntry<Box<dyn Settings>>;

/// What the server gives to each gate.
#[derive(Clone, Debug)]
pub struct GateContext {
    /// Whether the listener still takes requests.
    pub phase: Arc<Phase>,
    /// The keeper of this moment.
    pub current_keeper: Arc<CurrentKeeper>,
    /// The metrics.
    pub metrics: Arc<Metrics>,
    /// How long a stop may take.
    pub shutdown_timeout: Duration,
    /// Requests are fenced only under the names that the present rules give, and not also under those of
    /// earlier rules.
    pub forget_old_names: bool,
}

/// A protocol that listeners can speak.
pub trait Protocol: Debug + Send + Sync + Sized + 'static {
    /// The protocol's word in the configuration.
    const WORD: &'static str;
    /// What the protocol is, for the reference.
    const ABOUT: &'static str;
    /// The keys of a listener.
    type Keys: Section;
    /// What is made of the keys.
    type Settings: Debug + Send + Sync + 'static;
    /// The rules of a listener.
    type Rules: Rules;
    /// What each core keeps for a gate, for example idle connections.
    type Core: Debug + Send + Sync + 'static;

    /// Checks the keys of a listener. `None` means that a problem was reported.
    fn check(reader: &mut Reader, keys: Self::Keys) -> Option<Configured<Self::Settings>>;

    /// The rules of a listener with these settings.
    fn rules(settings: &Self::Settings) -> &Arc<Self::Rules>;

    /// How many requests may wait at once for older writes.
    fn max_waiting(settings: &Self::Settings) -> usize;

    /// The files of `upstream.credentials`, if the listener has that key.
    fn credentials(_settings: &Self::Settings) -> Option<Arc<dyn Watched>> {
        None
    }

    /// Says for people what the gate would do with a request.
    ///
    /// # Errors
    /// What is wrong with the question.
    fn explain(listener: &Listener, settings: &Self::Settings, asked: &Asked) -> Result<String, String>;

    /// Makes one core's part of a gate.
    fn core(gate: &Gate<Self>) -> Self::Core;

    /// Serves one client connection until it ends.
    fn serve(
        current_gate: CurrentGate<Self>,
        socket: TcpStream,
        peer: SocketAddr,
        idle: Arc<Idle>,
    ) -> impl Future<Output = ()> + Send;

    /// Tests whether the backend is there and speaks this protocol, as far as that is possible without
    /// changing anything there.
    fn probe(gate: &Gate<Self>) -> impl Future<Output = Result<(), Amiss>> + Send {
        upstream::probe(&gate.listener.upstream)
    }

    /// Closes connections that have been idle for too long. It runs about once a second.
    fn sweep(_core: &Self::Core) {}

    /// Resets all idle connections, because this instance is no longer the owner.
    fn reset(_core: &Self::Core) {}

    /// Closes all idle connections, at the end of the process.
    fn end(_core: &Self::Core) {}
}

/// The line of a protocol in the table.
#[must_use]
pub const fn entry<P: Protocol>() -> Entry {
    fn read<P: Protocol>(reader: &mut Reader, map: &Map<'_>) -> Option<Configured<Box<dyn Settings>>> {
        let keys = P::Keys::read_keys(reader, map)?;
        let Configured {
            listener,
            settings,
            rules,
            fences,
        } = P::check(reader, keys)?;
        Some(Configured {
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

/// What all connections of one listener share.
#[derive(Debug)]
pub struct Gate<P: Protocol> {
    /// The listener.
    pub listener: Arc<Listener>,
    /// The settings of its protocol.
    pub settings: Arc<P::Settings>,
    /// The keeper of this moment.
    pub current_keeper: Arc<CurrentKeeper>,
    /// The metrics.
    pub metrics: Arc<Metrics>,
    /// Whether the listener still takes requests.
    pub phase: Arc<Phase>,
    /// How long a stop may take.
    pub shutdown_timeout: Duration,
    /// How many requests may wait at once for older writes.
    pub wait_limit: WaitLimit,
    /// How many connections to the backend there may be.
    slots: Arc<Slots>,
    /// TLS handshakes of clients that failed.
    handshake_failures: Counter,
    /// The counters of each rule, by its index. If some requests fall under no rule, their counters come
    /// last.
    decisions: Vec<Decisions>,
}

impl<P: Protocol> Gate<P> {
    /// The gate of a listener. `before` is the one that it replaces: both together keep to `max_connections`.
    fn new(
        listener: Arc<Listener>,
        settings: Arc<P::Settings>,
        context: &GateContext,
        before: Option<&Gate<P>>,
    ) -> Gate<P> {
        let rules = P::rules(&settings);
        if let Some(before) = before.filter(|_| !context.forget_old_names) {
            take_over(&**rules, P::rules(&before.settings));
        }
        let metrics = &context.metrics;
        let decisions = |rule: &str, mode: Mode| metrics.decisions(&listener.name, rule, mode.as_str());
        let by_rule = rules.terms().map(|rule| decisions(&rule.name, rule.mode));
        let unmatched = (!rules.take_all()).then(|| decisions("", Mode::Enforce));
        let slots_before = before.map(|before| (&before.listener.upstream, &before.slots));
        Gate {
            decisions: by_rule.chain(unmatched).collect(),
            wait_limit: WaitLimit::new(P::max_waiting(&settings)),
            slots: Slots::of(&listener.upstream, slots_before),
            handshake_failures: metrics.tls.handshake_failures(&listener.name),
            current_keeper: Arc::clone(&context.current_keeper),
            metrics: Arc::clone(metrics),
            phase: Arc::clone(&context.phase),
            shutdown_timeout: context.shutdown_timeout,
            listener,
            settings,
        }
    }

    /// How long sessions may go on when the process stops: half of `shutdown_timeout`, or less if the doubt
    /// of a lost session would not end in the rest of it.
    #[must_use]
    pub fn session_patience(&self) -> Duration {
        let (all, doubt) = (self.shutdown_timeout, self.listener.upstream.settle_after);
        match all.saturating_sub(doubt) {
            Duration::ZERO => all / 2,
            spare => spare.min(all / 2),
        }
    }

    /// One core's connections to the backend.
    #[must_use]
    pub fn pool(&self) -> Pool {
        Pool::new(&self.listener, Arc::clone(&self.slots))
    }

    /// The counters of the rule with this index, or of the requests that no rule takes.
    #[must_use]
    pub fn decisions(&self, rule: Option<usize>) -> &Decisions {
        &self.decisions[rule.unwrap_or(self.decisions.len() - 1)]
    }
}

// ---- the current gate

/// A gate, and one core's part of it.
#[derive(Debug)]
pub struct GateOnCore<P: Protocol> {
    /// The gate.
    pub gate: Arc<Gate<P>>,
    /// The core's part.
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
    pub fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
    }

    /// Ends when a new configuration replaces this gate, if that has not happened yet.
    pub fn replacing(&self) -> impl Future<Output = ()> {
        self.replacing.notified()
    }
}

/// Where one core's connections find the current gate of their listener.
#[derive(Debug)]
pub struct CurrentGate<P: Protocol>(Arc<ArcSwap<GateOnCore<P>>>);

impl<P: Protocol> Clone for CurrentGate<P> {
    fn clone(&self) -> Self {
        CurrentGate(Arc::clone(&self.0))
    }
}

impl<P: Protocol> CurrentGate<P> {
    /// Starts with this gate.
    #[must_use]
    pub fn new(gate: Arc<Gate<P>>) -> CurrentGate<P> {
        CurrentGate(Arc::new(ArcSwap::new(GateOnCore::new(gate))))
    }

    /// The gate for a request that begins now.
    #[must_use]
    pub fn get(&self) -> Arc<GateOnCore<P>> {
        self.0.load_full()
    }
}

// ---- the same for the server, which knows no protocol

/// A listener's settings, of any protocol.
pub trait Settings: Debug + Send + Sync {
    /// The gate of a listener with these settings. `before` is the gate that it replaces.
    fn gate(
        &self,
        listener: &Arc<Listener>,
        context: &GateContext,
        before: Option<&dyn AnyGate>,
    ) -> Arc<dyn AnyGate>;

    /// See [`Protocol::explain`].
    ///
    /// # Errors
    /// What is wrong with the question.
    fn explain(&self, listener: &Listener, asked: &Asked) -> Result<String, String>;

    /// Whether some requests get other names than under `before`. False if `before` is of another protocol.
    fn renames(&self, before: &dyn Settings) -> bool;

    /// See [`Protocol::credentials`].
    fn credentials(&self) -> Option<Arc<dyn Watched>>;

    /// The protocol's own type of settings.
    fn as_any(&self) -> &dyn Any;
}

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
}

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
        let before = before.and_then(|before| (before as &dyn Any).downcast_ref::<Gate<P>>());
        Arc::new(Gate::<P>::new(
            Arc::clone(listener),
            Arc::clone(&self.0),
            context,
            before,
        ))
    }

    fn explain(&self, listener: &Listener, asked: &Asked) -> Result<String, String> {
        P::explain(listener, &self.0, asked)
    }

    fn renames(&self, before: &dyn Settings) -> bool {
        let before = before.as_any().downcast_ref::<P::Settings>();
        before.is_some_and(|before| P::rules(&self.0).renaming(P::rules(before)) == Renaming::Renamed)
    }

    fn credentials(&self) -> Option<Arc<dyn Watched>> {
        P::credentials(&self.0)
    }

    fn as_any(&self) -> &dyn Any {
        &*self.0
    }
}

/// The settings of a listener that speaks `P`.
#[derive(Debug)]
struct TypedSettings<P: Protocol>(Arc<P::Settings>);

impl<P: Protocol> AnyGate for Gate<P> {
    fn part(self: Arc<Self>) -> Box<dyn Part> {
        Box::new(CorePart {
            current_gate: CurrentGate::new(self),
            replaced: Mutex::default(),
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
}

/// One core's part of a listener, and the earlier gates that are still in use.
#[derive(Debug)]
struct CorePart<P: Protocol> {
    current_gate: CurrentGate<P>,
    /// Requests that began under an earlier gate give their connections back to it.
    replaced: Mutex<Vec<Weak<GateOnCore<P>>>>,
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
    }

    fn reset(&self) {
        self.each(P::reset);
    }

    fn end(&self) {
        self.each(P::end);
    }
}
