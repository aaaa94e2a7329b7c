//! Probes and caches what a Redis backend supports: whether it answers `CLIENT ID` and `INFO`, which modules it has, and
//! whether the gate's user may kill sessions.
//!
//! The gate sends `CLIENT ID` and `INFO` on a client's connection, so that it can kill that session later. But some proxies
//! close a connection after these commands. So the gate first tries them on its own control connection.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::identity::{CLIENT_ID, client_id};
use super::modules::{ENTERPRISE, HELLO, modules_after, other_product};
use super::own_login::KILL_NOBODY;
use crate::config::ProofCoverage;
use crate::protocols::redis::control::{ControlConnection, ControlError};
use crate::protocols::redis::run_id::{INFO, run_id};
use crate::wire::resp::RespValue;

/// What one CPU core's thread has learned about the backend at one address.
#[derive(Debug, Default)]
pub(in crate::protocols::redis) struct CapabilityCache {
    /// The latest result, and until when it counts.
    latest: Mutex<Option<(Instant, ServerCapabilities)>>,
    /// Sessions that need a new result share one attempt.
    probing: tokio::sync::Mutex<()>,
    rights: Mutex<Option<IdentityRights>>,
    kill_right: Mutex<Option<KillRight>>,
}

/// Whether the gate's own user may kill sessions at one run of the server. A run lasts until the server restarts.
#[derive(Debug)]
struct KillRight {
    run: String,
    is_granted: bool,
    asked_at: Instant,
}

/// Whether the clients' users may run `CLIENT ID` and `INFO`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::protocols::redis) enum IdentityRights {
    /// Every user so far may run them.
    Full,
    /// At least one user may not run them.
    Lacking,
}

#[derive(Clone, Debug)]
pub(in crate::protocols::redis) enum ServerCapabilities {
    /// The backend replies, if only with errors.
    Replies {
        /// The `run_id` and the id of the control connection.
        control: Option<(String, i64)>,
        /// The modules that may write after their client is gone. See `modules.rs`.
        modules: Vec<String>,
        /// The gate's own user can end sessions.
        may_kill: bool,
    },
    /// The backend has closed the connection after `CLIENT ID` or `INFO`.
    Closes,
}

const VALID_FOR: Duration = Duration::from_secs(10);
/// Longer than `VALID_FOR`, because this check takes its own round trip, and each refusal goes into the server's `ACL LOG`.
const KILL_RIGHT_VALID_FOR: Duration = Duration::from_secs(300);

impl ServerCapabilities {
    /// False if these capabilities were probed at another run of the server than the run that `control` accepts.
    pub(in crate::protocols::redis) fn fits(&self, control: &ControlConnection) -> bool {
        match self {
            ServerCapabilities::Replies {
                control: Some((run, _)),
                ..
            } => control.accepts(run),
            ServerCapabilities::Replies { control: None, .. } | ServerCapabilities::Closes => true,
        }
    }
}

impl CapabilityCache {
    pub(in crate::protocols::redis) async fn get(
        &self,
        control: &ControlConnection,
    ) -> Result<ServerCapabilities, ControlError> {
        if let Some(capabilities) = self.cached_for(control) {
            return Ok(capabilities);
        }
        control
            .with_timeout(async {
                let _only_one = self.probing.lock().await;
                if let Some(capabilities) = self.cached_for(control) {
                    return Ok(capabilities);
                }
                let capabilities = self.probe(control).await?;
                *self.latest.lock() = Some((Instant::now() + VALID_FOR, capabilities.clone()));
                Ok(capabilities)
            })
            .await
    }

    /// The rights to expect, or `None` if a session has to call [`CapabilityCache::get`] before it sends `CLIENT ID` and
    /// `INFO`. An expired result is used only once more. So if a backend has begun to close connections after these
    /// commands, only one client loses its connection.
    pub(in crate::protocols::redis) fn expected_rights(&self) -> Option<IdentityRights> {
        let rights = (*self.rights.lock())?;
        let mut latest = self.latest.lock();
        let replies = matches!(*latest, Some((_, ServerCapabilities::Replies { .. })));
        latest.take_if(|(until, _)| *until <= Instant::now());
        replies.then_some(rights)
    }

    /// Records the rights that a session's user has turned out to have.
    pub(in crate::protocols::redis) fn record_rights(&self, rights: IdentityRights) {
        let mut known = self.rights.lock();
        *known = Some(rights).max(*known);
    }

    fn cached_for(&self, control: &ControlConnection) -> Option<ServerCapabilities> {
        let (until, capabilities) = self.latest.lock().clone()?;
        (Instant::now() < until && capabilities.fits(control)).then_some(capabilities)
    }

    async fn probe(&self, control: &ControlConnection) -> Result<ServerCapabilities, ControlError> {
        let (replies, modules) = match control.query_all([CLIENT_ID, INFO, HELLO]).await {
            Ok([id, info, hello]) => (Ok([id, info]), modules_after(&hello, control).await.ok()),
            // Perhaps only `HELLO` has made the backend close the connection, so try again without it.
            Err(ControlError::Broken(_)) => (control.query_all([CLIENT_ID, INFO]).await, None),
            Err(error) => return Err(error),
        };
        match replies {
            Ok([id, info]) => Ok(ServerCapabilities::Replies {
                control: run_id(&info).zip(client_id(&id)),
                modules: modules.unwrap_or_else(|| vec![ProofCoverage::UNLISTED.into()]),
                may_kill: self.may_kill(control, &info).await,
            }),
            Err(ControlError::Broken(_)) => Ok(ServerCapabilities::Closes),
            Err(error) => Err(error),
        }
    }

    /// Whether the gate's own user can kill sessions. `info` is the server's reply to [`INFO`]. The gate kills no session
    /// without a `run_id` from that reply, and none at Redis Enterprise.
    async fn may_kill(&self, control: &ControlConnection, info: &RespValue) -> bool {
        let Some(run) = run_id(info).filter(|_| other_product(info).as_deref() != Some(ENTERPRISE)) else {
            return false;
        };
        if let Some(known) = &*self.kill_right.lock()
            && known.run == run
            && known.asked_at.elapsed() < KILL_RIGHT_VALID_FOR
        {
            return known.is_granted;
        }
        let Ok(is_granted) = control.may_run(KILL_NOBODY).await else {
            return false;
        };
        *self.kill_right.lock() = Some(KillRight {
            run,
            is_granted,
            asked_at: Instant::now(),
        });
        is_granted
    }
}
