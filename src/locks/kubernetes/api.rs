//! The calls for the Leases of one namespace. Each has a time limit and may be dropped.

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

use super::answer::{ANSWER_BYTES_MAX, Answer, Verb, message_of};
use super::connection::{Connection, Route, cause_of};
use super::credentials::Source;
use super::record::{Item, Record, Unreadable, is_name, is_namespace, version_of};
use super::url_error::KubernetesUrlError;
use crate::endpoint::lock_url::LockUrl;
use crate::locks::servers::within;
use crate::locks::{Trouble, variable};
use crate::net::HttpClient;

/// A client for the namespace of a URL. It reads no file and connects to nothing before its first call.
pub(super) struct Api {
    connection: Mutex<Connection>,
    /// After this time without an answer, a request is also sent on a new connection.
    pace: Duration,
    /// For each [`Verb`].
    rights: [Cell<Permission>; 5],
    has_answered: Cell<bool>,
}

/// Why there is no list, or no next event.
#[derive(Debug, thiserror::Error)]
pub(super) enum WatchError {
    /// The server no longer has that version (410).
    #[error("the API server no longer has the version that was asked for")]
    Compacted,
    #[error(transparent)]
    Trouble(#[from] Trouble),
}

/// The Leases at one version of the cluster.
pub(super) struct Listing {
    pub(super) version: u64,
    pub(super) records: Vec<Record>,
    /// Only in a list of all Leases. In that of one, it is an error.
    pub(super) unreadable: Vec<Unreadable>,
}

/// What a watch has seen.
#[derive(Debug)]
pub(super) enum Event {
    /// The Lease was made or changed.
    Written(Record),
    /// The Lease's last state, with the version of its deletion.
    Deleted(Record),
    /// The Lease was written or deleted.
    Unreadable(Unreadable),
    /// All events up to this version have been sent.
    Bookmark(u64),
}

/// The changes after some version, in their order.
pub(super) struct Watch {
    body: Incoming,
    _connection: HttpClient,
    unread: Vec<u8>,
    /// The server ends the watch before this. If it doesn't, the connection is dead.
    ends_at: Instant,
}

/// A server that starts refuses everybody for a moment. So only a refusal that lasts is [`Trouble::Refused`].
#[derive(Clone, Copy, Default)]
struct Permission {
    /// Such a call has worked, or the server has been down.
    may_be_restart: bool,
    refused_since: Option<Instant>,
}

impl Api {
    /// Checks the namespace, the options, and the name if the URL has one. A call takes five times `pace` at most,
    /// or five seconds if that is more, beside the time of a credential plugin.
    pub(super) fn new(url: &LockUrl, pace: Duration) -> Result<Api, KubernetesUrlError> {
        let [kubeconfig, context] = url.options(["kubeconfig", "context"])?;
        if kubeconfig == Some("") || context == Some("") {
            return Err(KubernetesUrlError::EmptyOption);
        }
        let namespace = url.written.first().map(|host| host.name.clone());
        if namespace
            .as_ref()
            .is_some_and(|namespace| !is_namespace(namespace))
        {
            return Err(KubernetesUrlError::Namespace);
        }
        if !url.database.is_empty() {
            return Err(KubernetesUrlError::Path);
        }
        if !url.name.is_empty() && !is_name(&url.name) {
            return Err(KubernetesUrlError::Name);
        }
        let source = Source::Options {
            kubeconfig: kubeconfig.map(crate::locks::named_file),
            context: context.map(Into::into),
        };
        Ok(Api {
            connection: Mutex::new(Connection::new(source, namespace)),
            pace,
            rights: Default::default(),
            has_answered: Cell::new(false),
        })
    }

    /// The Lease as it is now. `None` if there is none.
    pub(super) async fn get(&self, name: &str) -> Result<Option<Record>, Trouble> {
        Ok(self.get_item(name).await?.transpose()?)
    }

    pub(super) async fn get_item(&self, name: &str) -> Result<Option<Item>, Trouble> {
        let answer = self.call(Verb::Get, &format!("/{}", encoded(name)), None).await?;
        match answer.lacks("leases") {
            true => Ok(None),
            false => Record::read(answer.success()?).map(Some),
        }
    }

    /// Makes a Lease. `None` if it exists, which this very call may have caused.
    pub(super) async fn create(&self, lease: &Value) -> Result<Option<Record>, Trouble> {
        let answer = self.call(Verb::Create, "", Some(lease)).await?;
        match answer.status {
            StatusCode::CONFLICT => Ok(None),
            _ => Ok(Some(Record::read(answer.success()?)??)),
        }
    }

    /// Replaces a Lease. `None` if it no longer has the version and the uid in `lease`, which this very call may
    /// have caused. Without the uid, the server would make a deleted Lease anew.
    pub(super) async fn update(&self, name: &str, lease: &Value) -> Result<Option<Record>, Trouble> {
        let answer = self
            .call(Verb::Update, &format!("/{}", encoded(name)), Some(lease))
            .await?;
        match answer.status == StatusCode::CONFLICT || answer.lacks("leases") {
            true => Ok(None),
            false => Ok(Some(Record::read(answer.success()?)??)),
        }
    }

