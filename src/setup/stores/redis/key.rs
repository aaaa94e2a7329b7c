//! The scratch key of `verify`. It expires by itself.

use async_trait::async_trait;

use super::client::Client;
use crate::clients::{ClientError, Rejection};
use crate::decide::rules::BY_LOCK;
use crate::hold::Token;
use crate::net::{Stream, dial};
use crate::setup::place::{Gate, Place};
use crate::setup::stores::{Created, Scratch};
use crate::wire::resp::Value;

pub(super) struct Key<'p>(pub &'p Place);

#[async_trait(?Send)]
impl Scratch for Key<'_> {
    async fn create(&mut self, token: &Token) -> Result<Created, ClientError> {
        self.set(&self.0.gates[0], token, &self.0.name).await?;
        Ok(Created::Object)
    }

    async fn change(&mut self, gate: &Gate, token: &Token) -> Result<(), ClientError> {
        self.set(gate, token, "late").await
    }

    async fn is_unchanged(&mut self, _: &Token) -> Result<bool, ClientError> {
        let Place { gates, name, .. } = self.0;
        let value = self.command(&gates[0], None, &["GET", name]).await?;
        Ok(value.as_str() == Some(name))
    }

    async fn remove(&mut self, token: &Token) -> Result<(), ClientError> {
        let Place { gates, name, .. } = self.0;
        self.command(&gates[0], Some(token), &["DEL", name])
            .await
            .map(drop)
    }
}

impl Key<'_> {
    async fn set(&self, gate: &Gate, token: &Token, value: &str) -> Result<(), ClientError> {
        let words = ["SET", &self.0.name, value, "EX", "600"];
        self.command(gate, Some(token), &words).await.map(drop)
    }

    /// Follows one redirect of a cluster. The local port has made that the address of another local port.
    pub async fn command(
        &self,
        gate: &Gate,
        token: Option<&Token>,
        words: &[&str],
    ) -> Result<Value, ClientError> {
        let is_per_transaction = gate.per_transaction().is_some();
        let port = gate.port(token.filter(|_| !is_per_transaction))?;
        let send = async |number: u16| {
            let stream = Stream::tcp(dial(("127.0.0.1", number)).await?);
            let mut redis = Client::open(stream, &gate.url).await;
            if !matches!(&*self.0.path, "" | "0") {
                redis.ask(&["SELECT", &self.0.path]).await?;
            }
            match token.filter(|_| is_per_transaction) {
                Some(token) => in_transaction(&mut redis, token, words).await,
                None => redis.ask(words).await,
            }
        };
        match send(port.number).await {
            Err(error) if let Some(Rejection::Moved(number)) = error.rejection() => send(number).await,
            reply => reply,
        }
    }
}

/// Returns the reply to `EXEC`.
async fn in_transaction(redis: &mut Client, token: &Token, words: &[&str]) -> Result<Value, ClientError> {
    redis.ask(&["MULTI"]).await?;
    match token.list() {
        Some(list) => redis.ask(&["FENCE", BY_LOCK, "TOKENS", list]).await?,
        None => redis.ask(&["FENCE", token.shown()]).await?,
    };
    redis.ask(words).await?;
    redis.ask(&["EXEC"]).await
}
