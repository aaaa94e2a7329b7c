//! The data of a small world of several instances and their store: its requests, the number of faults, and
//! its state. `steps.rs` changes the state.

use std::time::Duration;

use fencegate::internals::base::{Moment, Token};
use fencegate::internals::decide::fence::{FastPath, FenceCore, PersistRequest};
use fencegate::internals::decide::owner::{LeaseValidity, OwnerOverlap, Revision, RunMarker, StoredMark};
use smallvec::SmallVec;

use super::mutants::Mutant;

/// One tick of real time. The clocks of the store and of the backend count it exactly.
pub const TICK: Duration = Duration::from_secs(5);

/// A request of a client for the only resource. It is sent once, to any instance that serves.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub token: Token,
    /// Whether it is a read. Reads are compared, and wait for a drain, but are never flights.
    pub read: bool,
}

/// The start and the limits of a run of the model.
#[derive(Clone, Debug)]
pub struct World {
    pub requests: Vec<Request>,
    /// The number of instances: 2 or 3. At the start, the first one is the owner.
    pub instances: usize,
    /// The duration of a lease in ticks.
    pub ttl: u8,
    /// The `settle_after` of each instance in ticks.
    pub settle: [u8; 3],
    /// The speed of each instance's clock. 1000 is the speed of the store's clock.
    pub rates: [u64; 3],
    pub faults: Faults,
    /// Faults and delays happen only before this tick. After it, time passes only when no other action is
    /// left. So everything that can end at all ends before [`World::end`].
    pub faults_until: u8,
    /// Whether all orders of actions are explored even after the last fault. Otherwise it is only one order.
    pub every_order: bool,
    /// The last tick.
    pub end: u8,
    /// The new marks of the resets by an operator, in this order.
    pub resets: Vec<Token>,
    /// Whether a standby tries to take over even while it sees an owner.
    pub ignores_owner: bool,
    /// The fault of the shell, if it has one.
    pub mutant: Option<Mutant>,
}

/// The number of faults that may still happen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Faults {
    /// An instance is paused, and continues later.
    pub pauses: u8,
    /// An instance crashes, and starts again.
    pub crashes: u8,
    /// An instance shuts down gracefully, and starts again.
    pub shutdowns: u8,
    /// The response to a transaction doesn't come in time. The transaction may have executed already, or
    /// execute later.
    pub timeouts: u8,
    /// The response to a renewal is late.
    pub late_renewals: u8,
    /// The leader of the store changes, and every lease starts again.
    pub lease_extensions: u8,
    /// The store ends the owner's lease before its time.
    pub early_lease_ends: u8,
    /// A connection to the backend breaks after the commit point.
    pub lost_connections: u8,
    /// The number of resets that have begun already.
    pub resets_begun: u8,
}

impl Faults {
    /// Whether these faults can end a term.
    pub fn ends_terms(&self) -> bool {
        self.pauses + self.crashes + self.shutdowns + self.early_lease_ends > 0
    }
}

impl World {
    /// A world without faults.
    pub fn without_faults(requests: Vec<Request>) -> World {
        World {
            requests,
            instances: 2,
            ttl: 2,
            settle: [1, 1, 1],
            rates: [1000; 3],
            faults: Faults::default(),
            faults_until: 4,
            every_order: false,
            end: 16,
            resets: Vec::new(),
            ignores_owner: false,
            mutant: None,
        }
    }

    pub fn breaks(&self, rule: Mutant) -> bool {
        self.mutant == Some(rule)
    }

    pub fn ttl(&self) -> Duration {
        TICK * u32::from(self.ttl)
    }

    /// Whether the owners distrust the end of a lease. In worlds whose leases never end early, they don't:
    /// the longer wait would hide other faults, and the other rules must hold without it.
    pub fn has_overlaps(&self) -> bool {
        self.faults.early_lease_ends > 0
    }

    /// The lease that an owner records for itself.
    pub fn lease_to_record(&self) -> Duration {
        self.ttl() * u32::from(self.has_overlaps())
    }

    pub fn settle_after(&self, instance: usize) -> Duration {
        TICK * u32::from(self.settle[instance])
    }

