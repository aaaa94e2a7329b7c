//! The shell around the memberships of one gate, as in `src/marks/ledger/etcd/all`: it takes the keeper's commands,
//! sends the plans to the store, and passes on the responses and the news of pending changes.

use crate::decide::membership::state::LocalChange;
use crate::decide::membership::{
    GateId, JoinPurpose, Membership, PendingChange, PlanContext, PlannedOp, PlannedStep, RequestedChange,
    ResourceView,
};
use crate::decide::resource::{ChangeReply, JoinReply, LedgerResponse, ProposalOutcome, ResourceEvent};
use fencegate::internals::decide::owner::Revision;

use super::mutants::Mutant;
use super::world::{Callback, Command, Part, Response, State, Transaction, World, id, index};

impl World {
    /// Applies the commands that have waited, unless a transaction is under way.
    pub fn take_commands(&self, state: &mut State, gate: usize) {
        let gate = &mut state.gates[gate];
        if gate.response.is_some() || self.is_alone {
            return;
        }
        for place in gate.places.iter_mut().filter(|place| place.membership.is_empty()) {
            (place.membership, place.audit) = (Membership::default(), None);
        }
        for (resource, command) in gate.commands.drain(..) {
            let place = &mut gate.places[resource];
            match command {
                Command::Join(request) => {
                    place.membership.join_for(self.purpose_of_join(request.purpose));
                    place.callback = Some(Callback::Joined(request));
                }
                Command::Leave => place.membership.leave(),
                Command::Announce(level) => place.membership.announce(level),
                Command::Conclude(own, audit) => {
                    match own {
                        Some(RequestedChange::Reset { to, .. }) if self.breaks(Mutant::ResetsAnyMark) => {
                            place.membership.conclude(Some(LocalChange::Reset(to)));
                        }
                        _ => place.membership.conclude_change(own),
                    }
                    (place.callback, place.audit) = (Some(Callback::Durable), audit);
                }
            }
        }
    }

    fn purpose_of_join(&self, purpose: JoinPurpose) -> JoinPurpose {
        match self.breaks(Mutant::JoinsForAnyRequest) {
            true => JoinPurpose {
                proposed_token: purpose.proposed_token,
                ..JoinPurpose::ANY
            },
            false => purpose,
        }
    }

