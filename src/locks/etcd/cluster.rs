//! The etcd client that the lock, the election and the observer share. It keeps a connection and a login for each
//! member. Requests are hedged: if one member is slow, the next gets the request too, and the first response counts.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{
    Client, Error, GetOptions, GetResponse, KeyValue, LeaseGrantOptions, ResponseHeader, Txn, TxnOp,
    TxnOpResponse, TxnResponse, WatchOptions, WatchStream,
};
use tokio::time::{Instant, timeout};

use super::super::hedging::{HedgePolicy, HedgedMembers, REQUEST_TIMEOUT};
use super::super::{LockError, variable};
use super::errors::{etcd_says, is_denied, is_lease_gone};
use super::risks;
use super::unused_variables;
use super::url_error::EtcdUrlError;
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::clients::etcd::{self, CredentialsProvider, EtcdLogin, needs_login};
use crate::clients::tls::ServiceTls;
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::LockUrl;
use crate::endpoint::variable_os;
use crate::net::ClientTlsFiles;

pub(super) struct EtcdLockCluster {
    members: HedgedMembers<EtcdLockMember>,
    /// A connection that has left requests unanswered for this long is replaced.
    silence_max: Duration,
    /// Unusable TLS files make each request fail. They don't keep a gate from starting.
    tls: Option<ServiceTls>,
    has_user: bool,
    /// Warnings that are shown at the first connection, because a gate parses its URLs before it has a log.
    warnings: Vec<String>,
    /// How many connections were made. The value of this counter is the id of the newest connection.
    connections: Cell<u64>,
    last_connection: Cell<u64>,
    /// The check for old versions and alarms has been started, at the first member that answered.
    has_checked_risks: Cell<bool>,
}

/// The connection and the login that all requests to one member share.
struct EtcdLockMember {
    connection: RefCell<Option<Rc<EtcdLockConnection>>>,
    login: EtcdLogin,
}

struct EtcdLockConnection {
    client: Client,
    id: u64,
    /// When the oldest request since the last response was sent.
    silent_since: Cell<Option<Instant>>,
}

/// The result of a keep-alive, and of the read that was sent with it.
pub(super) struct KeepAliveResult {
    /// When both requests were sent.
    pub(super) sent_at: Moment,
    /// A leader has extended the lease. That leader may already have been replaced.
    pub(super) is_extended: bool,
    /// The Raft term that the quorum has confirmed.
    pub(super) term: u64,
    pub(super) key: Option<KeyValue>,
}

/// The revision of a transaction, and the keys that each `get` in it has found.
type TxnReads<const GETS: usize> = (i64, [Vec<KeyValue>; GETS]);

impl EtcdLockCluster {
    pub(super) fn new(url: &LockUrl, ttl: Duration) -> Result<EtcdLockCluster, EtcdUrlError> {
        if !url.database.is_empty() {
            return Err(EtcdUrlError::Path);
        }
        let files = url.options(["cacert", "cert", "key"])?;
        let (kind, files) = match &*url.scheme {
            "etcds" => ("https", Some(certificates(files)?)),
            "etcd" if files == [None; 3] => ("http", None),
            "etcd" => return Err(EtcdUrlError::FilesWithoutTls),
            _ => return Err(EtcdUrlError::Scheme),
        };
        let warnings = match &files {
            Some(files) => unused_variables::warnings_with_tls(files),
            None => Vec::from_iter(unused_variables::without_tls()),
        };
        let credentials =
            login(url).map(|known| -> CredentialsProvider { Arc::new(move || Ok(known.clone())) });
        let members = url.hosts.iter().map(|host| {
            let member = EtcdLockMember {
                connection: RefCell::default(),
                login: EtcdLogin::new(credentials.clone()),
            };
            (format!("{kind}://{host}"), member)
        });
        Ok(EtcdLockCluster {
            members: HedgedMembers::new(members.collect(), ttl),
            silence_max: (ttl / 8).min(REQUEST_TIMEOUT),
            tls: files.map(|files| etcd::tls(files, None)),
            has_user: credentials.is_some(),
            warnings,
            connections: Cell::new(0),
            last_connection: Cell::new(0),
            has_checked_risks: Cell::new(false),
        })
    }

    pub(super) async fn get(
        &self,
        key: &[u8],
        options: Option<GetOptions>,
    ) -> Result<GetResponse, LockError> {
        self.call(async |mut client| client.get(key, options.clone()).await)
            .await
    }

