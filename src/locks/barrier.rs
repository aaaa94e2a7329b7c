//! A barrier: a number of parties start together, and end together. The services differ only in how they
//! store it ([`BarrierClient`]).
//!
//! Each party has a place that vanishes with it. Once enough places are there, one of the parties opens a
//! round and names the oldest places as its members. All members share the number of that step, so a late
//! party of an earlier round has a lower one. The round is over when no member's place is left. Surplus
//! parties wait for the next round.

use super::obstacle::Progress;
use super::{LockClient, Number, Taken, Trouble};
use crate::base::Moment;

/// A barrier, as one party sees it.
pub(super) struct Barrier<C> {
    client: C,
    /// How many parties start together.
    parties: usize,
    /// The number of the round that this party takes part in.
    round: Option<u64>,
}

/// A lock service, as a barrier needs it. [`LockClient::keep`] renews the lease of this party's place, and
/// [`LockClient::release`] gives the place back.
pub(super) trait BarrierClient: LockClient {
    /// This party's place, made anew if there is none, and the moment from which on its lease lasts. This
    /// function or [`BarrierClient::wait`] renews the lease of a party that waits.
    async fn place(&mut self) -> Result<(String, Moment), Trouble>;

    /// Forgets a place that is gone.
    fn forget_place(&mut self);

    /// Reads the places and the round.
    async fn look(&mut self) -> Result<Seen, Trouble>;

    /// Opens a round with these members, unless something has changed since `seen`.
    async fn open(&mut self, seen: &Seen, members: &[String]) -> Result<(), Trouble>;

    /// Makes room for the next round, unless something has changed since `seen`.
    async fn close(&mut self, seen: &Seen) -> Result<(), Trouble>;

    /// Waits until something has changed since `seen`, or for a part of the lease.
    async fn wait(&mut self, seen: &Seen) -> Result<(), Trouble>;
}

/// The places and the round at one moment.
pub(super) struct Seen {
    /// The service's own number of that moment.
    pub(super) revision: i64,
    pub(super) round: Option<Round>,
    /// All places, the oldest first.
    pub(super) places: Vec<String>,
}

pub(super) struct Round {
    pub(super) number: u64,
    /// The members' places.
    pub(super) members: Vec<String>,
}

impl Round {
    fn is_over(&self, seen: &Seen) -> bool {
        !self.members.iter().any(|member| seen.places.contains(member))
    }
}

impl<C: BarrierClient> Barrier<C> {
    pub(super) fn new(client: C, parties: usize) -> Barrier<C> {
        Barrier {
            client,
            parties,
            round: None,
        }
    }
}

impl<C: BarrierClient> LockClient for Barrier<C> {
    async fn take(&mut self, _wait: bool, _: &Progress) -> Result<Option<Taken>, Trouble> {
        loop {
            let (place, asked_at) = self.client.place().await?;
            let seen = self.client.look().await?;
            if !seen.places.contains(&place) {
                self.client.forget_place();
                continue;
            }
            match &seen.round {
                Some(round) if round.members.contains(&place) => {
                    self.round = Some(round.number);
                    return Ok(Some(Taken::of(round.number, asked_at)));
                }
                Some(round) if round.is_over(&seen) => self.client.close(&seen).await?,
                None if seen.places.len() >= self.parties => {
                    self.client.open(&seen, &seen.places[..self.parties]).await?;
                }
                _ => self.client.wait(&seen).await?,
            }
        }
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        self.client.keep().await
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        self.client.release().await
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        let round = self.client.look().await?.round;
        Ok(round.map(|round| Number::of(round.number)))
    }

    async fn released_by_all(&mut self) -> Result<(), Trouble> {
        let Some(number) = self.round else {
            return Ok(());
        };
        loop {
            let seen = self.client.look().await?;
            match &seen.round {
                Some(round) if round.number == number && !round.is_over(&seen) => {
                    self.client.wait(&seen).await?
                }
                Some(round) if round.number == number => return self.client.close(&seen).await,
                _ => return Ok(()),
            }
        }
    }
}
