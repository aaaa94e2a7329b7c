//! One connection of a lock's client to a Redis server or a Sentinel. It sets up TLS, logs in, selects the database, and
//! then sends pipelined commands. Each step has its own timeout, and common mistakes in the URL get a hint.

use std::collections::HashMap;
use std::fmt::Display;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::errors::{check, classify_error};
use super::target::{RedisConnectConfig, RedisLockLogin};
use crate::clients::redis::replies::info_fields;
use crate::clients::redis::{NoReplyError, RedisClientConnection};
use crate::clients::versions::ServerVersion;
use crate::clients::warnings::warn_if_old;
use crate::locks::LockError;
use crate::net::{ClientTls, NetStream, TlsFailure, dial};
use crate::wire::resp::RespValue;

pub(super) struct RedisLockConnection {
    address: String,
    connection: RedisClientConnection,
    is_sentinel: bool,
    /// How long the server took for its first reply.
    pub(super) round_trip: Duration,
}

/// A command's name and its arguments.
pub(super) type CommandWords = Vec<String>;

/// The fields of a server's reply to `INFO`. They are empty if the user may not run that command.
#[derive(Clone, Default)]
pub(super) struct RedisInfo(pub(super) HashMap<String, String>);

impl RedisLockConnection {
    /// Connects, logs in, and selects the database. No lock command is sent before that has worked, because it would
    /// run as another user, or in another database.
    pub(super) async fn open(
        address: &str,
        config: &RedisConnectConfig,
        tls: Option<&ClientTls>,
    ) -> Result<(RedisLockConnection, RedisInfo), LockError> {
        let socket = with_step_timeout(address, dial(address), "", "").await?;
        let _only_faster = socket.set_nodelay(true);
        let stream = match tls {
            Some(tls) => {
                with_step_timeout(address, tls.connect(socket), PLAIN_SERVER_HINT, PLAIN_SERVER_HINT).await?
            }
            None => NetStream::tcp(socket),
        };
        let mut connection = RedisLockConnection {
            address: address.to_owned(),
            // Replies have no size limit, because the value of another program's lock can have any size.
            connection: RedisClientConnection::new(stream, usize::MAX),
            is_sentinel: config.is_sentinel,
            round_trip: Duration::ZERO,
        };
        let server_info = connection.log_in(config).await?;
        let fields = server_info.0.iter().map(|(name, value)| (&**name, &**value));
        warn_if_old(ServerVersion::of_redis(fields), address);
        Ok((connection, server_info))
    }

    async fn log_in(&mut self, config: &RedisConnectConfig) -> Result<RedisInfo, LockError> {
        let mut login = config.login.clone();
        let mut replies = self.greet(login.as_ref(), config).await?;
        if let Some(other) = config.other_login(&replies[0]) {
            replies = self.greet(Some(&other), config).await?;
            login = Some(other);
        }
        let info = replies.pop().unwrap_or(RespValue::Null);
        let mut replies = replies.iter();
        if let Some((login, reply)) = login.as_ref().and_then(|login| Some((login, replies.next()?))) {
            self.check_login(login, reply)?;
        }
        let server_info = RedisInfo::of(&info);
        if server_info.is_sentinel() && !config.is_sentinel {
            return Err(LockError::Refused(format!("{}: {IS_SENTINEL}", self.address)));
        }
        replies.try_for_each(|selected| self.check_database(selected))?;
        match info.error() {
            None | Some(("NOPERM" | "ERR", _)) => Ok(server_info),
            Some((code, text)) => Err(self.greeting_refused(code, text)),
        }
    }

    /// Sends `AUTH` and `SELECT` where they are needed, and then `INFO`. Returns a reply for each.
    async fn greet(
        &mut self,
        login: Option<&RedisLockLogin>,
        config: &RedisConnectConfig,
    ) -> Result<Vec<RespValue>, LockError> {
        let auth = login.map(|RedisLockLogin { user, password }| match user {
            Some(user) => command(&["AUTH", user, password]),
            None => command(&["AUTH", password]),
        });
        let select = (config.database != 0).then(|| command(&["SELECT", &config.database.to_string()]));
        let commands: Vec<_> = auth
            .into_iter()
            .chain(select)
            .chain([command(&["INFO"])])
            .collect();
        let hint = if config.tls.is_none() { TLS_SERVER_HINT } else { "" };
        let began = Instant::now();
        let replies = self.exchange(&commands, hint).await;
        self.round_trip = began.elapsed();
        replies
    }

