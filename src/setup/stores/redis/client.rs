//! A connection to Redis with the login of a URL.

use std::io;

use crate::clients::redis::{Connection, PASSWORD};
use crate::clients::variable;
use crate::endpoint::Endpoint;
use crate::net::Stream;
use crate::wire::resp::Value;

pub(crate) struct Redis {
    connection: Connection,
    /// The password that the server has taken.
    pub password: Option<String>,
}

impl Redis {
    /// A server that needs no login is used without one, as Sentinels often are.
    pub async fn open(stream: Stream, url: &Endpoint) -> io::Result<Redis> {
        let login = url.login();
        let mut redis = Redis {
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
        Ok(redis)
    }

    /// An error of the server is an error.
    pub async fn ask(&mut self, words: &[&str]) -> io::Result<Value> {
        self.connection.send(&[words]).await.map_err(io::Error::other)?;
        self.reply().await
    }

    pub async fn reply(&mut self) -> io::Result<Value> {
        let reply = self.connection.reply().await.map_err(io::Error::other)?;
        match reply.error() {
            Some(("NOAUTH", _)) => Err(io::Error::other(format!(
                "Redis refuses the login; put the job's user into the URL, and its password into {PASSWORD}"
            ))),
            Some((code, text)) => Err(io::Error::other(format!("{code} {text}"))),
            None => Ok(reply),
        }
    }
}
