//! The worker threads that serve clients, called *cores*: one thread with its own runtime for each CPU core. A
//! connection stays on its core until it ends. Other threads control a core only by sending it a [`CoreMessage`].

use std::any::Any;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::task::{self, AbortHandle, JoinSet};

use crate::base::IdleFlag;
use crate::gate::{AnyGate, CoreListener};
use crate::net::SplicePipe;

/// Identifies a listener, also across reloads. A number is never reused.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ListenerId(pub(crate) usize);

/// A command for a core.
#[derive(Debug)]
pub(crate) enum CoreMessage {
    /// There is a new listener, with this gate.
    Open(ListenerId, Arc<dyn AnyGate>),
    /// New requests to this listener go to this gate.
    Replace(ListenerId, Arc<dyn AnyGate>),
    /// This listener takes no more connections.
    StopAccepting(ListenerId),
    /// Serve this connection.
    Serve {
        /// The client's socket, non-blocking.
        stream: std::net::TcpStream,
        /// The client's address.
        peer: SocketAddr,
        /// The listener that has accepted the connection.
        listener: ListenerId,
        /// The connection's permit under the limit on clients. It is released when the connection ends.
        permit: OwnedSemaphorePermit,
    },
    /// Close idle connections at once, and the others after their present request.
    Close,
    /// Reset idle connections to the backends, because this instance may no longer admit writes.
    OwnershipLost,
    /// Reply, to show that this core still works.
    Ping(oneshot::Sender<()>),
    /// Drop this value. The drop tells the sender that no task of this core is in the middle of a poll
    /// (see `kill_timer.rs`).
    Release(Arc<dyn Any + Send + Sync>),
    /// End all connections now, and the core with them.
    Abort,
}

/// All cores of the process.
#[derive(Clone, Debug)]
pub(crate) struct WorkerCores(Arc<[Arc<WorkerCore>]>);

#[derive(Debug)]
struct WorkerCore {
    sender: mpsc::UnboundedSender<CoreMessage>,
    /// The number of open connections on this core.
    connections: AtomicUsize,
    /// Gets a permit when the thread has dropped its runtime.
    ended: tokio::sync::Semaphore,
}

impl WorkerCores {
    /// Starts a thread for each core of the machine that this process may use.
    pub(crate) fn start() -> io::Result<WorkerCores> {
        let count = std::thread::available_parallelism().map_or(1, usize::from);
        let mut cores = Vec::new();
        for index in 0..count {
            let runtime = tokio::runtime::Builder::new_current_thread()
                // By default tokio polls the sockets after every 61 tasks, which splits the batches of a busy core.
                .event_interval(256)
                .enable_all()
                .build()?;
            let (sender, messages) = mpsc::unbounded_channel();
            let core = Arc::new(WorkerCore {
                sender,
                connections: AtomicUsize::new(0),
                ended: tokio::sync::Semaphore::new(0),
            });
            cores.push(Arc::clone(&core));
            std::thread::Builder::new()
                .name(format!("fencegate-core-{index}"))
                .spawn(move || {
                    runtime.block_on(run(messages, &core.connections));
                    drop(runtime);
                    core.ended.add_permits(1);
                })?;
        }
        Ok(WorkerCores(cores.into()))
    }

