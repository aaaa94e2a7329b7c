//! What is fixed in a model (the [`World`]), and what changes (the [`State`]).
//!
//! A tick lasts as long as `settle_after` and as `owner_ttl`, and each timer counts its own ticks. A delay is much shorter.
//! A gate is paused whenever other steps, also ticks, come before its next one.

use std::hash::{Hash, Hasher};

use crate::decide::fence::{Claim, FastPath};
use crate::decide::membership::{
    GateId, MarkLevel, Membership, PendingChange, PlannedOp, RequestedChange, ResourceView,
};
use crate::decide::resource::{ArrivingRequest, JoinRequest, ProposalOutcome, ResourceMachine};
use fencegate::internals::base::{Moment, Token, TokenFormat};
use fencegate::internals::decide::owner::Revision;

use super::lost::Orphan;
use super::mutants::Mutant;

/// The gates, the clients, and what may go wrong.
#[derive(Clone, Debug, Default)]
pub struct World {
    pub gates: usize,
    /// The only gate has a ledger of its own; see `alone.rs`.
    pub is_alone: bool,
    /// The first mark of each resource.
    pub marks: Vec<Option<u128>>,
    /// The first floor. All resources have the same one.
    pub floor: Option<u128>,
    /// The gates that have joined at the start, each with the resource.
    pub users: Vec<(usize, usize)>,
    pub requests: Vec<Request>,
    pub resets: Vec<Reset>,
    pub faults: Faults,
    /// No time bounds a write, so only proof settles it.
    pub needs_proof: bool,
    /// With `needs_proof`: the gates can't probe for sessions by themselves, so time ends their doubts.
    pub has_no_user: bool,
    /// A run that has written no usage records may write until the first tick.
    pub is_held: bool,
    /// Other steps come between a transaction and its response.
    pub has_slow_responses: bool,
    /// Other commands of the keeper overtake an announcement.
    pub has_slow_announcements: bool,
    /// Gates leave and tidy up at any time, and not only while nothing waits.
    pub has_early_cleanup: bool,
    /// The first marks are from the other mode, so the store can't compare a token with them.
    pub has_old_marks: bool,
    /// A membership that waits reads the store again only when its pending change has gone.
    pub never_polls: bool,
    /// A fence at rest keeps its machine, as it does while a session is open there, or after a refusal.
    pub keeps_idle_machines: bool,
    /// The tokens at this gate are pairs, which can't be compared with the marks.
    pub gate_with_pairs: Option<usize>,
    pub mutant: Option<Mutant>,
}

impl World {
    pub fn breaks(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// The requests of this gate that need this resource.
    pub fn requests_at(&self, gate: usize, resource: usize) -> impl Iterator<Item = usize> {
        (0..self.requests.len()).filter(move |at| {
            self.requests[*at].gate == gate && self.requests[*at].claims[resource].is_some()
        })
    }
}

/// One request of a client.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub gate: usize,
    /// By resource.
    pub claims: [Option<Claim>; 2],
    pub is_write: bool,
    /// A lock service has to confirm its token before a raise. Until then, its join has no proposed token.
    pub needs_confirmation: bool,
    pub max_step: Option<u64>,
    /// Too many requests wait already.
    pub finds_no_room: bool,
}

impl Request {
    pub fn claimed(&self) -> impl Iterator<Item = (usize, Claim)> + use<> {
        let claims = self.claims.into_iter().enumerate();
        claims.filter_map(|(resource, claim)| Some((resource, claim?)))
    }
}

/// One order of an operator.
#[derive(Clone, Copy, Debug)]
pub struct Reset {
    pub gate: usize,
    pub resource: usize,
    pub token: u128,
}

/// How often each thing may happen. Crashes and wrong retirements must leave one gate.
#[derive(Clone, Copy, Hash, Debug, Default)]
pub struct Faults {
    pub crashes: u8,
    pub wrong_retirements: u8,
    /// The backend's response to a write is lost.
    pub lost_responses: u8,
    /// A transaction gets no response. It lands at once, late or never.
    pub store_failures: u8,
    /// A gate hears of a pending change that has gone.
    pub old_news: u8,
    /// A request stops waiting.
    pub give_ups: u8,
    pub forgettings: u8,
    /// A gate shuts out a holder that is gone.
    pub lifts: u8,
    /// The lifetime of a cached mark goes by.
    pub delays: u8,
}

