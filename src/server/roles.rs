//! Renews the keys of each listener's *role*: a source of temporary keys with which the gate signs its requests to the
//! store. Each role has its own task. A reload keeps the task and the keys of a listener whose source is the same.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::clients::aws::AwsRole;
use crate::gate::GateConfig;
use crate::observe::Metrics;
use crate::server::admin::ReloadError;

/// The renewal tasks of all roles. Dropping this ends them, and kills any command that is fetching keys.
#[derive(Default)]
pub(super) struct RoleRenewals(Vec<RoleRenewal>);

struct RoleRenewal {
    listener: Arc<str>,
    role: Arc<AwsRole>,
    wake: Arc<Notify>,
    task: JoinHandle<()>,
}

/// How long the start waits for the first keys. After that, the other listeners serve, and the gate is not ready.
const FIRST_KEYS_TIMEOUT: Duration = Duration::from_secs(5);

impl RoleRenewals {
    /// Starts the tasks. Returns when each source has answered or failed, or after [`FIRST_KEYS_TIMEOUT`].
    pub(super) async fn start(config: &GateConfig, metrics: &Metrics) -> RoleRenewals {
        let mut roles = RoleRenewals::default();
        roles.replace(config, metrics);
        let is_awaited = |one: &RoleRenewal| !one.role.has_had_keys() && !one.role.has_failed();
        let _late = timeout(FIRST_KEYS_TIMEOUT, async {
            while roles.0.iter().any(is_awaited) {
                sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
        roles
    }

    /// Gives the roles of a new configuration their keys, before any request uses them. The running roles don't change.
    pub(super) async fn prepare(&self, config: &GateConfig) -> Result<(), ReloadError> {
        let prepare = async |(listener, role): (&Arc<str>, &Arc<AwsRole>)| {
            if let Some(running) = self.0.iter().find(|running| running.is_for(listener, role)) {
                role.continue_from(&running.role);
                return Ok(());
            }
            let renewed = role.renew().await;
            renewed.map_err(|error| ReloadError(format!("listener {listener}: {error}")))
        };
        try_join_all(roles_of(config).map(prepare)).await.map(drop)
    }

    /// Adapts the tasks to a new configuration. If a role keeps its source, that source is queried at once. So an
    /// operator can reload to replace keys that the store has revoked.
    pub(super) fn replace(&mut self, config: &GateConfig, metrics: &Metrics) {
        self.0
            .retain(|running| roles_of(config).any(|(listener, role)| running.is_for(listener, role)));
        for (listener, role) in roles_of(config) {
            match self.0.iter().find(|running| running.is_for(listener, role)) {
                Some(running) => running.wake.notify_one(),
                None => self.0.push(RoleRenewal::start(listener, role, metrics)),
            }
        }
    }
}

impl RoleRenewal {
    fn start(listener: &Arc<str>, role: &Arc<AwsRole>, metrics: &Metrics) -> RoleRenewal {
        let listener = Arc::clone(listener);
        let role = Arc::clone(role);
        let wake = Arc::default();
        let successful = metrics.tls.credentials_in_use(&listener);
        successful.set(role.has_had_keys().into());
        let renewing = keep_renewing(
            Arc::clone(&listener),
            Arc::clone(&role),
            Arc::clone(&wake),
            successful,
        );
        RoleRenewal {
            task: tokio::spawn(renewing),
            listener,
            role,
            wake,
        }
    }

    fn is_for(&self, listener: &str, role: &AwsRole) -> bool {
        *self.listener == *listener && self.role.source == role.source
    }
}

impl Drop for RoleRenewal {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn keep_renewing(listener: Arc<str>, role: Arc<AwsRole>, wake: Arc<Notify>, successful: Gauge) {
    let listener = &*listener;
    let mut retry = AwsRole::retry();
    let mut has_failed = false;
    loop {
        if role.has_had_keys() || has_failed {
            let due = role.next_renewal(has_failed.then(|| retry.next()));
            // Neither branch loses anything: both only end the pause.
            tokio::select! {
                () = due.reached() => {}
                () = wake.notified() => {}
            }
        }
        let renewed = role.renew().await;
        successful.set(renewed.is_ok().into());
        has_failed = renewed.is_err();
        if !has_failed {
            retry.reset();
        }
        let seconds_left = role.remaining_lifetime().map(|left| left.as_secs());
        match renewed {
            Ok(()) => tracing::info!(
                listener,
                seconds_left,
                "the gate has fetched the keys of its role"
            ),
            Err(problem) if role.check(std::time::SystemTime::now()).is_ok() => {
                tracing::warn!(listener, seconds_left, %problem, "the keys of the role can't be renewed: the earlier ones stay in use, and the gate tries again");
            }
            Err(problem) => {
                tracing::error!(listener, %problem, "the role has no valid keys: the gate refuses requests, and tries again");
            }
        }
    }
}

fn roles_of(config: &GateConfig) -> impl Iterator<Item = (&Arc<str>, &Arc<AwsRole>)> {
    let listeners = config.listeners.iter().map(|one| &one.listener);
    listeners.filter_map(|listener| Some((&listener.name, listener.role.as_ref()?)))
}
