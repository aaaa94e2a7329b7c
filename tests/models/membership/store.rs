//! The store: it carries out the operations of a transaction, and keeps a gate's transactions in their order.

use crate::decide::membership::{MarkLevel, PlannedOp, ResourceView, TxnCondition};
use fencegate::internals::base::Token;
use fencegate::internals::decide::owner::Revision;

use super::checks::Rule;
use super::mutants::Mutant;
use super::world::{Rank, Resource, State, Transaction, World, id, index};

/// Whether the plans of a transaction rest on all that the store has.
#[derive(Clone, Copy)]
struct Knows {
    floors: bool,
    lost: bool,
}

impl World {
    /// Compares and rewrites the gate's turn key. False if the gate knows an old revision; then it learns the new one.
    pub fn take_turn(&self, state: &mut State, gate: usize) -> bool {
        let gate = &mut state.gates[gate];
        gate.is_unsure = false;
        if !self.breaks(Mutant::NoTurnKey) {
            gate.late.clear();
        }
        !std::mem::take(&mut gate.has_old_turn)
    }

    /// A transaction that was given up reaches the store. The others have the same turn, so they never will.
    pub fn land(&self, state: &mut State, gate: usize, at: usize) {
        let transaction = state.gates[gate].late.remove(at);
        if !self.breaks(Mutant::NoTurnKey) {
            state.gates[gate].late.clear();
            state.gates[gate].has_old_turn = true;
        }
        self.execute(state, gate, &transaction);
    }

    pub fn execute(&self, state: &mut State, gate: usize, transaction: &Transaction) {
        let knows = Knows {
            floors: transaction.floor == state.store.floor,
            lost: self.publish(state, transaction),
        };
        for part in &transaction.parts {
            let resource = &mut state.store.resources[part.resource];
            let mut chosen = Vec::new();
            self.choose(&part.acts, resource, gate, knows, &mut chosen);
            if chosen
                .iter()
                .any(|act| matches!(act, PlannedOp::Mark(_) | PlannedOp::PutPendingChange(_)))
            {
                resource.revision.0 += 1;
            }
            let is_reset = chosen.contains(&&PlannedOp::Audit);
            if let Some(order) = part.audit.filter(|_| is_reset).map(|at| state.orders[at]) {
                let is_as_ordered = order.may_replace(&state.store.resources[part.resource]);
                state.require(Rule::ResetAsOrdered, is_as_ordered);
            }
            for act in chosen {
                match act {
                    PlannedOp::Mark(level) => {
                        state.require(
                            Rule::RefusedRaisesNothing,
                            is_reset || self.may_raise_to(part.resource, level.token),
                        );
                        write_mark(state, part.resource, *level, is_reset);
                    }
                    PlannedOp::Audit if self.breaks(Mutant::NoAudit) => {}
                    PlannedOp::Audit => {
                        let order = part.audit.expect("a reset comes with its entry");
                        state.orders[order].audits += 1;
                        state.require(Rule::ResetOnce, state.orders[order].audits == 1);
                        let mark = state.store.resources[part.resource].last.token;
                        state.require(Rule::ResetOnce, mark == Some(Token(self.resets[order].token)));
                    }
                    _ => self.write(state, gate, part.resource, act),
                }
            }
        }
    }

