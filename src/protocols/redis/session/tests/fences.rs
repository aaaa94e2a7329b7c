//! A model of the gate's fences, for the seeded simulation of Redis sessions. A higher token shuts a fence at once. The
//! fence opens again when the older writes have settled.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Instant;

use crate::base::{Reason, Token};
use crate::decide::rules::redis::{CommandKey, RedisRuleInput};
use crate::decide::rules::verdict::{MergedClaim, RequestClaims};
use crate::gate::admission::Refusal;
use crate::gate::upstream::queued::CommitPoint;
use crate::marks::keeper::{AdmissionError, FlightCut};
use crate::protocols::redis::credentials::{CheckedRedisLogin, RedisUser};
use crate::protocols::redis::session::machine::{
    ClientProfile, CommandResource, FenceDenial, MachineContext, MachineEvent, MachineFlight,
};

/// Writes to `free` need no token. Only the new rules take `new`.
pub(crate) const RESOURCES: [&str; 4] = ["lock:0", "lock:1", "free:0", "new:0"];

pub(crate) type Marks = [Mark; RESOURCES.len()];

#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Mark {
    /// The token that may write. While `highest` is above it, none may.
    pub(crate) open: u64,
    pub(crate) highest: u64,
    /// How many raises have ended.
    pub(crate) raises: u32,
}

#[derive(Default)]
pub(crate) struct Fences {
    pub(crate) marks: Marks,
    committed: [usize; RESOURCES.len()],
    /// Each has a resource, and the connection whose end at the server settles it.
    pub(crate) doubts: Vec<(usize, usize)>,
}

impl Fences {
    /// Ends the raise of this resource, if no older write can run any more.
    pub(crate) fn open(&mut self, resource: usize) {
        let is_drained = self.committed[resource] == 0 && self.doubts.iter().all(|doubt| doubt.0 != resource);
        let mark = &mut self.marks[resource];
        if is_drained && mark.open < mark.highest {
            mark.open = mark.highest;
            mark.raises += 1;
        }
    }
}

/// The fences, as the session on one connection sees them.
#[derive(Clone)]
pub(crate) struct Gate {
    pub fences: Rc<RefCell<Fences>>,
    pub connection: usize,
}

#[derive(Default)]
pub(crate) struct Flight {
    /// `None` unless it is a fenced write.
    gate: Option<Gate>,
    parts: Vec<Part>,
    is_committed: bool,
}

#[derive(Clone, Copy)]
struct Part {
    resource: usize,
    token: Option<u64>,
    /// The fence's count when the flight was admitted.
    raises: u32,
}

impl Gate {
    fn part(&self, resource: &CommandResource) -> Part {
        let index = RESOURCES
            .iter()
            .position(|name| *name == resource.as_claim().name)
            .unwrap();
        Part {
            resource: index,
            token: resource.held_token().map(|held| held.token.0.try_into().unwrap()),
            raises: self.fences.borrow().marks[index].raises,
        }
    }

    /// Starts the raises of a request whose tokens are not stale.
    pub(super) fn raise(&self, resources: &[CommandResource]) {
        for Part { resource, token, .. } in resources.iter().map(|resource| self.part(resource)) {
            let mark = &mut self.fences.borrow_mut().marks[resource];
            mark.highest = mark.highest.max(token.unwrap_or(0));
        }
    }

    fn is_open(&self, part: &Part) -> bool {
        let mark = self.fences.borrow().marks[part.resource];
        mark.open == mark.highest
            && mark.raises == part.raises
            && part.token.is_none_or(|token| token == mark.open)
    }

    fn highest(&self, part: &Part) -> Token {
        Token(self.fences.borrow().marks[part.resource].highest.into())
    }
}

impl MachineContext for Gate {
    type Flight = Flight;

    fn admit(&mut self, resources: &[CommandResource], write: bool) -> Option<Flight> {
        let mut parts: Vec<Part> = resources.iter().map(|resource| self.part(resource)).collect();
        parts.iter().all(|part| self.is_open(part)).then(|| {
            parts.retain(|_| write);
            let gate = write.then(|| self.clone());
            Flight {
                gate,
                parts,
                is_committed: false,
            }
        })
    }

