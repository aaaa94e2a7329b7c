//! How a server knows one of the gate's connections, and how that is read from its answers.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::config::{Target, Url};
use crate::gate::upstream::Conn;
use crate::wire::resp::Value;

pub(in crate::protocols::redis) const CLIENT_ID: &[&[u8]] = &[b"CLIENT", b"ID"];

/// One connection at one run of a server. A run never uses an id twice, but the next run does.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(in crate::protocols::redis) struct SessionId {
    /// The version of this record.
    redis: u32,
    /// The host and port that the gate has connected to. `None` for a Unix socket.
    server: Option<(String, u16)>,
    /// The address that the host's name has led to. Gates before 0.8.0 ignore it, and ask by the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    address: Option<IpAddr>,
    pub(super) run_id: String,
    pub(super) id: i64,
}

const VERSION: u32 = 1;
/// The same record, for a session whose work may outlive it. Gates before 0.7.0 would take its end for proof, and they
/// don't read this version.
const VERSION_UNCOVERED: u32 = 2;

impl SessionId {
    pub(in crate::protocols::redis) fn new(
        conn: Option<&Conn>,
        run_id: String,
        id: i64,
        is_covered: bool,
    ) -> SessionId {
        let server = conn
            .and_then(Conn::server)
            .and_then(|server| match &server.target {
                Target::Tcp { host, port } => Some((host.clone(), *port)),
                Target::Unix { .. } => None,
            });
        SessionId {
            redis: if is_covered { VERSION } else { VERSION_UNCOVERED },
            server,
            address: conn.and_then(Conn::resolved_address),
            run_id,
            id,
        }
    }

    pub(in crate::protocols::redis) fn text(&self) -> String {
        serde_json::to_string(self).expect("texts and numbers can be written")
    }

    pub(super) fn parse(text: &str) -> Option<SessionId> {
        let session: SessionId = serde_json::from_str(text).ok()?;
        (matches!(session.redis, VERSION | VERSION_UNCOVERED) && session.id > 0).then_some(session)
    }

    pub(super) fn address(&self) -> Option<IpAddr> {
        self.address.or_else(|| self.server.as_ref()?.0.parse().ok())
    }

    pub(super) fn server(&self) -> Option<Url> {
        let (host, port) = self.server.clone()?;
        Some(Url {
            scheme: "tcp",
            target: Target::Tcp { host, port },
        })
    }
}

/// The id in an answer to [`CLIENT_ID`] or to `HELLO`.
pub(in crate::protocols::redis) fn client_id(answer: &Value) -> Option<i64> {
    let id = answer.get(b"id").unwrap_or(answer).integer();
    id.filter(|id| *id > 0)
}

/// The client's address in an answer to `CLIENT INFO` or to `CLIENT LIST ID`. Clients at a Unix socket have none.
pub(in crate::protocols::redis) fn client_address(answer: &Value) -> Option<&str> {
    let address = answer
        .as_str()?
        .split(' ')
        .find_map(|field| field.strip_prefix("addr="));
    address.filter(|address| !address.ends_with(":0"))
}

#[cfg(test)]
mod tests {
    use super::{SessionId, Value, client_address};

    const RUN: &str = "5c1f0d2a9b8e4c7d6f3a1b0e9d8c7b6a5f4e3d2c";

    #[test]
    fn a_stored_identity_stays_readable_and_another_version_is_not_guessed_at() {
        let stored = format!(r#"{{"redis":1,"server":["::1",6379],"run_id":"{RUN}","id":7}}"#);
        let session = SessionId::parse(&stored).unwrap();
        assert_eq!(session.server().unwrap().to_string(), "tcp://[::1]:6379");
        assert_eq!(session.text(), stored);
        let named = stored.replace(r#""::1",6379],"#, r#""cache",6379],"address":"::1","#);
        assert_eq!(SessionId::parse(&named).unwrap().text(), named);
        assert_eq!(SessionId::parse(&stored.replace(":1,", ":3,")), None);
        assert_eq!(SessionId::parse(r#"{"pid":7}"#), None);
    }

    #[test]
    fn a_unix_socket_tells_no_clients_apart() {
        let line = |address: &str| Value::Text(format!("id=3 addr={address} laddr=a:1").into_bytes());
        assert_eq!(client_address(&line("10.0.0.1:50")), Some("10.0.0.1:50"));
        assert_eq!(client_address(&line("/run/redis.sock:0")), None);
    }
}
