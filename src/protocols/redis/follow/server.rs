//! Asks a Redis server whether it is a primary or a replica. The gate polls this to find the server that accepts writes.

use std::sync::Arc;

use crate::clients::redis::RedisClientConnection;
use crate::config::UpstreamConfig;
use crate::gate::upstream::{PollError, PolledServer, ServerRole};
use crate::protocols::redis::credentials::RedisUser;
use crate::protocols::redis::own_connection::{connect, log_in};
use crate::wire::resp::RespValue;

/// Polls the role of a Redis server that holds data, as opposed to a Sentinel.
pub(super) struct RedisRolePoller {
    pub(super) upstream: UpstreamConfig,
    pub(super) user: Option<Arc<RedisUser>>,
}

impl PolledServer for RedisRolePoller {
    type Link = RedisClientConnection;
    type Answer = ServerRole;

    fn is_like(&self, other: &RedisRolePoller) -> bool {
        self.upstream.can_share_connections_with(&other.upstream) && self.user == other.user
    }

    async fn open(&self) -> Result<RedisClientConnection, PollError> {
        let mut conn = connect(&self.upstream).await?;
        if let Some(user) = &self.user {
            log_in(&mut conn, user, "upstream.username and upstream.password_file").await?;
        }
        Ok(conn)
    }

    /// Every user may send `HELLO`, and its reply has the role. Servers before version 6 only have `ROLE`.
    async fn query(&self, conn: &mut RedisClientConnection) -> Result<ServerRole, PollError> {
        let hello = conn.request(&[b"HELLO", b"2"]).await?;
        let role = match hello.get(b"role") {
            Some(role) => role.clone(),
            None => match conn.request(&[b"ROLE"]).await? {
                RespValue::List(parts) => parts.into_iter().next().unwrap_or(RespValue::Null),
                other => other,
            },
        };
        let replica = match &role {
            RespValue::Text(role) if [&b"master"[..], b"primary"].contains(&&role[..]) => None,
            RespValue::Text(role) if role == b"sentinel" => Some("it is a Sentinel"),
            RespValue::Text(_) => Some("it is a replica"),
            other => {
                let hint = "give upstream a username and a password_file of a user who may log in there";
                return Err(refusal("ROLE", other, hint));
            }
        };
        let is_cluster_up = match hello.get(b"mode") {
            Some(RespValue::Text(mode)) if mode == b"cluster" => {
                let info = conn.request(&[b"CLUSTER", b"INFO"]).await?;
                Some(!matches!(info, RespValue::Text(info) if info.starts_with(b"cluster_state:fail")))
            }
            _ => None,
        };
        Ok(ServerRole {
            replica,
            is_cluster_up,
            ..ServerRole::default()
        })
    }
}

/// The error for an unexpected `reply` to the command `query`.
pub(super) fn refusal(query: &str, reply: &RespValue, hint: &str) -> PollError {
    let RespValue::Error(text) = reply else {
        return PollError::Refused(format!("it doesn't answer {query} like Redis"));
    };
    let text = PollError::quoted(String::from_utf8_lossy(text));
    match ["BUSY", "LOADING", "ERR max number"]
        .iter()
        .any(|word| text.starts_with(word))
    {
        true => PollError::NoResponse(text),
        false => PollError::Refused(format!("it answers {query} with \"{text}\"; {hint}")),
    }
}
