//! A lock in Consul: a key that belongs to a session. The number is a pair: the index at which the key was
//! made, and how often it was locked since then.
//!
//! The client reads the pair after it took the lock, and uses it only if the key still belongs to its
//! session. So the pair can't be a successor's: the key would belong to the successor's session.
//!
//! A plain write to the key starts its count again. The next holder then makes the key anew, because its number
//! may have been given out before.

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::HOST;
use hyper::{Request, Response, StatusCode};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::observer::{Changes, LockState, Observer, QUIET_MAX};
use super::servers::{PATIENCE, within};
use super::url::{Form, Url, name_and_port};
use super::{Doing, LockClient, Number, OBSERVER_TTL, Service, Taken, Trouble, owner, variable};
use crate::base::clock::boot_now;
use crate::base::percent::encoded;
use crate::base::{Moment, TokenFormat};
use crate::net::{ClientFiles, ClientTls, Stream, ask, dial};

pub(super) const SERVICE: Service = Service {
    schemes: &["consul"],
    port: 8500,
    form: Form::Name,
    example: "consul://HOST:PORT/KEY",
    password: "CONSUL_HTTP_TOKEN, or the file that CONSUL_HTTP_TOKEN_FILE names",
    open: |url, ttl, _| Ok(Box::new(ConsulLock::new(url, ttl)?)),
    observe: |url| {
        Ok(Box::new(ConsulObserver {
            consul: ConsulLock::new(url, OBSERVER_TTL)?,
            index: 0,
            held: HashSet::new(),
        }))
    },
    format: TokenFormat::Pair,
    open_barrier: None,
};

/// A lock in Consul.
struct ConsulLock {
    /// The agent's `HOST:PORT`.
    host: String,
    tls: Option<ClientTls>,
    token: Option<String>,
    /// The path of the key.
    key: String,
    ttl: Duration,
    session: Option<String>,
}

/// The lock's key, as the client has read it.
struct Entry {
    /// The session that holds the lock; empty if none does.
    session: String,
    number: Option<Number>,
    /// The index of Consul's state. A question can wait for a later index.
    index: Option<u64>,
    /// The key's `CreateIndex`, `ModifyIndex` and `LockIndex`; 0 if there is no key.
    created: u64,
    modified: u64,
    locks: u64,
}

impl Entry {
    /// Whether no earlier holder can have had this number. `before` was read before the lock was taken.
    fn has_new_number(&self, before: &Entry) -> bool {
        self.created != before.created || (1..self.locks).contains(&before.locks)
    }
}

impl ConsulLock {
    fn new(url: &Url, ttl: Duration) -> Result<ConsulLock, String> {
        let [host] = &url.hosts[..] else {
            return Err("consul:// must name exactly one agent".into());
        };
        if !(TTL_MIN..=TTL_MAX).contains(&ttl) {
            return Err(format!(
                "--ttl {ttl:?} does not suit Consul: from {TTL_MIN:?} to {TTL_MAX:?}"
            ));
        }
        let (name, _) = name_and_port(host)?;
        let tls = match variable("CONSUL_HTTP_SSL").as_deref() {
            Some("true" | "1") => {
                let files = ClientFiles {
                    ca: variable("CONSUL_CACERT").map(PathBuf::from),
                    ..ClientFiles::default()
                };
                Some(ClientTls::load(files, name).map_err(|error| format!("CONSUL_CACERT: {error}"))?)
            }
            _ => None,
        };
        let mut token = url.password().or_else(|| variable("CONSUL_HTTP_TOKEN"));
        if token.is_none()
            && let Some(path) = variable("CONSUL_HTTP_TOKEN_FILE")
        {
            let text = std::fs::read_to_string(&path)
                .map_err(|error| format!("CONSUL_HTTP_TOKEN_FILE: {path}: {error}"))?;
            token = Some(text.trim().to_owned());
        }

        Ok(ConsulLock {
            host: host.clone(),
            tls,
            token,
            key: path_of(&url.name),
            ttl,
            session: None,
        })
    }

