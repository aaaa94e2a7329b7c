//! The gate's own connections for finding the primary, and the question for a server's role. They are outside
//! of all limits, because a failover must not wait for a free connection.

use std::io;
use std::sync::Arc;

use crate::base::Buf;
use crate::config::{Credentials, Upstream};
use crate::net::Stream;
use crate::redis::credentials::User;
use crate::redis::settings::Settings;
use crate::upstream::{self, Member, Standing, Unheard};
use crate::wire::resp::{Replies, Value, write_command};

/// A connection to a server or a Sentinel.
pub(super) struct Link {
    stream: Stream,
    inbox: Buf,
}

impl Link {
    pub(super) async fn open(upstream: &Upstream) -> Result<Link, Unheard> {
        let stream = upstream::connect(upstream).await?;
        stream.forgive();
        let inbox = Buf::default();
        Ok(Link { stream, inbox })
    }

    /// `keys` are those of the configuration that have this user.
    pub(super) async fn log_in(&mut self, user: &User, keys: &str) -> Result<(), Unheard> {
        match self.ask(&user.auth()).await? {
            // The error is not shown, because a server that doesn't know AUTH repeats its arguments.
            Value::Error(_) => Err(Unheard::Refuses(format!("it refuses the login; check {keys}"))),
            _ => Ok(()),
        }
    }

    pub(super) async fn ask(&mut self, words: &[&[u8]]) -> io::Result<Value> {
        self.send(&[words]).await?;
        self.reply().await
    }

    /// Sends all commands in one piece.
    pub(super) async fn send(&mut self, commands: &[&[&[u8]]]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for words in commands {
            write_command(&mut bytes, words.iter().copied());
        }
        self.stream.write_all(&bytes).await
    }

    pub(super) async fn reply(&mut self) -> io::Result<Value> {
        let foreign = |_| io::Error::other("it doesn't answer like Redis; does it use TLS?");
        let (mut replies, mut read) = (Replies::default(), 0);
        loop {
            let (taken, ended) = replies.read(&self.inbox.filled()[read..]).map_err(foreign)?;
            read += taken;
            if ended {
                let reply = Value::read(&self.inbox.filled()[..read]).map_err(foreign);
                self.inbox.consume(read);
                return reply;
            }
            if self.inbox.len() > REPLY_BYTES_MAX {
                return Err(io::Error::other("its answer is too large"));
            }
            self.inbox.end().reserve(read);
            if self.stream.read(&mut self.inbox).await? == 0 {
                return Err(io::Error::other("it has closed the connection"));
            }
        }
    }
}

/// The user of the gate's own connections to the servers.
#[derive(Clone)]
pub(super) struct OwnUser(Option<Arc<User>>, Option<Credentials<User>>);

impl OwnUser {
    pub(super) fn of(settings: &Settings) -> OwnUser {
        OwnUser(
            settings.control_user.clone().map(Arc::new),
            settings.credentials().cloned(),
        )
    }

    pub(super) fn current(&self) -> Option<Arc<User>> {
        self.0
            .clone()
            .or_else(|| self.1.as_ref().map(Credentials::current))
    }
}

/// A server that has data.
pub(super) struct Server {
    pub(super) upstream: Upstream,
    pub(super) user: OwnUser,
}

impl Member for Server {
    type Link = Link;
    type Answer = Standing;

    async fn open(&self) -> Result<Link, Unheard> {
        let mut link = Link::open(&self.upstream).await?;
        if let Some(user) = self.user.current() {
            link.log_in(&user, "upstream.username and upstream.password_file")
                .await?;
        }
        Ok(link)
    }

    /// Every user may send `HELLO`, and its reply has the role. Servers before version 6 only have `ROLE`.
    async fn ask(&self, link: &mut Link) -> Result<Standing, Unheard> {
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
        Ok(Standing {
            replica,
            is_cluster_up,
            ..Standing::default()
        })
    }
}

/// For a reply that is not the answer.
pub(super) fn refusal(question: &str, reply: &Value, cure: &str) -> Unheard {
    let Value::Error(text) = reply else {
        return Unheard::Refuses(format!("it doesn't answer {question} like Redis"));
    };
    let text = Unheard::quoted(String::from_utf8_lossy(text));
    match ["BUSY", "LOADING", "ERR max number"]
        .iter()
        .any(|word| text.starts_with(word))
    {
        true => Unheard::Silent(text),
        false => Unheard::Refuses(format!("it answers {question} with \"{text}\"; {cure}")),
    }
}

const REPLY_BYTES_MAX: usize = 1024 * 1024;