    /// Checks the reply to `AUTH`. The text of an error is never shown, because it can repeat the password.
    fn check_login(&self, login: &RedisLockLogin, reply: &RespValue) -> Result<(), LockError> {
        match reply.error() {
            None => Ok(()),
            // Most clients don't log in if the URL has a user but no password. They go on as the default user.
            Some(("ERR" | "WRONGPASS", _)) if login.password.is_empty() => Ok(()),
            Some(("ERR", text)) if text.contains("invalid password") => {
                Err(self.greeting_refused("WRONGPASS", ""))
            }
            Some(("ERR", _)) => Err(self.login_refused(format!(
                "{}: Redis refuses the login, probably because it has no password; leave the password out \
                 of the URL and of REDISCLI_AUTH",
                self.address
            ))),
            Some((code, _)) => Err(self.greeting_refused(code, "")),
        }
    }

    fn greeting_refused(&self, code: &str, text: &str) -> LockError {
        match (code, classify_error(&self.address, code, text)) {
            ("NOAUTH" | "WRONGPASS", why) => self.login_refused(why),
            (_, error) => error,
        }
    }

    fn login_refused(&self, why: impl Display) -> LockError {
        let hint = if self.is_sentinel { SENTINEL_LOGIN_HINT } else { "" };
        LockError::Refused(format!("{why}{hint}"))
    }

    fn check_database(&self, reply: &RespValue) -> Result<(), LockError> {
        match reply.error() {
            Some(("ERR", text)) => Err(LockError::Refused(format!(
                "{}: Redis refuses the database: {text}; name one that it has, in a Cluster only 0",
                self.address
            ))),
            _ => check(&self.address, reply),
        }
    }

    /// Sends the commands as one pipeline, and reads a reply for each.
    pub(super) async fn request(&mut self, commands: &[CommandWords]) -> Result<Vec<RespValue>, LockError> {
        self.exchange(commands, "").await
    }

    async fn exchange(&mut self, commands: &[CommandWords], hint: &str) -> Result<Vec<RespValue>, LockError> {
        let mut replies = Vec::with_capacity(commands.len());
        let exchange = async {
            // A failed write is ignored. The read then fails too, but it may deliver the server's reason first.
            let _written = self.connection.send(commands).await;
            while replies.len() < commands.len() {
                replies.push(self.connection.read_reply().await?);
            }
            self.connection.discard_input();
            Ok::<(), NoReplyError>(())
        };
        let outcome = with_step_timeout(&self.address, exchange, "", hint).await;
        // A server that rejects its client says why, and closes the connection.
        let (code, text) = match replies.first().and_then(RespValue::error) {
            Some((code @ "DENIED", _)) => (code, ""),
            Some((code, text)) if text.starts_with("max number of clients") => (code, text),
            _ => return outcome.map(|()| replies),
        };
        Err(classify_error(&self.address, code, text))
    }
}

/// Runs one step with a timeout. Each step has its own, so that a distant server is not mistaken for a silent one.
/// `late_hint` is appended to the message after a timeout, and `broken_hint` after a failure of the connection.
async fn with_step_timeout<T, E: Into<NoReplyError>>(
    address: &str,
    step: impl Future<Output = Result<T, E>>,
    late_hint: &str,
    broken_hint: &str,
) -> Result<T, LockError> {
    let late = |_| LockError::Unavailable(format!("{address}: no answer within {STEP_TIMEOUT:?}{late_hint}"));
    let outcome = timeout(STEP_TIMEOUT, step).await.map_err(late)?;
    outcome.map_err(|error| match error.into() {
        NoReplyError::Io(error) if TlsFailure::is_about_certificate(&error) => {
            LockError::Refused(format!("{address}: TLS fails: {error}; {CERTIFICATE_HINT}"))
        }
        error => LockError::Unavailable(format!("{address}: {error}{broken_hint}")),
    })
}

impl RedisInfo {
    /// Reads the reply to `INFO`.
    pub(super) fn of(info: &RespValue) -> RedisInfo {
        let info = text(info).unwrap_or_default();
        let pairs = info_fields(&info);
        RedisInfo(pairs.map(|(name, value)| (name.into(), value.into())).collect())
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

pub(super) fn command(words: &[&str]) -> CommandWords {
    words.iter().map(|word| (*word).to_owned()).collect()
}

pub(super) fn text(reply: &RespValue) -> Option<String> {
    Some(String::from_utf8_lossy(reply.text()?).into_owned())
}

/// How long a client waits for one round trip.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(3);
const PLAIN_SERVER_HINT: &str = " (a server without TLS needs redis://)";
const TLS_SERVER_HINT: &str = " (a server with TLS needs rediss://)";
const CERTIFICATE_HINT: &str = "name the server's authority with ssl_ca_certs=FILE or SSL_CERT_FILE, use a host name that \
    its certificate has, and give a client certificate with ssl_certfile=FILE&ssl_keyfile=FILE";
const IS_SENTINEL: &str = "this is a sentinel, which keeps no locks; write --lock \
    redis+sentinel://HOST:PORT,HOST:PORT/MASTER_NAME --name NAME";
const SENTINEL_LOGIN_HINT: &str = ". If the sentinels have a login of their own, give it in REDIS_SENTINEL_PASSWORD, or with the \
    options sentinel_username and sentinel_password";
