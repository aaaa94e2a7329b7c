//! What gates do without a membership and outside their turn, as in `src/marks/ledger/etcd/all/unjoined.rs` and
//! `retiring.rs`.

use crate::decide::membership::{PendingChange, PlannedOp, TxnCondition};
use fencegate::internals::base::Token;

use super::mutants::Mutant;
use super::world::{NOBODY, Part, State, Transaction, World, id, level};

impl World {
    /// Plans to raise the highest token of a resource by `step`, as for a holder that is gone. With zero, it only
    /// finishes a pending change that has no users.
    pub fn lift(&self, state: &State, resource: usize, step: u128) -> Option<Transaction> {
        let view = state.store.resources[resource].view(NOBODY);
        let highest = match (view.pending, view.mark) {
            (Some((PendingChange::Raise(level), _)), _) | (None, Some((level, _))) => level.token,
            (Some((PendingChange::Reset(..), _)), _) | (None, None) => return None,
        };
        let level = level(Token(highest.0 + step));
        let mut tests = vec![
            TxnCondition::MarkIs(view.mark.map(|mark| mark.1).unwrap_or_default()),
            TxnCondition::PendingChangeIs(view.pending.map(|change| change.1).unwrap_or_default()),
        ];
        let known = self.published(state);
        let then = if view.others.is_empty() && !state.store.is_held && !self.reach(known, resource) {
            tests.extend((!self.breaks(Mutant::LiftTrustsItsView)).then_some(TxnCondition::NoOthers));
            (step > 0 || view.pending.is_some())
                .then(|| vec![PlannedOp::Mark(level), PlannedOp::DeletePendingChange])
        } else {
            (step > 0).then(|| vec![PlannedOp::PutPendingChange(PendingChange::Raise(level))])
        };
        let acts = vec![PlannedOp::If(tests, then?, Vec::new())];
        let audit = None;
        Some(Transaction {
            parts: vec![Part {
                resource,
                acts,
                audit,
            }],
            lost: 0,
            known,
            floor: None,
        })
    }

    /// Deletes the usage records and the resets of a gate that has settled.
    pub fn clear_up(&self, state: &mut State, gate: usize) {
        for resource in &mut state.store.resources {
            resource.users[gate] = false;
            if !self.breaks(Mutant::ClearingUpLeavesResets) {
                (resource.pending_change)
                    .take_if(|(change, _)| matches!(change, PendingChange::Reset(_, by) if *by == id(gate)));
            }
        }
    }
}
