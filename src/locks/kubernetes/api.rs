//! The client of the Kubernetes API for the Lease objects of one namespace: get, create, update, list and watch.
//! `fencegate hold` uses it to hold or follow a Lease, and a gate uses it to read Leases. Each call has a timeout and
//! may be dropped. A slow request is hedged: it is sent again on a new connection, and the first response counts.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::header::{ACCEPT, CONTENT_TYPE, USER_AGENT};
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use super::connection::{ApiConnection, ApiRequestContext, cause_of};
use super::credentials::KubeconfigSource;
use super::record::{LeaseItem, LeaseRecord, UnreadableLeaseError, is_lease_name, is_namespace, version_of};
use super::response::{ApiResponse, ApiVerb, RESPONSE_BYTES_MAX, message_of};
use super::url_error::KubernetesUrlError;
use crate::endpoint::lock_url::LockUrl;
use crate::locks::hedging::within;
use crate::locks::{LockError, variable};
use crate::net::HttpClient;

/// A client for the namespace of a URL. It reads no file and connects to nothing before its first call.
pub(super) struct LeaseApi {
    connection: Mutex<ApiConnection>,
    /// After this time without a response, a request is also sent on a new connection.
    hedge_delay: Duration,
    /// For each [`ApiVerb`], since when the server refuses it. The index is the verb's discriminant.
    permissions: [Cell<VerbPermission>; 5],
    /// The server has responded before, so the check of its version has been started.
    has_answered: Cell<bool>,
}

/// Why a list or a watch has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum LeaseWatchError {
    /// The server no longer has that version (410).
    #[error("the API server no longer has the version that was asked for")]
    Compacted,
    #[error(transparent)]
    Service(#[from] LockError),
}

/// The Leases at one version of the cluster.
pub(super) struct LeaseList {
    pub(super) version: u64,
    pub(super) records: Vec<LeaseRecord>,
    /// The Leases that can't be parsed. Only a list of all Leases has any: a list of one Lease fails instead.
    pub(super) unreadable: Vec<UnreadableLeaseError>,
}

/// One event of a watch.
#[derive(Debug)]
pub(super) enum LeaseEvent {
    /// The Lease was created or changed.
    Written(LeaseRecord),
    /// The Lease's last state, with the version of its deletion.
    Deleted(LeaseRecord),
    /// A Lease that can't be parsed was written or deleted.
    Unreadable(UnreadableLeaseError),
    /// All events up to this version have been sent.
    Bookmark(u64),
}

/// An open watch, which streams the changes after some version in their order.
pub(super) struct LeaseWatch {
    body: Incoming,
    _connection: HttpClient,
    /// The received bytes that are not yet parsed. Each line is one event.
    unread: Vec<u8>,
    /// The server ends the watch before this. If it doesn't, the connection is dead.
    ends_at: Instant,
}

/// Tracks how long the server has refused one verb. A server that is starting refuses all clients for a moment, so
/// only a lasting refusal becomes [`LockError::Refused`].
#[derive(Clone, Copy, Default)]
struct VerbPermission {
    /// A call with this verb has worked before, or the server has been down. A refusal may then come from a restart.
    may_be_restart: bool,
    refused_since: Option<Instant>,
}

impl LeaseApi {
    /// Validates the URL's namespace, options and name. A call then takes at most five times `hedge_delay`, or five seconds
    /// if that is more. The time of a credential plugin comes on top.
    pub(super) fn new(url: &LockUrl, hedge_delay: Duration) -> Result<LeaseApi, KubernetesUrlError> {
        let [kubeconfig, context] = url.options(["kubeconfig", "context"])?;
        if kubeconfig == Some("") || context == Some("") {
            return Err(KubernetesUrlError::EmptyOption);
        }
        let namespace = url.written_hosts.first().map(|host| host.name.clone());
        if namespace
            .as_ref()
            .is_some_and(|namespace| !is_namespace(namespace))
        {
            return Err(KubernetesUrlError::Namespace);
        }
        if !url.database.is_empty() {
            return Err(KubernetesUrlError::Path);
        }
        if !url.name.is_empty() && !is_lease_name(&url.name) {
            return Err(KubernetesUrlError::Name);
        }
        let source = KubeconfigSource::Options {
            kubeconfig: kubeconfig.map(crate::locks::named_file),
            context: context.map(Into::into),
        };
        Ok(LeaseApi {
            connection: Mutex::new(ApiConnection::new(source, namespace)),
            hedge_delay,
            permissions: Default::default(),
            has_answered: Cell::new(false),
        })
    }

