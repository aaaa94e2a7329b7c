//! Tests the gate's own login at each backend, after the start and each reload, and then periodically.
//!
//! The gate needs that login to end an old lock holder's session, and to confirm that the session is gone. That is
//! rare. So without this test, a wrong password or a missing right would only show when a new holder is waiting.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::base::backoff::Backoff;
use crate::config::{ListenerConfig, OwnPassword};
use crate::gate::AnyGate;
use crate::gate::upstream::OwnLoginStatus;

/// The test tasks for one configuration. They end when this is dropped.
#[derive(Default)]
pub(in crate::server) struct OwnLoginChecks {
    tasks: JoinSet<()>,
    first_results: Vec<(Arc<str>, oneshot::Receiver<OwnLoginStatus>)>,
}

impl OwnLoginChecks {
    pub(in crate::server) fn start(
        gates: impl Iterator<Item = (Arc<ListenerConfig>, Arc<dyn AnyGate>)>,
    ) -> OwnLoginChecks {
        let mut logins = OwnLoginChecks::default();
        let mut backend_locks = HashMap::new();
        for (listener, gate) in gates {
            let backend_lock = Arc::clone(backend_locks.entry(listener.upstream.to_string()).or_default());
            let (sender, result) = oneshot::channel();
            logins.first_results.push((Arc::clone(&listener.name), result));
            logins.tasks.spawn(
                LoginCheckTask {
                    listener,
                    gate,
                    backend_lock,
                }
                .run(sender),
            );
        }
        logins
    }

    /// The failures of the first tests, for the response to a reload. It waits only briefly for a slow server.
    pub(in crate::server) async fn warnings(&mut self) -> Vec<String> {
        let deadline = Instant::now() + RELOAD_WAIT_MAX;
        let mut warnings = Vec::new();
        for (listener, result) in self.first_results.drain(..) {
            if let Ok(Ok(OwnLoginStatus::Fails(why))) = timeout_at(deadline, result).await {
                warnings.push(format!("listener {listener}: {why}"));
            }
        }
        warnings
    }
}

/// Tests the login of one listener repeatedly.
struct LoginCheckTask {
    listener: Arc<ListenerConfig>,
    gate: Arc<dyn AnyGate>,
    /// The listeners of one backend take turns, so that their tests need only one connection to that backend.
    backend_lock: Arc<Mutex<()>>,
}

impl LoginCheckTask {
    async fn run(self, first_result: oneshot::Sender<OwnLoginStatus>) {
        let mut first_result = Some(first_result);
        let mut known = OwnLoginStatus::Works;
        let mut retry = Backoff::new(PASSWORD_POLL_INTERVAL, RETRY_PAUSE_MAX);
        let password = || self.listener.own_password.as_ref().map(OwnPassword::current);
        loop {
            let tried = password();
            let found = self.try_once().await;
            let pause = match found {
                OwnLoginStatus::Absent => return,
                OwnLoginStatus::Works => {
                    retry.reset();
                    HEALTHY_PAUSE
                }
                OwnLoginStatus::Unknown | OwnLoginStatus::Fails(_) => retry.next(),
            };
            if found != known && found != OwnLoginStatus::Unknown {
                self.log(&found);
                known.clone_from(&found);
            }
            let _nobody_waits = first_result.take().map(|sender| sender.send(found));
            let due = Instant::now() + pause;
            while Instant::now() < due && password() == tried {
                sleep(PASSWORD_POLL_INTERVAL).await;
            }
        }
    }

    async fn try_once(&self) -> OwnLoginStatus {
        let _backend_guard = self.backend_lock.lock().await;
        self.gate.try_login().await
    }

    fn log(&self, found: &OwnLoginStatus) {
        let listener = &*self.listener.name;
        let backend = &self.listener.upstream;
        if let Some(problem) = found.error() {
            tracing::warn!(listener, %backend, problem, "the gate's own login doesn't work");
        } else {
            tracing::info!(listener, %backend, "the gate's own login works again");
        }
    }
}

/// How often a pause checks whether the password has changed. It is also the first pause after a failure.
const PASSWORD_POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// The pause after a successful test.
const HEALTHY_PAUSE: Duration = Duration::from_secs(300);
const RELOAD_WAIT_MAX: Duration = Duration::from_secs(2);
