//! How an instance becomes the owner, stays the owner, and stops being the owner. The shell calls the real
//! functions for ownership.

use std::time::Duration;

use fencegate::internals::base::Moment;
use fencegate::internals::decide::fence::{FastPath, FenceCore};
use fencegate::internals::decide::owner::{
    AttemptOutcome, LeaseValidity, MarkWriteAttempt, OwnerOverlap, Revision, RunMarker, StoredMark,
    at_the_end, judge, margin, settled_in, take_over, valid_until,
};

use super::checks::{F2, OWN_MARKS_ARE_RECOGNISED};
use super::mutants::Mutant;
use super::shell::{owned, submit};
use super::truth::lose_connection;
use super::world::{
    Candidate, End, Instance, Operation, Outcome, Phase, Role, State, Term, Transaction, World,
};

// ---- taking over

impl World {
    /// A standby has read the store and has got a lease. It sends the transaction that makes it the owner.
    pub fn try_take_over(&self, state: &mut State, instance: usize) {
        let found = state.store.marker;
        let recorded = Some(state.store.recorded_lease);
        let overlap = match self.breaks(Mutant::TrustsTheEndOfALease) {
            true => Duration::ZERO,
            false => OwnerOverlap::length(Some(found), recorded, Duration::ZERO, self.ttl()),
        };
        let operation = Operation::TakeOver {
            recorded_lease: OwnerOverlap::since(Moment(0), overlap)
                .to_record(self.lease_to_record(), Moment(0)),
            lease_end: state.now + self.ttl,
            found: state.store.marker_revision,
            marker: self.marker_at_take_over(instance, found),
        };
        state.network.push(Transaction {
            instance,
            operation,
            outcome: None,
            given_up: false,
        });
        state.instances[instance].role = Role::Candidate(Candidate {
            sent_at: self.clock(state, instance),
            marker: found,
            overlap,
            mark: self
                .breaks(Mutant::MarksReadBefore)
                .then_some((state.store.mark, state.store.mark_revision)),
        });
    }

    fn marker_at_take_over(&self, instance: usize, found: RunMarker) -> RunMarker {
        let own = self.settle_after(instance);
        let right = take_over(Some(found), own).marker;
        match self.mutant {
            Some(Mutant::MarkerStaysClean) => RunMarker {
                clean: found.clean,
                ..right
            },
            Some(Mutant::HoldIsNotInherited) => RunMarker {
                settle_after: own,
                ..right
            },
            Some(_) | None => right,
        }
    }

    /// The transaction has succeeded: the instance is the owner since revision `since`. It reads the marks,
    /// and from now on raises wait for the writes of the old owner.
    fn become_owner(&self, state: &mut State, instance: usize, since: Revision) {
        let Role::Candidate(candidate) = state.instances[instance].role else {
            unreachable!("only a candidate can become the owner")
        };
        let now = self.clock(state, instance);
        let sent_at = if self.breaks(Mutant::ValidFromTheResponse) {
            now
        } else {
            candidate.sent_at
        };
        let store = &state.store;
        let (mark, known) = match candidate.mark {
            Some(read_before) => read_before,
            None if self.breaks(Mutant::MarksNotRead) => (self.start().store.mark, store.mark_revision),
            None => (store.mark, store.mark_revision),
        };
        if mark.token != store.mark.token && store.term() == Some(since) {
            state.note_broken(F2);
        }
        let validity = LeaseValidity::granted(sent_at, self.granted_ttl());
        let hold = self.hold(instance, &candidate, now);
        let term = Term {
            overlap: OwnerOverlap::since(now, candidate.overlap),
            ..Term::new(since, validity, hold, mark.token, known)
        };
        state.instances[instance].role = Role::Owner(Box::new(term));
    }

    fn hold(&self, instance: usize, candidate: &Candidate, now: Moment) -> Moment {
        let own = self.settle_after(instance);
        let right = take_over(Some(candidate.marker), own).hold;
        let hold = match self.mutant {
            Some(Mutant::NoHold) => return Moment(0),
            Some(Mutant::HoldOfThisConfigOnly) => right.min(own),
            Some(_) | None => right,
        };
        if hold.is_zero() {
            return Moment(0);
        }
        let hold = candidate.overlap + hold;
        if self.breaks(Mutant::HoldCountsFromTheRequest) {
            candidate.sent_at.plus(hold)
        } else {
            now.plus(hold)
        }
    }

    /// The duration of the lease that [`LeaseValidity`] gets.
    pub fn granted_ttl(&self) -> Duration {
        let ttl = self.ttl();
        if self.breaks(Mutant::NoMargin) {
            ttl + margin(ttl) // cancels the margin that `LeaseValidity` subtracts
        } else {
            ttl
        }
    }

    /// The wait is over. The marker gets the `settle_after` of this instance.
    pub fn note_settle_after(&self, state: &mut State, instance: usize) {
        let now = self.clock(state, instance);
        let lease = owned(state, instance)
            .overlap
            .to_record(self.lease_to_record(), now);
        state
            .store
            .write_marker(settled_in(self.settle_after(instance)), lease);
    }
}

