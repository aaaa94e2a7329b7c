//! The temporary key that `fencegate verify` sets, reads and deletes through a gate, to test a Redis. The key
//! expires by itself, in case `verify` can't delete it.

use async_trait::async_trait;

use super::client::RedisSetupClient;
use crate::clients::{ClientError, StoreErrorKind};
use crate::decide::rules::BY_LOCK;
use crate::hold::HolderTokens;
use crate::net::{NetStream, dial};
use crate::setup::stores::{FirstWrite, ScratchObject};
use crate::setup::target::{TargetGate, VerifyTarget};
use crate::wire::resp::RespValue;

pub(super) struct ScratchKey<'p>(pub &'p VerifyTarget);

#[async_trait(?Send)]
impl ScratchObject for ScratchKey<'_> {
    async fn create(&mut self, token: &HolderTokens) -> Result<FirstWrite, ClientError> {
        self.set(&self.0.gates[0], token, &self.0.name).await?;
        Ok(FirstWrite::Object)
    }

    async fn change(&mut self, gate: &TargetGate, token: &HolderTokens) -> Result<(), ClientError> {
        self.set(gate, token, "late").await
    }

    async fn is_unchanged(&mut self, _: &HolderTokens) -> Result<bool, ClientError> {
        let VerifyTarget { gates, name, .. } = self.0;
        let value = self.command(&gates[0], None, &["GET", name]).await?;
        Ok(value.as_str() == Some(name))
    }

    async fn remove(&mut self, token: &HolderTokens) -> Result<(), ClientError> {
        let VerifyTarget { gates, name, .. } = self.0;
        self.command(&gates[0], Some(token), &["DEL", name])
            .await
            .map(drop)
    }
}

impl ScratchKey<'_> {
    async fn set(&self, gate: &TargetGate, token: &HolderTokens, value: &str) -> Result<(), ClientError> {
        let words = ["SET", &self.0.name, value, "EX", "600"];
        self.command(gate, Some(token), &words).await.map(drop)
    }

    /// Sends a command to the gate through a local port that adds the token, and follows one redirect of a cluster.
    /// The local port rewrites such a redirect, so that it names another local port.
    pub(crate) async fn command(
        &self,
        gate: &TargetGate,
        token: Option<&HolderTokens>,
        words: &[&str],
    ) -> Result<RespValue, ClientError> {
        let is_per_transaction = gate.per_transaction().is_some();
        let port = gate.port(token.filter(|_| !is_per_transaction))?;
        let send = async |number: u16| {
            let stream = NetStream::tcp(dial(("127.0.0.1", number)).await?);
            let mut redis = RedisSetupClient::open(stream, &gate.url).await;
            if !matches!(&*self.0.path, "" | "0") {
                redis.command(&["SELECT", &self.0.path]).await?;
            }
            match token.filter(|_| is_per_transaction) {
                Some(token) => in_transaction(&mut redis, token, words).await,
                None => redis.command(words).await,
            }
        };
        match send(port.number).await {
            Err(error) if let Some(StoreErrorKind::Moved(number)) = error.rejection() => send(number).await,
            reply => reply,
        }
    }
}

/// Runs the command in a transaction that presents the token. Returns the reply to `EXEC`.
async fn in_transaction(
    redis: &mut RedisSetupClient,
    token: &HolderTokens,
    words: &[&str],
) -> Result<RespValue, ClientError> {
    redis.command(&["MULTI"]).await?;
    match token.list() {
        Some(list) => redis.command(&["FENCE", BY_LOCK, "TOKENS", list]).await?,
        None => redis.command(&["FENCE", token.shown()]).await?,
    };
    redis.command(words).await?;
    redis.command(&["EXEC"]).await
}
