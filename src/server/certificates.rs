//! Lets a running gate pick up changed certificates and secrets without a reload. About once a second, it reads the TLS
//! files, the files with the gate's own logins, and the login files of the clients under the key `clients`.
//!
//! A changed file is used if it is valid. An invalid file is logged, and the old contents stay in use. The exception
//! is a client's file: that client is refused until the file is corrected.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;

use super::succession::ConfiguredListener;
use crate::config::{ListenerConfig, OwnPassword};
use crate::gate::GateConfig;
use crate::net::{RefreshOutcome, WatchedFiles};
use crate::observe::{Metrics, NO_LISTENER, TlsFileMetrics, TlsSide};

/// The time between two reads of the files. Notifications from the kernel would miss changes on network file systems
/// and in folders that are replaced as a whole.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// All watched files of a configuration.
#[derive(Debug)]
pub(crate) struct SecretFileWatcher {
    tls: Vec<CertificateFiles>,
    credentials: Vec<CredentialFiles>,
    /// The listeners that check their clients' logins.
    with_clients: Vec<Arc<ListenerConfig>>,
}

#[derive(Debug)]
struct CredentialFiles {
    listener: Arc<str>,
    watched: Arc<dyn WatchedFiles>,
    /// 1 if the files' present contents are in use, and 0 if they were refused.
    in_use: Gauge,
}

#[derive(Debug)]
struct CertificateFiles {
    listener: Arc<str>,
    side: TlsSide,
    watched: Arc<dyn WatchedFiles>,
    metrics: TlsFileMetrics,
}

impl SecretFileWatcher {
    /// Collects the files that the configuration names.
    pub(crate) fn of(config: &GateConfig, metrics: &Metrics) -> SecretFileWatcher {
        let mut all = Vec::new();
        let mut add = |listener: &str, side, watched: Arc<dyn WatchedFiles>| {
            let metrics = metrics.tls.files(listener, side);
            metrics.record_load(watched.not_after());
            all.push(CertificateFiles {
                listener: listener.into(),
                side,
                watched,
                metrics,
            });
        };
        if let Some(tls) = &config.admin.tls {
            add(NO_LISTENER, TlsSide::Admin, Arc::clone(tls) as _);
        }
        for listener in config.listeners.iter().map(|configured| &configured.listener) {
            if let Some(tls) = &listener.tls {
                add(&listener.name, TlsSide::Clients, Arc::clone(tls) as _);
            }
            if let Some(tls) = &listener.upstream.tls {
                add(&listener.name, TlsSide::Backend, Arc::clone(tls) as _);
            }
            let backend_tls = listener.upstream.tls.as_ref();
            if let Some(tls) = listener.sentinels.as_ref().and_then(|access| access.tls.as_ref())
                && !backend_tls.is_some_and(|other| Arc::ptr_eq(tls, other))
            {
                let name = format!("{}/sentinels", listener.name);
                add(&name, TlsSide::Backend, Arc::clone(tls) as _);
            }
        }
        let credentials = config
            .listeners
            .iter()
            .flat_map(|configured| {
                secrets_of(configured).map(move |watched| (Arc::clone(&configured.listener.name), watched))
            })
            .map(|(listener, watched)| {
                let in_use = metrics.tls.credentials_in_use(&listener);
                in_use.set(1);
                CredentialFiles {
                    listener,
                    watched,
                    in_use,
                }
            });
        let listeners = config
            .listeners
            .iter()
            .map(|configured| Arc::clone(&configured.listener));
        SecretFileWatcher {
            tls: all,
            with_clients: listeners
                .filter(|listener| listener.access.checks_logins())
                .collect(),
            credentials: credentials.collect(),
        }
    }

    /// Polls the files until the task is aborted.
    pub(crate) async fn watch(mut self) {
        if self.tls.is_empty() && self.credentials.is_empty() && self.with_clients.is_empty() {
            return;
        }
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let refreshed = tokio::task::spawn_blocking(move || {
                self.tls.iter().for_each(CertificateFiles::refresh);
                self.credentials.iter().for_each(CredentialFiles::refresh);
                self.with_clients
                    .iter()
                    .for_each(|listener| refresh_clients(listener));
                self
            });
            match refreshed.await {
                Ok(refreshed) => self = refreshed,
                Err(error) => {
                    tracing::error!(%error, "the certificates and credentials are no longer checked for changes: restart fencegate after a change");
                    return;
                }
            }
        }
    }
}

/// The files with which a listener logs in to its backend. Temporary keys are refreshed by `roles.rs` instead.
fn secrets_of(configured: &ConfiguredListener) -> impl Iterator<Item = Arc<dyn WatchedFiles>> {
    let listener = &configured.listener;
    let of_sentinels = listener.sentinels.iter().flat_map(|access| &access.login);
    let passwords = listener
        .own_password
        .iter()
        .chain(of_sentinels.map(|(_, password)| password));
    let credentials = configured
        .settings
        .credentials()
        .filter(|_| listener.role.is_none());
    credentials
        .into_iter()
        .chain(passwords.filter_map(OwnPassword::watched))
}

fn refresh_clients(ListenerConfig { name, access, .. }: &ListenerConfig) {
    let listener = &**name;
    for client in &access.clients {
        let client_login = &*client.name;
        match client.refresh() {
            RefreshOutcome::Same => {}
            RefreshOutcome::Taken => tracing::info!(
                listener,
                client_login,
                "a client's login has changed: the gate takes only the new one"
            ),
            RefreshOutcome::Refused(error) => {
                tracing::error!(listener, client_login, problem = %error, "a client's file can't be used: the gate refuses this client until the file is corrected");
            }
        }
    }
}

impl CredentialFiles {
    fn refresh(&self) {
        let listener = &*self.listener;
        match self.watched.refresh() {
            RefreshOutcome::Same => {}
            RefreshOutcome::Taken => {
                self.in_use.set(1);
                tracing::info!(
                    listener,
                    "the credentials have changed: the gate uses the new ones"
                );
            }
            RefreshOutcome::Refused(error) => {
                self.in_use.set(0);
                tracing::error!(listener, file = error.key, problem = %error, "the credentials have changed and can't be used: the earlier ones stay in use");
            }
        }
    }
}

impl CertificateFiles {
    fn refresh(&self) {
        let listener = &*self.listener;
        let side = self.side.as_str();
        match self.watched.refresh() {
            RefreshOutcome::Same => {}
            RefreshOutcome::Taken => {
                self.metrics.record_load(self.watched.not_after());
                tracing::info!(
                    listener,
                    side,
                    "the certificates have changed: new connections use them"
                );
            }
            RefreshOutcome::Refused(error) => {
                self.metrics.refused();
                tracing::error!(listener, side, file = error.key, problem = %error, "the certificates have changed and can't be used: the earlier ones stay in use");
            }
        }
    }
}