    fn around<T>(
        &self,
        state: &State,
        gate: usize,
        resource: usize,
        call: impl FnOnce(&PlanContext<'_>) -> T,
    ) -> T {
        let is_retired = |other: GateId| {
            state.gates[index(other)].retired_for.is_some()
                && !self.breaks(Mutant::KeepsTheResetOfARetiredGate)
        };
        call(&PlanContext {
            own_id: id(gate),
            floor: state.gates[gate].floor,
            is_held: state.store.is_held && !self.breaks(Mutant::IgnoresTheHold)
                || self.reach(self.holding(state, gate), resource),
            is_retired: &is_retired,
            is_settled: &|other| self.is_settled(&state.gates[index(other)]),
        })
    }

    fn plan(&self, state: &State, gate: usize, resource: usize) -> PlannedStep {
        let membership = &state.gates[gate].places[resource].membership;
        self.around(state, gate, resource, |around| membership.plan(around))
    }

    /// The resources that the gate's next transaction can have, as bits.
    pub fn due(&self, state: &State, gate: usize) -> u8 {
        let own = &state.gates[gate];
        let is_due = |resource: &usize| match self.plan(state, gate, *resource) {
            _ if own.response.is_some() => false,
            PlannedStep::Rest => false,
            PlannedStep::Wait
                if self.never_polls && state.store.resources[*resource].pending_change.is_some() =>
            {
                false
            }
            PlannedStep::Wait => own.retired_for.is_none() || self.breaks(Mutant::ReadsWithoutTheTurnKey),
            // Retiring has deleted the turn key.
            PlannedStep::Do(_) => own.retired_for.is_none(),
        };
        (0..own.places.len()).filter(is_due).map(|at| 1 << at).sum()
    }

    fn transaction(&self, state: &State, gate: usize, resources: u8) -> Transaction {
        let own = &state.gates[gate];
        let part = |resource: usize| Part {
            resource,
            acts: match self.plan(state, gate, resource) {
                PlannedStep::Do(acts) => acts,
                PlannedStep::Rest | PlannedStep::Wait => Vec::new(),
            },
            audit: own.places[resource].audit,
        };
        let resources = (0..own.places.len()).filter(|at| resources & 1 << at != 0);
        Transaction {
            parts: resources.map(part).collect(),
            lost: self.unpublished(state, gate),
            known: self.known(state, gate),
            floor: own.floor,
        }
    }

    /// The gate plans for these resources, and the store carries that out.
    pub fn transact(&self, state: &mut State, gate: usize, resources: u8) {
        let transaction = self.transaction(state, gate, resources);
        let only_reads = transaction.is_read_only() && !state.gates[gate].is_unsure;
        let revisions: Vec<Revision> = state.store.resources.iter().map(|it| it.revision).collect();
        if only_reads || self.take_turn(state, gate) {
            self.execute(state, gate, &transaction);
        } else if !self.breaks(Mutant::SeesAfterARefusal) {
            return;
        }
        self.hear_of_lost(state, gate);
        let view = |part: &Part| (part.resource, self.view_after(state, gate, part));
        let views = transaction.parts.iter().map(view).collect();
        let mut proposals = [ProposalOutcome::Unused; 2];
        for part in &transaction.parts {
            proposals[part.resource] = proposal_outcome(state, gate, part.resource, revisions[part.resource]);
        }
        state.gates[gate].response = Some(Response {
            views,
            proposals,
            floor: state.store.floor,
            asked_at: state.now(),
        });
        if !self.has_slow_responses {
            self.receive(state, gate);
        }
    }

    /// A plain leave reads only the pending change.
    fn view_after(&self, state: &State, gate: usize, part: &Part) -> ResourceView {
        let (place, view) = (
            &state.gates[gate].places[part.resource],
            state.store.resources[part.resource].view(gate),
        );
        if part.acts != [PlannedOp::DeleteUsage] || place.callback.is_some() {
            return view;
        }
        ResourceView {
            mark: place.membership.view().mark,
            pending: view
                .pending
                .filter(|_| !self.breaks(Mutant::LeavesWithoutReading)),
            ..ResourceView::default()
        }
    }

    pub fn may_hear_of_end(&self, state: &State, gate: usize, resource: usize) -> bool {
        let (own, pending_change) = (&state.gates[gate], state.store.resources[resource].pending_change);
        let membership = &own.places[resource].membership;
        own.response.is_none()
            && membership.has_own()
            && membership.view().pending != pending_change
            && self.plan(state, gate, resource) == PlannedStep::Wait
    }

    pub fn receive(&self, state: &mut State, gate: usize) {
        let response = state.gates[gate]
            .response
            .take()
            .expect("an answer is on its way");
        state.gates[gate].floor = response.floor;
        for (resource, view) in response.views {
            let mut membership = std::mem::take(&mut state.gates[gate].places[resource].membership);
            let (join_result, rests) = self.around(state, gate, resource, |around| {
                (
                    membership.on_view(view, around),
                    membership.plan(around) == PlannedStep::Rest,
                )
            });
            let pending_change = membership.view().pending.filter(|_| membership.is_joined());
            if !(self.breaks(Mutant::DropsARestingMembership) && rests && !membership.is_joined()) {
                state.gates[gate].places[resource].membership = membership;
            }
            if let Some(join_result) = join_result {
                let reply = JoinReply {
                    join_result,
                    asked_at: response.asked_at,
                    proposal: response.proposals[resource],
                    is_unheld: false,
                };
                self.tell(state, gate, resource, Some(reply));
            }
            if let Some((change, _)) = pending_change {
                self.handle(state, gate, resource, ResourceEvent::ChangePending(change));
            }
        }
    }

    /// The gate plans for these resources, and gets no response.
    pub fn time_out(&self, state: &mut State, gate: usize, resources: u8) {
        let transaction = self.transaction(state, gate, resources);
        self.fail_to_publish(state, &transaction);
        for part in &transaction.parts {
            if !self.breaks(Mutant::NoFail) {
                state.gates[gate].places[part.resource].membership.fail();
            }
            self.tell(state, gate, part.resource, None);
        }
        let own = &mut state.gates[gate];
        if own.is_unsure || !transaction.is_read_only() {
            own.is_unsure = true;
            own.late.extend((!own.has_old_turn).then_some(transaction));
        }
    }

    /// Calls the keeper back. No reply is an error.
    fn tell(&self, state: &mut State, gate: usize, resource: usize, reply: Option<JoinReply>) {
        match state.gates[gate].places[resource].callback.take() {
            Some(Callback::Joined(request)) => {
                let response = reply.map_or(LedgerResponse::Failed, LedgerResponse::Shared);
                self.joined(state, gate, resource, request, response);
            }
            Some(Callback::Durable) => {
                let response = reply.map_or(LedgerResponse::Failed, |reply| {
                    LedgerResponse::Shared(ChangeReply {
                        join_result: reply.join_result,
                        has_dropped_reset: state.gates[gate].places[resource].membership.has_dropped_reset(),
                    })
                });
                self.durable(state, gate, resource, response);
            }
            None => {}
        }
    }

    pub fn hear(
        &self,
        state: &mut State,
        gate: usize,
        resource: usize,
        (change, revision): (PendingChange, Revision),
    ) {
        let membership = &mut state.gates[gate].places[resource].membership;
        if !membership.on_pending_change(change, revision) || self.breaks(Mutant::IgnoresNews) {
            return;
        }
        if self.breaks(Mutant::LeavesBeforeTheDrain) {
            membership.leave();
        }
        self.handle(state, gate, resource, ResourceEvent::ChangePending(change));
    }
}

/// What a transaction has done with the proposed token of the gate's join. The resource had the revision `before` until
/// then.
fn proposal_outcome(state: &State, gate: usize, resource: usize, before: Revision) -> ProposalOutcome {
    let has_proposal = state.gates[gate].places[resource]
        .membership
        .proposed_token()
        .is_some();
    let is_own_work = |revision: Revision| has_proposal && revision > before;
    let stored = &state.store.resources[resource];
    let has_raised = stored.mark.is_some_and(|(_, revision)| is_own_work(revision));
    let wrote_pending_change = stored
        .pending_change
        .is_some_and(|(_, revision)| is_own_work(revision));
    ProposalOutcome::of(has_raised, wrote_pending_change, None)
}

impl Transaction {
    fn is_read_only(&self) -> bool {
        self.lost == 0 && self.parts.iter().all(|part| part.acts.is_empty())
    }
}