    /// One Lease or all, as they are now or as they were `at` exactly that version. The time limit is for each page.
    pub(super) async fn list(&self, name: Option<&str>, at: Option<u64>) -> Result<Listing, WatchError> {
        let mut place = at.map_or_else(String::new, |at| {
            format!("&resourceVersion={at}&resourceVersionMatch=Exact")
        });
        let mut records = Vec::new();
        let mut unreadable = Vec::new();
        loop {
            let query = format!("?limit={PAGE}{}{place}", selector(name));
            let answer = self.call(Verb::List, &query, None).await?;
            let mut page = unless_compacted(answer)?.success()?;
            let version = version_of(&page)?;
            let items = match page.get_mut("items").map(Value::take) {
                Some(Value::Array(items)) => items,
                Some(Value::Null) | None if page["kind"] == "LeaseList" => Vec::new(),
                _ => return Err(Trouble::Away("the API server's answer is no list".into()).into()),
            };
            for item in items {
                match Record::read(item)? {
                    Ok(record) => records.push(record),
                    Err(lease) if name.is_none() => unreadable.push(lease),
                    Err(lease) => return Err(Trouble::from(lease).into()),
                }
            }
            match page["metadata"]["continue"].as_str() {
                None | Some("") => {
                    return Ok(Listing {
                        version,
                        records,
                        unreadable,
                    });
                }
                Some(next) => place = format!("&continue={}", encoded(next)),
            }
        }
    }

    /// Begins to watch one Lease or all for the changes after a version.
    pub(super) async fn watch(&self, name: Option<&str>, after: u64) -> Result<Watch, WatchError> {
        let query = format!(
            "?watch=true&allowWatchBookmarks=true&resourceVersion={after}&timeoutSeconds={}{}",
            WATCH_TIME.as_secs(),
            selector(name)
        );
        let mut answer = unless_compacted(self.call(Verb::Watch, &query, None).await?)?;
        let (body, _connection) = answer.stream.take().ok_or_else(|| answer.trouble())?;
        Ok(Watch {
            body,
            _connection,
            unread: Vec::new(),
            ends_at: Instant::now() + WATCH_TIME + CALL_MIN,
        })
    }

    /// Each request reads, or writes under a condition. So it may be sent several times, and the first answer counts.
    async fn call(&self, verb: Verb, rest: &str, body: Option<&Value>) -> Result<Answer, Trouble> {
        // A credential plugin has a longer time limit of its own.
        let route = self.connection.lock().await.route().await;
        if let Err(trouble) = route {
            return Err(self.failed(verb, trouble).await);
        }
        let mut attempts: FuturesUnordered<_> = (0..ATTEMPTS)
            .map(|earlier| async move {
                if earlier > 0 {
                    sleep(self.pace * earlier).await;
                    self.connection.lock().await.reset();
                }
                self.attempt(verb, rest, body).await
            })
            .collect();
        let first = async { attempts.next().await.expect("there are attempts") };
        within((self.pace * (ATTEMPTS + 1)).max(CALL_MIN), first).await
    }

    async fn attempt(&self, verb: Verb, rest: &str, body: Option<&Value>) -> Result<Answer, Trouble> {
        let mut outcome = self.send(verb, rest, body).await;
        if matches!(&outcome, Ok(answer) if answer.status == StatusCode::UNAUTHORIZED) {
            self.connection.lock().await.forget_credentials();
            outcome = self.send(verb, rest, body).await;
        }
        match outcome {
            Ok(answer) if answer.status == StatusCode::UNAUTHORIZED => {
                Err(self.refused(verb, UNAUTHORIZED.into()))
            }
            Ok(answer) if answer.status == StatusCode::FORBIDDEN => {
                Err(self.refused(verb, answer.missing_right(verb)))
            }
            Ok(answer) => {
                self.rights[verb as usize].set(NOT_REFUSED);
                if !self.has_answered.replace(true) {
                    super::version::check(&mut *self.connection.lock().await).await;
                }
                if answer.status.is_server_error() {
                    // Behind a load balancer, a new connection may reach another server.
                    self.connection.lock().await.reset();
                }
                Ok(answer)
            }
            Err(trouble) => Err(self.failed(verb, trouble).await),
        }
    }

    async fn failed(&self, verb: Verb, trouble: Trouble) -> Trouble {
        self.connection.lock().await.reset();
        let right = &self.rights[verb as usize];
        match trouble {
            Trouble::Refused(text) if right.get().may_be_restart => self.refused(verb, text),
            Trouble::Refused(_) => trouble,
            Trouble::Away(_) | Trouble::Lost(_) => {
                right.set(NOT_REFUSED);
                trouble
            }
        }
    }

    fn refused(&self, verb: Verb, text: String) -> Trouble {
        let mut right = self.rights[verb as usize].get();
        let lasts = right.refused_since.get_or_insert_with(Instant::now).elapsed();
        self.rights[verb as usize].set(right);
        let patience = match right.may_be_restart {
            true => RESTART_MAX,
            false => START_MAX,
        };
        match lasts < patience {
            true => Trouble::Away(text),
            false => Trouble::Refused(text),
        }
    }

