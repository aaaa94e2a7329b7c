//! The gate's own connections for finding the primary and for proof. They are outside of all limits, because
//! neither must wait for a free connection.

use std::io;
use std::sync::Arc;

use super::credentials::User;
use super::settings::Settings;
use crate::base::Buf;
use crate::config::{Credentials, Upstream};
use crate::gate::upstream::{self, Unheard};
use crate::net::Stream;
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

const REPLY_BYTES_MAX: usize = 1024 * 1024;