    pub(super) async fn txn(&self, txn: &Txn) -> Result<TxnResponse, LockError> {
        self.call(async |mut client| client.txn(txn.clone()).await).await
    }

    /// Runs a transaction. Returns `None` if etcd denies this user the permission.
    pub(super) async fn txn_if_allowed(&self, txn: &Txn) -> Result<Option<TxnResponse>, LockError> {
        self.call(async |mut client| match client.txn(txn.clone()).await {
            Err(error) if is_denied(&error) => Ok(None),
            response => response.map(Some),
        })
        .await
    }

    /// Runs a transaction, and returns its revision and the results of its `get` operations.
    pub(super) async fn transact<const GETS: usize>(&self, txn: Txn) -> Result<TxnReads<GETS>, LockError> {
        let response = self.txn(&txn).await?;
        let revision = response.header().map_or(0, ResponseHeader::revision);
        let mut found = response
            .op_responses()
            .into_iter()
            .filter_map(|response| match response {
                TxnOpResponse::Get(get) => Some(get.kvs().to_vec()),
                _ => None,
            });
        let found = std::array::from_fn(|_| found.next().unwrap_or_default());
        Ok((revision, found))
    }

    /// Reads keys as they are at one revision.
    pub(super) async fn read<const GETS: usize>(
        &self,
        gets: [TxnOp; GETS],
    ) -> Result<TxnReads<GETS>, LockError> {
        self.transact(Txn::new().and_then(gets)).await
    }

    pub(super) async fn watch(&self, key: &[u8], options: WatchOptions) -> Result<WatchStream, LockError> {
        self.call(async |mut client| client.watch(key, Some(options.clone())).await)
            .await
    }

    /// Creates the lease with this id, unless an earlier request has created it.
    pub(super) async fn grant(&self, lease: i64, ttl: Duration) -> Result<(), LockError> {
        let asked = i64::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
        let options = LeaseGrantOptions::new().with_id(lease);
        let granting =
            self.call(
                async |mut client| match client.lease_grant(asked, Some(options.clone())).await {
                    Err(error) if etcd_says(&error, "lease already exists") => Ok(asked),
                    response => response.map(|response| response.ttl()),
                },
            );
        let granted = granting.await?;
        if granted < asked {
            return Err(LockError::Refused(format!(
                "etcd grants a lease of only {granted}s; set --ttl {granted}s"
            )));
        }
        if granted > asked {
            warn(&format!(
                "etcd has raised the ttl from {asked}s to {granted}s, because of its --election-timeout. A job \
                 doesn't survive an election with this --ttl; set --ttl {}s or more",
                granted.saturating_mul(5)
            ));
        }
        Ok(())
    }

    /// The Raft term that the quorum confirms. `key` is any key that this user may read.
    pub(super) async fn term(&self, key: &str) -> Result<u64, LockError> {
        let response = self.get(key.as_bytes(), None).await?;
        Ok(response.header().map_or(0, ResponseHeader::raft_term))
    }

    /// Sends a keep-alive, and reads the lease's key through the quorum. The read is needed because the leader answers
    /// a keep-alive without asking the other members.
    pub(super) async fn renew(&self, lease: i64, key: &str) -> Result<KeepAliveResult, LockError> {
        let renewing = self.call_hedged(HedgePolicy::Renewal, async |client| {
            let sent_at = boot_now();
            let mut keys = client.kv_client();
            let keep_alive = async {
                match client.lease_client().keep_alive(lease).await {
                    Err(error) if is_lease_gone(&error) => Ok(false),
                    response => response.map(|_| true),
                }
            };
            let (is_extended, read) = tokio::try_join!(keep_alive, keys.get(key, None))?;
            Ok(KeepAliveResult {
                sent_at,
                is_extended,
                term: read.header().map_or(0, ResponseHeader::raft_term),
                key: read.kvs().first().cloned(),
            })
        });
        renewing.await
    }

    pub(super) async fn revoke(&self, lease: i64) -> Result<(), LockError> {
        self.call(async |mut client| client.lease_revoke(lease).await)
            .await
            .map(drop)
    }

    /// Sends a hedged request, and returns the first response of any member. The request may arrive more than once.
    async fn call<T>(&self, request: impl AsyncFn(Client) -> Result<T, Error>) -> Result<T, LockError> {
        self.call_hedged(HedgePolicy::Usual, request).await
    }

    /// The id of the connection that has brought the last response.
    pub(super) fn last_connection(&self) -> u64 {
        self.last_connection.get()
    }

