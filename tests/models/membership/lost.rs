//! Statements that outlast `settle_after` at gates without `upstream.username`, as in `src/marks/ledger/etcd/all/lost.rs`.
//!
//! Time ends the doubt, so the gate leaves the resource while the statement can still take effect. From then on only
//! the session's key holds a raise. The model leaves out raises that bring no login: they go by time.

use super::mutants::Mutant;
use super::world::{Phase, State, Transaction, World};

/// What the store and the gates have of the session of one write in doubt.
#[derive(Clone, Copy, Hash, Debug, Default)]
pub struct Orphan {
    is_published: bool,
    /// Its gate doesn't try to publish it any more.
    is_dropped: bool,
    /// The gates that have read its key, as bits.
    known_by: u8,
    /// The gates at which a login has seen it alive, as bits.
    seen_by: u8,
}

impl Orphan {
    pub const NONE: Orphan = Orphan {
        is_published: false,
        is_dropped: false,
        known_by: 0,
        seen_by: 0,
    };
}

impl World {
    /// The requests whose orphaned sessions pass the test, as bits. The test also gets the request's gate.
    fn orphans(&self, state: &State, test: impl Fn(Orphan, usize) -> bool) -> u32 {
        if !self.has_no_user {
            return 0;
        }
        let flights = state.flights.iter().zip(&self.requests).enumerate();
        let open = flights.filter(|(_, (flight, request))| {
            flight.phase == Phase::InDoubt && test(flight.orphan, request.gate)
        });
        open.map(|(at, _)| 1 << at).sum()
    }

    pub fn published(&self, state: &State) -> u32 {
        self.orphans(state, |orphan, _| orphan.is_published)
    }

    /// The orphaned sessions that the gate's next transaction publishes.
    pub fn unpublished(&self, state: &State, gate: usize) -> u32 {
        self.orphans(state, |orphan, of| {
            of == gate && !orphan.is_published && !orphan.is_dropped
        })
    }

    pub fn known(&self, state: &State, gate: usize) -> u32 {
        self.orphans(state, |orphan, of| of == gate || orphan.known_by & 1 << gate != 0)
    }

    /// The orphaned sessions that keep this gate from writing a mark.
    pub fn holding(&self, state: &State, gate: usize) -> u32 {
        if self.breaks(Mutant::OnlyAProbeResultHolds) {
            return self.orphans(state, |orphan, _| orphan.seen_by & 1 << gate != 0);
        }
        self.known(state, gate)
    }

    /// Whether one of these orphaned sessions may write the resource.
    pub fn reach(&self, orphans: u32, resource: usize) -> bool {
        let mut requests = self.requests.iter().enumerate();
        orphans != 0
            && requests.any(|(at, request)| orphans & 1 << at != 0 && request.claims[resource].is_some())
    }

    /// Writes the transaction's keys. False if the store had one that its plans don't rest on.
    pub fn publish(&self, state: &mut State, transaction: &Transaction) -> bool {
        let knows_all = self.published(state) & !transaction.known == 0;
        change(state, transaction.lost, |orphan| orphan.is_published = true);
        knows_all || self.breaks(Mutant::NoTestOfLostSessions)
    }

    pub fn fail_to_publish(&self, state: &mut State, transaction: &Transaction) {
        change(state, transaction.lost, |orphan| {
            orphan.is_dropped = self.breaks(Mutant::PublishesOnce)
        });
    }

    /// The gate reads the keys, with a transaction or by its watch.
    pub fn hear_of_lost(&self, state: &mut State, gate: usize) {
        let news = self.published(state) & !self.known(state, gate);
        change(state, news, |orphan| orphan.known_by |= 1 << gate);
    }

    /// A holder probes for the sessions that its gate knows of.
    pub fn log_in(&self, state: &mut State, gate: usize) {
        if self.breaks(Mutant::OnlyAProbeResultHolds) {
            change(state, self.known(state, gate), |orphan| {
                orphan.seen_by |= 1 << gate
            });
        }
    }

    /// Whether a retired gate whose doubts are over may record a clean stop.
    pub fn may_report_settled(&self, state: &State, gate: usize) -> bool {
        let has_orphan =
            self.orphans(state, |_, of| of == gate) != 0 && !self.breaks(Mutant::ReportsSettledWithAnOrphan);
        let own = &state.gates[gate];
        self.has_no_user && own.retired_for == Some(super::retiring::WAIT) && !own.has_proof && !has_orphan
    }
}

fn change(state: &mut State, orphans: u32, change: impl Fn(&mut Orphan)) {
    for (at, flight) in state.flights.iter_mut().enumerate() {
        if orphans & 1 << at != 0 && flight.phase == Phase::InDoubt {
            change(&mut flight.orphan);
        }
    }
}