    /// The time on an instance's clock. The clock continues while the instance is paused.
    pub fn clock(&self, state: &State, instance: usize) -> Moment {
        let missed = if self.breaks(Mutant::ClockStopsWithTheProcess) {
            state.instances[instance].ticks_paused
        } else {
            0
        };
        let tick = u64::try_from(TICK.as_nanos()).expect("a tick is short");
        Moment(u64::from(state.now - missed) * tick / 1000 * self.rates[instance])
    }

    /// The first state: the first instance is the owner, and the mark is 1.
    pub fn start(&self) -> State {
        let mark = Rank {
            resets: 0,
            token: Token(1),
        };
        let term = Revision(1);
        let settle_after = self.settle_after(0);
        let mut instances: SmallVec<Instance, 3> = (0..self.instances).map(|_| Instance::standby()).collect();
        let validity = LeaseValidity::granted(Moment(0), self.ttl());
        instances[0].role = Role::Owner(Box::new(Term::new(
            term,
            validity,
            Moment(0),
            mark.token,
            Revision(1),
        )));
        State {
            now: 0,
            store: Store {
                owner: Some(OwnerKey {
                    instance: 0,
                    term,
                    lease_end: self.ttl,
                }),
                ended_early: SmallVec::new(),
                terms: 1,
                marker: RunMarker {
                    clean: false,
                    settle_after,
                },
                recorded_lease: self.lease_to_record(),
                marker_revision: Revision(1),
                mark,
                mark_revision: Revision(1),
            },
            instances,
            network: SmallVec::new(),
            flights: self.requests.iter().map(|_| Flight::default()).collect(),
            newest_forwarded: mark,
            faults_left: self.faults,
            broken: 0,
        }
    }
}

pub fn write(token: u128) -> Request {
    Request {
        token: Token(token),
        read: false,
    }
}

pub fn read(token: u128) -> Request {
    Request {
        read: true,
        ..write(token)
    }
}

/// The age of a request. More resets mean newer, and then higher tokens mean newer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Rank {
    pub resets: u8,
    pub token: Token,
}

/// The whole state.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    /// Real time, in ticks.
    pub now: u8,
    pub store: Store,
    pub instances: SmallVec<Instance, 3>,
    /// Transactions that were sent, and whose responses haven't arrived.
    pub network: SmallVec<Transaction, 3>,
    /// One for each of [`World::requests`], in the same order.
    pub flights: SmallVec<Flight, 4>,
    /// Truth: the newest request that was forwarded.
    pub newest_forwarded: Rank,
    pub faults_left: Faults,
    /// One bit for each rule that a step has broken: see `checks.rs`.
    pub broken: u16,
}

/// The store: a linearizable register.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Store {
    pub owner: Option<OwnerKey>,
    /// Truth: owners' keys whose leases have ended early, until the time at which they should have ended.
    pub ended_early: SmallVec<OwnerKey, 2>,
    pub terms: u8,
    pub marker: RunMarker,
    /// The lease that stands in the marker.
    pub recorded_lease: Duration,
    pub marker_revision: Revision,
    pub mark: Rank,
    pub mark_revision: Revision,
}

impl Store {
    pub fn term(&self) -> Option<Revision> {
        self.owner.map(|owner| owner.term)
    }

    pub fn held(&self) -> StoredMark {
        StoredMark {
            token: self.mark.token,
            revision: self.mark_revision,
        }
    }
}

/// The owner's key. `lease_end` is on the store's clock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct OwnerKey {
    pub instance: usize,
    pub term: Revision,
    pub lease_end: u8,
}

/// A transaction on its way to the store, or its response on the way back.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Transaction {
    pub instance: usize,
    pub operation: Operation,
    /// The result at the store. The instance doesn't know it yet.
    pub outcome: Option<Outcome>,
    /// The instance doesn't wait for the response any more. The transaction may still execute.
    pub given_up: bool,
}

/// The content of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Operation {
    TakeOver {
        lease_end: u8,
        found: Revision,
        marker: RunMarker,
        recorded_lease: Duration,
    },
    Raise {
        term: Revision,
        persist: PersistRequest,
        known: Revision,
    },
    /// Deletes the owner's key. It also writes a clean marker if no write can take effect any more. If the key
    /// has gone already, it takes effect unless another instance has taken over.
    End {
        term: Revision,
        marker: Option<RunMarker>,
        recorded_lease: Duration,
    },
}