// ---- staying the owner

impl World {
    /// Whether the ownership has expired and the instance hasn't noticed it yet.
    pub fn has_expired(&self, state: &State, instance: usize) -> bool {
        let now = self.clock(state, instance);
        let term = state.instances[instance].term();
        term.is_some_and(|term| term.validity.clone().check_expiry(now).is_some())
    }

    /// Whether a renewal at this moment would extend the validity.
    pub fn wants_renewal(&self, state: &State, instance: usize, term: &Term) -> bool {
        let now = self.clock(state, instance);
        let owner = state.store.owner.filter(|owner| owner.term == term.since);
        let renewed_now = owner.is_some_and(|owner| owner.lease_end == state.now + self.ttl);
        let known = valid_until(now, self.granted_ttl()) <= term.validity.until()
            || self.breaks(Mutant::NeverRegains);
        term.renewal.is_none() && !(renewed_now && known)
    }

    pub fn expire(&self, state: &mut State, instance: usize) {
        let now = self.clock(state, instance);
        let turn = owned(state, instance).validity.check_expiry(now);
        assert!(turn.is_some(), "this action exists only after an expiry");
        if !self.breaks(Mutant::ResetsOnlyWhenToldByStore) {
            self.reset_connections(state, instance);
        }
    }

    /// A renewal with its response. If the lease is gone, the term ends.
    pub fn renew(&self, state: &mut State, instance: usize) {
        if !self.send_renewal(state, instance) {
            return self.lose_term(state, instance);
        }
        self.renewed(state, instance);
    }

    /// The request for a renewal reaches the store. Returns false if the lease is gone.
    pub fn send_renewal(&self, state: &mut State, instance: usize) -> bool {
        let (now, sent_at) = (state.now, self.clock(state, instance));
        let term = owned(state, instance);
        term.renewal = Some(sent_at);
        let since = term.since;
        match &mut state.store.owner {
            Some(owner) if owner.term == since => {
                owner.lease_end = now + self.ttl;
                true
            }
            Some(_) | None => false,
        }
    }

    /// The response to a renewal arrives.
    pub fn renewed(&self, state: &mut State, instance: usize) {
        let now = self.clock(state, instance);
        let term = owned(state, instance);
        let sent_at = term
            .renewal
            .take()
            .expect("this action exists only after the request");
        let sent_at = if self.breaks(Mutant::ValidFromTheResponse) {
            now
        } else {
            sent_at
        };
        let regains = !self.breaks(Mutant::NeverRegains) || term.validity.holds(now);
        if regains {
            let _regained = term.validity.renewed(sent_at, self.granted_ttl(), now);
        }
    }
}

// ---- responses and timeouts

impl World {
    /// The response to this instance's transaction arrives.
    pub fn reply(&self, state: &mut State, instance: usize) {
        let transaction = take_awaited_transaction(state, instance);
        let outcome = transaction
            .outcome
            .expect("this action exists only after the execution");
        match (transaction.operation, outcome) {
            (Operation::TakeOver { .. }, Outcome::Written(since)) => {
                self.become_owner(state, instance, since)
            }
            (Operation::TakeOver { .. }, Outcome::Refused(..)) => {
                state.instances[instance].role = Role::Standby
            }
            (Operation::Raise { .. }, Outcome::Written(revision)) => self.stored(state, instance, revision),
            (Operation::Raise { known, .. }, Outcome::Refused(owner, held)) => {
                if self.breaks(Mutant::RefusedIsDone) {
                    self.stored(state, instance, held.revision);
                } else {
                    self.judge(state, instance, known, owner, held);
                }
            }
            (Operation::End { .. }, _) => {
                unreachable!("no instance waits for the answer to its last transaction")
            }
        }
    }

    /// No response came in time. The instance reads the store again, and decides by what it finds.
    pub fn read_again(&self, state: &mut State, instance: usize) {
        let transaction = give_up(state, instance);
        let (owner, held) = (state.store.term(), state.store.held());
        match transaction.operation {
            Operation::TakeOver { .. } => match (transaction.outcome, owner) {
                (Some(Outcome::Written(since)), Some(term)) if since == term => {
                    self.become_owner(state, instance, since);
                }
                _ if self.breaks(Mutant::TimedOutTakeOverIsWon) => {
                    let next = Revision(i64::from(state.store.terms) + 1);
                    self.become_owner(state, instance, next);
                }
                _ => state.instances[instance].role = Role::Standby,
            },
            Operation::Raise { known, .. } if self.breaks(Mutant::TimedOutIsDone) => {
                self.stored(state, instance, known);
            }
            Operation::Raise { known, .. } => self.judge(state, instance, known, owner, held),
            Operation::End { .. } => unreachable!("no instance waits for the answer to its last transaction"),
        }
    }