    /// Reads the Lease as it is now. `None` if it doesn't exist.
    pub(super) async fn get(&self, name: &str) -> Result<Option<LeaseRecord>, LockError> {
        Ok(self.get_item(name).await?.transpose()?)
    }

    /// Like [`LeaseApi::get`], but a Lease that can't be parsed is a result and not an error.
    pub(super) async fn get_item(&self, name: &str) -> Result<Option<LeaseItem>, LockError> {
        let response = self
            .call(ApiVerb::Get, &format!("/{}", encoded(name)), None)
            .await?;
        match response.is_missing("leases") {
            true => Ok(None),
            false => LeaseRecord::read(response.into_success_json()?).map(Some),
        }
    }

    /// Creates a Lease. Returns `None` if it exists already, possibly from an earlier attempt of this same call.
    pub(super) async fn create(&self, lease: &Value) -> Result<Option<LeaseRecord>, LockError> {
        let response = self.call(ApiVerb::Create, "", Some(lease)).await?;
        match response.status {
            StatusCode::CONFLICT => Ok(None),
            _ => Ok(Some(LeaseRecord::read(response.into_success_json()?)??)),
        }
    }

    /// Replaces a Lease. Returns `None` if it no longer has the version and the uid in `lease`, possibly because of an
    /// earlier attempt of this same call. Without the uid, the server would create a deleted Lease again.
    pub(super) async fn update(&self, name: &str, lease: &Value) -> Result<Option<LeaseRecord>, LockError> {
        let response = self
            .call(ApiVerb::Update, &format!("/{}", encoded(name)), Some(lease))
            .await?;
        match response.status == StatusCode::CONFLICT || response.is_missing("leases") {
            true => Ok(None),
            false => Ok(Some(LeaseRecord::read(response.into_success_json()?)??)),
        }
    }

    /// Lists one Lease or all, as they are now or as they were `at` exactly that version. Each page has its own timeout.
    pub(super) async fn list(
        &self,
        name: Option<&str>,
        at: Option<u64>,
    ) -> Result<LeaseList, LeaseWatchError> {
        let mut page_query = at.map_or_else(String::new, |at| {
            format!("&resourceVersion={at}&resourceVersionMatch=Exact")
        });
        let mut records = Vec::new();
        let mut unreadable = Vec::new();
        loop {
            let query = format!("?limit={PAGE_SIZE}{}{page_query}", selector(name));
            let response = self.call(ApiVerb::List, &query, None).await?;
            let mut page = unless_compacted(response)?.into_success_json()?;
            let version = version_of(&page)?;
            let items = match page.get_mut("items").map(Value::take) {
                Some(Value::Array(items)) => items,
                Some(Value::Null) | None if page["kind"] == "LeaseList" => Vec::new(),
                _ => return Err(LockError::Unavailable("the API server's answer is no list".into()).into()),
            };
            for item in items {
                match LeaseRecord::read(item)? {
                    Ok(record) => records.push(record),
                    Err(lease) if name.is_none() => unreadable.push(lease),
                    Err(lease) => return Err(LockError::from(lease).into()),
                }
            }
            match page["metadata"]["continue"].as_str() {
                None | Some("") => {
                    return Ok(LeaseList {
                        version,
                        records,
                        unreadable,
                    });
                }
                Some(next) => page_query = format!("&continue={}", encoded(next)),
            }
        }
    }

    /// Begins to watch one Lease or all for the changes after a version.
    pub(super) async fn watch(&self, name: Option<&str>, after: u64) -> Result<LeaseWatch, LeaseWatchError> {
        let query = format!(
            "?watch=true&allowWatchBookmarks=true&resourceVersion={after}&timeoutSeconds={}{}",
            WATCH_TIME.as_secs(),
            selector(name)
        );
        let mut response = unless_compacted(self.call(ApiVerb::Watch, &query, None).await?)?;
        let (body, _connection) = response.stream.take().ok_or_else(|| response.to_error())?;
        Ok(LeaseWatch {
            body,
            _connection,
            unread: Vec::new(),
            ends_at: Instant::now() + WATCH_TIME + CALL_TIMEOUT_MIN,
        })
    }

