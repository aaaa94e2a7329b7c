//! A connection to Redis with the login of a URL.

use crate::clients::redis::{Connection, PASSWORD};
use crate::clients::{ClientError, Rejection, variable};
use crate::endpoint::Endpoint;
use crate::net::Stream;
use crate::report::Refusal;
use crate::wire::resp::Value;

pub(super) struct Client {
    user: String,
    connection: Connection,
    /// The password that the server has taken.
    pub password: Option<String>,
}

impl Client {
    /// A server that needs no login is used without one, as Sentinels often are.
    pub async fn open(stream: Stream, url: &Endpoint) -> Client {
        let login = url.login();
        let mut redis = Client {
            user: login.user.clone().unwrap_or("default".into()),
            connection: Connection::new(stream, 1 << 20),
            password: None,
        };
        if let Some(password) = login.password.or_else(|| variable(PASSWORD)) {
            let words: Vec<&str> = ["AUTH"]
                .into_iter()
                .chain(login.user.as_deref())
                .chain([&*password])
                .collect();
            // The error is not shown, because it may repeat the password.
            redis.password = redis.ask(&words).await.is_ok().then_some(password);
        } else if let Some(user) = &login.user {
            // A user with `nopass` takes any password.
            let _refused_later = redis.ask(&["AUTH", user, ""]).await;
        }
        redis
    }

    /// An error of the server is an error.
    pub async fn ask(&mut self, words: &[&str]) -> Result<Value, ClientError> {
        self.connection.send(&[words]).await?;
        self.reply().await
    }

    pub async fn reply(&mut self) -> Result<Value, ClientError> {
        let reply = self.connection.reply().await?;
        let Some((code, text)) = reply.error() else {
            return Ok(reply);
        };
        let port = text.rsplit(':').next().and_then(|port| port.parse().ok());
        let kind = match (code, port) {
            ("FENCED", _) => return Err(ClientError::Refused(Refusal::read(text))),
            ("NOAUTH", _) => {
                return Err(ClientError::Login {
                    store: "Redis",
                    user: self.user.clone(),
                    places: PASSWORD,
                });
            }
            ("MOVED", Some(port)) => Rejection::Moved(port),
            ("NOPERM", _) => Rejection::Forbidden,
            _ => Rejection::Other,
        };
        let message = format!("{code} {text}");
        Err(ClientError::Rejected { kind, message })
    }
}
