//! The shell around the seats of one gate, as in `src/marks/ledger/etcd/all`: it takes the keeper's commands, sends the
//! plans to the store, and passes on the answers and the news of wants.

use crate::decide::crew::{Act, Around, GateId, Own, OwnChange, Plan, Purpose, Seat, View, Want};
use crate::decide::resource::{ChangeReply, JoinReply, LedgerAnswer, OfferOutcome, ResourceEvent};
use fencegate::decide::owner::Revision;

use super::mutants::Mutant;
use super::world::{Answer, Callback, Command, Part, State, Transaction, World, id, index};

impl World {
    /// Applies the commands that have waited, unless a transaction is under way.
    pub fn take_commands(&self, state: &mut State, gate: usize) {
        let gate = &mut state.gates[gate];
        if gate.answer.is_some() || self.is_alone {
            return;
        }
        for place in gate.places.iter_mut().filter(|place| place.seat.is_empty()) {
            (place.seat, place.audit) = (Seat::default(), None);
        }
        for (resource, command) in gate.commands.drain(..) {
            let place = &mut gate.places[resource];
            match command {
                Command::Join(request) => {
                    place.seat.join_for(self.purpose_of_join(request.purpose));
                    place.callback = Some(Callback::Joined(request));
                }
                Command::Leave => place.seat.leave(),
                Command::Announce(level) => place.seat.announce(level),
                Command::Conclude(own, audit) => {
                    match own {
                        Some(OwnChange::Reset { to, .. }) if self.breaks(Mutant::ResetsAnyMark) => {
                            place.seat.conclude(Some(Own::Reset(to)));
                        }
                        _ => place.seat.conclude_change(own),
                    }
                    (place.callback, place.audit) = (Some(Callback::Durable), audit);
                }
            }
        }
    }

    fn purpose_of_join(&self, purpose: Purpose) -> Purpose {
        match self.breaks(Mutant::JoinsForAnyRequest) {
            true => Purpose {
                offer: purpose.offer,
                ..Purpose::ANY
            },
            false => purpose,
        }
    }

