//! The store: it executes transactions. A transaction may execute at any time after it was sent, even when no
//! instance waits for its response any more, or never.

use std::time::Duration;

use fencegate::internals::decide::owner::{Revision, RunMarker};

use super::mutants::Mutant;
use super::world::{Operation, Outcome, OwnerKey, Rank, State, Store, Transaction, World};

impl World {
    /// The transaction with this index of [`State::network`] reaches the store.
    pub fn deliver(&self, state: &mut State, place: usize) {
        let transaction = state.network[place].clone();
        let outcome = self.execute(&mut state.store, state.now, &transaction);
        if transaction.given_up {
            state.network.remove(place);
        } else {
            state.network[place].outcome = Some(outcome);
        }
    }

    fn execute(&self, store: &mut Store, now: u8, transaction: &Transaction) -> Outcome {
        if !self.comparisons_hold(store, now, transaction.operation) {
            return Outcome::Refused(store.term(), store.held());
        }
        match transaction.operation {
            Operation::TakeOver {
                lease_end,
                marker,
                recorded_lease,
                ..
            } => {
                store.terms += 1;
                let term = Revision(i64::from(store.terms));
                store.owner = Some(OwnerKey {
                    instance: transaction.instance,
                    term,
                    lease_end,
                });
                store.write_marker(marker, recorded_lease);
                Outcome::Written(term)
            }
            Operation::Raise { persist, .. } => {
                store.mark = Rank {
                    resets: store.mark.resets + u8::from(persist.reset),
                    token: persist.token,
                };
                store.mark_revision.0 += 1;
                Outcome::Written(store.mark_revision)
            }
            Operation::End {
                term,
                marker,
                recorded_lease,
            } => {
                store.owner = None;
                if marker.is_some() || self.has_overlaps() {
                    store.write_marker(marker.unwrap_or(store.marker), recorded_lease);
                }
                Outcome::Written(term)
            }
        }
    }

    /// Whether the comparisons of the transaction are true.
    fn comparisons_hold(&self, store: &Store, now: u8, operation: Operation) -> bool {
        match operation {
            Operation::TakeOver { lease_end, found, .. } => {
                let free = store.owner.is_none() || self.breaks(Mutant::TakesOverFromAnOwner);
                let same = store.marker_revision == found || self.breaks(Mutant::TakesOverAnotherMarker);
                free && same && lease_end > now
            }
            Operation::Raise { term, known, .. } => {
                let owned = store.term() == Some(term) || self.breaks(Mutant::RaisesWithoutOwnerCompare);
                let same = store.mark_revision == known || self.breaks(Mutant::RaisesWithoutRevisionCompare);
                owned && same
            }
            Operation::End { term, .. } => {
                let deletes_another_owner = self.breaks(Mutant::EndsAnothersTerm) && store.owner.is_some();
                let is_the_latest = self.has_overlaps() && Revision(i64::from(store.terms)) == term;
                store.term() == Some(term) || is_the_latest || deletes_another_owner
            }
        }
    }

    /// Removes transactions that can't succeed any more if no instance waits for them. A revision never comes
    /// back, so a wrong one stays wrong.
    pub fn remove_hopeless_transactions(&self, state: &mut State) {
        let (store, now) = (&state.store, state.now);
        state.network.retain(|transaction| {
            let may_succeed = match transaction.operation {
                Operation::TakeOver { lease_end, found, .. } => {
                    let same = store.marker_revision == found || self.breaks(Mutant::TakesOverAnotherMarker);
                    same && lease_end > now
                }
                Operation::End { .. } if self.breaks(Mutant::EndsAnothersTerm) => true,
                Operation::Raise { .. } | Operation::End { .. } => {
                    self.comparisons_hold(store, now, transaction.operation)
                }
            };
            !transaction.given_up || may_succeed
        });
    }
}

impl Store {
    pub fn write_marker(&mut self, marker: RunMarker, recorded_lease: Duration) {
        self.recorded_lease = recorded_lease;
        self.marker = marker;
        self.marker_revision.0 += 1;
    }
}