    fn admit_into(
        &mut self,
        flight: &mut Flight,
        claim: MergedClaim<'_>,
        write: bool,
        _: Option<&Flight>,
    ) -> bool {
        let admitted = self.admit(&[CommandResource::of(&claim)], write);
        admitted.map(|admitted| *flight = admitted).is_some()
    }

    fn check_tokens(&self, resources: &[CommandResource]) -> Option<AdmissionError> {
        resources.iter().enumerate().find_map(|(index, resource)| {
            let highest = self.highest(&self.part(resource));
            (resource.held_token()?.token < highest).then_some(AdmissionError::Stale { index, highest })
        })
    }

    fn describe(&self, denial: FenceDenial, _: &[CommandResource]) -> Refusal {
        Refusal::new(Reason::StaleToken, format!("{denial:?}"))
    }

    fn is_recovering(&self, _: &str) -> bool {
        false
    }

    fn has_new_keeper(&self) -> bool {
        false
    }

    fn leave_in_doubt(&mut self, _: Flight, _: &[CommandResource]) -> Instant {
        unreachable!("the server has no modules");
    }

    fn check_login(&self, _: Option<RedisUser>, _: bool) -> Option<CheckedRedisLogin> {
        None
    }

    fn own_login(&self) -> Option<Vec<u8>> {
        None
    }

    fn report_command<'k>(
        &mut self,
        _: &RedisRuleInput<'_>,
        _: impl Iterator<Item = CommandKey<'k>>,
        _: &RequestClaims,
        _: &ClientProfile,
        _: bool,
    ) {
    }

    fn report(&mut self, _: MachineEvent<'_>) {}
}

impl MachineFlight for Flight {
    fn unfenced() -> Flight {
        Flight::default()
    }

    fn twin(&self) -> Flight {
        Flight {
            gate: self.gate.clone(),
            parts: self.parts.clone(),
            is_committed: false,
        }
    }

    fn is_fenced_write(&self) -> bool {
        self.gate.is_some()
    }

    fn is_committed(&self) -> bool {
        self.is_committed
    }

    fn is_current(&self) -> bool {
        let is_open = |gate: &Gate| self.parts.iter().all(|part| gate.is_open(part));
        self.gate.as_ref().is_none_or(is_open)
    }

    fn cut(&self) -> FlightCut {
        let gate = self.gate.as_ref().unwrap();
        let index = self.parts.iter().position(|part| !gate.is_open(part)).unwrap();
        let highest = gate.highest(&self.parts[index]);
        match self.parts[index].token {
            Some(_) => FlightCut::Stale { index, highest },
            None => FlightCut::Fenced { index },
        }
    }

    fn count_as_idle(&mut self) {}

    fn settle(&mut self) {
        self.uncommit();
    }
}

impl CommitPoint for Flight {
    fn commit(&mut self) -> Result<(), FlightCut> {
        let Some(gate) = self.gate.as_ref().filter(|_| !self.is_committed) else {
            return Ok(());
        };
        if !self.is_current() {
            return Err(self.cut());
        }
        for part in &self.parts {
            gate.fences.borrow_mut().committed[part.resource] += 1;
        }
        self.is_committed = true;
        Ok(())
    }

    fn uncommit(&mut self) {
        if let Some(gate) = self.gate.as_ref().filter(|_| self.is_committed) {
            for part in &self.parts {
                gate.fences.borrow_mut().committed[part.resource] -= 1;
            }
        }
        self.is_committed = false;
    }

    fn is_leased_write(&self) -> bool {
        false
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        if let Some(gate) = self.gate.as_ref().filter(|_| self.is_committed) {
            let doubts = self.parts.iter().map(|part| (part.resource, gate.connection));
            gate.fences.borrow_mut().doubts.extend(doubts);
        }
        self.uncommit();
    }
}
