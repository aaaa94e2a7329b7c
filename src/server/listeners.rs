//! The running listeners: their sockets, and the gates behind them. A *gate* here is the object that handles one
//! listener's requests under one configuration. The start, each reload and the stop change the listeners through
//! [`ListenerSet`].
//!
//! A reload gives each listener a new gate. If an address stays the same, its socket is kept, so that no client finds
//! a closed port. The replaced gates are *retired*: they are tracked while sessions still run under them.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;

use super::ServerError;
use super::accept::{accept, listen};
use super::core::{CoreMessage, ListenerId, WorkerCores};
use super::succession::{ConfiguredListener, leads_to, may_share_data, successors};
use crate::config::ListenerConfig;
use crate::decide::rules::FenceSummary;
use crate::gate::{AnyGate, GateContext, ListenerPhase, SessionState, SiblingGates};
use crate::marks::keeper::CurrentKeeper;
use crate::observe::Metrics;

/// All listeners of the process.
#[derive(Debug)]
pub(crate) struct ListenerSet {
    current_keeper: Arc<CurrentKeeper>,
    metrics: Arc<Metrics>,
    cores: WorkerCores,
    /// Limits the number of client connections, with one permit for each.
    permits: Arc<Semaphore>,
    sockets: Vec<ListeningSocket>,
    open: Vec<OpenListener>,
    /// Listeners that a reload has removed, and that still have connections.
    removed_listeners: Vec<Weak<ListenerPhase>>,
    /// Gates that a reload has replaced or removed, and that may still have sessions.
    retired: Vec<RetiredGate>,
    /// The gates of `open`. Each gate gets this list, so that it can find the gates of the other listeners.
    siblings: Arc<SiblingGates>,
    /// The next unused [`ListenerId`].
    next: usize,
}

/// Sockets that no listener has yet.
type NewSockets = Vec<(SocketAddr, std::net::TcpListener)>;

/// A socket that takes connections.
#[derive(Debug)]
struct ListeningSocket {
    bind: SocketAddr,
    /// The listener that gets the connections. `None` closes the socket.
    owner: watch::Sender<Option<ListenerId>>,
    accepting: JoinHandle<()>,
}

/// A listener that takes requests.
#[derive(Debug)]
struct OpenListener {
    id: ListenerId,
    listener: Arc<ListenerConfig>,
    gate: Arc<dyn AnyGate>,
    phase: Arc<ListenerPhase>,
    /// The number of its rules.
    rules: usize,
    fences: Vec<FenceSummary>,
}

/// A gate of an earlier configuration.
#[derive(Debug)]
struct RetiredGate {
    id: ListenerId,
    listener: Arc<ListenerConfig>,
    gate: Weak<dyn AnyGate>,
    fences: Vec<FenceSummary>,
}

impl ListenerSet {
    /// Creates an empty set.
    pub(crate) fn new(
        current_keeper: Arc<CurrentKeeper>,
        metrics: Arc<Metrics>,
        cores: WorkerCores,
        clients_max: usize,
    ) -> ListenerSet {
        ListenerSet {
            current_keeper,
            metrics,
            cores,
            permits: Arc::new(Semaphore::new(clients_max)),
            sockets: Vec::new(),
            open: Vec::new(),
            removed_listeners: Vec::new(),
            retired: Vec::new(),
            siblings: Arc::default(),
            next: 0,
        }
    }

    /// Replaces all listeners. Requests under way end with the gate that they began with. Returns the names
    /// of the listeners whose requests are also fenced under earlier names, unless `forget_old_names` is set.
    pub(crate) fn replace(
        &mut self,
        all: &[ConfiguredListener],
        new_sockets: NewSockets,
        shutdown_timeout: Duration,
        forget_old_names: bool,
    ) -> Vec<String> {
        let before = std::mem::take(&mut self.open);
        let listeners: Vec<_> = before.iter().map(|open| (&*open.listener, open.rules)).collect();
        for (configured, successor) in all.iter().zip(successors(all, &listeners)) {
            let predecessors = successor.predecessors.iter();
            let gates: Vec<_> = predecessors.map(|at| &*before[*at].gate).collect();
            let replaced = successor.replaced.map(|at| &before[at]);
            let open = self.open(configured, replaced, &gates, shutdown_timeout, forget_old_names);
            self.open.push(open);
        }
        self.siblings
            .replace(self.open.iter().map(|open| Arc::clone(&open.gate) as _));
        for gone in before
            .iter()
            .filter(|old| self.open.iter().all(|open| open.id != old.id))
        {
            tracing::info!(
                listener = &*gone.listener.name,
                "no longer listening: requests under way may finish"
            );
            gone.phase.drain();
            self.cores.broadcast(|| CoreMessage::StopAccepting(gone.id));
            self.removed_listeners.push(Arc::downgrade(&gone.phase));
        }
        self.removed_listeners.retain(|phase| phase.strong_count() > 0);
        self.retired.retain(|retired| retired.gate.strong_count() > 0);
        self.retired.extend(before.into_iter().map(|old| RetiredGate {
            id: old.id,
            gate: Arc::downgrade(&old.gate),
            listener: old.listener,
            fences: old.fences,
        }));
        self.assign_sockets(new_sockets);
        let keeps = self.open.iter().filter(|open| open.gate.keeps_old_names());
        keeps.map(|open| open.listener.name.to_string()).collect()
    }

