//! A model of forgetting: requests, the sweeper, the ledger and a crash take turns at one resource.
//!
//! The fence is the real [`FenceCore`] and [`FastPath`]. The steps around it are those of `src/marks/keeper/floors.rs` and
//! `src/marks/ledger/etcd/floors.rs`. Each mutant breaks one of their orders, and the checker must find that.

use fencegate::internals::base::{Moment, Token};
use fencegate::internals::decide::fence::{Claim, ClaimComparison, FastPath, FenceCore};
use stateright::{Checker, Model, Property};

const NOW: Moment = Moment(0);
const TOKENS: [Token; 3] = [Token(1), Token(2), Token(1)];
const PROMISE: &str = "no token is admitted after a higher one";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mutant {
    ReadsFloorBeforePin,
    LeavesBeforeFloorRises,
    DeletesWithoutFloor,
    LateRaiseIgnoresFloor,
}

struct World(Option<Mutant>);

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum Request {
    #[default]
    New,
    /// With the floor as it was before the pin.
    Begun(Option<Token>),
    Pinned(Option<Token>),
    Ended,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Job {
    Raise(Token),
    Delete(Token),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct State {
    requests: [Request; 3],
    fence: Option<(FastPath, FenceCore)>,
    floor: Option<Token>,
    /// The mark that the sweeper has found idle.
    idle: Option<Token>,
    queue: Vec<Job>,
    stored_mark: Option<Token>,
    stored_floor: Option<Token>,
    /// A first raise that was sent twice, with the floor that it compares. The copy can land at any time.
    late: Option<(Token, Option<Token>)>,
    has_crashed: bool,
    admitted: Option<Token>,
    is_broken: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Request(usize),
    Sweep,
    RaiseFloor,
    Commit,
    LandLate,
    Crash,
}

fn fence(mark: Option<Token>) -> (FastPath, FenceCore) {
    let fast_path = FastPath::new(mark);
    let core = FenceCore::at_rest(&fast_path);
    (fast_path, core)
}

impl World {
    fn breaks(&self, mutant: Mutant) -> bool {
        self.0 == Some(mutant)
    }

    fn request(&self, state: &mut State, at: usize) -> Option<()> {
        state.requests[at] = match state.requests[at] {
            Request::New => Request::Begun(state.floor),
            Request::Begun(floor) => {
                state.fence.get_or_insert_with(|| fence(None));
                Request::Pinned(floor)
            }
            Request::Pinned(early) if self.breaks(Mutant::ReadsFloorBeforePin) => arrive(state, at, early)?,
            Request::Pinned(_) => arrive(state, at, state.floor)?,
            Request::Ended => return None,
        };
        Some(())
    }

    fn sweep(&self, state: &mut State) -> Option<()> {
        let (_, core) = state.fence.as_ref()?;
        let is_pinned = state.requests.iter().any(|one| matches!(one, Request::Pinned(_)));
        let mark = core.mark().filter(|_| core.is_at_rest() && !is_pinned)?;
        let is_covered = state.floor >= Some(mark) || self.breaks(Mutant::LeavesBeforeFloorRises);
        if state.idle.replace(mark) == Some(mark) && is_covered {
            state.fence = None;
            state.queue.push(Job::Delete(mark));
        }
        Some(())
    }

    fn commit(&self, state: &mut State) -> Option<()> {
        match (!state.queue.is_empty()).then(|| state.queue.remove(0))? {
            Job::Raise(token) => {
                if state.stored_mark.is_none() {
                    state.late.get_or_insert((token, state.stored_floor));
                }
                state.stored_mark = state.stored_mark.max(Some(token));
                let (fast_path, core) = state.fence.as_mut()?;
                let next = core.durable(fast_path, true, NOW, NOW).persist;
                state.queue.extend(next.map(|persist| Job::Raise(persist.token)));
            }
            Job::Delete(token) => {
                if !self.breaks(Mutant::DeletesWithoutFloor) {
                    state.stored_floor = state.stored_floor.max(Some(token));
                }
                state.stored_mark.take_if(|mark| *mark == token);
            }
        }
        Some(())
    }
}

fn arrive(state: &mut State, at: usize, floor: Option<Token>) -> Option<Request> {
    let (token, (fast_path, core)) = (TOKENS[at], state.fence.as_mut()?);
    if core.highest().is_none() && Some(token) < floor {
        return Some(Request::Ended);
    }
    match core.compare(Claim::Token(token)) {
        ClaimComparison::Stale { .. } | ClaimComparison::Missing => {}
        ClaimComparison::Pending => return None,
        ClaimComparison::Raise => {
            let persist = core.raise(fast_path, token, NOW, NOW).persist;
            state
                .queue
                .extend(persist.map(|persist| Job::Raise(persist.token)));
            return Some(state.requests[at]);
        }
        ClaimComparison::Equal => state.is_broken |= state.admitted.replace(token) > Some(token),
    }
    Some(Request::Ended)
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        actions.extend((0..TOKENS.len()).map(Action::Request));
        actions.extend([
            Action::Sweep,
            Action::RaiseFloor,
            Action::Commit,
            Action::LandLate,
            Action::Crash,
        ]);
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::Request(at) => self.request(&mut state, at)?,
            Action::Sweep => self.sweep(&mut state)?,
            Action::RaiseFloor => state.floor = state.floor.max(state.idle),
            Action::Commit => self.commit(&mut state)?,
            Action::LandLate => {
                let (token, floor) = state.late.take()?;
                if floor == state.stored_floor || self.breaks(Mutant::LateRaiseIgnoresFloor) {
                    state.stored_mark.get_or_insert(token);
                }
            }
            Action::Crash if state.has_crashed => return None,
            Action::Crash => {
                let survives = |one| if one == Request::New { one } else { Request::Ended };
                state = State {
                    requests: state.requests.map(survives),
                    fence: state.stored_mark.map(|mark| fence(Some(mark))),
                    floor: state.stored_floor,
                    idle: None,
                    queue: Vec::new(),
                    late: None,
                    has_crashed: true,
                    ..state
                };
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<World>> {
        vec![
            Property::always(PROMISE, |_, state: &State| !state.is_broken),
            Property::sometimes("a forgotten resource gets a mark again", |_, state: &State| {
                state.stored_floor.is_some() && state.stored_mark > state.stored_floor
            }),
        ]
    }
}

#[test]
fn forgetting_never_refuses_too_little() {
    World(None).checker().spawn_bfs().join().assert_properties();
}

#[test]
fn each_wrong_order_is_found() {
    use Mutant::{DeletesWithoutFloor, LateRaiseIgnoresFloor, LeavesBeforeFloorRises, ReadsFloorBeforePin};
    for mutant in [
        ReadsFloorBeforePin,
        LeavesBeforeFloorRises,
        DeletesWithoutFloor,
        LateRaiseIgnoresFloor,
    ] {
        let checker = World(Some(mutant)).checker().spawn_bfs().join();
        assert!(checker.discovery(PROMISE).is_some(), "{mutant:?}");
    }
}
