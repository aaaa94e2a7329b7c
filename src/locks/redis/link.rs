//! One connection to one server: TLS, the login, and questions with their replies.
//!
//! The connections of the `redis` crate lose what a server says before it hangs up, such as that it runs in
//! protected mode, and they hide the code of a refused login. So only its encoder and parser are used.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use ::redis::{Cmd, Value, cmd, parse_redis_value_async};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};

use super::errors::{check, error_in, has_code, meaning};
use super::target::{Access, Login};
use crate::base::Buf;
use crate::locks::Trouble;
use crate::net::{ClientTls, Duplex, Stream, dial};

pub(super) struct Link {
    address: String,
    stream: Duplex,
    /// How long the server took for its first reply.
    pub(super) round_trip: Duration,
}

/// What a server says about itself, by the names that `INFO` has. A user may lack the right to ask.
#[derive(Clone, Default)]
pub(super) struct Facts(pub(super) HashMap<String, String>);

impl Link {
    /// Connects, logs in, and selects the database. Nothing else is sent before that has worked: it would
    /// run as another user, or in another database.
    pub(super) async fn open(
        address: &str,
        access: &Access,
        tls: Option<&ClientTls>,
    ) -> Result<(Link, Facts), Trouble> {
        let socket = in_time(address, dial(address)).await?;
        let _only_faster = socket.set_nodelay(true);
        let stream = match tls {
            Some(tls) => in_time(address, tls.connect(socket))
                .await
                .map_err(|trouble| with_hint(trouble, "a server without TLS needs redis://"))?,
            None => Stream::tcp(socket),
        };
        let mut link = Link {
            address: address.to_owned(),
            stream: Duplex::new(stream, Buf::default()),
            round_trip: Duration::ZERO,
        };
        let facts = link.log_in(access).await?;
        Ok((link, facts))
    }

    async fn log_in(&mut self, access: &Access) -> Result<Facts, Trouble> {
        let mut login = access.login.clone();
        let mut replies = self.greet(login.as_ref(), access).await?;
        if let Some(other) = access.other_login(&replies[0]) {
            replies = self.greet(Some(&other), access).await?;
            login = Some(other);
        }
        let info = replies.pop().unwrap_or_default();
        let mut replies = replies.iter();
        if let Some((login, reply)) = login.as_ref().and_then(|login| Some((login, replies.next()?))) {
            self.check_login(login, reply)?;
        }
        let facts = Facts::of(&info);
        if facts.is_sentinel() && !access.is_sentinel {
            return Err(Trouble::Refused(format!("{}: {IS_SENTINEL}", self.address)));
        }
        replies.try_for_each(|selected| self.check_database(selected))?;
        if !has_code(&info, "NOPERM") && !has_code(&info, "ERR") {
            check(&self.address, &info)?;
        }
        Ok(facts)
    }

    async fn greet(&mut self, login: Option<&Login>, access: &Access) -> Result<Vec<Value>, Trouble> {
        let auth = login.map(|login| cmd("AUTH").arg(&login.user).arg(&login.password).clone());
        let select = (access.database != 0).then(|| cmd("SELECT").arg(access.database).clone());
        let commands: Vec<Cmd> = auth.into_iter().chain(select).chain([cmd("INFO")]).collect();
        let began = Instant::now();
        let replies = self.ask(&commands).await;
        self.round_trip = began.elapsed();
        match access.tls {
            None if self.round_trip < PATIENCE => {
                replies.map_err(|trouble| with_hint(trouble, "a server with TLS needs rediss://"))
            }
            _ => replies,
        }
    }

    /// The text of an error about `AUTH` can repeat the password, so it is never shown.
    fn check_login(&self, login: &Login, reply: &Value) -> Result<(), Trouble> {
        match error_in(reply) {
            None => Ok(()),
            // A user's name alone is no login for most clients, and they go on as the default user.
            Some(("ERR" | "WRONGPASS", _)) if login.password.is_empty() => Ok(()),
            Some(("ERR", text)) if text.contains("invalid password") => {
                Err(meaning(&self.address, "WRONGPASS", ""))
            }
            Some(("ERR", _)) => Err(Trouble::Refused(format!(
                "{}: Redis refuses the login, probably because it has no password; leave the password out \
                 of the URL and of REDISCLI_AUTH",
                self.address
            ))),
            Some((code, _)) => Err(meaning(&self.address, code, "")),
        }
    }

    fn check_database(&self, reply: &Value) -> Result<(), Trouble> {
        match error_in(reply) {
            Some(("ERR", text)) => Err(Trouble::Refused(format!(
                "{}: Redis refuses the database: {text}; name one that it has, in a Cluster only 0",
                self.address
            ))),
            _ => check(&self.address, reply),
        }
    }