    /// Sends a hedged request, and returns the first response. Sending it several times is safe, because each request is
    /// a read or a conditional write.
    async fn call(&self, verb: ApiVerb, rest: &str, body: Option<&Value>) -> Result<ApiResponse, LockError> {
        // Load the credentials before the timeout starts, because a credential plugin has a separate, longer timeout.
        let target = self.connection.lock().await.request_context().await;
        if let Err(error) = target {
            return Err(self.record_failure(verb, error).await);
        }
        let mut attempts: FuturesUnordered<_> = (0..ATTEMPTS)
            .map(|earlier| async move {
                if earlier > 0 {
                    sleep(self.hedge_delay * earlier).await;
                    self.connection.lock().await.reset();
                }
                self.attempt(verb, rest, body).await
            })
            .collect();
        let first = async { attempts.next().await.expect("there are attempts") };
        within((self.hedge_delay * (ATTEMPTS + 1)).max(CALL_TIMEOUT_MIN), first).await
    }

    async fn attempt(
        &self,
        verb: ApiVerb,
        rest: &str,
        body: Option<&Value>,
    ) -> Result<ApiResponse, LockError> {
        let mut outcome = self.send(verb, rest, body).await;
        if matches!(&outcome, Ok(response) if response.status == StatusCode::UNAUTHORIZED) {
            self.connection.lock().await.forget_credentials();
            outcome = self.send(verb, rest, body).await;
        }
        match outcome {
            Ok(response) if response.status == StatusCode::UNAUTHORIZED => {
                Err(self.refused(verb, UNAUTHORIZED.into()))
            }
            Ok(response) if response.status == StatusCode::FORBIDDEN => {
                Err(self.refused(verb, response.forbidden_message(verb)))
            }
            Ok(response) => {
                self.permissions[verb as usize].set(NOT_REFUSED);
                if !self.has_answered.replace(true) {
                    super::version::check(&mut *self.connection.lock().await).await;
                }
                if response.status.is_server_error() {
                    // Behind a load balancer, a new connection may reach another server.
                    self.connection.lock().await.reset();
                }
                Ok(response)
            }
            Err(error) => Err(self.record_failure(verb, error).await),
        }
    }

    /// Resets the connection after a request without a response, and returns the error for the caller.
    async fn record_failure(&self, verb: ApiVerb, error: LockError) -> LockError {
        self.connection.lock().await.reset();
        let permission = &self.permissions[verb as usize];
        match error {
            LockError::Refused(text) if permission.get().may_be_restart => self.refused(verb, text),
            LockError::Refused(_) => error,
            LockError::Unavailable(_) | LockError::Lost(_) => {
                permission.set(NOT_REFUSED);
                error
            }
        }
    }

    /// Records a refusal, and returns the error for the caller. A server that is starting refuses all clients, so the
    /// error is a temporary outage at first. It becomes [`LockError::Refused`] after a grace period.
    fn refused(&self, verb: ApiVerb, text: String) -> LockError {
        let mut permission = self.permissions[verb as usize].get();
        let lasts = permission
            .refused_since
            .get_or_insert_with(Instant::now)
            .elapsed();
        self.permissions[verb as usize].set(permission);
        let grace = match permission.may_be_restart {
            true => RESTART_REFUSAL_GRACE,
            false => REFUSAL_GRACE,
        };
        match lasts < grace {
            true => LockError::Unavailable(text),
            false => LockError::Refused(text),
        }
    }

    async fn send(&self, verb: ApiVerb, rest: &str, body: Option<&Value>) -> Result<ApiResponse, LockError> {
        let (request, target) = self.request(verb, rest, body).await?;
        if let Some(response) = target.client.send_on_idle(request).await {
            return ApiResponse::read(response, &target.client, verb).await;
        }
        // A new connection reads the kubeconfig and the certificates again.
        self.connection.lock().await.reset();
        let (request, target) = self.request(verb, rest, body).await?;
        match target.client.send_on_new(request).await {
            Ok(response) => ApiResponse::read(response, &target.client, verb).await,
            Err(error) => Err(unreachable_error(&target.server, &cause_of(&error))),
        }
    }

    async fn request(
        &self,
        verb: ApiVerb,
        rest: &str,
        body: Option<&Value>,
    ) -> Result<(Request<Full<Bytes>>, ApiRequestContext), LockError> {
        let mut target = self.connection.lock().await.request_context().await?;
        let request = std::mem::take(&mut target.request)
            .method(verb.method())
            .uri(format!("{}{rest}", target.path))
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, concat!("fencegate/", env!("CARGO_PKG_VERSION")))
            .body(body.map(Value::to_string).unwrap_or_default().into())
            .map_err(|error| LockError::Refused(error.to_string()))?;
        Ok((request, target))
    }
}

