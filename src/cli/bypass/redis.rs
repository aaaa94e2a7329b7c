//! The attempt at Redis: a new key that expires by itself. A user who may not set this key may still have
//! other keys or commands, so only a refused login counts as closed.

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::{Probe, Verdict, in_time};
use crate::net::dial;

/// A connection for commands whose replies have one line.
struct Connection(BufReader<TcpStream>);

pub(super) async fn attempt(probe: &Probe<'_>) -> io::Result<Verdict> {
    let mut connection = Connection(BufReader::new(in_time(dial(probe.url.address())).await??));
    // Only a gate knows this command. Without an argument it changes nothing.
    let reply = connection.ask(&["FENCE"]).await?;
    if code(&reply) == "FENCED" || reply.contains("wrong number of arguments") {
        return Ok(Verdict::Gate);
    }
    if code(&reply) == "DENIED" {
        return Ok(Verdict::Closed(
            "Redis is in protected mode, and refuses this host".into(),
        ));
    }
    let without_login = connection.write(probe, "without a login").await?;
    let password = probe.password(PASSWORD);
    if matches!(without_login, Verdict::Open(_)) {
        return Ok(without_login);
    }
    // A user with `nopass` takes any password.
    let login = ["AUTH"]
        .into_iter()
        .chain(probe.url.user())
        .chain([password.as_deref().unwrap_or_default()]);
    let reply = connection.ask(&login.collect::<Vec<_>>()).await?;
    let with_login = match code(&reply) {
        "OK" => connection.write(probe, "with the job's login").await?,
        "WRONGPASS" if password.is_none() => probe.lacks_credentials(PASSWORD),
        "WRONGPASS" => Verdict::Closed("Redis wants a login, and refuses that of the job".into()),
        _ if password.is_none() && matches!(without_login, Verdict::Unknown(_)) => return Ok(without_login),
        other => unexpected("AUTH", other),
    };
    Ok(match without_login {
        Verdict::Closed(_) => with_login,
        other => other.max(with_login),
    })
}

impl Connection {
    async fn write(&mut self, probe: &Probe<'_>, how: &str) -> io::Result<Verdict> {
        if !probe.url.path().is_empty() {
            // If this is refused, the write goes to database 0.
            self.ask(&["SELECT", probe.url.path()]).await?;
        }
        let key = format!("{}{}", probe.prefix, probe.name);
        Ok(
            match code(&self.ask(&["SET", &key, "", "NX", "EX", "10"]).await?) {
                "OK" => {
                    let is_removed = self
                        .ask(&["DEL", &key])
                        .await
                        .is_ok_and(|reply| reply.starts_with(':'));
                    let end = if is_removed {
                        "was removed again"
                    } else {
                        "expires in 10 seconds"
                    };
                    Verdict::Open(format!("Redis took a write {how}. The key {key} {end}"))
                }
                "NOAUTH" => Verdict::Closed(format!("Redis refuses a write {how}")),
                "NOPERM" => Verdict::Unknown(format!(
                    "Redis refuses to set {key} {how}, but it may allow other keys or commands. \
                Name the beginning of the job's keys with --prefix, or look at ACL LIST"
                )),
                "READONLY" => Verdict::Unknown("this server is a replica; name the primary".into()),
                other => unexpected("SET", other),
            },
        )
    }

    async fn ask(&mut self, words: &[&str]) -> io::Result<String> {
        let command = ::redis::Cmd::new().arg(words).get_packed_command();
        self.0.write_all(&command).await?;
        let mut reply = String::new();
        in_time((&mut self.0).take(REPLY_BYTES_MAX).read_line(&mut reply)).await??;
        match reply.starts_with(['+', '-', ':']) && reply.ends_with('\n') {
            true => Ok(reply),
            false => Err(io::Error::other(
                "the server doesn't answer like Redis without TLS",
            )),
        }
    }
}

/// The first word of a reply. The rest is never shown, because an error may repeat the password.
fn code(reply: &str) -> &str {
    reply[1..].split_whitespace().next().unwrap_or_default()
}

fn unexpected(command: &str, code: &str) -> Verdict {
    Verdict::Unknown(format!("Redis answers {command} with {code}"))
}

const PASSWORD: &str = "REDISCLI_AUTH";
const REPLY_BYTES_MAX: u64 = 4096;
