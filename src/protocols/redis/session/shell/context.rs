//! The machine's [`Context`] in a running gate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Instant;

use super::env::Env;
use crate::decide::rules::redis::{Act, Key};
use crate::decide::rules::verdict::{Claims, Merged};
use crate::gate::LoginFailure;
use crate::gate::admission::{self, Refusal};
use crate::marks::keeper::{Begun, Cut, Flight, LapseWaiter, Lost, Recorded, Refused, Work};
use crate::observe::Decision;
use crate::protocols::redis::Gate;
use crate::protocols::redis::credentials::{LoggedIn, User};
use crate::protocols::redis::session::machine::{Context, Denial, Event, Permit, Profile, Resource, asks};
use crate::wire::resp::write_command;

pub(super) struct GateContext<'a> {
    env: Env<'a>,
    /// Wakes this task when this instance ceases to be the owner. It is set with the first fenced request.
    ownership: Option<LapseWaiter>,
    pub ahead: RaisedAhead,
}

/// The raises that were started before their commands' turn, by the commands' numbers. A join counts too, and shows only
/// later whether it raises.
#[derive(Default)]
pub(super) struct RaisedAhead(BTreeMap<u64, Begun>);

impl<'a> GateContext<'a> {
    pub fn new(env: Env<'a>) -> Self {
        GateContext {
            env,
            ownership: None,
            ahead: RaisedAhead::default(),
        }
    }

    /// Begins to watch the gate's ownership, if one of these unsent flights depends on it.
    #[inline]
    pub fn watch_ownership<'f>(&mut self, mut flights: impl Iterator<Item = &'f Flight<'f>>) {
        if self.ownership.is_none() && self.env.keeper.is_leased() {
            self.ownership = flights.find_map(Flight::lapse_waiter);
        }
    }

    /// Ready if this instance has ceased to be the owner while something fenced was under way.
    #[inline]
    pub fn poll_lapsed(&mut self, cx: &mut task::Context<'_>) -> Poll<()> {
        self.ownership
            .as_mut()
            .map_or(Poll::Pending, |waiter| waiter.poll_lapsed(cx))
    }
}

impl<'a> Context for GateContext<'a> {
    type Flight = Flight<'a>;

    fn admit(&mut self, resources: &[Resource], write: bool) -> Option<Flight<'a>> {
        let access = |index: usize| resources[index].access();
        let flight = admission::at_once(self.env.keeper, &asks(resources), write, access)?;
        Some(flight.settles_after(self.env.settle_after()))
    }

    #[inline(always)]
    fn admit_into(
        &mut self,
        flight: &mut Flight<'a>,
        claim: Merged<'_>,
        write: bool,
        before: Option<&Flight<'a>>,
    ) -> bool {
        flight.set_settle_after(self.env.settle_after());
        admission::at_once_into(flight, self.env.keeper, claim, write, before)
    }

    fn look(&self, resources: &[Resource]) -> Option<Refused> {
        self.env.keeper.look(&asks(resources))
    }

    fn describe(&self, denial: Denial, resources: &[Resource]) -> Refusal {
        match denial {
            Denial::Refused(refused) => Refusal::refused(refused, &asks(resources), self.env.keeper),
            Denial::Cut(cut) => Refusal::cut(cut, &asks(resources), self.env.keeper),
        }
    }

    fn is_recovering(&self, resource: &str) -> bool {
        !self.env.keeper.hold_left().is_zero() || self.env.keeper.awaited(resource).is_some()
    }

    fn has_new_keeper(&self) -> bool {
        !Arc::ptr_eq(&self.env.gate.current_keeper.get(), self.env.keeper)
    }

    fn leave_in_doubt(&mut self, flight: Flight<'a>, resources: &[Resource]) -> Instant {
        let Env { gate, keeper, .. } = self.env;
        let names = resources.iter().map(|resource| resource.ask().name);
        let why = "a module can go on with it in a thread".into();
        keeper.tell_interrupted(&gate.listener.name, names, gate.settle_after(), &why);
        lose(gate, flight, resources, "interrupted", None);
        Instant::now() + gate.settle_after()
    }

    fn check_login(&self, user: Option<User>, reports: bool) -> Option<LoggedIn> {
        let gate = self.env.gate;
        let checked = user.ok_or(LoginFailure::Unknown).and_then(|user| {
            let client = Arc::clone(gate.client_with(&user.login())?);
            Ok(LoggedIn { client, user })
        });
        if let (Err(failure), true) = (&checked, reports) {
            gate.note_failed_login(*failure, self.env.peer.ip);
        }
        checked.ok()
    }

    fn own_login(&self) -> Option<Vec<u8>> {
        let user = self.env.gate.settings.credentials()?.current();
        let mut request = Vec::new();
        write_command(&mut request, user.auth().into_iter());
        Some(request)
    }

    #[inline]
    fn report_command<'k>(
        &mut self,
        act: &Act<'_>,
        keys: impl Iterator<Item = Key<'k>> + Clone,
        claims: &Claims,
        profile: &Profile,
        passes: bool,
    ) {
        self.env.count_command(act, keys, claims, profile, passes);
    }

    #[inline(always)]
    fn report(&mut self, event: Event<'_>) {
        let env = &self.env;
        let gate = env.gate;
        match event {
            Event::Refused {
                error,
                profile,
                is_observed,
            } => {
                gate.decisions(error.rule)
                    .count_refused(error.refusal.reason, is_observed);
                env.log_refusal(error, is_observed, profile);
            }
            Event::Admitted {
                resources,
                number,
                has_raised,
            } => {
                let has_raised_ahead = number.is_some_and(|number| self.ahead.finish(number));
                env.count_admitted(resources, has_raised || has_raised_ahead);
            }
            Event::AdmittedUsual {
                rule,
                has_token,
                count,
            } => match has_token {
                true => gate.decisions(Some(rule)).count_many(Decision::Admitted, count),
                false => gate.decisions(Some(rule)).count_many_unfenced(count),
            },
            Event::Answered { writes, took } => gate.metrics.upstream_seconds.observe_many(took, writes),
            Event::TimeWithoutProof { writes, took } => gate.check_duration(writes, took, env.peer.ip),
            Event::TimeWithoutFence(took) => gate.traffic.note_write_time(took),
            Event::Notice(notice) => env.log(&notice),
        }
    }
}

