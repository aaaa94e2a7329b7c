//! The read-only client with which a gate watches who holds the locks in Consul. It follows all keys below a prefix with
//! one blocking query, which is Consul's form of long polling.

use std::collections::HashSet;

use tokio::time::sleep;

use super::super::hedging::REQUEST_TIMEOUT;
use super::super::observer::{LockChanges, LockObserver, LockState, QUIET_MAX};
use super::super::{BoxFuture, LockError};
use super::agents::{ConsulAgents, ConsulResponse};
use super::entry::{ConsulKey, index_of, path_of};
use crate::base::{Token, TokenFormat};

pub(super) struct ConsulObserver {
    agents: ConsulAgents,
    /// Consul's index in the last list of keys. It is 0 before the first list.
    index: u64,
    /// The locks that were held in the last list.
    held: HashSet<String>,
}

impl LockObserver for ConsulObserver {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> BoxFuture<'a, Vec<LockState>> {
        Box::pin(async move {
            let Some(lock) = locks.first() else {
                self.agents.call("GET", "/v1/status/leader", "").await?;
                return Ok(Vec::new());
            };
            Ok(vec![self.state_of(lock).await?])
        })
    }

    /// An upper bound for each lock's tokens at the gate: its last token plus one, because each key counts its holders.
    fn ceilings<'a>(&'a mut self, locks: &'a [String]) -> Option<BoxFuture<'a, Vec<Option<Token>>>> {
        let next = |state| match state {
            LockState::Held(last) | LockState::Free(Some(last)) => {
                Some(Token(last.as_token(TokenFormat::Pair)?.0.saturating_add(1)))
            }
            LockState::Free(None) | LockState::Unclear => None,
        };
        Some(Box::pin(async move {
            Ok(self.read(locks).await?.into_iter().map(next).collect())
        }))
    }

    fn batch_max(&self) -> usize {
        1
    }

    fn changes<'a>(
        &'a mut self,
        prefix: &'a str,
        _matters: &'a dyn Fn(&str) -> bool,
    ) -> BoxFuture<'a, LockChanges> {
        Box::pin(async move {
            // Each response lists all keys, so a prefix that changes often must not be polled without a pause.
            sleep(REQUEST_TIMEOUT / 20).await;
            // After an error the index starts at 0 again, because Consul may have been restored from a backup.
            let known = std::mem::take(&mut self.index);
            let response = self.list_after(prefix, known).await?;
            let entries = ConsulKey::all(&response)?.into_iter();
            let mut states: Vec<_> = entries.map(|entry| (entry.key.clone(), entry.state())).collect();
            // A key that has left the list is read again separately. It may still exist, because the list also omits
            // keys that the gate may not read. For such a key, the separate read fails.
            let listed: HashSet<String> = states.iter().map(|(lock, _)| lock.clone()).collect();
            for lock in self.held.difference(&listed) {
                states.push((lock.clone(), self.state_of(lock).await?));
            }
            let held = states
                .iter()
                .filter(|(_, state)| matches!(state, LockState::Held(_)));
            self.held = held.map(|(lock, _)| lock.clone()).collect();
            self.index = index_of(&response).filter(|index| *index >= known).unwrap_or(0);
            Ok(LockChanges::Some(states))
        })
    }
}

impl ConsulObserver {
    pub(super) fn new(agents: ConsulAgents) -> ConsulObserver {
        ConsulObserver {
            agents,
            index: 0,
            held: HashSet::new(),
        }
    }

    async fn state_of(&self, lock: &str) -> Result<LockState, LockError> {
        let response = self
            .agents
            .call("GET", &(path_of(lock) + "?consistent"), "")
            .await?;
        Ok(ConsulKey::one(&response)?.state())
    }

    /// Waits for a list that is newer than `index`. If that fails, it reads the present list from any agent.
    async fn list_after(&self, prefix: &str, index: u64) -> Result<ConsulResponse, LockError> {
        let path = path_of(prefix) + "?recurse&consistent";
        if index > 0
            && let Ok(response) = self.agents.blocking_query(&path, index, 5 * QUIET_MAX).await
        {
            return Ok(response);
        }
        self.agents.call("GET", &path, "").await
    }
}