    async fn send(&self, verb: Verb, rest: &str, body: Option<&Value>) -> Result<Answer, Trouble> {
        let (request, route) = self.request(verb, rest, body).await?;
        if let Some(response) = route.client.send_on_idle(request).await {
            return Answer::read(response, &route.client, verb).await;
        }
        // A new connection gets the files as they are now.
        self.connection.lock().await.reset();
        let (request, route) = self.request(verb, rest, body).await?;
        match route.client.send_on_new(request).await {
            Ok(response) => Answer::read(response, &route.client, verb).await,
            Err(error) => Err(unreached(&route.server, &cause_of(&error))),
        }
    }

    async fn request(
        &self,
        verb: Verb,
        rest: &str,
        body: Option<&Value>,
    ) -> Result<(Request<Full<Bytes>>, Route), Trouble> {
        let mut route = self.connection.lock().await.route().await?;
        let request = std::mem::take(&mut route.request)
            .method(verb.method())
            .uri(format!("{}{rest}", route.path))
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, concat!("fencegate/", env!("CARGO_PKG_VERSION")))
            .body(body.map(Value::to_string).unwrap_or_default().into())
            .map_err(|error| Trouble::Refused(error.to_string()))?;
        Ok((request, route))
    }
}

impl Watch {
    /// The next event. `None`: the watch has ended, as each does after a minute, and another one can go on from the
    /// last version. Only that minute limits the wait. No event is lost if this call is dropped.
    pub(super) async fn next(&mut self) -> Result<Option<Event>, WatchError> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.unread) {
                let event = serde_json::from_slice(&self.unread[..end]).unwrap_or_default();
                self.unread.drain(..=end);
                return Event::read(event).map(Some);
            }
            if self.unread.len() > ANSWER_BYTES_MAX {
                return Err(Trouble::Away("an event of the API server is too long".into()).into());
            }
            match timeout_at(self.ends_at, self.body.frame()).await {
                Ok(Some(Ok(frame))) => self.unread.extend(frame.into_data().unwrap_or_default()),
                Ok(Some(Err(error))) => {
                    return Err(Trouble::Away(format!("the watch has broken: {}", cause_of(&error))).into());
                }
                Ok(None) | Err(_) => return Ok(None),
            }
        }
    }
}

impl Event {
    fn read(mut event: Value) -> Result<Event, WatchError> {
        let object = event.get_mut("object").map(Value::take).unwrap_or_default();
        match event["type"].as_str() {
            Some("ADDED" | "MODIFIED") => {
                Ok(Record::read(object)?.map_or_else(Event::Unreadable, Event::Written))
            }
            Some("DELETED") => Ok(Record::read(object)?.map_or_else(Event::Unreadable, Event::Deleted)),
            Some("BOOKMARK") => Ok(Event::Bookmark(version_of(&object)?)),
            _ if object["code"] == 410 => Err(WatchError::Compacted),
            _ => Err(Trouble::Away(format!("the watch has failed: {}", message_of(&object))).into()),
        }
    }
}

impl From<WatchError> for Trouble {
    fn from(miss: WatchError) -> Trouble {
        match miss {
            WatchError::Compacted => Trouble::Away(miss.to_string()),
            WatchError::Trouble(trouble) => trouble,
        }
    }
}

fn unless_compacted(answer: Answer) -> Result<Answer, WatchError> {
    match answer.status {
        StatusCode::GONE => Err(WatchError::Compacted),
        _ => Ok(answer),
    }
}

fn unreached(server: &str, cause: &str) -> Trouble {
    let text = format!("the API server {server} can't be reached: {cause}");
    if cause.contains("invalid peer certificate") {
        Trouble::Refused(format!(
            "{text}; check certificate-authority and tls-server-name in the kubeconfig"
        ))
    } else if variable("HTTPS_PROXY").is_some() || variable("https_proxy").is_some() {
        Trouble::Away(format!("{text} (HTTPS_PROXY is not used)"))
    } else {
        Trouble::Away(text)
    }
}

/// With this, a Role that has `resourceNames` allows a list and a watch.
fn selector(name: Option<&str>) -> String {
    name.map_or_else(String::new, |name| {
        format!("&fieldSelector=metadata.name%3D{}", encoded(name))
    })
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

const ATTEMPTS: u32 = 4;
const CALL_MIN: Duration = Duration::from_secs(5);
const NOT_REFUSED: Permission = Permission {
    may_be_restart: true,
    refused_since: None,
};
const UNAUTHORIZED: &str =
    "the API server doesn't accept the credentials (401); renew the token or the certificate";
/// How long a refusal may come from a server that starts, without [`Permission::may_be_restart`] and with it.
const START_MAX: Duration = Duration::from_secs(2);
const RESTART_MAX: Duration = Duration::from_secs(60);
const WATCH_TIME: Duration = Duration::from_secs(60);
const PAGE: usize = 500;