impl RaisedAhead {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn insert(&mut self, number: u64, begun: Begun) {
        let earlier = self.0.get(&number);
        if earlier.is_none_or(|earlier| begun.may_raise() && !earlier.has_raised()) {
            self.0.insert(number, begun);
        }
    }

    /// Whether the present command is one of them, and has raised a mark. This forgets the commands before it.
    pub fn has_raised(&mut self, present: u64) -> bool {
        while let Some(first) = self.0.first_entry().filter(|first| *first.key() < present) {
            first.remove();
        }
        self.0.get(&present).is_some_and(Begun::has_raised)
    }

    /// The same, and it forgets the present command too.
    fn finish(&mut self, present: u64) -> bool {
        let has_raised = self.has_raised(present);
        self.0.remove(&present);
        has_raised
    }
}

/// A write that was sent is in doubt from now on. With a `session`, proof can end the doubt.
pub(super) fn lose(
    gate: &Gate,
    flight: Flight<'_>,
    resources: &[Resource],
    reason: &'static str,
    session: Option<&mut Recorded>,
) {
    let lost = Lost {
        reason,
        listener: &gate.listener.name,
        rule: resources.first().map(|first| gate.rule_name(first.rule())),
        resource: &|index| {
            let ask = resources.get(index)?.ask();
            Some((ask.name, ask.format))
        },
    };
    let flight = flight.settles_after(gate.settle_after());
    match session.filter(|_| gate.is_still(|settings| settings.keys.upstream.proof)) {
        Some(session) => flight.lose_in(session, &lost),
        None => flight.lose_known(&lost),
    }
}

impl Permit for Flight<'_> {
    #[inline(always)]
    fn unfenced() -> Self {
        Flight::unfenced()
    }

    fn twin(&self) -> Self {
        Flight::twin(self)
    }

    #[inline]
    fn is_fenced_write(&self) -> bool {
        Flight::is_fenced_write(self)
    }

    fn is_committed(&self) -> bool {
        Flight::is_committed(self)
    }

    fn is_current(&self) -> bool {
        Flight::is_current(self)
    }

    fn cut(&self) -> Cut {
        Flight::cut(self)
    }

    fn count_as_idle(&mut self) {
        self.count_as(Work::IdleWrite);
    }

    #[inline]
    fn settle(&mut self) {
        self.settle_here();
    }
}
