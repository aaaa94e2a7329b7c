//! The identity of one of the gate's connections at a Redis server: the server's `run_id`, and the connection's client id.
//!
//! The gate records it durably before the connection's first fenced write. After a lost reply or a crash, a gate can then
//! kill that connection, which proves that none of its writes can take effect later.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::config::{UpstreamTarget, UpstreamUrl};
use crate::gate::upstream::UpstreamConn;
use crate::wire::resp::RespValue;

pub(in crate::protocols::redis) const CLIENT_ID: &[&[u8]] = &[b"CLIENT", b"ID"];

/// One connection at one run of a server. A run lasts until a restart. Client ids are unique only within a run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(in crate::protocols::redis) struct RedisSessionId {
    /// The version of this record.
    redis: u32,
    /// The host and port that the gate has connected to. `None` for a Unix socket.
    server: Option<(String, u16)>,
    /// The address that the host's name has led to. Without it, the probe asks by the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    address: Option<IpAddr>,
    pub(super) run_id: String,
    pub(super) id: i64,
}

const VERSION: u32 = 1;
/// The version for a session whose commands may go on after it is killed. The kill is then no proof that its
/// writes are over.
const VERSION_UNCOVERED: u32 = 2;

impl RedisSessionId {
    pub(in crate::protocols::redis) fn new(
        conn: Option<&UpstreamConn>,
        run_id: String,
        id: i64,
        is_covered: bool,
    ) -> RedisSessionId {
        let server = conn
            .and_then(UpstreamConn::server)
            .and_then(|server| match &server.target {
                UpstreamTarget::Tcp { host, port } => Some((host.clone(), *port)),
                UpstreamTarget::Unix { .. } => None,
            });
        RedisSessionId {
            redis: if is_covered { VERSION } else { VERSION_UNCOVERED },
            server,
            address: conn.and_then(UpstreamConn::resolved_address),
            run_id,
            id,
        }
    }

    pub(in crate::protocols::redis) fn text(&self) -> String {
        serde_json::to_string(self).expect("texts and numbers can be written")
    }

    pub(super) fn parse(text: &str) -> Option<RedisSessionId> {
        let session: RedisSessionId = serde_json::from_str(text).ok()?;
        (matches!(session.redis, VERSION | VERSION_UNCOVERED) && session.id > 0).then_some(session)
    }

    pub(super) fn address(&self) -> Option<IpAddr> {
        self.address.or_else(|| self.server.as_ref()?.0.parse().ok())
    }

    pub(super) fn server(&self) -> Option<UpstreamUrl> {
        let (host, port) = self.server.clone()?;
        Some(UpstreamUrl {
            scheme: "tcp",
            target: UpstreamTarget::Tcp { host, port },
        })
    }
}

/// The id in a reply to [`CLIENT_ID`] or to `HELLO`.
pub(in crate::protocols::redis) fn client_id(reply: &RespValue) -> Option<i64> {
    let id = reply.get(b"id").unwrap_or(reply).integer();
    id.filter(|id| *id > 0)
}

/// The client's address in a reply to `CLIENT INFO` or to `CLIENT LIST ID`. Clients at a Unix socket have none.
pub(in crate::protocols::redis) fn client_address(reply: &RespValue) -> Option<&str> {
    let address = reply
        .as_str()?
        .split(' ')
        .find_map(|field| field.strip_prefix("addr="));
    address.filter(|address| !address.ends_with(":0"))
}

#[cfg(test)]
mod tests {
    use super::{RedisSessionId, RespValue, client_address};

    const RUN: &str = "5c1f0d2a9b8e4c7d6f3a1b0e9d8c7b6a5f4e3d2c";

    #[test]
    fn a_stored_identity_stays_readable_and_another_version_is_not_guessed_at() {
        let stored = format!(r#"{{"redis":1,"server":["::1",6379],"run_id":"{RUN}","id":7}}"#);
        let session = RedisSessionId::parse(&stored).unwrap();
        assert_eq!(session.server().unwrap().to_string(), "tcp://[::1]:6379");
        assert_eq!(session.text(), stored);
        let named = stored.replace(r#""::1",6379],"#, r#""cache",6379],"address":"::1","#);
        assert_eq!(RedisSessionId::parse(&named).unwrap().text(), named);
        assert_eq!(RedisSessionId::parse(&stored.replace(":1,", ":3,")), None);
        assert_eq!(RedisSessionId::parse(r#"{"pid":7}"#), None);
    }

    #[test]
    fn a_unix_socket_tells_no_clients_apart() {
        let line = |address: &str| RespValue::Text(format!("id=3 addr={address} laddr=a:1").into_bytes());
        assert_eq!(client_address(&line("10.0.0.1:50")), Some("10.0.0.1:50"));
        assert_eq!(client_address(&line("/run/redis.sock:0")), None);
    }
}
