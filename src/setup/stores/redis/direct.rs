//! The probe of `fencegate bypass` for Redis: can the job (the user's program) write there directly, past the gate?
//!
//! The probe sets a new key that expires by itself. A user who may not set this key may still have rights for
//! other keys or commands. So only a refused login counts as closed.

use std::io;

use crate::clients::redis::{NoReplyError, PASSWORD, RedisClientConnection};
use crate::clients::{ClientError, connect, variable, with_step_timeout};
use crate::endpoint::UrlLogin;
use crate::setup::probe::{BypassProbe, BypassVerdict};
use crate::wire::resp::RespValue;

pub(super) async fn attempt(probe: &BypassProbe<'_>) -> Result<BypassVerdict, ClientError> {
    // No option of the URL turns the certificate check off, because the probe sends the job's password.
    let server = probe.server.checking_certificate()?;
    let connection = &mut RedisClientConnection::new(connect(&server).await?, REPLY_BYTES_MAX);
    // Only a gate knows this command. Without an argument it changes nothing.
    let reply = command(connection, &["FENCE"]).await?;
    let (error, text) = reply.error().unwrap_or_default();
    if error == "FENCED" || text.contains("wrong number of arguments") {
        return Ok(BypassVerdict::Gate);
    }
    if error == "DENIED" {
        return Ok(BypassVerdict::Closed(
            "Redis is in protected mode, and refuses this host".into(),
        ));
    }
    let without_login = write(connection, probe, "without a login").await?;
    let UrlLogin { user, password, .. } = server.login();
    let password = password.or_else(|| variable(PASSWORD));
    if matches!(without_login, BypassVerdict::Open(_)) {
        return Ok(without_login);
    }
    // Log in even without a password, because a user with `nopass` accepts any.
    let mut login = vec!["AUTH"];
    login.extend(user.as_deref());
    login.push(password.as_deref().unwrap_or_default());
    let reply = command(connection, &login).await?;
    let with_login = match &*code(&reply) {
        "OK" => write(connection, probe, "with the job's login").await?,
        "WRONGPASS" if password.is_none() => probe.lacks_credentials(PASSWORD),
        "WRONGPASS" => BypassVerdict::Closed(
            "Redis wants a login, and refuses that of the job. A wrong password looks the same".into(),
        ),
        _ if password.is_none() && matches!(without_login, BypassVerdict::Unknown(_)) => {
            return Ok(without_login);
        }
        other => unexpected("AUTH", other),
    };
    Ok(match without_login {
        BypassVerdict::Closed(_) => with_login,
        other => other.max(with_login),
    })
}

async fn write(
    connection: &mut RedisClientConnection,
    probe: &BypassProbe<'_>,
    how: &str,
) -> io::Result<BypassVerdict> {
    let database = probe.server.login().path;
    if !database.is_empty() {
        // If this is refused, the write goes to database 0.
        command(connection, &["SELECT", &database]).await?;
    }
    let key = format!("{}{}", probe.job.prefix, probe.name);
    let reply = command(connection, &["SET", &key, "", "NX", "EX", "10"]).await?;
    Ok(match &*code(&reply) {
        "OK" => {
            let end = match command(connection, &["DEL", &key]).await {
                Ok(RespValue::Integer(_)) => "was removed again",
                _ => "expires in 10 seconds",
            };
            BypassVerdict::Open(format!("Redis took a write {how}. The key {key} {end}"))
        }
        "NOAUTH" => BypassVerdict::Closed(format!("Redis refuses a write {how}")),
        "NOPERM" => BypassVerdict::Unknown(format!(
            "Redis refuses to set {key} {how}, but it may allow other keys or commands. \
                Name the beginning of the job's keys with --prefix, or look at ACL LIST"
        )),
        // A cluster node checks the rights before the slot, so a redirect shows that the write is allowed.
        "MOVED" => BypassVerdict::Open(format!(
            "this node of a cluster allows a write {how}. Nothing was written"
        )),
        "READONLY" => BypassVerdict::Unknown("this server is a replica; name the primary".into()),
        other => unexpected("SET", other),
    })
}

async fn command(connection: &mut RedisClientConnection, words: &[&str]) -> io::Result<RespValue> {
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    match with_step_timeout(connection.request(&words)).await {
        Ok(reply @ (RespValue::Text(_) | RespValue::Error(_) | RespValue::Integer(_))) => Ok(reply),
        Err(NoReplyError::Io(error)) => Err(error),
        Ok(_) | Err(_) => Err(io::Error::other(
            "the server doesn't answer like Redis without TLS",
        )),
    }
}

/// The first word of a reply. The rest is never shown, because an error may repeat the password.
fn code(reply: &RespValue) -> String {
    let line = match reply {
        RespValue::Text(line) | RespValue::Error(line) => String::from_utf8_lossy(line),
        other => return other.integer().unwrap_or_default().to_string(),
    };
    line.split_whitespace().next().unwrap_or_default().to_owned()
}

fn unexpected(command: &str, code: &str) -> BypassVerdict {
    BypassVerdict::Unknown(format!("Redis answers {command} with {code}"))
}

const REPLY_BYTES_MAX: usize = 4096;
