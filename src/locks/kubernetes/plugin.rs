//! Runs the credential plugin of a kubeconfig, such as `aws eks get-token`, and caches its credentials. They are
//! renewed in the background before they expire, so that a slow plugin doesn't delay a renewal of the lock.

use std::io;
use std::process::ExitStatus;
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde_json::json;
use tokio::process::Command;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::credentials::ContextConfig;
use super::kubeconfig::ExecConfig;
use crate::base::time::parse_rfc3339;
use crate::locks::LockError;
use crate::net::command::output_of;

/// The credentials that a plugin has printed. The type has no `Debug`, because they are secret.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ExecCredential {
    pub(super) token: Option<String>,
    pub(super) client_certificate_data: Option<String>,
    pub(super) client_key_data: Option<String>,
    expiration_timestamp: Option<String>,
}

/// The cached credentials of one plugin. A run of the plugin goes on if the call that started it is dropped.
#[derive(Default)]
pub(super) struct CredentialPlugin {
    issued: Option<ExecCredential>,
    /// When to run the plugin again. The last credentials stay in use during that run.
    renew_at: Option<SystemTime>,
    running: Option<JoinHandle<Result<ExecCredential, PluginError>>>,
}

/// Why a plugin has failed. The message is shown after the plugin's name. No variant shows its arguments or output.
#[derive(Debug, thiserror::Error)]
enum PluginError {
    #[error("did not end within {RUN_TIMEOUT:?}; it must not wait for a person")]
    TimedOut,
    #[error("can't be run: {error}; install it, or give its whole path")]
    NotRun { error: io::Error },
    #[error("has failed ({status}); log in, so that kubectl works without a question")]
    Failed { status: ExitStatus },
    #[error("has printed no ExecCredential with a token or a certificate")]
    NoCredential,
}

impl CredentialPlugin {
    /// The credentials to use now. It waits for the plugin only if there are none.
    pub(super) async fn credentials(
        &mut self,
        exec: &ExecConfig,
        config: &ContextConfig,
    ) -> Result<&ExecCredential, LockError> {
        let now = SystemTime::now();
        if self.running.is_none() && (self.issued.is_none() || self.renew_at.is_some_and(|at| at <= now)) {
            self.running = Some(tokio::spawn(run(command(exec, config))));
        }
        if let Some(running) = &mut self.running
            && (self.issued.is_none() || running.is_finished())
        {
            let outcome = running.await;
            self.running = None;
            let program = &exec.command;
            let failed =
                |error| LockError::Refused(format!("the kubeconfig's credential plugin {program:?} {error}"));
            match outcome
                .map_err(LockError::refused)
                .and_then(|ran| ran.map_err(failed))
            {
                Ok(issued) => {
                    self.renew_at = issued.renew_at();
                    self.issued = Some(issued);
                }
                Err(error) => {
                    self.renew_at = Some(now + PAUSE_MIN);
                    return self.issued.as_ref().ok_or(error);
                }
            }
        }
        Ok(self
            .issued
            .as_ref()
            .expect("without credentials, the plugin has just run"))
    }

    /// Drops the cached credentials, after the server has refused them.
    pub(super) fn forget(&mut self) {
        self.issued = None;
    }
}

impl Drop for CredentialPlugin {
    fn drop(&mut self) {
        self.running.as_ref().inspect(|running| running.abort());
    }
}

impl ExecCredential {
    /// When to run the plugin again: after three quarters of the remaining lifetime. `None` without an expiry.
    fn renew_at(&self) -> Option<SystemTime> {
        let end = parse_rfc3339(self.expiration_timestamp.as_deref()?)?;
        let now = SystemTime::now();
        let left = end.duration_since(now).unwrap_or_default();
        Some(now + (left / 4 * 3).max(PAUSE_MIN))
    }
}

fn command(exec: &ExecConfig, config: &ContextConfig) -> Command {
    let mut about =
        json!({ "apiVersion": exec.api_version, "kind": "ExecCredential", "spec": { "interactive": false } });
    if exec.provide_cluster_info {
        let cluster = &config.cluster;
        let mut extensions = config.cluster.extensions.iter();
        let own = extensions.find(|named| named.name == "client.authentication.k8s.io/exec");
        let skips = cluster.insecure_skip_tls_verify;
        let authorities = config.authorities.as_ref().map(|pem| BASE64_STANDARD.encode(pem));
        for (key, value) in [
            ("server", json!(cluster.server)),
            ("tls-server-name", json!(cluster.tls_server_name)),
            ("insecure-skip-tls-verify", json!(skips.then_some(true))),
            ("certificate-authority-data", json!(authorities)),
            ("config", json!(own.map(|named| &named.extension))),
        ] {
            if !value.is_null() && value != "" {
                about["spec"]["cluster"][key] = value;
            }
        }
    }
    let variables = exec.env.iter();
    let mut command = Command::new(&exec.command);
    command
        .args(&exec.args)
        .envs(variables.filter_map(|variable| Some((&variable.name, variable.value.as_ref()?))))
        .env("KUBERNETES_EXEC_INFO", about.to_string());
    command
}

async fn run(command: Command) -> Result<ExecCredential, PluginError> {
    let (status, output) = timeout(RUN_TIMEOUT, output_of(command, OUTPUT_BYTES_MAX))
        .await
        .map_err(|_late| PluginError::TimedOut)?
        .map_err(|error| PluginError::NotRun { error })?;
    if !status.success() {
        return Err(PluginError::Failed { status });
    }
    let printed: serde_json::Value = serde_json::from_slice(&output).unwrap_or_default();
    let issued = ExecCredential::deserialize(&printed["status"]).ok();
    issued
        .filter(|issued| issued.token.is_some() || issued.client_certificate_data.is_some())
        .ok_or(PluginError::NoCredential)
}

const RUN_TIMEOUT: Duration = Duration::from_secs(30);
/// The least pause before the plugin is run again to renew credentials.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