    async fn call_hedged<T>(
        &self,
        policy: HedgePolicy,
        request: impl AsyncFn(Client) -> Result<T, Error>,
    ) -> Result<T, LockError> {
        let asking = self.members.call(policy, async |endpoint, member| {
            let connection = self.connection(endpoint, member).await?;
            let slot = &member.connection;
            let response = member.login.call(&connection.client, &request).await;
            if response.is_ok() && !self.has_checked_risks.replace(true) {
                let checking = risks::check(connection.client.clone(), endpoint.to_owned());
                tokio::spawn(timeout(RISK_CHECK_TIMEOUT, checking));
            }
            if response.as_ref().err().is_none_or(|error| etcd_says(error, "")) {
                self.last_connection.set(connection.id);
                connection.silent_since.set(None);
                slot.replace(Some(connection));
            } else {
                slot.borrow_mut().take_if(|known| known.id == connection.id);
            }
            response.map_err(|error| match !self.has_user && needs_login(&error) {
                true => LockError::Refused(
                    "etcd refuses: it needs a login; set ETCDCTL_USER to name:password".into(),
                ),
                false => error.into(),
            })
        });
        asking.await
    }

    /// Returns the member's connection, or creates one. A new connection connects at its first request.
    async fn connection(
        &self,
        endpoint: &str,
        member: &EtcdLockMember,
    ) -> Result<Rc<EtcdLockConnection>, LockError> {
        if let Some(known) = member.connection.borrow().clone() {
            let since = known.silent_since.get().unwrap_or_else(Instant::now);
            known.silent_since.set(Some(since));
            if since.elapsed() < self.silence_max {
                return Ok(known);
            }
        }
        self.warnings.iter().for_each(|warning| warn(warning));
        let tls = self.tls.as_ref();
        tls.map(ServiceTls::load).transpose().map_err(|invalid| {
            let why = invalid.for_options("cacert", "cert");
            LockError::Refused(format!("TLS to etcd can't be set up: {why}"))
        })?;
        let client = etcd::client(endpoint, tls, &member.login, |usual| usual).await?;
        self.connections.set(self.connections.get() + 1);
        let connection = Rc::new(EtcdLockConnection {
            client,
            id: self.connections.get(),
            silent_since: Cell::new(Some(Instant::now())),
        });
        member.connection.replace(Some(Rc::clone(&connection)));
        Ok(connection)
    }
}

/// The user and the password. As for `etcdctl`, the password follows the user's name or has its own variable.
fn login(url: &LockUrl) -> Option<(String, String)> {
    let known = variable("ETCDCTL_USER").unwrap_or_default();
    let (known_user, known_password) = known.split_once(':').unwrap_or((&known, ""));
    let user = url.user.as_deref().unwrap_or(known_user);
    let password = url.password().or_else(|| variable("ETCDCTL_PASSWORD"));
    let password = password.unwrap_or_else(|| known_password.to_owned());
    (!user.is_empty()).then(|| (user.to_owned(), password))
}

/// The TLS files that the URL's options name, or else those in the variables of `etcdctl`.
fn certificates([authority, certificate, key]: [Option<&str>; 3]) -> Result<ClientTlsFiles, EtcdUrlError> {
    let file = |option: Option<&str>, name: &str| {
        let in_variable = format!("ETCDCTL_{}", name.to_ascii_uppercase());
        let (path, setting) = match option {
            Some(path) => (Some(path.into()), format!("the option {name}")),
            None => (variable_os(&in_variable), in_variable),
        };
        path.map(|path| {
            let file = crate::locks::named_file(&path);
            std::fs::read(&file)
                .map(|_| file)
                .map_err(|error| EtcdUrlError::TlsFile {
                    setting,
                    path: path.display().to_string(),
                    error,
                })
        })
        .transpose()
    };
    let authority = file(authority, "cacert")?;
    if authority.is_none() && crate::net::system_authorities().is_err() {
        warn("this machine has no CA certificates; install them, or name etcd's with the option cacert");
    }
    let pair = file(certificate, "cert")?.zip(file(key, "key")?);
    if pair.is_none() && certificate.or(key).is_some() {
        return Err(EtcdUrlError::IncompleteKeyPair);
    }
    Ok(ClientTlsFiles {
        ca: authority,
        pair,
        alpn: Some("h2"),
    })
}

/// The timeout of the check for old versions and alarms.
const RISK_CHECK_TIMEOUT: Duration = Duration::from_secs(30);