    /// Ends the sessions under earlier configurations that could bypass the rules of `all`, and returns their number.
    /// `all` are the listeners that were last given to [`ListenerSet::replace`].
    pub(crate) fn end_outdated_sessions(&self, all: &[ConfiguredListener]) -> usize {
        let end = |retired: &RetiredGate| {
            let latest = self.open.iter().find(|open| open.id == retired.id);
            // The rules of other listeners count only if this listener is gone or has another backend now. Otherwise
            // new sessions of this listener can bypass those rules too, so ending old sessions would gain nothing.
            let has_left = latest.is_none_or(|latest| {
                !latest
                    .listener
                    .upstream
                    .url
                    .includes(&retired.listener.upstream.url)
            });
            let overlapping = self.open.iter().zip(all).filter(|(open, configured)| {
                open.id == retired.id
                    || has_left && may_share_data(&retired.listener, &retired.fences, configured)
            });
            let overlapping: Vec<_> = overlapping.map(|(open, _)| &*open.gate).collect();
            let gate = retired.gate.upgrade()?;
            let outdated = gate.end_outdated_sessions(latest.map(|latest| &*latest.gate), &overlapping);
            let url = &retired.listener.upstream.url;
            let moved = latest.filter(|latest| !leads_to(&latest.listener.upstream.url, url));
            Some(outdated + moved.map_or(0, |latest| gate.end_stranded_sessions(&*latest.gate)))
        };
        self.retired.iter().filter_map(end).sum()
    }

    /// Returns a function that tells whether a retired gate may still have a write under way that the present rules
    /// would assign to other resources.
    pub(crate) fn outdated_writes_check(&self) -> impl Fn() -> bool + Send + use<> {
        let gates: Vec<_> = self
            .retired
            .iter()
            .map(|retired| Weak::clone(&retired.gate))
            .collect();
        move || {
            gates
                .iter()
                .filter_map(Weak::upgrade)
                .any(|gate| gate.has_overruled_work())
        }
    }

