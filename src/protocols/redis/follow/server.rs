//! The question for a server's role.

use std::sync::Arc;

use crate::clients::redis::Connection;
use crate::config::Upstream;
use crate::gate::upstream::{Member, PollError, Role};
use crate::protocols::redis::credentials::User;
use crate::protocols::redis::link::{connect, log_in};
use crate::wire::resp::Value;

/// A server that has data.
pub(super) struct Server {
    pub(super) upstream: Upstream,
    pub(super) user: Option<Arc<User>>,
}

impl Member for Server {
    type Link = Connection;
    type Answer = Role;

    fn is_like(&self, other: &Server) -> bool {
        self.upstream.connects_like(&other.upstream) && self.user == other.user
    }

    async fn open(&self) -> Result<Connection, PollError> {
        let mut link = connect(&self.upstream).await?;
        if let Some(user) = &self.user {
            log_in(&mut link, user, "upstream.username and upstream.password_file").await?;
        }
        Ok(link)
    }

    /// Every user may send `HELLO`, and its reply has the role. Servers before version 6 only have `ROLE`.
    async fn ask(&self, link: &mut Connection) -> Result<Role, PollError> {
        let hello = link.ask(&[b"HELLO", b"2"]).await?;
        let role = match hello.get(b"role") {
            Some(role) => role.clone(),
            None => match link.ask(&[b"ROLE"]).await? {
                Value::List(parts) => parts.into_iter().next().unwrap_or(Value::Null),
                other => other,
            },
        };
        let replica = match &role {
            Value::Text(role) if [&b"master"[..], b"primary"].contains(&&role[..]) => None,
            Value::Text(role) if role == b"sentinel" => Some("it is a Sentinel"),
            Value::Text(_) => Some("it is a replica"),
            other => {
                let cure = "give upstream a username and a password_file of a user who may log in there";
                return Err(refusal("ROLE", other, cure));
            }
        };
        let is_cluster_up = match hello.get(b"mode") {
            Some(Value::Text(mode)) if mode == b"cluster" => {
                let info = link.ask(&[b"CLUSTER", b"INFO"]).await?;
                Some(!matches!(info, Value::Text(info) if info.starts_with(b"cluster_state:fail")))
            }
            _ => None,
        };
        Ok(Role {
            replica,
            is_cluster_up,
            ..Role::default()
        })
    }
}

/// For a reply that is not the answer.
pub(super) fn refusal(question: &str, reply: &Value, cure: &str) -> PollError {
    let Value::Error(text) = reply else {
        return PollError::Refuses(format!("it doesn't answer {question} like Redis"));
    };
    let text = PollError::quoted(String::from_utf8_lossy(text));
    match ["BUSY", "LOADING", "ERR max number"]
        .iter()
        .any(|word| text.starts_with(word))
    {
        true => PollError::Silent(text),
        false => PollError::Refuses(format!("it answers {question} with \"{text}\"; {cure}")),
    }
}
