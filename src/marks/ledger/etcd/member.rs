//! The client for one member of the etcd cluster. All requests to that member share one connection and one login.
//! After a timeout or a network error the connection is discarded, and the next request opens a new one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use etcd_client::Client;
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Endpoint;

use super::error::EtcdError;
use super::settings::{DEADLINE, EtcdLedgerSettings};
use crate::clients::etcd::{self, CredentialsProvider, EtcdLogin};

pub(super) struct EtcdMember {
    pub(super) endpoint: String,
    connection: Mutex<Option<Arc<MemberConnection>>>,
    login: EtcdLogin,
    /// Whether this member was found to have another history (another cluster, or a restored copy). That is logged once.
    pub(super) is_foreign: Mutex<bool>,
}

struct MemberConnection {
    client: Client,
    created_at: Instant,
    has_answered: AtomicBool,
}

impl EtcdMember {
    pub(super) fn new(endpoint: &str, settings: &EtcdLedgerSettings) -> EtcdMember {
        let credentials = settings.login.clone().map(|login| -> CredentialsProvider {
            Arc::new(move || {
                let password = login.password().map_err(Status::permission_denied)?;
                Ok((login.username.clone(), password))
            })
        });
        EtcdMember {
            endpoint: endpoint.to_owned(),
            connection: Mutex::new(None),
            login: EtcdLogin::new(credentials),
            is_foreign: Mutex::new(false),
        }
    }

    /// Sends one request. The deadline includes the wait for a connection and for a login.
    pub(super) async fn request<T>(
        &self,
        settings: &EtcdLedgerSettings,
        deadline: Duration,
        request: impl AsyncFn(Client) -> Result<T, etcd_client::Error>,
    ) -> Result<T, EtcdError> {
        let connection = self.connection(settings).await?;
        let Ok(response) = timeout(deadline, self.login.call(&connection.client, request)).await else {
            if !connection.is_opening() {
                self.discard(&connection);
            }
            return Err(self.unreachable(&format!("no answer within {deadline:?}")));
        };
        connection.has_answered.store(true, Ordering::Relaxed);
        response.map_err(|error| match EtcdError::of(&error) {
            EtcdError::Unreachable(what) => {
                self.discard(&connection);
                self.unreachable(&what)
            }
            EtcdError::NoLeader(what) => {
                // Behind a load balancer, a new connection may reach another member.
                self.discard(&connection);
                EtcdError::NoLeader(format!("{}: {what}", self.endpoint))
            }
            EtcdError::LoginExpired => EtcdError::Denied(match settings.login {
                Some(_) => "etcd refuses the login token that it has just issued".to_owned(),
                None => "a login is required; set store.username and store.password_file".to_owned(),
            }),
            failure => failure,
        })
    }

    /// The current connection, or a new one. A new one connects with its first request.
    async fn connection(&self, settings: &EtcdLedgerSettings) -> Result<Arc<MemberConnection>, EtcdError> {
        if let Some(connection) = &*self.connection.lock() {
            return Ok(Arc::clone(connection));
        }
        let tune = |endpoint: Endpoint| {
            endpoint
                .http2_keep_alive_interval(PING_AFTER)
                .keep_alive_timeout(PING_TIMEOUT)
                .keep_alive_while_idle(false)
                .connect_timeout(DEADLINE)
        };
        let tls = settings.tls_of(&self.endpoint, "h2");
        let tls = tls.map_err(|error| self.unreachable(&error.to_string()))?;
        let client = etcd::client(&self.endpoint, tls.as_ref(), &self.login, tune).await;
        let connection = Arc::new(MemberConnection {
            client: client.map_err(|error| self.unreachable(&etcd::error_chain(&error)))?,
            created_at: Instant::now(),
            has_answered: AtomicBool::new(false),
        });
        *self.connection.lock() = Some(Arc::clone(&connection));
        Ok(connection)
    }

    /// Discards this connection, unless it was already replaced. The next request opens a new one.
    fn discard(&self, connection: &Arc<MemberConnection>) {
        self.connection
            .lock()
            .take_if(|present| Arc::ptr_eq(present, connection));
    }

    fn unreachable(&self, what: &str) -> EtcdError {
        EtcdError::Unreachable(format!("{}: {what}", self.endpoint))
    }
}

impl MemberConnection {
    /// Whether the handshakes may still be running. They can take longer than a request with a short deadline waits.
    fn is_opening(&self) -> bool {
        !self.has_answered.load(Ordering::Relaxed) && self.created_at.elapsed() < DEADLINE
    }
}

/// A connection with an open request is pinged after this much silence. etcd closes the connections of clients
/// that ping more often than every 5 s.
const PING_AFTER: Duration = Duration::from_secs(6);
const PING_TIMEOUT: Duration = Duration::from_secs(4);