/// The result of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Outcome {
    /// Its comparisons were true. This is the revision at which it was written.
    Written(Revision),
    /// Its comparisons were false. These are the owner's key and the mark at that moment.
    Refused(Option<Revision>, StoredMark),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Instance {
    pub paused: bool,
    /// For [`Mutant::ClockStopsWithTheProcess`]: the number of ticks that its clock has missed.
    pub ticks_paused: u8,
    pub role: Role,
}

impl Instance {
    pub fn standby() -> Instance {
        Instance {
            paused: false,
            ticks_paused: 0,
            role: Role::Standby,
        }
    }

    pub fn term(&self) -> Option<&Term> {
        match &self.role {
            Role::Owner(term) => Some(term),
            Role::Standby | Role::Candidate(_) => None,
        }
    }
}

/// The role of an instance, as it sees itself.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Role {
    Standby,
    /// It has sent its transaction to take over.
    Candidate(Candidate),
    Owner(Box<Term>),
}

/// The data that a candidate needs when the response arrives.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Candidate {
    pub sent_at: Moment,
    /// The marker that it has found in the store.
    pub marker: RunMarker,
    /// The length of the overlap with earlier owners.
    pub overlap: Duration,
    pub mark: Option<(Rank, Revision)>,
}

/// One term as its instance sees it, with the only fence.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Term {
    pub since: Revision,
    pub validity: LeaseValidity,
    /// The time at which the last renewal was sent, if its response hasn't arrived yet.
    pub renewal: Option<Moment>,
    /// The end of the wait after a crash (S10).
    pub hold: Moment,
    pub overlap: OwnerOverlap,
    /// Whether a graceful shutdown has begun.
    pub shutting_down: bool,
    pub fast_path: FastPath,
    pub core: FenceCore,
    /// The times at which the shell calls the fence again.
    pub timers: SmallVec<Moment, 2>,
    /// The last known revision of the mark.
    pub known: Revision,
    /// The change that the ledger is writing.
    pub persisting: Option<PersistRequest>,
}

impl Term {
    pub fn new(since: Revision, validity: LeaseValidity, hold: Moment, mark: Token, known: Revision) -> Term {
        let fast_path = FastPath::new(Some(mark));
        Term {
            since,
            validity,
            renewal: None,
            hold,
            overlap: OwnerOverlap::default(),
            shutting_down: false,
            core: FenceCore::at_rest(&fast_path),
            fast_path,
            timers: SmallVec::new(),
            known,
            persisting: None,
        }
    }

    /// Whether no write is in flight or in doubt, and the wait after a crash is over (S10).
    pub fn is_settled(&self, now: Moment) -> bool {
        self.fast_path.committed() == 0 && self.core.in_doubt(now) == 0 && now >= self.hold
    }
}

/// The state of one request.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Flight {
    pub phase: Phase,
    /// Truth: the request was sent completely, and may still take effect.
    pub sent: Option<Sent>,
}

/// The progress of a request. The number is the index of its instance.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Phase {
    /// The client hasn't found an owner yet.
    #[default]
    New,
    Waiting(usize),
    /// It is being sent, except for the last piece, which the gate holds back. Without this piece, the
    /// backend drops the request (A3).
    Admitted(usize),
    /// For [`Mutant::PausedAfterTheCheck`]: the check at the commit point was successful, but the last byte
    /// isn't sent yet.
    PastCommitPoint(usize),
    Committed(usize),
    Ended(End),
}

impl Phase {
    /// The instance that works on the request.
    pub fn at(self) -> Option<usize> {
        match self {
            Phase::Waiting(at) | Phase::Admitted(at) | Phase::PastCommitPoint(at) | Phase::Committed(at) => {
                Some(at)
            }
            Phase::New | Phase::Ended(_) => None,
        }
    }
}

/// The end of a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum End {
    /// This instance has sent it to the backend.
    Forwarded(usize),
    /// It was refused or cut, because it is too old.
    Refused,
    /// It got a 503, or its connection was closed.
    Unavailable,
}

/// A request that a gate has sent completely.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Sent {
    pub rank: Rank,
    /// Set when its connection was lost. From this tick on, it never takes effect (A4).
    pub deadline: Option<u8>,
}