    /// Sends one request, and waits `longer` than usual for the answer.
    async fn ask(
        &self,
        method: &str,
        path: &str,
        body: String,
        longer: Duration,
    ) -> Result<Response<Bytes>, Trouble> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, &self.host);
        if let Some(token) = &self.token {
            request = request.header("X-Consul-Token", token);
        }
        let request = request.body(Full::from(body));
        let request = request.map_err(|error| Trouble::Refused(format!("the token or the key: {error}")))?;
        let asking = async {
            let socket = dial(&self.host).await?;
            let stream = match &self.tls {
                None => Stream::tcp(socket),
                Some(tls) => tls.connect(socket).await?,
            };
            ask(stream, request, ANSWER_BYTES_MAX).await
        };
        let answer = within(PATIENCE + longer, asking).await?;
        match answer.status() {
            StatusCode::OK | StatusCode::NOT_FOUND => Ok(answer),
            status => {
                let text = String::from_utf8_lossy(answer.body());
                let text = format!("Consul answers {status}: {}", text.trim());
                Err(match status.is_client_error() {
                    true => Trouble::Refused(text),
                    false => Trouble::Away(text),
                })
            }
        }
    }

    async fn put(&self, path: &str, body: String) -> Result<Response<Bytes>, Trouble> {
        self.ask("PUT", path, body, Duration::ZERO).await
    }

    /// Reads the key from the leader.
    async fn read(&self) -> Result<Entry, Trouble> {
        let path = format!("{}?consistent", self.key);
        let answer = self.ask("GET", &path, String::new(), Duration::ZERO).await?;
        let value: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
        let count = |name: &str| value[0][name].as_u64().unwrap_or(0);
        Ok(Entry {
            created: count("CreateIndex"),
            modified: count("ModifyIndex"),
            locks: count("LockIndex"),
            session: value[0]["Session"].as_str().unwrap_or_default().to_owned(),
            number: number_of(&value[0]),
            index: index_of(&answer),
        })
    }

    /// Waits until Consul has a newer index than this one, for a part of the ttl at most.
    async fn wait_for_change(&self, index: u64) -> Result<(), Trouble> {
        let most = self.ttl / 4;
        let seconds = most.as_secs().max(1);
        let path = format!("{}?consistent&index={index}&wait={seconds}s", self.key);
        // Consul waits up to a sixteenth longer, so that not all questions end at once.
        let longer = most + most / 16;
        self.ask("GET", &path, String::new(), longer).await.map(drop)
    }

    async fn open_session(&self) -> Result<String, Trouble> {
        let options = json!({
            "Name": format!("fencegate hold: {}", owner()),
            "TTL": format!("{}s", self.ttl.as_millis().div_ceil(1000)),
            "Behavior": "release",
            // No delay is needed: the work ends before the session does.
            "LockDelay": "0s",
        });
        let answer = self.put("/v1/session/create", options.to_string()).await?;
        let value: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
        let id = value["ID"].as_str().map(str::to_owned);
        id.ok_or_else(|| Trouble::Refused("Consul opened no session".into()))
    }

    async fn renew_session(&self, session: &str) -> Result<Moment, Trouble> {
        let asked_at = boot_now();
        let answer = self
            .put(&format!("/v1/session/renew/{session}"), String::new())
            .await?;
        match answer.status() {
            StatusCode::NOT_FOUND => Err(Trouble::Lost("the lock's session has ended".into())),
            _ => Ok(asked_at),
        }
    }
}

impl LockClient for ConsulLock {
    async fn take(&mut self, wait: bool) -> Result<Option<Taken>, Trouble> {
        loop {
            let session = match self.session.clone() {
                Some(session) => session,
                None => self.session.insert(self.open_session().await?).clone(),
            };
            // The session's lease may have been renewed later than at this moment, never earlier.
            let asked_at = match self.renew_session(&session).await {
                Err(Trouble::Lost(_)) => {
                    self.session = None;
                    continue;
                }
                asked_at => asked_at?,
            };
            let before = self.read().await?;
            let acquired = self
                .put(&format!("{}?acquire={session}", self.key), owner())
                .await?;
            let entry = self.read().await?;
            if acquired.body().trim_ascii() == b"true" && entry.session == session {
                if entry.number.is_some() && !entry.has_new_number(&before) {
                    // With `cas`, a late request can't delete a successor's key.
                    let path = format!("{}?cas={}", self.key, entry.modified);
                    self.ask("DELETE", &path, String::new(), Duration::ZERO).await?;
                    continue;
                }
                let number = entry
                    .number
                    .ok_or_else(|| Trouble::Refused("Consul shows no number for the key".into()))?;
                return Ok(Some(Taken { number, asked_at }));
            }
            if !wait {
                self.release().await?;
                return Ok(None);
            }
            match entry.index {
                Some(index @ 1..) if !entry.session.is_empty() => self.wait_for_change(index).await?,
                // Consul delays the next holder, and doesn't wait for a change after index 0.
                _ => sleep(PATIENCE / 4).await,
            }
        }
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        let session = self.session.as_deref().unwrap_or_default();
        let asked_at = self.renew_session(session).await?;
        let entry = self.read().await?;
        match entry.session == session {
            true => Ok(asked_at),
            false => Err(Trouble::Lost("the lock's key belongs to another session".into())),
        }
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        let Some(session) = self.session.take() else {
            return Ok(());
        };
        // Its locks are released with it.
        self.put(&format!("/v1/session/destroy/{session}"), String::new())
            .await
            .map(drop)
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        let entry = self.read().await?;
        Ok(entry.number.filter(|_| !entry.session.is_empty()))
    }
}