    fn around<T>(
        &self,
        state: &State,
        gate: usize,
        resource: usize,
        call: impl FnOnce(&Around<'_>) -> T,
    ) -> T {
        let is_retired = |other: GateId| {
            state.gates[index(other)].retired_for.is_some()
                && !self.breaks(Mutant::KeepsTheResetOfARetiredGate)
        };
        call(&Around {
            me: id(gate),
            floor: state.gates[gate].floor,
            is_held: state.store.is_held && !self.breaks(Mutant::IgnoresTheHold)
                || self.reach(self.holding(state, gate), resource),
            is_retired: &is_retired,
            is_settled: &|other| self.is_settled(&state.gates[index(other)]),
        })
    }

    fn plan(&self, state: &State, gate: usize, resource: usize) -> Plan {
        let seat = &state.gates[gate].places[resource].seat;
        self.around(state, gate, resource, |around| seat.plan(around))
    }

    /// The resources that the gate's next transaction can have, as bits.
    pub fn due(&self, state: &State, gate: usize) -> u8 {
        let own = &state.gates[gate];
        let is_due = |resource: &usize| match self.plan(state, gate, *resource) {
            _ if own.answer.is_some() => false,
            Plan::Rest => false,
            Plan::Wait if self.never_polls && state.store.resources[*resource].want.is_some() => false,
            Plan::Wait => own.retired_for.is_none() || self.breaks(Mutant::ReadsWithoutTheTurnKey),
            // Retiring has deleted the turn key.
            Plan::Do(_) => own.retired_for.is_none(),
        };
        (0..own.places.len()).filter(is_due).map(|at| 1 << at).sum()
    }

    fn transaction(&self, state: &State, gate: usize, resources: u8) -> Transaction {
        let own = &state.gates[gate];
        let part = |resource: usize| Part {
            resource,
            acts: match self.plan(state, gate, resource) {
                Plan::Do(acts) => acts,
                Plan::Rest | Plan::Wait => Vec::new(),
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
        let mut offers = [OfferOutcome::Unused; 2];
        for part in &transaction.parts {
            offers[part.resource] = offer_outcome(state, gate, part.resource, revisions[part.resource]);
        }
        state.gates[gate].answer = Some(Answer {
            views,
            offers,
            floor: state.store.floor,
            asked_at: state.now(),
        });
        if !self.has_slow_answers {
            self.receive(state, gate);
        }
    }

    /// A plain leave reads only the want.
    fn view_after(&self, state: &State, gate: usize, part: &Part) -> View {
        let (place, view) = (
            &state.gates[gate].places[part.resource],
            state.store.resources[part.resource].view(gate),
        );
        if part.acts != [Act::Unuse] || place.callback.is_some() {
            return view;
        }
        View {
            mark: place.seat.view().mark,
            want: view.want.filter(|_| !self.breaks(Mutant::LeavesWithoutReading)),
            ..View::default()
        }
    }

    pub fn may_hear_of_end(&self, state: &State, gate: usize, resource: usize) -> bool {
        let (own, want) = (&state.gates[gate], state.store.resources[resource].want);
        let seat = &own.places[resource].seat;
        own.answer.is_none()
            && seat.has_own()
            && seat.view().want != want
            && self.plan(state, gate, resource) == Plan::Wait
    }

    pub fn receive(&self, state: &mut State, gate: usize) {
        let answer = state.gates[gate].answer.take().expect("an answer is on its way");
        state.gates[gate].floor = answer.floor;
        for (resource, view) in answer.views {
            let mut seat = std::mem::take(&mut state.gates[gate].places[resource].seat);
            let (standing, rests) = self.around(state, gate, resource, |around| {
                (seat.see(view, around), seat.plan(around) == Plan::Rest)
            });
            let want = seat.view().want.filter(|_| seat.is_here());
            if !(self.breaks(Mutant::DropsARestingSeat) && rests && !seat.is_here()) {
                state.gates[gate].places[resource].seat = seat;
            }
            if let Some(standing) = standing {
                let reply = JoinReply {
                    standing,
                    asked_at: answer.asked_at,
                    offer: answer.offers[resource],
                    is_unheld: false,
                };
                self.tell(state, gate, resource, Some(reply));
            }
            if let Some((want, _)) = want {
                self.handle(state, gate, resource, ResourceEvent::Wanted(want));
            }
        }
    }

    /// The gate plans for these resources, and gets no answer.
    pub fn time_out(&self, state: &mut State, gate: usize, resources: u8) {
        let transaction = self.transaction(state, gate, resources);
        self.fail_to_publish(state, &transaction);
        for part in &transaction.parts {
            if !self.breaks(Mutant::NoFail) {
                state.gates[gate].places[part.resource].seat.fail();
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
                let answer = reply.map_or(LedgerAnswer::Failed, LedgerAnswer::Shared);
                self.joined(state, gate, resource, request, answer);
            }
            Some(Callback::Durable) => {
                let answer = reply.map_or(LedgerAnswer::Failed, |reply| {
                    LedgerAnswer::Shared(ChangeReply {
                        standing: reply.standing,
                        has_dropped_reset: state.gates[gate].places[resource].seat.has_dropped_reset(),
                    })
                });
                self.durable(state, gate, resource, answer);
            }
            None => {}
        }
    }

    pub fn hear(&self, state: &mut State, gate: usize, resource: usize, (want, revision): (Want, Revision)) {
        let seat = &mut state.gates[gate].places[resource].seat;
        if !seat.hear(want, revision) || self.breaks(Mutant::IgnoresNews) {
            return;
        }
        if self.breaks(Mutant::LeavesBeforeTheDrain) {
            seat.leave();
        }
        self.handle(state, gate, resource, ResourceEvent::Wanted(want));
    }
}

/// What a transaction has done with the offer of the gate's join. The resource had the revision `before` until then.
fn offer_outcome(state: &State, gate: usize, resource: usize, before: Revision) -> OfferOutcome {
    let has_offer = state.gates[gate].places[resource].seat.offer().is_some();
    let is_own_work = |revision: Revision| has_offer && revision > before;
    let stored = &state.store.resources[resource];
    let has_raised = stored.mark.is_some_and(|(_, revision)| is_own_work(revision));
    let has_wanted = stored.want.is_some_and(|(_, revision)| is_own_work(revision));
    OfferOutcome::of(has_raised, has_wanted, None)
}

impl Transaction {
    fn is_read_only(&self) -> bool {
        self.lost == 0 && self.parts.iter().all(|part| part.acts.is_empty())
    }
}