impl LeaseWatch {
    /// Waits for the next event. `None` means that the watch has ended, as each does after a minute. A new watch can then
    /// go on from the last version. There is no other timeout. No event is lost if this call is dropped.
    pub(super) async fn next(&mut self) -> Result<Option<LeaseEvent>, LeaseWatchError> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.unread) {
                let event = serde_json::from_slice(&self.unread[..end]).unwrap_or_default();
                self.unread.drain(..=end);
                return LeaseEvent::read(event).map(Some);
            }
            if self.unread.len() > RESPONSE_BYTES_MAX {
                return Err(LockError::Unavailable("an event of the API server is too long".into()).into());
            }
            match timeout_at(self.ends_at, self.body.frame()).await {
                Ok(Some(Ok(frame))) => self.unread.extend(frame.into_data().unwrap_or_default()),
                Ok(Some(Err(error))) => {
                    return Err(LockError::Unavailable(format!(
                        "the watch has broken: {}",
                        cause_of(&error)
                    ))
                    .into());
                }
                Ok(None) | Err(_) => return Ok(None),
            }
        }
    }
}

impl LeaseEvent {
    fn read(mut event: Value) -> Result<LeaseEvent, LeaseWatchError> {
        let object = event.get_mut("object").map(Value::take).unwrap_or_default();
        match event["type"].as_str() {
            Some("ADDED" | "MODIFIED") => {
                Ok(LeaseRecord::read(object)?.map_or_else(LeaseEvent::Unreadable, LeaseEvent::Written))
            }
            Some("DELETED") => {
                Ok(LeaseRecord::read(object)?.map_or_else(LeaseEvent::Unreadable, LeaseEvent::Deleted))
            }
            Some("BOOKMARK") => Ok(LeaseEvent::Bookmark(version_of(&object)?)),
            _ if object["code"] == 410 => Err(LeaseWatchError::Compacted),
            _ => Err(LockError::Unavailable(format!("the watch has failed: {}", message_of(&object))).into()),
        }
    }
}

impl From<LeaseWatchError> for LockError {
    fn from(error: LeaseWatchError) -> LockError {
        match error {
            LeaseWatchError::Compacted => LockError::Unavailable(error.to_string()),
            LeaseWatchError::Service(error) => error,
        }
    }
}

fn unless_compacted(response: ApiResponse) -> Result<ApiResponse, LeaseWatchError> {
    match response.status {
        StatusCode::GONE => Err(LeaseWatchError::Compacted),
        _ => Ok(response),
    }
}

fn unreachable_error(server: &str, cause: &str) -> LockError {
    let text = format!("the API server {server} can't be reached: {cause}");
    if cause.contains("invalid peer certificate") {
        LockError::Refused(format!(
            "{text}; check certificate-authority and tls-server-name in the kubeconfig"
        ))
    } else if variable("HTTPS_PROXY").is_some() || variable("https_proxy").is_some() {
        LockError::Unavailable(format!("{text} (HTTPS_PROXY is not used)"))
    } else {
        LockError::Unavailable(text)
    }
}

/// The query parameter that selects one Lease. With it, a Role that has `resourceNames` allows a list and a watch.
fn selector(name: Option<&str>) -> String {
    name.map_or_else(String::new, |name| {
        format!("&fieldSelector=metadata.name%3D{}", encoded(name))
    })
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

const ATTEMPTS: u32 = 4;
/// The least timeout of a call, for all its attempts together.
const CALL_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// The state after a response that was no refusal, and after an outage.
const NOT_REFUSED: VerbPermission = VerbPermission {
    may_be_restart: true,
    refused_since: None,
};
const UNAUTHORIZED: &str =
    "the API server doesn't accept the credentials (401); renew the token or the certificate";
/// How long a refusal counts as temporary. [`RESTART_REFUSAL_GRACE`] applies instead if [`VerbPermission::may_be_restart`] is set.
const REFUSAL_GRACE: Duration = Duration::from_secs(2);
const RESTART_REFUSAL_GRACE: Duration = Duration::from_secs(60);
/// The time after which the server is asked to end a watch.
const WATCH_TIME: Duration = Duration::from_secs(60);
/// The number of Leases on one page of a list.
const PAGE_SIZE: usize = 500;