#[derive(Clone, Hash, Debug)]
pub struct State {
    pub store: Store,
    pub gates: Vec<Gate>,
    /// One for each request.
    pub flights: Vec<Flight>,
    /// One for each reset.
    pub orders: Vec<Order>,
    /// A lift that is on its way to the store.
    pub lift: Option<Transaction>,
    /// A deletion that is on its way to the store: the resource, and the revision of its mark.
    pub deletion: Option<(usize, Revision)>,
    pub faults_left: Faults,
    /// How far the clock has moved.
    pub delays: u8,
    /// The rules that the last step has broken, as bits. The search takes them out.
    pub broken: u16,
    /// The same for the requests that it has admitted.
    pub admitted: u32,
}

/// What etcd has.
#[derive(Clone, Hash, Debug)]
pub struct Store {
    pub resources: Vec<Resource>,
    pub floor: Option<Token>,
    pub is_held: bool,
}

#[derive(Clone, Hash, Debug, Default)]
pub struct Resource {
    pub mark: Option<(MarkLevel, Revision)>,
    pub pending_change: Option<(PendingChange, Revision)>,
    /// By gate.
    pub users: [bool; 3],
    /// Each resource counts by itself, so that the order among resources makes no new states.
    pub revision: Revision,
    /// The pending changes that have gone, while news of them can still come.
    pub old_pending_changes: Vec<(PendingChange, Revision)>,
    /// For the checks: the last mark, also if it was forgotten.
    pub last: Rank,
    /// For the checks: the highest token that any gate has admitted.
    pub admitted: Rank,
}

impl Resource {
    /// `None` also if the mark was forgotten.
    pub fn rank(&self) -> Option<Rank> {
        self.mark.map(|_| self.last)
    }
}

/// The order of tokens. A token after a reset is newer than all tokens before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Rank {
    pub resets: u8,
    pub token: Option<Token>,
}

/// One run of a gate, and what others have of it.
#[derive(Clone, Hash, Debug, Default)]
pub struct Gate {
    /// By resource. Empty after a crash, and after the validity of a retired gate has ended.
    pub places: Vec<Place>,
    /// The floor that the gate knows.
    pub floor: Option<Token>,
    /// Commands that wait for the end of a transaction, each with its resource.
    pub commands: Vec<(usize, Command)>,
    pub announcements: Vec<(usize, MarkLevel)>,
    /// The response that is on its way from the store.
    pub response: Option<Response>,
    /// Transactions that were given up, and may still land.
    pub late: Vec<Transaction>,
    /// The turn key has another revision than the gate knows.
    pub has_old_turn: bool,
    /// The last transaction has failed, so the next one must rewrite the turn key.
    pub is_unsure: bool,
    /// The ticks since the gate was retired.
    pub retired_for: Option<u8>,
    pub session: Session,
    /// Another gate has seen that no recorded session of this retired gate is left.
    pub has_proof: bool,
}

impl Gate {
    pub fn is_up(&self) -> bool {
        !self.places.is_empty()
    }
}

/// A gate's recorded session at the backend.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Session {
    #[default]
    None,
    Open,
    /// The backend has answered a kill. Writes of the session can still take effect.
    Killed,
}

/// What one gate has for one resource.
#[derive(Clone, Hash, Debug)]
pub struct Place {
    pub fence: Fence,
    pub membership: Membership,
    /// The keeper's callback that the shell holds.
    pub callback: Option<Callback>,
    /// The reset whose entry [`PlannedOp::Audit`] writes.
    pub audit: Option<usize>,
}

#[derive(Clone, Hash, Debug)]
pub enum Callback {
    Joined(JoinRequest<()>),
    Durable,
}

/// The keeper's part of a place.
#[derive(Clone, Debug)]
pub struct Fence {
    pub fast_path: FastPath,
    pub machine: ResourceMachine<()>,
    /// The reset that was ordered at this gate.
    pub order: Option<usize>,
    /// The machine has set a timer for the next tick.
    pub awaits_tick: bool,
    /// The timer that the machine has set after a failure of the store.
    pub retry_at: Option<Moment>,
}

impl Fence {
    /// An unjoined fence that remembers this mark.
    pub fn unjoined(mark: Option<Token>) -> Fence {
        let fast_path = FastPath::new(mark);
        assert!(!fast_path.leave() && fast_path.leave());
        Fence {
            machine: ResourceMachine::new(&fast_path),
            fast_path,
            order: None,
            awaits_tick: false,
            retry_at: None,
        }
    }

