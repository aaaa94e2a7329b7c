//! Implements [`MachineContext`] for a running gate. Through it, the pure state machine of a Redis session compares tokens
//! with the marks (each resource's highest token), checks logins, and reports to the metrics and the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Instant;

use super::env::SessionEnv;
use crate::decide::rules::redis::{CommandKey, RedisRuleInput};
use crate::decide::rules::verdict::{MergedClaim, RequestClaims};
use crate::gate::LoginFailure;
use crate::gate::admission::{self, Refusal};
use crate::marks::keeper::{
    AdmissionError, ExpiryWaiter, Flight, FlightCut, LostResponse, RecordedSession, StartedRaise,
};
use crate::observe::RequestDecision;
use crate::protocols::redis::RedisGate;
use crate::protocols::redis::credentials::{CheckedRedisLogin, RedisUser};
use crate::protocols::redis::session::machine::{
    ClientProfile, CommandResource, FenceDenial, MachineContext, MachineEvent, MachineFlight, claims_of,
};
use crate::wire::resp::write_command;

pub(super) struct ShellContext<'a> {
    env: SessionEnv<'a>,
    /// Wakes this task when this instance may no longer admit writes. It is set with the first fenced request.
    ownership: Option<ExpiryWaiter>,
    pub(crate) ahead: RaisedAhead,
}

/// The raises (durable writes of a new highest token) that were started early for later commands of a pipeline, by
/// command number. This includes joins, in which the gate registers as a resource's user, because a join may raise too.
#[derive(Default)]
pub(super) struct RaisedAhead(BTreeMap<u64, StartedRaise>);

impl<'a> ShellContext<'a> {
    pub(crate) fn new(env: SessionEnv<'a>) -> Self {
        ShellContext {
            env,
            ownership: None,
            ahead: RaisedAhead::default(),
        }
    }

    /// Begins to watch the gate's ownership, if one of these unsent flights depends on it.
    #[inline]
    pub(crate) fn watch_ownership<'f>(&mut self, mut flights: impl Iterator<Item = &'f Flight<'f>>) {
        if self.ownership.is_none() && self.env.keeper.is_leased() {
            self.ownership = flights.find_map(Flight::expiry_waiter);
        }
    }

    /// Ready if this instance has ceased to be the owner while something fenced was under way.
    #[inline]
    pub(crate) fn poll_expired(&mut self, cx: &mut task::Context<'_>) -> Poll<()> {
        self.ownership
            .as_mut()
            .map_or(Poll::Pending, |waiter| waiter.poll_expired(cx))
    }
}

impl<'a> MachineContext for ShellContext<'a> {
    type Flight = Flight<'a>;

