//! The search through all states of a world, and a random walk through one.
//!
//! "From each state, a raise can still finish" needs the whole graph of states, which stateright doesn't keep.

use std::collections::{HashMap, VecDeque};
use std::hash::{Hash, Hasher};
use std::mem::discriminant;

use super::checks::Rule;
use super::steps::{Action, Kind};
use super::world::{State, World};

/// A search ends with an error before it fills the memory.
const STATES_MAX: usize = 20_000_000;

/// A path from the first state to one that breaks a rule.
#[derive(Debug)]
pub struct Violation {
    pub rule: Rule,
    pub way: Vec<Action>,
}

/// What a search has covered.
#[derive(Debug, Default)]
pub struct Coverage {
    pub states: usize,
    pub steps: usize,
    /// The requests that were admitted in some run, as bits.
    pub admitted: u32,
}

struct Node {
    /// The node before on a shortest path, and the action from there.
    from: Option<(u32, Action)>,
    is_quiet: bool,
    is_tidy: bool,
}

impl Node {
    fn of(state: &State, from: Option<(u32, Action)>) -> Node {
        Node {
            from,
            is_quiet: state.is_quiet(),
            is_tidy: state.is_tidy(),
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Edge {
    to: u32,
    from: u32,
    kind: Kind,
}

impl World {
    /// Explores every state, the nearest first. With `only`, it goes on where other rules are broken.
    pub fn explore(&self, only: Option<Rule>) -> Result<Coverage, Violation> {
        let counts = |rule: Rule| only.is_none_or(|only| only == rule);
        let first = self.first_state();
        let mut numbers = HashMap::from([(fingerprint(&first), 0)]);
        let (mut nodes, mut edges) = (vec![Node::of(&first, None)], Vec::new());
        let (mut queue, mut coverage) = (VecDeque::from([(0, first)]), Coverage::default());
        while let Some((from, state)) = queue.pop_front() {
            assert!(
                nodes.len() < STATES_MAX,
                "the states may be endless: {:?}",
                way_to(&nodes, from)
            );
            for (action, kind) in self.actions(&state) {
                let mut next = self.next(&state, action);
                if let Some(rule) = coverage.note(&mut next).find(|rule| counts(*rule)) {
                    let way = [way_to(&nodes, from), vec![action]].concat();
                    return Err(Violation { rule, way });
                }
                let to = *numbers.entry(fingerprint(&next)).or_insert_with(|| {
                    let number = u32::try_from(nodes.len()).unwrap();
                    nodes.push(Node::of(&next, Some((from, action))));
                    queue.push_back((number, next));
                    number
                });
                if kind != Kind::Chance && to != from {
                    edges.push(Edge { to, from, kind });
                }
            }
        }
        edges.sort_unstable();
        let finishes = dead_end(&nodes, &edges, Kind::Progress, |node| node.is_quiet);
        let tidies = dead_end(&nodes, &edges, Kind::Cleanup, |node| node.is_tidy);
        for (rule, dead_end) in [(Rule::Finishes, finishes), (Rule::NothingIsLeft, tidies)] {
            if let Some(node) = dead_end.filter(|_| counts(rule)) {
                let way = way_to(&nodes, node);
                return Err(Violation { rule, way });
            }
        }
        coverage.states = nodes.len();
        Ok(coverage)
    }

    /// Takes random steps. Then the faults and the new requests end, and all must finish in any order.
    pub fn walk(&self, random: Random, coverage: &mut Coverage) -> Result<(), Violation> {
        let mut walk = Walk {
            world: self,
            state: self.first_state(),
            way: Vec::new(),
            random,
            coverage,
        };
        for _ in 0..4 {
            let taste = walk.random.below(usize::MAX);
            for _ in 0..40 {
                walk.step(Kind::Chance, |action| weight(action, taste))?;
            }
        }
        walk.until(Kind::Progress, State::is_quiet, Rule::Finishes)?;
        walk.until(Kind::Cleanup, State::is_tidy, Rule::NothingIsLeft)
    }
}

struct Walk<'a> {
    world: &'a World,
    state: State,
    way: Vec<Action>,
    random: Random,
    coverage: &'a mut Coverage,
}

impl Walk<'_> {
    fn until(&mut self, kind: Kind, is_goal: fn(&State) -> bool, rule: Rule) -> Result<(), Violation> {
        /// Far more than any order needs, unless gates keep each other busy for ever.
        const STEPS_MAX: usize = 5000;
        let way = self.way.clone();
        for _ in 0..STEPS_MAX {
            if is_goal(&self.state) {
                return Ok(());
            }
            self.step(kind, |_| 1)?;
        }
        Err(Violation { rule, way })
    }

    /// Takes an action up to this kind that changes the state, if there is one.
    fn step(&mut self, kind: Kind, weight: impl Fn(Action) -> usize) -> Result<(), Violation> {
        let mut actions = self.world.actions(&self.state);
        // Requests come in their order, so that few of them are stale.
        let mut has_request = false;
        actions.retain(|(action, own)| {
            *own <= kind
                && !(matches!(action, Action::Request(_)) && std::mem::replace(&mut has_request, true))
        });
        let before = fingerprint(&self.state);
        while !actions.is_empty() {
            let weights = || actions.iter().map(|(action, _)| weight(*action));
            let (lot, mut sum) = (self.random.below(weights().sum()), 0);
            let at = weights().position(|weight| {
                sum += weight;
                sum > lot
            });
            let (action, _) = actions.swap_remove(at.unwrap());
            self.state = self.world.next(&self.state, action);
            self.way.push(action);
            if let Some(rule) = self.coverage.note(&mut self.state).next() {
                let way = std::mem::take(&mut self.way);
                return Err(Violation { rule, way });
            }
            if fingerprint(&self.state) != before {
                break;
            }
            self.way.pop();
        }
        Ok(())
    }
}

/// How likely an action is. Each `taste` puts off other sorts of action, which gives long pauses and long doubts.
fn weight(action: Action, taste: usize) -> usize {
    let usual = match action {
        Action::Transact(..) | Action::Receive(_) | Action::ArriveAgain(_) | Action::LoseResponse(_) => 16,
        Action::Crash(_) | Action::RetireWrongly(_) | Action::Reset(_) | Action::GiveUp(_) => 1,
        _ => 4,
    };
    usual << (2 * (fingerprint(&(discriminant(&action), taste)) % 3))
}

impl Coverage {
    /// Takes from a state what its last step has noted. Returns the rules that are broken.
    fn note(&mut self, state: &mut State) -> impl Iterator<Item = Rule> + use<> {
        self.steps += 1;
        self.admitted |= std::mem::take(&mut state.admitted);
        let broken = std::mem::take(&mut state.broken);
        Rule::OF_STEPS
            .into_iter()
            .filter(move |rule| broken & rule.bit() != 0)
    }
}

/// The nearest node from which actions up to this kind lead to no goal. The edges are sorted.
fn dead_end(nodes: &[Node], edges: &[Edge], kind: Kind, is_goal: fn(&Node) -> bool) -> Option<u32> {
    let mut can_end: Vec<bool> = nodes.iter().map(is_goal).collect();
    let mut open: Vec<u32> = (0..)
        .zip(&can_end)
        .filter_map(|(at, can)| can.then_some(at))
        .collect();
    while let Some(to) = open.pop() {
        let first = edges.partition_point(|edge| edge.to < to);
        for edge in edges[first..].iter().take_while(|edge| edge.to == to) {
            if edge.kind <= kind && !std::mem::replace(&mut can_end[edge.from as usize], true) {
                open.push(edge.from);
            }
        }
    }
    (0..).zip(can_end).find_map(|(at, can)| (!can).then_some(at))
}

fn way_to(nodes: &[Node], mut node: u32) -> Vec<Action> {
    let mut way = Vec::new();
    while let Some((before, action)) = nodes[node as usize].from {
        way.push(action);
        node = before;
    }
    way.reverse();
    way
}

fn fingerprint(value: &impl Hash) -> u64 {
    let mut hasher = Fingerprint(0);
    value.hash(&mut hasher);
    hasher.finish()
}

/// A quick hasher for the many small numbers of a state.
struct Fingerprint(u64);

impl Hasher for Fingerprint {
    fn finish(&self) -> u64 {
        self.0
    }

    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.0 = mix(self.0 ^ u64::from_le_bytes(word));
        }
    }
}

/// Random numbers that depend only on the seed.
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(1);
        usize::try_from(mix(mix(self.0)) % limit as u64).unwrap()
    }
}

/// Spreads each bit over the whole word. No two words give the same result.
#[inline]
fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ word >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
    word ^ word >> 29
}
