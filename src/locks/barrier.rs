//! A barrier: a number of parties start together, and end together. The services differ only in how they
//! store it ([`BarrierClient`]).
//!
//! Each party has a place that vanishes with it. Once enough places are there, one of the parties opens a
//! round and names the oldest places as its members. All members share the number of that step, so a late
//! party of an earlier round has a lower one. The round is over when no member's place is left. Surplus
//! parties wait for the next round.

use super::wait_reason::AcquireProgress;
use super::{Grant, LockClient, LockError, LockToken};
use crate::base::Moment;

/// A barrier, as one party sees it.
pub(super) struct BarrierLock<C> {
    client: C,
    /// How many parties start together.
    parties: usize,
    /// The number of the round that this party takes part in.
    round: Option<u64>,
}

/// A lock service, as a barrier needs it. [`LockClient::renew`] renews the lease of this party's place, and
/// [`LockClient::release`] gives the place back.
pub(super) trait BarrierClient: LockClient {
    /// This party's place, made anew if there is none, and the moment from which on its lease lasts. This
    /// function or [`BarrierClient::wait_for_change`] renews the lease of a party that waits.
    async fn ensure_entry(&mut self) -> Result<(String, Moment), LockError>;

    /// Forgets a place that is gone.
    fn forget_entry(&mut self);

    /// Reads the places and the round.
    async fn read_snapshot(&mut self) -> Result<BarrierSnapshot, LockError>;

    /// Opens a round with these members, unless something has changed since `snapshot`.
    async fn open_round(&mut self, snapshot: &BarrierSnapshot, members: &[String]) -> Result<(), LockError>;

    /// Makes room for the next round, unless something has changed since `snapshot`.
    async fn close_round(&mut self, snapshot: &BarrierSnapshot) -> Result<(), LockError>;

    /// Waits until something has changed since `snapshot`, or for a part of the lease.
    async fn wait_for_change(&mut self, snapshot: &BarrierSnapshot) -> Result<(), LockError>;
}

/// The places and the round at one moment.
pub(super) struct BarrierSnapshot {
    /// The service's own number of that moment.
    pub(super) revision: i64,
    pub(super) round: Option<BarrierRound>,
    /// All places, the oldest first.
    pub(super) entries: Vec<String>,
}

pub(super) struct BarrierRound {
    pub(super) token: u64,
    /// The members' places.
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

impl<C: BarrierClient> LockClient for BarrierLock<C> {
    async fn acquire(&mut self, _wait: bool, _: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        loop {
            let (entry, asked_at) = self.client.ensure_entry().await?;
            let snapshot = self.client.read_snapshot().await?;
            if !snapshot.entries.contains(&entry) {
                self.client.forget_entry();
                continue;
            }
            match &snapshot.round {
                Some(round) if round.members.contains(&entry) => {
                    self.round = Some(round.token);
                    return Ok(Some(Grant::of(round.token, asked_at)));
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