    pub fn is_unjoined(&self) -> bool {
        self.machine.core().is_unjoined(&self.fast_path)
    }
}

// Without the fast path's generation. A request here commits in the step that admits it, so it never meets another one.
impl Hash for Fence {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.machine, self.fast_path.committed(), self.is_unjoined()).hash(hasher);
        (self.order, self.awaits_tick, self.retry_at).hash(hasher);
    }
}

/// A call of the keeper to the shell.
#[derive(Clone, Hash, Debug)]
pub enum Command {
    Join(JoinRequest<()>),
    Leave,
    Announce(MarkLevel),
    /// With the index of the reset, if it is one.
    Conclude(Option<RequestedChange>, Option<usize>),
}

#[derive(Clone, Hash, Debug)]
pub struct Transaction {
    pub parts: Vec<Part>,
    /// The lost sessions that it publishes, as bits of their requests.
    pub lost: u32,
    /// Those that the plans rest on.
    pub known: u32,
    /// The floor that the plans rest on.
    pub floor: Option<Token>,
}

#[derive(Clone, Hash, Debug)]
pub struct Part {
    pub resource: usize,
    pub acts: Vec<PlannedOp>,
    pub audit: Option<usize>,
}

#[derive(Clone, Hash, Debug)]
pub struct Response {
    /// Each with its resource.
    pub views: Vec<(usize, ResourceView)>,
    /// By resource: what the transaction has done with the proposed token of a join.
    pub proposals: [ProposalOutcome; 2],
    pub floor: Option<Token>,
    pub asked_at: Moment,
}

#[derive(Clone, Copy, Hash, Debug)]
pub struct Flight {
    pub phase: Phase,
    pub wait: RequestWait,
    /// By resource: the rank of a write that can still take effect.
    pub may_land: [Option<Rank>; 2],
    pub orphan: Orphan,
}

impl Flight {
    pub const NEW: Flight = Flight {
        phase: Phase::New,
        wait: RequestWait::NONE,
        may_land: [None; 2],
        orphan: Orphan::NONE,
    };
    pub const ENDED: Flight = Flight {
        phase: Phase::Ended,
        ..Flight::NEW
    };
}

/// What there is to know of a request until it is admitted or refused.
#[derive(Clone, Copy, Hash, Debug)]
pub struct RequestWait {
    pub request: ArrivingRequest,
    /// By resource: whether the fence has its waker.
    pub is_registered: [bool; 2],
    pub is_woken: bool,
    pub is_confirmed: bool,
    /// For the checks, by resource: the delays between the store's last reason to refuse it and its arrival.
    pub delays_since_refusable: [u8; 2],
}

impl RequestWait {
    pub const LONG_AGO: u8 = 2;
    pub const NONE: RequestWait = RequestWait {
        request: ArrivingRequest::new(false),
        is_registered: [false; 2],
        is_woken: false,
        is_confirmed: false,
        delays_since_refusable: [RequestWait::LONG_AGO; 2],
    };
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Phase {
    #[default]
    New,
    Waiting,
    Sent,
    /// Only for a write: no response will come.
    InDoubt,
    Ended,
}

/// How far a reset is.
#[derive(Clone, Copy, Hash, Debug, Default)]
pub struct Order {
    pub phase: Phase,
    /// Its entries in the audit trail.
    pub audits: u8,
    /// For the checks: the store's mark at the order, and the highest token that the operator's gate had seen.
    pub ordered_for: Option<Rank>,
    pub highest_seen: Option<Token>,
    pub resets_before: u8,
    /// The gate had given up its usage record for a raise, so it knows the mark only by its token.
    pub knows_only_the_token: bool,
}

impl Order {
    pub fn may_replace(&self, resource: &Resource) -> bool {
        let is_seen_raise = resource.last.resets == self.resets_before || self.knows_only_the_token;
        let token = resource.mark.map(|(level, _)| level.token);
        resource.rank() == self.ordered_for || is_seen_raise && token <= self.highest_seen
    }
}

/// In the place of a gate, for a transaction that counts all users as others.
pub const NOBODY: usize = usize::MAX;

pub fn level(token: Token) -> MarkLevel {
    MarkLevel {
        token,
        format: TokenFormat::Integer,
        is_vacant: false,
    }
}

pub fn id(gate: usize) -> GateId {
    GateId(gate as u64)
}

pub fn index(gate: GateId) -> usize {
    usize::try_from(gate.0).unwrap()
}