/// Follows all keys below a prefix with one blocking query.
struct ConsulObserver {
    consul: ConsulLock,
    /// The index of the last list; 0 before the first.
    index: u64,
    /// The locks that were held in the last list.
    held: HashSet<String>,
}

impl Observer for ConsulObserver {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> Doing<'a, Vec<LockState>> {
        Box::pin(async move {
            let path = locks.first().map_or("/v1/status/leader".to_owned(), |lock| {
                path_of(lock) + "?consistent"
            });
            let answer = self
                .consul
                .ask("GET", &path, String::new(), Duration::ZERO)
                .await?;
            if locks.is_empty() {
                return Ok(Vec::new());
            }
            Ok(vec![
                states(&answer)?
                    .pop()
                    .map_or(LockState::Free(None), |(_, state)| state),
            ])
        })
    }

    fn batch_max(&self) -> usize {
        1
    }

    fn changes<'a>(&'a mut self, prefix: &'a str) -> Doing<'a, Changes> {
        Box::pin(async move {
            // Each answer has all keys, so a busy prefix must not be asked without a pause.
            sleep(PATIENCE / 20).await;
            // After an error it starts at 0, because Consul may have been restored from a backup.
            let known = std::mem::take(&mut self.index);
            let path = format!(
                "{}?recurse&consistent&index={}&wait={}s",
                path_of(prefix),
                known,
                5 * QUIET_MAX.as_secs()
            );
            let answer = self
                .consul
                .ask("GET", &path, String::new(), 6 * QUIET_MAX)
                .await?;
            let mut states = states(&answer)?;
            // The list also lacks the keys that the gate may not read. A question for one key fails then.
            let listed: HashSet<&String> = states.iter().map(|(lock, _)| lock).collect();
            let missing: Vec<String> = self
                .held
                .iter()
                .filter(|lock| !listed.contains(lock))
                .cloned()
                .collect();
            for lock in missing {
                let state = self.read(std::slice::from_ref(&lock)).await?[0];
                states.push((lock, state));
            }
            let held = states
                .iter()
                .filter(|(_, state)| matches!(state, LockState::Held(_)));
            self.held = held.map(|(lock, _)| lock.clone()).collect();
            self.index = index_of(&answer).filter(|index| *index >= known).unwrap_or(0);
            Ok(Changes::Some(states))
        })
    }
}

/// The locks in an answer. An answer that is not Consul's must not pass for an empty list.
fn states(answer: &Response<Bytes>) -> Result<Vec<(String, LockState)>, Trouble> {
    let entries: Vec<Value> = match (
        index_of(answer),
        answer.status(),
        serde_json::from_slice(answer.body()),
    ) {
        (Some(_), StatusCode::NOT_FOUND, _) => Vec::new(),
        (Some(_), _, Ok(entries)) => entries,
        _ => return Err(Trouble::Away("the answer is not a list of Consul's keys".into())),
    };
    let states = entries.iter().filter_map(|entry| {
        let is_held = entry["Session"]
            .as_str()
            .is_some_and(|session| !session.is_empty());
        Some((
            entry["Key"].as_str()?.to_owned(),
            LockState::of(number_of(entry), is_held),
        ))
    });
    Ok(states.collect())
}

fn number_of(entry: &Value) -> Option<Number> {
    Number::read(&format!("{}.{}", entry["CreateIndex"], entry["LockIndex"]))
}

fn index_of(answer: &Response<Bytes>) -> Option<u64> {
    answer
        .headers()
        .get("X-Consul-Index")?
        .to_str()
        .ok()?
        .parse()
        .ok()
}

fn path_of(key: &str) -> String {
    format!(
        "/v1/kv/{}",
        key.split('/').map(encoded).collect::<Vec<_>>().join("/")
    )
}

/// The ttls that Consul accepts.
const TTL_MIN: Duration = Duration::from_secs(10);
const TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
const ANSWER_BYTES_MAX: usize = 64 << 20;