    fn admit(&mut self, resources: &[CommandResource], write: bool) -> Option<Flight<'a>> {
        let access = |index: usize| resources[index].access();
        let flight = admission::try_fast_path(self.env.keeper, &claims_of(resources), write, access)?;
        Some(flight.settles_after(self.env.settle_after()))
    }

    #[inline(always)]
    fn admit_into(
        &mut self,
        flight: &mut Flight<'a>,
        claim: MergedClaim<'_>,
        write: bool,
        before: Option<&Flight<'a>>,
    ) -> bool {
        flight.set_settle_after(self.env.settle_after());
        admission::try_fast_path_into(flight, self.env.keeper, claim, write, before)
    }

    fn check_tokens(&self, resources: &[CommandResource]) -> Option<AdmissionError> {
        self.env.keeper.check_claims(&claims_of(resources))
    }

    fn describe(&self, denial: FenceDenial, resources: &[CommandResource]) -> Refusal {
        match denial {
            FenceDenial::Refused(refused) => {
                Refusal::refused(refused, &claims_of(resources), self.env.keeper)
            }
            FenceDenial::Cut(cut) => Refusal::cut(cut, &claims_of(resources), self.env.keeper),
        }
    }

    fn is_recovering(&self, resource: &str) -> bool {
        !self.env.keeper.recovery_wait_left().is_zero() || self.env.keeper.blocker_of(resource).is_some()
    }

    fn has_new_keeper(&self) -> bool {
        !Arc::ptr_eq(&self.env.gate.current_keeper.get(), self.env.keeper)
    }

    fn leave_in_doubt(&mut self, flight: Flight<'a>, resources: &[CommandResource]) -> Instant {
        let SessionEnv { gate, keeper, .. } = self.env;
        let names = resources.iter().map(|resource| resource.as_claim().name);
        let why = "a module can go on with it in a thread".into();
        keeper.report_interrupted(&gate.listener.name, names, gate.settle_after(), &why);
        lose(gate, flight, resources, "interrupted", None);
        Instant::now() + gate.settle_after()
    }

    fn check_login(&self, user: Option<RedisUser>, reports: bool) -> Option<CheckedRedisLogin> {
        let gate = self.env.gate;
        let checked = user.ok_or(LoginFailure::Unknown).and_then(|user| {
            let client = Arc::clone(gate.find_client(&user.login())?);
            Ok(CheckedRedisLogin { client, user })
        });
        if let (Err(failure), true) = (&checked, reports) {
            gate.record_failed_login(*failure, self.env.peer.ip);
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
        act: &RedisRuleInput<'_>,
        keys: impl Iterator<Item = CommandKey<'k>> + Clone,
        claims: &RequestClaims,
        profile: &ClientProfile,
        passes: bool,
    ) {
        self.env.count_command(act, keys, claims, profile, passes);
    }

    #[inline(always)]
    fn report(&mut self, event: MachineEvent<'_>) {
        let env = &self.env;
        let gate = env.gate;
        match event {
            MachineEvent::Refused {
                error,
                profile,
                is_observed,
            } => {
                gate.decisions(error.rule)
                    .count_refused(error.refusal.reason, is_observed);
                env.log_refusal(error, is_observed, profile);
            }
            MachineEvent::Admitted {
                resources,
                number,
                has_raised,
            } => {
                let has_raised_ahead = number.is_some_and(|number| self.ahead.finish(number));
                env.count_admitted(resources, has_raised || has_raised_ahead);
            }
            MachineEvent::AdmittedUsual {
                rule,
                has_token,
                count,
            } => match has_token {
                true => gate
                    .decisions(Some(rule))
                    .count_many(RequestDecision::Admitted, count),
                false => gate.decisions(Some(rule)).count_many_unfenced(count),
            },
            MachineEvent::Answered { writes, took } => {
                gate.metrics.upstream_seconds.observe_many(took, writes)
            }
            MachineEvent::TimeWithoutProof { writes, took } => gate.check_duration(writes, took, env.peer.ip),
            MachineEvent::TimeWithoutFence(took) => gate.traffic.record_write_time(took),
            MachineEvent::Notice(notice) => env.log(&notice),
        }
    }
}

impl RaisedAhead {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn insert(&mut self, number: u64, begun: StartedRaise) {
        let earlier = self.0.get(&number);
        if earlier.is_none_or(|earlier| begun.may_raise() && !earlier.has_raised()) {
            self.0.insert(number, begun);
        }
    }

    /// Whether a raise that was started ahead for the command `present` has raised a mark. Forgets earlier commands.
    pub(crate) fn has_raised(&mut self, present: u64) -> bool {
        while let Some(first) = self.0.first_entry().filter(|first| *first.key() < present) {
            first.remove();
        }
        self.0.get(&present).is_some_and(StartedRaise::has_raised)
    }

    /// Like [`RaisedAhead::has_raised`], but forgets the present command too.
    fn finish(&mut self, present: u64) -> bool {
        let has_raised = self.has_raised(present);
        self.0.remove(&present);
        has_raised
    }
}

/// Leaves a sent write in doubt: it may still take effect. With a `session`, the server's confirmation that this
/// session is gone can end the doubt early.
pub(super) fn lose(
    gate: &RedisGate,
    flight: Flight<'_>,
    resources: &[CommandResource],
    reason: &'static str,
    session: Option<&mut RecordedSession>,
) {
    let lost = LostResponse {
        reason,
        listener: &gate.listener.name,
        rule: resources.first().map(|first| gate.rule_name(first.rule())),
        resource: &|index| {
            let resource_claim = resources.get(index)?.as_claim();
            Some((resource_claim.name, resource_claim.format))
        },
    };
    let flight = flight.settles_after(gate.settle_after());
    match session.filter(|_| gate.holds_across_reloads(|settings| settings.keys.upstream.proof)) {
        Some(session) => flight.lose_in_session(session, &lost),
        None => flight.lose(&lost),
    }
}

impl MachineFlight for Flight<'_> {
    #[inline(always)]
    fn unfenced() -> Self {
        Flight::unfenced()
    }

    fn twin(&self) -> Self {
        Flight::duplicate(self)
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

    fn cut(&self) -> FlightCut {
        Flight::cut(self)
    }

    fn count_as_idle(&mut self) {
        self.count_as_session();
    }

    #[inline]
    fn settle(&mut self) {
        self.settle_in_place();
    }
}
