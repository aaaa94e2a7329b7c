//! The data of a small world: its requests, the number of faults, and its state. `steps.rs` changes the
//! state.

use fencegate::internals::base::{Moment, Token};
use fencegate::internals::decide::fence::{Claim, FastPath, FenceCore, PersistRequest};
use smallvec::SmallVec;

use super::mutants::Mutant;

/// One tick of the model's clock. It equals the time after which the fence tries a failed ledger write again.
pub const TICK: u64 = 500_000_000;

/// A request of a client. It is sent once, at any time, before or after a crash.
#[derive(Clone, Debug)]
pub struct Request {
    /// Its claim for each fence. `None` if the request doesn't name that fence.
    pub claims: [Option<Claim>; 2],
    /// Whether it is a read. Reads are compared, and wait for a drain, but are never flights.
    pub read: bool,
    /// The largest step by which it may raise a fence.
    pub max_step: Option<u64>,
}

/// The start and the limits of a run of the model.
#[derive(Clone, Debug)]
pub struct World {
    /// The number of resources: 1 or 2.
    pub fences: usize,
    pub requests: Vec<Request>,
    /// `settle_after` in ticks: for the first run, for the second, and for all later runs.
    pub settle_ticks: [u64; 3],
    /// How many times the gate may crash.
    pub crashes: u8,
    /// How many times the gate may stop cleanly.
    pub stops: u8,
    /// How many ledger writes may have an unknown result.
    pub store_failures: u8,
    /// How many times the socket may refuse the last byte, because it is full.
    pub short_writes: u8,
    /// The resets by an operator, in this order: the fence's index and its new mark.
    pub resets: Vec<(usize, Token)>,
    /// Whether a request may be turned away because too many requests wait.
    pub overload: bool,
    /// Whether a waiting request may reach its `drain_timeout`.
    pub give_up: bool,
    /// The fault of the shell, if it has one.
    pub mutant: Option<Mutant>,
}

impl World {
    /// A world without faults, except that responses may get lost.
    pub fn without_faults(fences: usize, requests: Vec<Request>) -> World {
        World {
            fences,
            requests,
            settle_ticks: [2, 2, 2],
            crashes: 0,
            stops: 0,
            store_failures: 0,
            short_writes: 0,
            resets: Vec::new(),
            overload: false,
            give_up: false,
            mutant: None,
        }
    }

    /// Whether the shell has this fault.
    pub fn breaks(&self, rule: Mutant) -> bool {
        self.mutant == Some(rule)
    }

    /// The `settle_after` of a run, in the clock's units.
    pub fn settle_after(&self, run: u8) -> u64 {
        self.settle_ticks[usize::from(run).min(2)] * TICK
    }

    /// The first state.
    pub fn start(&self) -> State {
        State {
            now: Moment(0),
            run: 0,
            hold: Moment(0),
            stored_settle_after: self.settle_after(0),
            fences: (0..self.fences)
                .map(|_| Fence::restored(Rank::default()))
                .collect(),
            flights: self.requests.iter().map(|_| Flight::default()).collect(),
            faults_left: FaultsLeft {
                crashes: self.crashes,
                stops: self.stops,
                store_failures: self.store_failures,
                short_writes: self.short_writes,
                resets: 0,
            },
            broken: 0,
        }
    }
}

/// A write with a token on the first fence.
pub fn write(token: u128) -> Request {
    on_first(Claim::Token(Token(token)), false)
}

/// A read with a token on the first fence.
pub fn read(token: u128) -> Request {
    on_first(Claim::Token(Token(token)), true)
}

/// A write without a token on the first fence.
pub fn tokenless(until_fenced: bool) -> Request {
    on_first(Claim::Without { until_fenced }, false)
}

/// A write for both fences.
pub fn write_both(first: u128, second: u128) -> Request {
    Request {
        claims: [first, second].map(|t| Some(Claim::Token(Token(t)))),
        read: false,
        max_step: None,
    }
}

/// A write for the second fence only.
pub fn write_second(token: u128) -> Request {
    Request {
        claims: [None, Some(Claim::Token(Token(token)))],
        read: false,
        max_step: None,
    }
}