    /// Makes all tests before any write, as etcd does.
    fn choose<'a>(
        &self,
        acts: &'a [PlannedOp],
        resource: &Resource,
        gate: usize,
        knows: Knows,
        chosen: &mut Vec<&'a PlannedOp>,
    ) {
        for act in acts {
            if let PlannedOp::If(tests, then, otherwise) = act {
                let holds = |test: &TxnCondition| self.holds(*test, resource, gate, knows);
                let branch = if tests.iter().all(holds) { then } else { otherwise };
                self.choose(branch, resource, gate, knows, chosen);
            } else if !(matches!(act, PlannedOp::PutPendingChange(_)) && self.breaks(Mutant::NoPendingChange))
            {
                chosen.push(act);
            }
        }
    }

    fn holds(&self, test: TxnCondition, resource: &Resource, gate: usize, knows: Knows) -> bool {
        let Resource {
            mark, pending_change, ..
        } = resource;
        let is_comparable = |revision| !self.has_old_marks || revision > Revision(1);
        let (holds, mutant) = match test {
            TxnCondition::MarkIs(revision) => (
                mark.map_or(Revision(0), |mark| mark.1) == revision,
                Mutant::NoTestOfTheMark,
            ),
            TxnCondition::MarkBetween(format, least, above) => (
                mark.is_some_and(|(mark, revision)| {
                    let is_between = (least..above).contains(&mark.token);
                    is_comparable(revision) && mark.format.same_kind(format) && is_between
                }),
                Mutant::NoTestOfAProposedToken,
            ),
            TxnCondition::PendingChangeIs(revision) => (
                pending_change.map_or(Revision(0), |change| change.1) == revision,
                Mutant::NoTestOfThePendingChange,
            ),
            TxnCondition::NoOthers => (
                resource.others(gate).next().is_none() && knows.lost,
                Mutant::NoTestOfOthers,
            ),
            TxnCondition::FloorsAreKnown => (knows.floors, Mutant::NoTestOfTheFloors),
        };
        holds || self.breaks(mutant)
    }

    fn write(&self, state: &mut State, gate: usize, resource: usize, act: &PlannedOp) {
        state.require(
            Rule::NoUseToRefuse,
            *act != PlannedOp::PutUsage || self.may_use(gate, resource),
        );
        let resource = &mut state.store.resources[resource];
        let before = resource.pending_change;
        match act {
            PlannedOp::PutUsage => resource.users[gate] = true,
            PlannedOp::DeleteUsage => resource.users[gate] = false,
            PlannedOp::Clear(_) if self.breaks(Mutant::NoClear) => {}
            PlannedOp::Clear(other) => resource.users[index(*other)] = false,
            PlannedOp::PutPendingChange(change) => {
                resource.pending_change = Some((*change, resource.revision))
            }
            PlannedOp::DeletePendingChange => resource.pending_change = None,
            PlannedOp::If(..) | PlannedOp::Mark(_) | PlannedOp::Audit => {
                unreachable!("the caller has done it")
            }
        }
        if resource.pending_change != before && state.faults_left.old_news > 0 {
            resource.old_pending_changes.extend(before);
        }
    }

    fn may_forget(&self, resource: &Resource) -> bool {
        let is_unused = resource.users == [false; 3] || self.breaks(Mutant::ForgetsInUse);
        resource.mark.is_some() && resource.pending_change.is_none() && is_unused
    }

    /// The floor rises in a transaction of its own, to a mark that was idle a moment ago.
    pub fn raise_floor(&self, state: &mut State, resource: usize) {
        let (level, revision) = state.store.resources[resource].mark.unwrap();
        if !self.breaks(Mutant::ForgetsWithoutFloor) {
            state.store.floor = state.store.floor.max(Some(level.token));
        }
        state.deletion = Some((resource, revision));
    }

    pub fn forget(&self, state: &mut State) {
        let (resource, revision) = state.deletion.take().unwrap();
        let resource = &mut state.store.resources[resource];
        if self.may_forget(resource) {
            (resource.mark).take_if(|mark| mark.1 == revision || self.breaks(Mutant::ForgetsALaterMark));
        }
    }
}

fn write_mark(state: &mut State, resource: usize, level: MarkLevel, is_reset: bool) {
    let resource = &mut state.store.resources[resource];
    let rank = Rank {
        resets: resource.last.resets + u8::from(is_reset),
        token: Some(level.token),
    };
    let rises = rank >= resource.last;
    (resource.mark, resource.last) = (Some((level, resource.revision)), rank);
    state.require(Rule::MarksRise, rises);
    state.require(Rule::Hold, !state.store.is_held);
}

impl Resource {
    pub fn view(&self, gate: usize) -> ResourceView {
        ResourceView {
            mark: self.mark,
            pending: self.pending_change,
            others: self.others(gate).map(id).collect(),
            is_user: self.users.get(gate) == Some(&true),
        }
    }

    fn others(&self, gate: usize) -> impl Iterator<Item = usize> {
        (0..self.users.len()).filter(move |other| *other != gate && self.users[*other])
    }
}