    /// Hands a connection to the core with the fewest connections.
    pub(crate) fn send_to_least_busy(&self, message: CoreMessage) {
        let core = self
            .0
            .iter()
            .min_by_key(|core| core.connections.load(Ordering::Relaxed))
            .expect("a machine has at least one core");
        core.connections.fetch_add(1, Ordering::Relaxed);
        if core.sender.send(message).is_err() {
            // The core has ended, and so does the process.
            core.connections.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Sends a message to every core.
    pub(crate) fn broadcast(&self, message: impl Fn() -> CoreMessage) {
        for core in self.0.iter() {
            let _ended_already = core.sender.send(message());
        }
    }

    /// Waits for a response of every core. False if a core has ended. While a core hangs, this doesn't return.
    pub(crate) async fn are_alive(&self) -> bool {
        for core in self.0.iter() {
            let (ping, response) = oneshot::channel();
            if core.sender.send(CoreMessage::Ping(ping)).is_err() || response.await.is_err() {
                return false;
            }
        }
        true
    }

    /// The number of open connections on all cores.
    #[must_use]
    pub(crate) fn connections(&self) -> usize {
        self.0
            .iter()
            .map(|core| core.connections.load(Ordering::Acquire))
            .sum()
    }

    /// Waits until every core has ended. Each admitted request is then finished, or known to have lost its response.
    pub(crate) async fn join(&self) {
        for core in self.0.iter() {
            core.ended
                .acquire()
                .await
                .expect("the semaphore is never closed")
                .forget();
        }
    }
}

/// A connection that is being served.
struct ServedConnection {
    task: AbortHandle,
    state: Arc<IdleFlag>,
    listener: ListenerId,
    _permit: OwnedSemaphorePermit,
}

/// This core's part of a listener.
struct LocalListener {
    part: Box<dyn CoreListener>,
    clients: usize,
    /// When the listener stopped taking connections.
    stopped_accepting_at: Option<Instant>,
}

/// How long after [`CoreMessage::StopAccepting`] a core may still get connections that were accepted before.
const LATE_CONNECTIONS_WINDOW: Duration = Duration::from_secs(10);

impl LocalListener {
    /// Whether the listener was removed, has no clients, and can get no more.
    fn can_be_dropped(&self) -> bool {
        self.clients == 0
            && self
                .stopped_accepting_at
                .is_some_and(|at| at.elapsed() > LATE_CONNECTIONS_WINDOW)
    }
}

/// The main loop of one core.
async fn run(mut messages: mpsc::UnboundedReceiver<CoreMessage>, connections: &AtomicUsize) {
    let mut listeners: HashMap<ListenerId, LocalListener> = HashMap::new();
    let mut tasks = JoinSet::new();
    let mut clients: HashMap<task::Id, ServedConnection> = HashMap::new();
    let mut tick = tokio::time::interval(Duration::from_secs(1));
    loop {
        // No branch loses anything if another one wins.
        tokio::select! {
            message = messages.recv() => match message {
                Some(CoreMessage::Serve { stream, peer, listener, permit }) => {
                    let stream = tokio::net::TcpStream::from_std(stream);
                    let (Ok(stream), Some(local)) = (stream, listeners.get_mut(&listener)) else {
                        connections.fetch_sub(1, Ordering::Release);
                        continue;
                    };
                    let state = Arc::new(IdleFlag::default());
                    let task = tasks.spawn(local.part.serve(stream, peer, Arc::clone(&state)));
                    local.clients += 1;
                    let client = ServedConnection { task, state, listener, _permit: permit };
                    clients.insert(client.task.id(), client);
                }
                Some(CoreMessage::Open(id, gate)) => {
                    let local = LocalListener { part: gate.core_listener(), clients: 0, stopped_accepting_at: None };
                    listeners.insert(id, local);
                }
                Some(CoreMessage::Replace(id, gate)) => {
                    if let Some(local) = listeners.get(&id) {
                        local.part.replace(gate);
                    }
                }
                Some(CoreMessage::StopAccepting(id)) => {
                    if let Some(local) = listeners.get_mut(&id) {
                        local.stopped_accepting_at = Some(Instant::now());
                    }
                }
                Some(CoreMessage::Close) => {
                    for client in clients.values().filter(|client| client.state.close_if_idle()) {
                        client.task.abort();
                    }
                }
                Some(CoreMessage::OwnershipLost) => listeners.values().for_each(|local| local.part.reset()),
                Some(CoreMessage::Ping(response)) => {
                    let _nobody_waits = response.send(());
                }
                Some(CoreMessage::Release(value)) => drop(value),
                Some(CoreMessage::Abort) | None => break,
            },
            Some(ended) = tasks.join_next_with_id() => {
                let id = match ended {
                    Ok((id, ())) => id,
                    Err(error) => {
                        if error.is_panic() {
                            tracing::error!(%error, "the task of a connection has failed: the connection is closed, also towards the store");
                        }
                        error.id()
                    }
                };
                let listener = clients.remove(&id).map(|client| client.listener);
                if let Some(local) = listener.and_then(|id| listeners.get_mut(&id)) {
                    local.clients -= 1;
                }
                connections.fetch_sub(1, Ordering::Release);
            }
            _ = tick.tick() => {
                listeners.values().for_each(|local| local.part.sweep());
                SplicePipe::close_spare();
                listeners.retain(|_, local| !local.can_be_dropped());
            }
        }
    }
    tasks.shutdown().await;
    connections.store(0, Ordering::Release);
    listeners.values().for_each(|local| local.part.end());
}

#[cfg(test)]
mod tests {
    use super::{CoreMessage, WorkerCores};

    #[tokio::test]
    async fn the_end_of_one_core_is_noticed() {
        let cores = WorkerCores::start().unwrap();
        assert!(cores.are_alive().await);
        cores.0.last().unwrap().sender.send(CoreMessage::Abort).unwrap();
        assert!(!cores.are_alive().await);
        cores.broadcast(|| CoreMessage::Abort);
    }
}
