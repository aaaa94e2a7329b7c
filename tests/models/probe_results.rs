//! Model checks of how the gates agree on a lost session: three gates, one key, and holders that probe.
//!
//! The gates run the real `ProbeSync`. Each hears of the key late, and the response to a write can get lost. The
//! session lives at first. Then it ends, or its server is restarted, after which no probe can show anything.

use std::collections::{HashSet, VecDeque};

use self::probe_result::{LocalProbeState, ProbeResult, ProbeSync, ProbeSyncStep, StoredProbeResult};

#[path = "../../src/decide/proof/probe_result.rs"]
mod probe_result;

const GATES: usize = 3;
/// The gate that has lost the session.
const OWN: usize = 0;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mutant {
    /// The session's own gate writes no probe result, as in 0.7.0.
    OwnGateIsSilent,
    /// Only the session's own gate takes probe results, as in 0.7.0.
    OthersTakeNothing,
    /// A gate that takes "out of sight" doesn't count `settle_after` from then.
    NoTimeAfterAProbeResult,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    /// Once the gates agree, a session that was seen alive holds raises at each of them until a later probe.
    Holds,
    /// Once the gates agree, each has counted `settle_after` from a time at which the session was seen alive.
    CountsTheTime,
    /// When the session is not alive, one holder's probes at any gate end the wait for proof at all gates.
    Ends,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct State {
    /// What a probe shows.
    session: ProbeResult,
    key: StoredProbeResult,
    gates: [Gate; GATES],
    was_seen_alive: bool,
    lost_responses_left: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Gate {
    seen: LocalProbeState,
    heard: StoredProbeResult,
    agreement: ProbeSync,
}

impl Gate {
    fn find(&mut self, probe_result: ProbeResult) {
        if self.seen.latest != Some(ProbeResult::Gone) {
            self.seen.times_alive +=
                u64::from(probe_result == ProbeResult::Alive && self.seen.latest != Some(probe_result));
            self.seen.latest = Some(probe_result);
        }
    }
}

impl State {
    fn probed(mut self, at: usize) -> State {
        self.gates[at].find(self.session);
        self.was_seen_alive |= self.session == ProbeResult::Alive;
        self
    }

    fn heard(mut self, at: usize) -> State {
        self.gates[at].heard = self.key;
        self
    }

    fn updated(mut self, at: usize, has_response: bool, mutant: Option<Mutant>) -> State {
        let gate = &mut self.gates[at];
        let mut revision = gate.heard.revision;
        match gate.agreement.next(gate.seen, gate.heard) {
            Some(ProbeSyncStep::Take(_)) if at != OWN && mutant == Some(Mutant::OthersTakeNothing) => {}
            Some(ProbeSyncStep::Take(probe_result)) => {
                if probe_result == ProbeResult::OutOfSight && mutant != Some(Mutant::NoTimeAfterAProbeResult)
                {
                    gate.find(ProbeResult::Alive);
                }
                gate.find(probe_result);
            }
            Some(ProbeSyncStep::Write(_)) if at == OWN && mutant == Some(Mutant::OwnGateIsSilent) => {}
            Some(ProbeSyncStep::Write(_)) if revision != self.key.revision => return self,
            Some(ProbeSyncStep::Write(probe_result)) => {
                revision += 1;
                let probe_result = Some(probe_result);
                self.key = StoredProbeResult {
                    probe_result,
                    revision,
                };
                if !has_response {
                    self.lost_responses_left -= 1;
                    return self;
                }
            }
            None => {}
        }
        gate.agreement.record(gate.seen, revision);
        self
    }

    /// The state when the gates have nothing more to tell each other. With `holder`, that gate probes all the time.
    fn at_rest(mut self, holder: Option<usize>, mutant: Option<Mutant>) -> State {
        for _ in 0..20 {
            let before = self;
            for at in 0..GATES {
                self = holder.map_or(self, |holder| self.probed(holder));
                self = self.heard(at).updated(at, true, mutant);
            }
            if self == before {
                return self;
            }
        }
        panic!("the gates never come to rest: {self:?}");
    }

    fn next(self, mutant: Option<Mutant>) -> Vec<State> {
        let mut all = Vec::new();
        if self.session == ProbeResult::Alive {
            for session in [ProbeResult::Gone, ProbeResult::OutOfSight] {
                all.push(State { session, ..self });
            }
        }
        for at in 0..GATES {
            all.extend([self.probed(at), self.heard(at), self.updated(at, true, mutant)]);
            all.extend((self.lost_responses_left > 0).then(|| self.updated(at, false, mutant)));
        }
        all
    }

    fn breaks(self, rule: Rule, mutant: Option<Mutant>) -> bool {
        let is_alive = |gate: &Gate| gate.seen.latest == Some(ProbeResult::Alive);
        let has_no_time =
            |gate: &Gate| gate.seen.times_alive == 0 && gate.seen.latest != Some(ProbeResult::Gone);
        let at_rest = |holder| self.at_rest(holder, mutant).gates;
        match (rule, self.session == ProbeResult::Alive) {
            (Rule::Holds, true) => self.was_seen_alive && !at_rest(None).iter().all(is_alive),
            (Rule::CountsTheTime, _) => self.was_seen_alive && at_rest(None).iter().any(has_no_time),
            (Rule::Ends, false) => (0..GATES).any(|holder| at_rest(Some(holder)).iter().any(is_alive)),
            (Rule::Holds, false) | (Rule::Ends, true) => false,
        }
    }
}

/// Gives the number of states, or the first one that breaks one of these rules.
fn explore(rules: &[Rule], mutant: Option<Mutant>) -> Result<usize, Box<(Rule, State)>> {
    let key = StoredProbeResult {
        probe_result: None,
        revision: 1,
    };
    let first = State {
        session: ProbeResult::Alive,
        key,
        gates: [Gate {
            heard: key,
            ..Gate::default()
        }; GATES],
        was_seen_alive: false,
        lost_responses_left: 1,
    };
    let (mut known, mut queue) = (HashSet::from([first]), VecDeque::from([first]));
    while let Some(state) = queue.pop_front() {
        if let Some(rule) = rules.iter().find(|rule| state.breaks(**rule, mutant)) {
            return Err(Box::new((*rule, state)));
        }
        assert!(known.len() < 5_000_000, "the gates write without end");
        queue.extend(state.next(mutant).into_iter().filter(|next| known.insert(*next)));
    }
    Ok(known.len())
}

#[test]
fn a_probe_result_holds_all_gates_and_a_probe_at_any_gate_ends_it() {
    let states = explore(&[Rule::Holds, Rule::CountsTheTime, Rule::Ends], None).unwrap();
    println!("{states} states");
}

#[test]
fn a_gate_that_keeps_a_probe_result_to_itself_or_takes_none_is_found() {
    for (mutant, rule) in [
        (Mutant::OwnGateIsSilent, Rule::Holds),
        (Mutant::OwnGateIsSilent, Rule::Ends),
        (Mutant::OthersTakeNothing, Rule::Holds),
        (Mutant::OthersTakeNothing, Rule::Ends),
        (Mutant::NoTimeAfterAProbeResult, Rule::CountsTheTime),
    ] {
        assert!(
            explore(&[rule], Some(mutant)).is_err(),
            "{mutant:?} keeps {rule:?}"
        );
    }
}
