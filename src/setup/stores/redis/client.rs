//! The Redis connection of `init`, `lock-down` and `verify`. It logs in as a URL says, and turns error replies
//! into errors.

use crate::clients::redis::{PASSWORD, RedisClientConnection};
use crate::clients::{ClientError, StoreErrorKind, variable};
use crate::endpoint::Endpoint;
use crate::net::NetStream;
use crate::report::GateRefusal;
use crate::wire::resp::RespValue;

pub(super) struct RedisSetupClient {
    user: String,
    connection: RedisClientConnection,
    /// The password that the server has accepted.
    pub(crate) password: Option<String>,
}

impl RedisSetupClient {
    /// Logs in if possible. A failed login is no error here, because the server may need none, as Sentinels often do.
    pub(crate) async fn open(stream: NetStream, url: &Endpoint) -> RedisSetupClient {
        let login = url.login();
        let mut redis = RedisSetupClient {
            user: login.user.clone().unwrap_or("default".into()),
            connection: RedisClientConnection::new(stream, 1 << 20),
            password: None,
        };
        if let Some(password) = login.password.or_else(|| variable(PASSWORD)) {
            let words: Vec<&str> = ["AUTH"]
                .into_iter()
                .chain(login.user.as_deref())
                .chain([&*password])
                .collect();
            // The error is not shown, because it may repeat the password.
            redis.password = redis.command(&words).await.is_ok().then_some(password);
        } else if let Some(user) = &login.user {
            // A user with `nopass` accepts any password.
            let _refused_later = redis.command(&["AUTH", user, ""]).await;
        }
        redis
    }

    /// Sends a command and reads its reply. An error reply becomes an `Err`.
    pub(crate) async fn command(&mut self, words: &[&str]) -> Result<RespValue, ClientError> {
        self.connection.send(&[words]).await?;
        self.reply().await
    }

    pub(crate) async fn reply(&mut self) -> Result<RespValue, ClientError> {
        let reply = self.connection.read_reply().await?;
        let Some((code, text)) = reply.error() else {
            return Ok(reply);
        };
        let port = text.rsplit(':').next().and_then(|port| port.parse().ok());
        let kind = match (code, port) {
            ("FENCED", _) => return Err(ClientError::Refused(GateRefusal::read(text))),
            ("NOAUTH", _) => {
                return Err(ClientError::Login {
                    store: "Redis",
                    user: self.user.clone(),
                    places: PASSWORD,
                });
            }
            ("MOVED", Some(port)) => StoreErrorKind::Moved(port),
            ("NOPERM", _) => StoreErrorKind::Forbidden,
            _ => StoreErrorKind::Other,
        };
        let message = format!("{code} {text}");
        Err(ClientError::Rejected { kind, message })
    }
}