    /// No response came in time, and the store can't be read. The fence learns that the result is unknown, and
    /// tries again.
    pub fn give_up_raise(&self, state: &mut State, instance: usize) {
        let _transaction = give_up(state, instance);
        if self.breaks(Mutant::TimedOutIsForgotten) {
            let term = owned(state, instance);
            term.persisting = None;
            let mark = term.core.mark();
            term.fast_path = FastPath::new(mark);
            term.core = FenceCore::at_rest(&term.fast_path);
        } else {
            self.not_stored(state, instance);
        }
    }

    fn judge(
        &self,
        state: &mut State,
        instance: usize,
        known: Revision,
        owner: Option<Revision>,
        held: StoredMark,
    ) {
        let term = owned(state, instance);
        let persist = term.persisting.expect("a raise is under way");
        let attempt = MarkWriteAttempt {
            token: persist.token,
            reset: persist.reset,
            known,
        };
        match judge(term.since, owner, attempt, Some(held)) {
            AttemptOutcome::Done(revision) => self.stored(state, instance, revision),
            AttemptOutcome::Again(_) if self.breaks(Mutant::RevisionNotUpdated) => {
                self.not_stored(state, instance)
            }
            AttemptOutcome::Again(revision) => {
                term.known = revision;
                submit(state, instance);
            }
            AttemptOutcome::NotOwner => self.lose_term(state, instance),
            AttemptOutcome::Foreign => {
                state.note_broken(OWN_MARKS_ARE_RECOGNISED); // in the model, only owners write marks
                self.end_term(state, instance);
            }
        }
    }

    fn stored(&self, state: &mut State, instance: usize, revision: Revision) {
        owned(state, instance).known = revision;
        self.durable(state, instance, true);
    }

    fn not_stored(&self, state: &mut State, instance: usize) {
        self.durable(state, instance, false);
    }

    fn durable(&self, state: &mut State, instance: usize, stored: bool) {
        let now = self.clock(state, instance);
        let term = owned(state, instance);
        term.persisting = None;
        let effects = term.core.durable(&term.fast_path, stored, now, term.hold);
        self.perform(state, instance, effects);
    }
}

// ---- stopping

impl World {
    /// A graceful shutdown begins. The instance takes no new requests, and finishes the others.
    pub fn begin_shutdown(&self, state: &mut State, instance: usize) {
        owned(state, instance).shutting_down = true;
        if self.breaks(Mutant::KeyDeletedBeforeDrain) {
            self.send_end(state, instance, None);
        }
    }

    /// The process ends after it has sent its last transaction. Another process starts as this instance.
    pub fn end_process(&self, state: &mut State, instance: usize, settled: bool) {
        let settled = settled || self.breaks(Mutant::UncleanEndWritesClean);
        self.send_end(state, instance, at_the_end(settled, self.settle_after(instance)));
        self.end_term(state, instance);
    }

    /// The instance has learned that its key is gone. It stops, and says so.
    fn lose_term(&self, state: &mut State, instance: usize) {
        if self.has_overlaps() {
            self.send_end(state, instance, None);
        }
        self.end_term(state, instance);
    }

    /// The process crashes. Another process starts as this instance.
    pub fn crash(&self, state: &mut State, instance: usize) {
        self.end_term(state, instance);
        state.instances[instance] = Instance::standby();
    }

    /// The term is over for this instance. It resets all connections, and waits for no responses.
    pub fn end_term(&self, state: &mut State, instance: usize) {
        for request in 0..state.flights.len() {
            if state.flights[request].phase.at() == Some(instance) {
                lose_connection(self, state, request, instance);
                state.flights[request].phase = Phase::Ended(End::Unavailable);
            }
        }
        state
            .network
            .retain(|transaction| transaction.instance != instance || transaction.outcome.is_none());
        for transaction in &mut state.network {
            transaction.given_up |= transaction.instance == instance;
        }
        state.instances[instance].role = Role::Standby;
    }

    fn send_end(&self, state: &mut State, instance: usize, marker: Option<RunMarker>) {
        let now = self.clock(state, instance);
        let term = owned(state, instance);
        let operation = Operation::End {
            term: term.since,
            marker,
            recorded_lease: match self.breaks(Mutant::OverlapIsNotInherited) {
                true => Duration::ZERO,
                false => term.overlap.left(now),
            },
        };
        state.network.push(Transaction {
            instance,
            operation,
            outcome: None,
            given_up: true,
        });
    }
}

/// The index of the transaction whose response this instance waits for.
pub fn awaited_transaction(state: &State, instance: usize) -> Option<usize> {
    let mut network = state.network.iter();
    network.position(|transaction| transaction.instance == instance && !transaction.given_up)
}

fn take_awaited_transaction(state: &mut State, instance: usize) -> Transaction {
    let place = awaited_transaction(state, instance)
        .expect("this action exists only while the instance waits for an answer");
    state.network.remove(place)
}

/// Stops waiting for the transaction. If it hasn't executed yet, it still may.
fn give_up(state: &mut State, instance: usize) -> Transaction {
    let transaction = take_awaited_transaction(state, instance);
    if transaction.outcome.is_none() {
        state.network.push(Transaction {
            given_up: true,
            ..transaction.clone()
        });
    }
    transaction
}
