//! The gate's own connections for finding the primary and for proof. They are outside of all limits, because
//! neither must wait for a free connection.

use std::sync::Arc;

use super::credentials::User;
use super::settings::Settings;
use crate::clients::redis::{Connection, NoReply};
use crate::config::{Credentials, Upstream};
use crate::gate::upstream::{self, PollError};
use crate::wire::resp::Value;

pub(super) async fn connect(upstream: &Upstream) -> Result<Connection, PollError> {
    let stream = upstream::connect(upstream).await?;
    stream.forgive();
    Ok(Connection::new(stream, REPLY_BYTES_MAX))
}

/// `keys` are those of the configuration that have this user.
pub(super) async fn log_in(link: &mut Connection, user: &User, keys: &str) -> Result<(), PollError> {
    match link.ask(&user.auth()).await? {
        // The error is not shown, because a server that doesn't know AUTH repeats its arguments.
        Value::Error(_) => Err(PollError::Refuses(format!("it refuses the login; check {keys}"))),
        _ => Ok(()),
    }
}

impl From<NoReply> for PollError {
    fn from(error: NoReply) -> PollError {
        PollError::Silent(PollError::quoted(match error {
            NoReply::Io(error) => return error.into(),
            NoReply::Closed => "it has closed the connection",
            NoReply::TooLarge => "its answer is too large",
            NoReply::Malformed(_) => "it doesn't answer like Redis; does it use TLS?",
        }))
    }
}

/// The user of the gate's own connections to the servers.
#[derive(Clone, Debug)]
pub(super) struct OwnUser(Option<Arc<User>>, Option<Credentials<User>>);

impl OwnUser {
    pub(super) fn of(settings: &Settings) -> OwnUser {
        OwnUser(
            settings.control_user.clone().map(Arc::new),
            settings.credentials().cloned(),
        )
    }

    /// The present login, also after its file has changed.
    pub(super) fn fixed(&self) -> OwnUser {
        OwnUser(self.current(), None)
    }

    pub(super) fn current(&self) -> Option<Arc<User>> {
        self.0
            .clone()
            .or_else(|| self.1.as_ref().map(Credentials::current))
    }
}

const REPLY_BYTES_MAX: usize = 1024 * 1024;