/// The same request with a `max_step`.
pub fn with_max_step(request: Request, max_step: u64) -> Request {
    Request {
        max_step: Some(max_step),
        ..request
    }
}

fn on_first(claim: Claim, read: bool) -> Request {
    Request {
        claims: [Some(claim), None],
        read,
        max_step: None,
    }
}

/// The age of a request on one resource. More resets mean newer, and then higher tokens mean newer. For
/// writes without a token, see [`Sent::ranks`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Rank {
    /// The number of durable resets.
    pub resets: u8,
    pub token: Option<Token>,
}

/// The whole state: the gate, the ledger, the clients and the writes on their way to the backend.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    /// The clock of this process. It starts at 0 after each restart.
    pub now: Moment,
    /// The number of restarts so far.
    pub run: u8,
    /// The end of the wait after a crash.
    pub hold: Moment,
    /// The `settle_after` that is stored with the marker in the ledger.
    pub stored_settle_after: u64,
    pub fences: SmallVec<Fence, 2>,
    /// One for each of [`World::requests`], in the same order.
    pub flights: SmallVec<Flight, 4>,
    pub faults_left: FaultsLeft,
    /// One bit for each rule that a step has broken: see `checks.rs`.
    pub broken: u16,
}

/// The number of faults that may still happen.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct FaultsLeft {
    pub crashes: u8,
    pub stops: u8,
    pub store_failures: u8,
    pub short_writes: u8,
    /// The number of resets that have begun already.
    pub resets: usize,
}

/// One resource: the fast path and the core of the gate, the state that the shell has for them, and the true
/// state. The gate can't see the true state; the checks use it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Fence {
    pub fast_path: FastPath,
    pub core: FenceCore,
    /// The times at which the shell calls the fence again.
    pub timers: SmallVec<Moment, 2>,
    /// The change that the ledger is writing.
    pub persisting: Option<PersistRequest>,
    /// Truth: the mark in the ledger, which a restart finds.
    pub ledger: Rank,
    /// Truth: the newest request that was forwarded.
    pub newest_forwarded: Rank,
    /// Truth: the highest token of this run that was not refused.
    pub seen: Option<Token>,
    /// Truth: a reset to this mark is under way. Requests that arrive during the reset are judged when it is
    /// durable.
    pub resetting: Option<Token>,
}

impl Fence {
    /// A fence directly after a start of the gate.
    pub fn restored(ledger: Rank) -> Fence {
        let fast_path = FastPath::new(ledger.token);
        Fence {
            core: FenceCore::at_rest(&fast_path),
            fast_path,
            timers: SmallVec::new(),
            persisting: None,
            ledger,
            newest_forwarded: Rank::default(),
            seen: ledger.token,
            resetting: None,
        }
    }
}

/// The state of one request in the gate.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Flight {
    pub phase: Phase,
    /// The fences whose fast paths count it. One bit for each fence.
    pub counted: u8,
    /// Truth: the whole request was sent, and has no response yet.
    pub sent: Option<Sent>,
}

/// The progress of a request, as the shell sees it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Phase {
    /// The client hasn't sent it yet.
    #[default]
    New,
    /// It waits for a change of its fences.
    Waiting {
        woken: bool,
    },
    /// It is being sent, except for the last piece, which the gate holds back.
    Admitted,
    /// It has passed its commit point, and waits for the response.
    Committed,
    Ended(End),
}

/// The end of a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum End {
    /// It was sent to the backend.
    Forwarded,
    /// It was refused or cut, because it is too old.
    Refused,
    /// It got a 503, or the gate crashed.
    Unavailable,
}

/// A request that the gate has sent completely.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Sent {
    /// Its age on each of its fences. A write without a token is as old as the durable mark at its commit if
    /// its rule passes such writes even when there is a mark. Otherwise it is older than every token.
    pub ranks: [Option<Rank>; 2],
    /// Whether it may still take effect.
    pub pending: bool,
    /// Set when its connection was lost. From this moment on, it never takes effect (A4).
    pub deadline: Option<Moment>,
}
