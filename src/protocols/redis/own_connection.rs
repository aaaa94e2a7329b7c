//! Opens the gate's own connections to Redis. They have two purposes: to find the primary, and to kill a session whose
//! writes have lost their replies, which proves that these writes can't run later. They don't count towards any
//! connection limit, because neither task may wait for a free connection.

use std::sync::Arc;

use super::credentials::RedisUser;
use super::settings::RedisSettings;
use crate::clients::redis::{NoReplyError, RedisClientConnection};
use crate::config::{ListenerConfig, OwnPassword, UpstreamConfig, UpstreamCredentials};
use crate::gate::upstream::{self, PollError};
use crate::wire::resp::RespValue;

pub(super) async fn connect(upstream: &UpstreamConfig) -> Result<RedisClientConnection, PollError> {
    let stream = upstream::connect(upstream).await?;
    stream.close_on_drop();
    Ok(RedisClientConnection::new(stream, REPLY_BYTES_MAX))
}

/// Logs in as `user`. `keys` names the configuration keys of this user, for the error message.
pub(super) async fn log_in(
    conn: &mut RedisClientConnection,
    user: &RedisUser,
    keys: &str,
) -> Result<(), PollError> {
    match conn.request(&user.auth()).await? {
        RespValue::Error(text) if text.starts_with(b"ERR max number") => {
            Err(PollError::NoResponse("it has no free connection".into()))
        }
        // The error is not shown, because a server that doesn't know AUTH repeats its arguments.
        RespValue::Error(_) => Err(PollError::Refused(format!("it refuses the login; check {keys}"))),
        _ => Ok(()),
    }
}

impl From<NoReplyError> for PollError {
    fn from(error: NoReplyError) -> PollError {
        PollError::NoResponse(PollError::quoted(match error {
            NoReplyError::Io(error) => return error.into(),
            NoReplyError::Closed => "it has closed the connection",
            NoReplyError::TooLarge => "its answer is too large",
            NoReplyError::Malformed(_) => "it doesn't answer like Redis; does it use TLS?",
        }))
    }
}

/// The Redis user as which the gate logs in on its own connections.
#[derive(Clone, Debug)]
pub(super) enum OwnRedisUser {
    /// `upstream.username` and `upstream.password_file`.
    Own(Option<String>, OwnPassword),
    Credentials(UpstreamCredentials<RedisUser>),
    Fixed(Option<Arc<RedisUser>>),
}

impl OwnRedisUser {
    pub(super) fn of(listener: &ListenerConfig, settings: &RedisSettings) -> OwnRedisUser {
        match (
            &settings.control_user,
            &listener.own_password,
            settings.credentials(),
        ) {
            (Some(user), Some(password), _) => OwnRedisUser::Own(user.username.clone(), password.clone()),
            (None, _, Some(credentials)) => OwnRedisUser::Credentials(credentials.clone()),
            (user, ..) => OwnRedisUser::Fixed(user.clone().map(Arc::new)),
        }
    }

    pub(super) fn current(&self) -> Option<Arc<RedisUser>> {
        match self {
            OwnRedisUser::Own(username, password) => Some(Arc::new(RedisUser {
                username: username.clone(),
                password: password.current(),
            })),
            OwnRedisUser::Credentials(credentials) => Some(credentials.current()),
            OwnRedisUser::Fixed(user) => user.clone(),
        }
    }
}

const REPLY_BYTES_MAX: usize = 1024 * 1024;
