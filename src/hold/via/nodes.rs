//! Opens further local ports of `hold` while the user's command runs, one for each node of a Redis Cluster. Such a port
//! adds the token to the command's requests, and forwards them to a gate.
//!
//! The gate has a listener for each node, and names them in its replies. When a reply first names a listener,
//! `hold` opens a port for it, with the settings of the port through which the reply has come. `--catch` opens its
//! ports here too.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::fallback::TlsFallbacks;
use super::finishing::FinishLimit;
use super::{GateOutage, LocalPort, PortPurpose, accept, handshake, http, listen};
use crate::endpoint::{Endpoint, UrlError};
use crate::hold::verdict::PortId;

/// The ports that were opened while the command runs.
pub(super) struct NodePorts {
    /// The number of each port, by its variable and the address of its listener.
    numbers: Mutex<HashMap<(String, String, u16), u16>>,
    /// A task for each port. `None` once no port may be opened any more.
    accepting: Mutex<Option<JoinSet<()>>>,
    pub(super) connections: Arc<Mutex<JoinSet<()>>>,
    /// True when the command has ended.
    pub(super) finishing: watch::Receiver<bool>,
    pub(super) finish_limit: FinishLimit,
}

/// Why a listener gets no local port.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpenPortError {
    #[error("hold opens at most {PORTS_MAX} ports")]
    TooMany,
    #[error(transparent)]
    Address(#[from] UrlError),
    #[error(transparent)]
    Listening(#[from] io::Error),
}

/// The most ports. Each is an open file, and a process often may have only 1024.
const PORTS_MAX: usize = 256;

impl NodePorts {
    pub(super) fn new(connections: &Arc<Mutex<JoinSet<()>>>, finishing: watch::Receiver<bool>) -> NodePorts {
        NodePorts {
            numbers: Mutex::default(),
            accepting: Mutex::new(Some(JoinSet::new())),
            connections: Arc::clone(connections),
            finishing,
            finish_limit: FinishLimit::default(),
        }
    }

    /// Registers a port of `--via`, so that its listener gets no second port.
    pub(super) fn add(&self, port: &LocalPort) {
        let (host, number) = port.gate.hosts[0].host_and_port();
        self.numbers
            .lock()
            .insert((port.variable.clone(), host, number), port.id.number);
    }

    pub(super) fn has(&self, number: u16) -> bool {
        self.numbers.lock().values().any(|own| *own == number)
    }

    pub(super) fn have_ended(&self) -> bool {
        self.accepting.lock().is_none()
    }

    /// Calls `start` unless the ports have been closed. The mutex is held meanwhile, so that the shutdown can't miss a
    /// task that `start` spawns on another thread.
    pub(super) fn unless_ended(&self, start: impl FnOnce()) {
        let accepting = self.accepting.lock();
        if accepting.is_some() {
            start();
        }
    }

    /// Forbids new ports, and returns the tasks of the open ones.
    pub(super) fn end(&self) -> JoinSet<()> {
        self.accepting.lock().take().unwrap_or_default()
    }
}

impl LocalPort {
    /// Finds or opens the local port for a listener that a reply names. Without `host`, the host of this port's
    /// gate is used.
    ///
    /// # Errors
    /// There are too many ports, the address is invalid, or the port can't be opened.
    pub(super) fn for_listener(&self, host: Option<&str>, port: u16) -> Result<u16, OpenPortError> {
        let host = host.map_or_else(|| self.gate.hosts[0].host_and_port().0, str::to_ascii_lowercase);
        let nodes = &self.nodes;
        let mut numbers = nodes.numbers.lock();
        let key = (self.variable.clone(), host, port);
        if let Some(number) = numbers.get(&key) {
            return Ok(*number);
        }
        if numbers.len() >= PORTS_MAX {
            return Err(OpenPortError::TooMany);
        }
        let gate = self.gate.for_sibling_listener(&key.1, port)?;
        let opened = self.open_copy(gate, PortPurpose::FromReply);
        let number = opened?.id.number;
        numbers.insert(key, number);
        Ok(number)
    }

    /// Opens a port that leads to `gate`, with this port's settings. For the exit code, its requests count as if they
    /// had come through this port.
    pub(super) fn open_copy(&self, gate: Endpoint, purpose: PortPurpose) -> io::Result<Arc<LocalPort>> {
        let nodes = &self.nodes;
        let mut accepting = nodes.accepting.lock();
        let accepting = accepting
            .as_mut()
            .ok_or_else(|| io::Error::other("the command has ended"))?;
        let listener = listen()?;
        if matches!(purpose, PortPurpose::Caught(_)) {
            handshake::prepare(&listener)?;
        }
        let number = listener.local_addr()?.port();
        let port = Arc::new(LocalPort {
            id: PortId { number, ..self.id },
            variable: self.variable.clone(),
            gate,
            term: Arc::clone(&self.term),
            header: self.header.clone(),
            client_filter: Arc::clone(&self.client_filter),
            is_strict: self.is_strict,
            reporter: Arc::clone(&self.reporter),
            warnings: Arc::clone(&self.warnings),
            asked_at: Mutex::default(),
            signed: http::SignedRequests::new(),
            nodes: Arc::clone(nodes),
            purpose,
            is_only_gate: self.is_only_gate,
            outage: GateOutage::default(),
            fallbacks: TlsFallbacks::default(),
            connect_error: Mutex::default(),
            own_clients: Mutex::default(),
        });
        accepting.spawn(accept(listener, Arc::clone(&port)));
        Ok(port)
    }
}
