//! A barrier for `fencegate hold`: a fixed number of processes, the parties, start together and end together.
//! This file has the algorithm. Each service only stores the state, through [`BarrierClient`].
//!
//! Each party creates an entry that vanishes when its lease ends. Once there are enough entries, one party opens a
//! round and names the oldest entries as its members. All members share the token of that write, so a late party
//! of an earlier round has a lower token. The round is over when no member's entry is left. Surplus parties wait
//! for the next round.

use async_trait::async_trait;

use super::wait_reason::AcquireProgress;
use super::{Grant, LockClient, LockError, LockToken};
use crate::base::Moment;

/// One party's client of a barrier.
pub(super) struct BarrierLock<C> {
    client: C,
    /// How many parties start together.
    parties: usize,
    /// The token of the round that this party takes part in.
    round: Option<u64>,
}

/// The operations that a barrier needs from a lock service. [`LockClient::renew`] renews the lease of this party's
/// entry, and [`LockClient::release`] deletes the entry.
pub(super) trait BarrierClient: LockClient {
    /// Returns the name of this party's entry and the start of its lease. Creates the entry if there is none.
    /// While the party waits, this method or [`BarrierClient::wait_for_change`] must renew the lease.
    async fn ensure_entry(&mut self) -> Result<(String, Moment), LockError>;

    /// Forgets this party's entry, after a read has shown that it is gone.
    fn forget_entry(&mut self);

    /// Reads all entries and the open round.
    async fn read_snapshot(&mut self) -> Result<BarrierSnapshot, LockError>;

    /// Opens a round with these members, unless something has changed since `snapshot`.
    async fn open_round(&mut self, snapshot: &BarrierSnapshot, members: &[String]) -> Result<(), LockError>;

    /// Closes the round so that the next one can open, unless something has changed since `snapshot`.
    async fn close_round(&mut self, snapshot: &BarrierSnapshot) -> Result<(), LockError>;

    /// Waits until something has changed since `snapshot`, but only for a fraction of the ttl.
    async fn wait_for_change(&mut self, snapshot: &BarrierSnapshot) -> Result<(), LockError>;
}

/// The entries and the open round of a barrier at one moment.
pub(super) struct BarrierSnapshot {
    /// The service's own version number of this state.
    pub(super) revision: i64,
    pub(super) round: Option<BarrierRound>,
    /// The names of all entries, oldest first.
    pub(super) entries: Vec<String>,
}

pub(super) struct BarrierRound {
    pub(super) token: u64,
    /// The names of the members' entries.
    pub(super) members: Vec<String>,
}

impl BarrierRound {
    fn is_over(&self, snapshot: &BarrierSnapshot) -> bool {
        !self
            .members
            .iter()
            .any(|member| snapshot.entries.contains(member))
    }
}

impl<C: BarrierClient> BarrierLock<C> {
    pub(super) fn new(client: C, parties: usize) -> BarrierLock<C> {
        BarrierLock {
            client,
            parties,
            round: None,
        }
    }
}

#[async_trait(?Send)]
impl<C: BarrierClient> LockClient for BarrierLock<C> {
    async fn acquire(&mut self, _wait: bool, _: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        loop {
            let (entry, sent_at) = self.client.ensure_entry().await?;
            let snapshot = self.client.read_snapshot().await?;
            if !snapshot.entries.contains(&entry) {
                self.client.forget_entry();
                continue;
            }
            match &snapshot.round {
                Some(round) if round.members.contains(&entry) => {
                    self.round = Some(round.token);
                    return Ok(Some(Grant::of(round.token, sent_at)));
                }
                Some(round) if round.is_over(&snapshot) => self.client.close_round(&snapshot).await?,
                None if snapshot.entries.len() >= self.parties => {
                    self.client
                        .open_round(&snapshot, &snapshot.entries[..self.parties])
                        .await?;
                }
                _ => self.client.wait_for_change(&snapshot).await?,
            }
        }
    }

    async fn renew(&mut self) -> Result<Moment, LockError> {
        self.client.renew().await
    }

    async fn release(&mut self) -> Result<(), LockError> {
        self.client.release().await
    }

    async fn holder(&mut self) -> Result<Option<LockToken>, LockError> {
        let round = self.client.read_snapshot().await?.round;
        Ok(round.map(|round| LockToken::of(round.token)))
    }

    async fn released_by_all(&mut self) -> Result<(), LockError> {
        let Some(token) = self.round else {
            return Ok(());
        };
        loop {
            let snapshot = self.client.read_snapshot().await?;
            match &snapshot.round {
                Some(round) if round.token == token && !round.is_over(&snapshot) => {
                    self.client.wait_for_change(&snapshot).await?
                }
                Some(round) if round.token == token => return self.client.close_round(&snapshot).await,
                _ => return Ok(()),
            }
        }
    }
}
