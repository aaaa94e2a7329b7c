//! The gate's own connections for finding the primary and for proof. They are outside of all limits, because
//! neither must wait for a free connection.

use std::sync::Arc;

use super::credentials::User;
use super::settings::Settings;
use crate::clients::redis::{Connection, NoReply};
use crate::config::{Credentials, Listener, OwnPassword, Upstream};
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
        Value::Error(text) if text.starts_with(b"ERR max number") => {
            Err(PollError::Silent("it has no free connection".into()))
        }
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
pub(super) enum OwnUser {
    /// `upstream.username` and `upstream.password_file`.
    Own(Option<String>, OwnPassword),
    Credentials(Credentials<User>),
    Fixed(Option<Arc<User>>),
}

impl OwnUser {
    pub(super) fn of(listener: &Listener, settings: &Settings) -> OwnUser {
        match (
            &settings.control_user,
            &listener.own_password,
            settings.credentials(),
        ) {
            (Some(user), Some(password), _) => OwnUser::Own(user.username.clone(), password.clone()),
            (None, _, Some(credentials)) => OwnUser::Credentials(credentials.clone()),
            (user, ..) => OwnUser::Fixed(user.clone().map(Arc::new)),
        }
    }

    pub(super) fn current(&self) -> Option<Arc<User>> {
        match self {
            OwnUser::Own(username, password) => Some(Arc::new(User {
                username: username.clone(),
                password: password.current(),
            })),
            OwnUser::Credentials(credentials) => Some(credentials.current()),
            OwnUser::Fixed(user) => user.clone(),
        }
    }
}

const REPLY_BYTES_MAX: usize = 1024 * 1024;
