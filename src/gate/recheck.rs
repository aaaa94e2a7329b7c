//! Probes an unreachable backend in the background. Otherwise only a client's request could show that the backend
//! is back, and the metric and its alert would stay on until a client comes. Each core's periodic sweep calls this.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::{Gate, Protocol, upstream};
use crate::config::UpstreamTarget;

/// Owns one core's attempt for one listener. Dropping it ends the attempt.
#[derive(Debug, Default)]
pub(super) struct RecheckTask(Mutex<JoinSet<()>>);

impl RecheckTask {
    /// Starts an attempt if one is due, and this core's last one has ended.
    pub(super) fn start_if_due<P: Protocol>(&self, gate: &Arc<Gate<P>>) {
        let mut attempt = self.0.lock();
        let _ended = attempt.try_join_next();
        if attempt.is_empty() && gate.slots.reachability.claim_recheck() {
            attempt.spawn(recheck(Arc::clone(gate)));
        }
    }
}

async fn recheck<P: Protocol>(gate: Arc<Gate<P>>) {
    let backend = &gate.listener.upstream;
    let is_reachable = match backend.url.target {
        // For a Unix socket, a probe only checks that its file exists. A crashed server leaves that file behind.
        UpstreamTarget::Unix { .. } => upstream::connect(backend).await.is_ok(),
        UpstreamTarget::Tcp { .. } => P::probe(&gate).await.is_ok(),
    };
    if is_reachable {
        gate.slots.reachability.record_success();
    }
}