    /// Waits for the *loose* sessions, in which a store still runs a command that the present rules would fence. The
    /// earlier rules let that command pass. Returns a warning if the wait takes longer than `timeout`.
    pub(crate) async fn wait_for_loose_sessions(&self, timeout: Duration) -> Option<String> {
        let deadline = Instant::now() + timeout;
        loop {
            let gates = self.retired.iter().filter_map(|retired| retired.gate.upgrade());
            let count: usize = gates.map(|gate| gate.loose_sessions()).sum();
            if count == 0 {
                return None;
            }
            if Instant::now() >= deadline {
                let sessions = if count == 1 { "session" } else { "sessions" };
                return Some(format!(
                    "a store still works for {count} {sessions} on commands that the earlier rules didn't fence. These \
                     can land after a new holder's write; reload again until this warning is gone"
                ));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Opens a socket for each address that has none yet. The result is for [`ListenerSet::replace`].
    ///
    /// # Errors
    /// The process can't listen on an address. Then nothing has changed.
    pub(crate) fn bind_new_addresses(&self, all: &[ConfiguredListener]) -> Result<NewSockets, ServerError> {
        let is_open = |bind: SocketAddr| self.sockets.iter().any(|socket| socket.bind == bind);
        let mut new_sockets = Vec::new();
        for listener in all.iter().map(|configured| &configured.listener) {
            if is_open(listener.bind) {
                continue;
            }
            let socket = listen(listener.bind).map_err(|source| ServerError::Bind {
                what: format!("listener {}", listener.name),
                address: listener.bind,
                source,
            })?;
            tracing::info!(listener = &*listener.name, bind = %listener.bind, backend = %listener.upstream, "listening");
            new_sockets.push((listener.bind, socket));
        }
        Ok(new_sockets)
    }

    /// Creates the gate of a listener, and sends it to the cores.
    fn open(
        &mut self,
        configured: &ConfiguredListener,
        before: Option<&OpenListener>,
        predecessors: &[&dyn AnyGate],
        shutdown_timeout: Duration,
        forget_old_names: bool,
    ) -> OpenListener {
        let phase = before.map(|open| Arc::clone(&open.phase)).unwrap_or_default();
        let context = GateContext {
            phase: Arc::clone(&phase),
            current_keeper: Arc::clone(&self.current_keeper),
            metrics: Arc::clone(&self.metrics),
            shutdown_timeout,
            forget_old_names,
        };
        let gate = configured
            .settings
            .gate(&configured.listener, &context, predecessors);
        gate.join(&self.siblings);
        let id = match before {
            Some(open) => {
                let retired = self.retired.iter().filter(|retired| retired.id == open.id);
                let retired = retired.filter_map(|retired| retired.gate.upgrade());
                for earlier in retired.chain([Arc::clone(&open.gate)]) {
                    gate.prepare_for_sessions_of(&*earlier);
                }
                self.cores
                    .broadcast(|| CoreMessage::Replace(open.id, Arc::clone(&gate)));
                open.id
            }
            None => {
                let id = ListenerId(self.next);
                self.next += 1;
                self.cores.broadcast(|| CoreMessage::Open(id, Arc::clone(&gate)));
                id
            }
        };
        OpenListener {
            id,
            listener: Arc::clone(&configured.listener),
            gate,
            phase,
            rules: configured.rules,
            fences: configured.fences.iter().map(|(_, fence)| fence.clone()).collect(),
        }
    }

    /// Assigns each socket to its listener, and closes sockets without a listener. The cores must know all
    /// gates before this.
    fn assign_sockets(&mut self, new_sockets: NewSockets) {
        let owner_of = |bind: SocketAddr| {
            let owner = self.open.iter().find(|open| open.listener.bind == bind);
            owner.map(|open| open.id)
        };
        for (bind, socket) in new_sockets {
            let (owner, owner_seen) = watch::channel(owner_of(bind));
            let accepting = accept(socket, owner_seen, self.cores.clone(), Arc::clone(&self.permits));
            self.sockets.push(ListeningSocket {
                bind,
                owner,
                accepting: tokio::spawn(accepting),
            });
        }
        self.sockets.retain(|socket| {
            let owner = owner_of(socket.bind);
            let _nobody_left = socket.owner.send(owner);
            owner.is_some()
        });
    }

    /// All listeners with their gates.
    pub(crate) fn gates(&self) -> impl Iterator<Item = (Arc<ListenerConfig>, Arc<dyn AnyGate>)> {
        self.open
            .iter()
            .map(|open| (Arc::clone(&open.listener), Arc::clone(&open.gate)))
    }

    /// Begins a stop: each connection is closed after its response. New connections are still taken.
    pub(crate) fn drain(&self) {
        self.phases().for_each(|phase| phase.drain());
    }

    /// Shortens the grace period that sessions get after the listeners close. Call it if they have had time to finish.
    pub(crate) fn shorten_grace(&self) {
        self.phases().for_each(|phase| phase.shorten_grace());
    }

    /// Switches the drain off or on. It is off while a stop waits for long work and serves all clients (`overtime.rs`).
    pub(crate) fn set_draining(&self, is_draining: bool) {
        for open in &self.open {
            open.phase.set_draining(is_draining);
        }
    }

    /// The sessions that a stop may have to wait for.
    pub(crate) fn sessions(&self) -> Vec<Arc<SessionState>> {
        self.phases().flat_map(|phase| phase.sessions.open()).collect()
    }

    /// Takes no more connections, except those that the kernel has already taken.
    pub(crate) async fn stop_accepting(&mut self) {
        for socket in &self.sockets {
            let _nobody_left = socket.owner.send(None);
        }
        for socket in std::mem::take(&mut self.sockets) {
            let _it_can_only_end = socket.accepting.await;
        }
    }

    /// Undoes [`ListenerSet::stop_accepting`]. `all` are the present listeners.
    ///
    /// # Errors
    /// The process can't listen on an address.
    pub(crate) fn resume_accepting(&mut self, all: &[ConfiguredListener]) -> Result<(), ServerError> {
        if self.sockets.is_empty() {
            let new_sockets = self.bind_new_addresses(all)?;
            self.assign_sockets(new_sockets);
        }
        Ok(())
    }

    /// Stops accepting connections, and then keeps the open ones from beginning another request.
    pub(crate) async fn close(&mut self) {
        self.stop_accepting().await;
        self.phases().for_each(|phase| phase.close());
        self.cores.broadcast(|| CoreMessage::Close);
    }

    fn phases(&self) -> impl Iterator<Item = Arc<ListenerPhase>> {
        let open = self.open.iter().map(|open| Arc::clone(&open.phase));
        open.chain(self.removed_listeners.iter().filter_map(Weak::upgrade))
    }
}