    /// Sends the commands at once, and reads a reply for each.
    pub(super) async fn ask(&mut self, commands: &[Cmd]) -> Result<Vec<Value>, Trouble> {
        let mut replies = Vec::with_capacity(commands.len());
        let outcome = in_time(&self.address, exchange(&mut self.stream, commands, &mut replies)).await;
        // A server that sends its client away says why, and hangs up.
        match replies.first().and_then(error_in) {
            Some((code @ "DENIED", _)) => Err(meaning(&self.address, code, "")),
            Some((code, text)) if text.starts_with("max number of clients") => {
                Err(meaning(&self.address, code, text))
            }
            _ => outcome.map(|()| replies),
        }
    }
}

async fn exchange(stream: &mut Duplex, commands: &[Cmd], replies: &mut Vec<Value>) -> io::Result<()> {
    let bytes: Vec<u8> = commands.iter().flat_map(Cmd::get_packed_command).collect();
    // If this fails, reading fails too, but it may bring the reason first.
    let _written = stream.write_all(&bytes).await.and(stream.flush().await);
    let mut decoder = Default::default();
    while replies.len() < commands.len() {
        let reply = parse_redis_value_async(&mut decoder, stream).await;
        replies.push(reply.map_err(io::Error::other)?);
    }
    Ok(())
}

/// Each step has its own limit, so that a far server is not taken for a silent one.
async fn in_time<T>(address: &str, step: impl Future<Output = io::Result<T>>) -> Result<T, Trouble> {
    let late = |_| Trouble::Away(format!("{address}: no answer within {PATIENCE:?}"));
    timeout(PATIENCE, step).await.map_err(late)?.map_err(|error| {
        // The parser keeps only the text of an error of TLS.
        let said = error.to_string();
        match said.to_ascii_lowercase().contains("certificate") || said.contains("UnknownCA") {
            true => Trouble::Refused(format!("{address}: TLS fails: {said}; {TLS_CURE}")),
            false => Trouble::Away(format!("{address}: {said}")),
        }
    })
}

fn with_hint(trouble: Trouble, hint: &str) -> Trouble {
    match trouble {
        Trouble::Away(what) if !what.contains("Redis") => Trouble::Away(format!("{what} ({hint})")),
        other => other,
    }
}

impl Facts {
    /// Reads the reply to `INFO`.
    pub(super) fn of(info: &Value) -> Facts {
        let info = text(info).unwrap_or_default();
        let pairs = info.lines().filter_map(|line| line.split_once(':'));
        Facts(pairs.map(|(name, value)| (name.into(), value.into())).collect())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn is(&self, name: &str, value: &str) -> bool {
        self.get(name) == Some(value)
    }

    pub(super) fn replicas(&self) -> usize {
        let count = self.get("connected_slaves");
        count.and_then(|count| count.parse().ok()).unwrap_or(0)
    }

    fn is_sentinel(&self) -> bool {
        self.is("redis_mode", "sentinel") || self.is("server_mode", "sentinel")
    }
}

pub(super) fn command(words: &[&str]) -> Cmd {
    let mut command = Cmd::new();
    command.arg(words);
    command
}

pub(super) fn text(reply: &Value) -> Option<String> {
    match reply {
        Value::BulkString(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        _ => None,
    }
}

/// The items of a reply that is a list.
pub(super) fn items(reply: &Value) -> &[Value] {
    match reply {
        Value::Array(items) => items,
        _ => &[],
    }
}

pub(super) fn texts(reply: &Value) -> Vec<String> {
    let each = items(reply).iter();
    each.map(|item| text(item).unwrap_or_default()).collect()
}

/// Reads a list in which names and values take turns.
pub(super) fn pairs(reply: &Value) -> Facts {
    let texts = texts(reply);
    let pairs = texts.chunks_exact(2);
    Facts(pairs.map(|pair| (pair[0].clone(), pair[1].clone())).collect())
}

/// How long a client waits for one round trip.
pub(super) const PATIENCE: Duration = Duration::from_secs(3);
const TLS_CURE: &str = "name the server's authority with ssl_ca_certs=FILE or SSL_CERT_FILE, use a host name that \
    its certificate has, and give a client certificate with ssl_certfile=FILE&ssl_keyfile=FILE";
const IS_SENTINEL: &str = "this is a sentinel, which keeps no locks; write --lock \
    redis+sentinel://HOST:PORT,HOST:PORT/MASTER_NAME --name NAME";
