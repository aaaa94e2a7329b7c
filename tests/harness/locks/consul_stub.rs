//! A stub of Consul. It answers requests for sessions and keys as Consul's documentation describes.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

/// A running stub. Its thread runs until the test program ends.
pub struct ConsulStub {
    pub port: u16,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    data: Mutex<Data>,
    changed: Condvar,
    /// While this is set, the stub accepts connections, but answers nothing.
    stopped: AtomicBool,
}

#[derive(Default)]
struct Data {
    index: u64,
    sessions: HashMap<String, (Duration, Instant)>,
    keys: HashMap<String, Entry>,
}

struct Entry {
    created: u64,
    modified: u64,
    locks: u64,
    session: Option<String>,
}

impl ConsulStub {
    pub fn start() -> ConsulStub {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = socket.local_addr().unwrap().port();
        let state = Arc::new(State::default());
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for stream in socket.incoming() {
                let state = Arc::clone(&shared);
                thread::spawn(move || answer(&stream.unwrap(), &state));
            }
        });
        ConsulStub { port, state }
    }

    pub fn stop(&self, stopped: bool) {
        self.state.stopped.store(stopped, Ordering::Relaxed);
    }
}

impl Data {
    /// Ends the sessions that were not renewed in time. Their keys stay, but no session holds them.
    fn expire(&mut self) {
        let ended: Vec<String> = self
            .sessions
            .iter()
            .filter(|(_, (ttl, since))| since.elapsed() > *ttl)
            .map(|(id, _)| id.clone())
            .collect();
        for id in ended {
            self.destroy(&id);
        }
    }

    fn destroy(&mut self, id: &str) {
        self.sessions.remove(id);
        self.index += 1;
        for entry in self
            .keys
            .values_mut()
            .filter(|entry| entry.session.as_deref() == Some(id))
        {
            entry.session = None;
            entry.modified = self.index;
        }
    }

    fn acquire(&mut self, key: &str, session: &str) -> bool {
        self.index += 1;
        let index = self.index;
        let entry = self.keys.entry(key.to_owned()).or_insert(Entry {
            created: index,
            modified: index,
            locks: 0,
            session: None,
        });
        match &entry.session {
            Some(holder) if holder == session => true,
            Some(_) => false,
            None => {
                entry.session = Some(session.to_owned());
                (entry.locks, entry.modified) = (entry.locks + 1, index);
                true
            }
        }
    }

    fn show(&self, key: &str) -> Option<Value> {
        let entry = self.keys.get(key)?;
        let mut shown = json!([{
            "Key": key, "Flags": 0, "Value": null,
            "CreateIndex": entry.created, "ModifyIndex": entry.modified, "LockIndex": entry.locks,
        }]);
        if let Some(session) = &entry.session {
            shown[0]["Session"] = json!(session);
        }
        Some(shown)
    }
}

fn answer(stream: &TcpStream, state: &State) {
    let mut reader = BufReader::new(stream);
    let (mut first, mut length) = (String::new(), 0);
    reader.read_line(&mut first).unwrap();
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line).unwrap() < 3 {
            break;
        }
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).unwrap();
    while state.stopped.load(Ordering::Relaxed) {
        thread::sleep(Duration::from_millis(20));
    }
    let mut words = first.split(' ');
    let (method, target) = (words.next().unwrap(), words.next().unwrap());
    let (status, index, text) = reply(state, method, target, &body);
    let head = format!(
        "HTTP/1.1 {status}\r\nX-Consul-Index: {index}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n\
         {text}",
        text.len()
    );
    let _client_has_left = (&*stream).write_all(head.as_bytes());
}

fn reply(state: &State, method: &str, target: &str, body: &[u8]) -> (&'static str, u64, String) {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let option = |name: &str| {
        query
            .split('&')
            .find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
    };
    let mut data = state.data.lock().unwrap();
    data.expire();
    let text = match (method, path.split('/').collect::<Vec<_>>().as_slice()) {
        ("PUT", ["", "v1", "session", "create"]) => {
            let options: Value = serde_json::from_slice(body).unwrap();
            let ttl = options["TTL"].as_str().unwrap().strip_suffix('s').unwrap();
            let ttl = ttl.parse::<u64>().unwrap() * 1000;
            if !(10_000..=86_400_000).contains(&ttl) {
                return ("400 Bad Request", 0, "Invalid Session TTL".into());
            }
            data.index += 1;
            let id = format!("session-{}", data.index);
            data.sessions
                .insert(id.clone(), (Duration::from_millis(ttl), Instant::now()));
            json!({ "ID": id }).to_string()
        }
        ("PUT", ["", "v1", "session", "renew", id]) => match data.sessions.get_mut(*id) {
            Some((_, since)) => {
                *since = Instant::now();
                json!([{ "ID": id }]).to_string()
            }
            None => return ("404 Not Found", 0, format!("Session id '{id}' not found")),
        },
        ("PUT", ["", "v1", "session", "destroy", id]) => {
            data.destroy(id);
            "true".into()
        }
        ("PUT", ["", "v1", "kv", key @ ..]) if query.is_empty() => {
            data.keys.get_mut(&key.join("/")).unwrap().locks = 0;
            "true".into()
        }
        ("PUT", ["", "v1", "kv", key @ ..]) => {
            let session = option("acquire").unwrap();
            if !data.sessions.contains_key(session) {
                return (
                    "500 Internal Server Error",
                    0,
                    format!("invalid session \"{session}\""),
                );
            }
            data.acquire(&key.join("/"), session).to_string()
        }
        ("DELETE", ["", "v1", "kv", key @ ..]) => {
            data.index += 1;
            data.keys.remove(&key.join("/"));
            "true".into()
        }
        ("GET", ["", "v1", "status", "leader"]) => json!("127.0.0.1:8300").to_string(),
        // A blocking query may return before anything has changed, and this one always does.
        ("GET", ["", "v1", "kv", prefix @ ..]) if query.contains("recurse") => {
            let keys = data.keys.keys().filter(|key| key.starts_with(&prefix.join("/")));
            let entries: Vec<Value> = keys.filter_map(|key| Some(data.show(key)?[0].take())).collect();
            return match entries.is_empty() {
                true => ("404 Not Found", data.index.max(1), String::new()),
                false => ("200 OK", data.index, json!(entries).to_string()),
            };
        }
        ("GET", ["", "v1", "kv", key @ ..]) => {
            let key = key.join("/");
            let after: u64 = option("index").map_or(0, |index| index.parse().unwrap());
            let most = option("wait").map_or(0, |wait| {
                wait.strip_suffix('s').unwrap().parse::<u64>().unwrap() * 1000
            });
            let until = Instant::now() + Duration::from_millis(most);
            while after > 0
                && data.keys.get(&key).map_or(data.index, |entry| entry.modified) <= after
                && Instant::now() < until
            {
                data = state
                    .changed
                    .wait_timeout(data, Duration::from_millis(50))
                    .unwrap()
                    .0;
                data.expire();
            }
            match data.show(&key) {
                Some(shown) => return ("200 OK", data.keys[&key].modified, shown.to_string()),
                None => return ("404 Not Found", data.index.max(1), String::new()),
            }
        }
        _ => return ("405 Method Not Allowed", 0, String::new()),
    };
    state.changed.notify_all();
    ("200 OK", 0, text)
}
