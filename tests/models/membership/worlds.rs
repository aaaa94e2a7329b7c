//! The worlds. Each small one has few faults, so that all its states can be explored.

use crate::decide::fence::Claim;
use fencegate::internals::base::Token;

use super::search::Random;
use super::world::{Faults, Request, Reset, World};

/// A write to the first resource.
fn write(gate: usize, token: u128) -> Request {
    Request {
        gate,
        claims: [Some(Claim::Token(Token(token))), None],
        is_write: true,
        needs_confirmation: false,
        max_step: None,
        finds_no_room: false,
    }
}

fn read(gate: usize, token: u128) -> Request {
    Request {
        is_write: false,
        ..write(gate, token)
    }
}

fn write_without_token(gate: usize, until_fenced: bool) -> Request {
    Request {
        claims: [Some(Claim::Without { until_fenced }), None],
        ..write(gate, 0)
    }
}

fn with_tokens(request: Request, tokens: [Option<u128>; 2]) -> Request {
    Request {
        claims: tokens.map(|token| token.map(|token| Claim::Token(Token(token)))),
        ..request
    }
}

fn reset(gate: usize, token: u128) -> Reset {
    Reset {
        gate,
        resource: 0,
        token,
    }
}

/// Two gates, and one resource with the mark 1. The first gate has joined it.
fn pair(requests: Vec<Request>, faults: Faults) -> World {
    World {
        gates: 2,
        marks: vec![Some(1)],
        users: vec![(0, 0)],
        requests,
        faults,
        ..World::default()
    }
}

fn faults(set: impl FnOnce(&mut Faults)) -> Faults {
    let mut faults = Faults::default();
    set(&mut faults);
    faults
}

/// The old holder writes at one gate, and two new holders come to the others.
pub fn three_holders() -> World {
    World {
        gates: 3,
        ..pair(vec![write(0, 1), write(1, 2), read(2, 3)], Faults::default())
    }
}

/// The same world, with `confirm`, so that no first join raises a mark or writes a pending change.
pub fn with_confirmation(mut world: World) -> World {
    for request in &mut world.requests {
        request.needs_confirmation = true;
    }
    world
}

/// A new holder gives up while its join is under way.
pub fn impatient_holder() -> World {
    World {
        has_slow_responses: true,
        ..pair(vec![write(0, 1), read(1, 2)], faults(|most| most.give_ups = 1))
    }
}

/// Two gates leave a resource while a new holder comes to the third. No timer helps that holder.
pub fn early_leaves() -> World {
    World {
        gates: 3,
        users: vec![(0, 0), (1, 0)],
        has_early_cleanup: true,
        has_slow_responses: true,
        never_polls: true,
        ..pair(vec![write(0, 1), write(2, 2)], Faults::default())
    }
}

/// The first token of a resource meets a write without a token. Gates leave at any time.
pub fn first_token() -> World {
    let requests = vec![write_without_token(0, true), write(1, 2), read(0, 1)];
    World {
        marks: vec![None],
        users: Vec::new(),
        has_early_cleanup: true,
        has_slow_responses: true,
        ..pair(requests, faults(|most| most.lost_responses = 1))
    }
}

/// Transactions get no response, and land late.
pub fn late_transactions() -> World {
    World {
        has_early_cleanup: true,
        ..pair(
            vec![write(0, 1), read(1, 2)],
            faults(|most| most.store_failures = 2),
        )
    }
}

/// A gate crashes, or is retired although it runs.
pub fn retirement(is_wrong: bool) -> World {
    let faults = faults(|most| {
        (most.crashes, most.wrong_retirements) = (u8::from(!is_wrong), u8::from(is_wrong));
    });
    pair(
        vec![write(0, 1), write_without_token(0, false), read(1, 2)],
        faults,
    )
}

/// The same at a backend that may take any time for a write.
pub fn proof() -> World {
    let faults = faults(|most| (most.wrong_retirements, most.lost_responses) = (1, 1));
    World {
        needs_proof: true,
        ..pair(vec![write(0, 1), write(1, 2)], faults)
    }
}

/// One gate gets only what it must refuse, while the mark is raised at the other, and forgotten.
pub fn refusals(has_old_marks: bool) -> World {
    let requests = vec![write(1, 0), write_without_token(1, true), write(0, 1), read(0, 2)];
    World {
        users: Vec::new(),
        has_old_marks,
        has_early_cleanup: true,
        ..pair(requests, faults(|most| most.forgettings = 1))
    }
}

/// The only user crashes during its own raise.
pub fn abandoned_change() -> World {
    pair(vec![write(0, 1), read(0, 2)], faults(|most| most.crashes = 1))
}

/// A statement outlasts `settle_after`, and only a holder's login can end it. The store fails, and a gate is retired.
pub fn long_statement() -> World {
    let faults =
        faults(|most| (most.wrong_retirements, most.lost_responses, most.store_failures) = (1, 1, 1));
    World {
        needs_proof: true,
        has_no_user: true,
        ..pair(vec![write(0, 1), read(1, 2)], faults)
    }
}

/// A reset meets a raise at another gate. The store fails, and a gate crashes.
pub fn reset_and_raise() -> World {
    let faults = faults(|most| (most.store_failures, most.crashes) = (1, 1));
    World {
        resets: vec![reset(0, 0)],
        ..pair(vec![write(1, 1), read(1, 2)], faults)
    }
}

/// Two operators reset at two gates, and one of the gates is retired.
pub fn two_resets() -> World {
    World {
        marks: vec![Some(3)],
        resets: vec![reset(0, 1), reset(1, 2)],
        ..pair(vec![write(0, 3)], faults(|most| most.wrong_retirements = 1))
    }
}

/// A reset waits for a write. Another one is to keep the mark, and the store fails.
pub fn reset_to_the_mark() -> World {
    World {
        marks: vec![Some(3)],
        resets: vec![reset(0, 0), reset(1, 3)],
        ..pair(vec![write(0, 3)], faults(|most| most.store_failures = 1))
    }
}

/// Two requests need both resources, and come to different gates.
pub fn two_resources() -> World {
    let both = |request, first, second| with_tokens(request, [Some(first), Some(second)]);
    World {
        marks: vec![Some(1), Some(1)],
        users: vec![(0, 0), (1, 1)],
        ..pair(
            vec![both(write(0, 0), 1, 2), both(write(1, 0), 2, 2)],
            Faults::default(),
        )
    }
}

/// One request is stale at the first resource, and has a higher token for the second. The store fails.
pub fn half_stale() -> World {
    let requests = vec![
        with_tokens(read(1, 0), [Some(1), Some(5)]),
        read(1, 2),
        read(1, 2),
    ];
    World {
        marks: vec![Some(2), Some(1)],
        keeps_idle_machines: true,
        ..pair(requests, faults(|most| most.store_failures = 1))
    }
}

/// A mark is forgotten while a lower token is on its way.
pub fn forgetting() -> World {
    let faults = faults(|most| (most.forgettings, most.old_news) = (1, 1));
    World {
        marks: vec![None],
        users: Vec::new(),
        has_early_cleanup: true,
        ..pair(vec![write(0, 1), read(1, 2)], faults)
    }
}

/// The gates follow a run that has written no usage records. Announcements come late.
pub fn held() -> World {
    World {
        is_held: true,
        has_slow_announcements: true,
        ..pair(vec![write(0, 1), read(0, 2), read(1, 3)], Faults::default())
    }
}

/// A gate shuts out a holder that is gone, while that holder still writes. An operator resets the mark.
pub fn lift() -> World {
    World {
        users: Vec::new(),
        resets: vec![reset(1, 1)],
        ..pair(vec![write(0, 1), read(1, 2)], faults(|most| most.lifts = 1))
    }
}

/// Three gates share two resources. One request needs both, and one gate is retired although it runs.
pub fn three_gates_and_two_resources() -> World {
    let requests = vec![
        write(0, 1),
        with_tokens(write(1, 0), [None, Some(1)]),
        with_tokens(read(2, 0), [Some(2), Some(2)]),
    ];
    World {
        gates: 3,
        marks: vec![Some(1), Some(1)],
        users: vec![(0, 0), (1, 1)],
        ..pair(requests, faults(|most| most.wrong_retirements = 1))
    }
}

/// A stale holder tries twice at a gate that has not joined, while an operator lowers the mark at the other one.
pub fn refusal_and_reset() -> World {
    World {
        marks: vec![Some(3)],
        resets: vec![reset(0, 1)],
        has_slow_responses: true,
        ..pair(vec![read(1, 2), read(1, 2)], faults(|most| most.delays = 2))
    }
}

/// One token comes within reach by a raise at the other gate, and one never does.
pub fn bounded_steps() -> World {
    let by_one = |request| Request {
        max_step: Some(1),
        ..request
    };
    let requests = vec![
        write(0, 1),
        read(0, 2),
        by_one(read(1, 3)),
        by_one(read(1, 3)),
        by_one(read(1, 9)),
    ];
    pair(requests, faults(|most| most.delays = 1))
}

/// One gate has tokens of another kind than the mark, while a new holder comes to the other.
pub fn another_kind() -> World {
    World {
        gate_with_pairs: Some(1),
        has_slow_responses: true,
        ..pair(vec![write(0, 1), read(0, 2), write(1, 3)], Faults::default())
    }
}

/// Two holders come to one gate, which the other gate's raise has kept out. The fences keep their machines.
pub fn unused_proposals() -> World {
    World {
        has_old_marks: true,
        keeps_idle_machines: true,
        ..pair(
            vec![write(0, 1), read(0, 2), write(1, 3), read(1, 4)],
            faults(|most| most.give_ups = 1),
        )
    }
}

/// The same requests and resets, all at one gate with a ledger of its own.
fn alone(mut world: World) -> World {
    world.requests.iter_mut().for_each(|request| request.gate = 0);
    world.resets.iter_mut().for_each(|reset| reset.gate = 0);
    World {
        gates: 1,
        is_alone: true,
        users: Vec::new(),
        has_no_user: false,
        faults: Faults {
            lost_responses: world.faults.lost_responses,
            store_failures: world.faults.store_failures,
            give_ups: world.faults.give_ups,
            ..Faults::default()
        },
        ..world
    }
}

/// A raise and a reset overtake the join of the present holder. The ledger fails, and the gate leaves at any time.
pub fn single_gate() -> World {
    let faults = faults(|most| (most.lost_responses, most.store_failures, most.give_ups) = (1, 1, 1));
    alone(World {
        resets: vec![reset(0, 0)],
        has_early_cleanup: true,
        ..pair(vec![write(0, 1), write(0, 1), write(0, 2)], faults)
    })
}

/// The same gate waits for the run before. One request needs both resources, and the second one has no mark yet.
pub fn single_gate_after_a_crash() -> World {
    let requests = vec![
        write(0, 1),
        with_tokens(write(0, 0), [Some(2), Some(2)]),
        Request {
            claims: [None, Some(Claim::Without { until_fenced: true })],
            ..write(0, 0)
        },
    ];
    alone(World {
        marks: vec![Some(1), None],
        resets: vec![reset(0, 0)],
        is_held: true,
        has_early_cleanup: true,
        ..pair(requests, faults(|most| most.store_failures = 1))
    })
}

/// The same gate has forgotten a mark. Two requests are below its floor, and one is not.
pub fn single_gate_with_a_floor() -> World {
    let requests = vec![write(0, 2), write_without_token(0, true), write(0, 3)];
    alone(World {
        marks: vec![None],
        floor: Some(3),
        has_early_cleanup: true,
        ..pair(requests, faults(|most| most.store_failures = 1))
    })
}

/// The small worlds, each with its name.
pub fn small() -> Vec<(&'static str, World)> {
    vec![
        ("three holders", three_holders()),
        (
            "three holders with confirmation",
            with_confirmation(three_holders()),
        ),
        ("impatient holder", impatient_holder()),
        ("early leaves", early_leaves()),
        ("first token", first_token()),
        ("late transactions", late_transactions()),
        ("crash", retirement(false)),
        ("wrong retirement", retirement(true)),
        ("refusals", refusals(false)),
        ("refusals by old marks", refusals(true)),
        ("abandoned change", abandoned_change()),
        ("proof", proof()),
        ("long statement", long_statement()),
        ("reset and raise", reset_and_raise()),
        ("two resets", two_resets()),
        ("reset to the mark", reset_to_the_mark()),
        ("two resources", two_resources()),
        ("half stale", half_stale()),
        ("forgetting", forgetting()),
        ("forgetting with confirmation", with_confirmation(forgetting())),
        ("held", held()),
        ("lift", lift()),
        ("refusal and reset", refusal_and_reset()),
        ("bounded steps", bounded_steps()),
        ("another kind", another_kind()),
        ("unused proposals", unused_proposals()),
        ("single gate", single_gate()),
        ("single gate after a crash", single_gate_after_a_crash()),
        ("single gate with a floor", single_gate_with_a_floor()),
        ("three gates and two resources", three_gates_and_two_resources()),
    ]
}

/// Worlds with more gates and more faults at once.
pub fn large() -> Vec<(&'static str, World)> {
    let more = |mut world: World, change: fn(&mut World)| {
        change(&mut world);
        world
    };
    vec![
        (
            "three holders, slow answers",
            more(three_holders(), |world| world.has_slow_responses = true),
        ),
        (
            "three holders, a crash and a late transaction",
            more(three_holders(), |world| {
                (world.faults.crashes, world.faults.store_failures) = (1, 1);
            }),
        ),
        (
            "three holders, proof",
            more(three_holders(), |world| {
                (
                    world.needs_proof,
                    world.faults.wrong_retirements,
                    world.faults.lost_responses,
                ) = (true, 1, 1);
            }),
        ),
        (
            "three gates and two resources, a late transaction",
            more(three_gates_and_two_resources(), |world| {
                (world.faults.wrong_retirements, world.faults.store_failures) = (0, 1);
            }),
        ),
        (
            "two resets, late transactions and old news",
            more(two_resets(), |world| {
                (world.faults.store_failures, world.faults.old_news) = (2, 1);
            }),
        ),
        (
            "reset and raise, slow answers and announcements",
            more(reset_and_raise(), |world| {
                (world.has_slow_responses, world.has_slow_announcements) = (true, true);
            }),
        ),
        (
            "forgetting, a reset and a late transaction",
            more(forgetting(), |world| {
                (world.resets, world.faults.store_failures) = (vec![reset(0, 1)], 1);
            }),
        ),
    ]
}

/// Three gates, two resources, and all kinds of faults. Every eighth world has a single gate.
pub fn random(random: &mut Random) -> World {
    let mut below = |limit: u8| u8::try_from(random.below(limit.into())).unwrap();
    let request = |at: u8| {
        let resources = [1, 1, 2, 3][usize::from(below(4))];
        let mut claim = |bit: u8| {
            (resources & bit != 0).then(|| match below(12) {
                until_fenced @ (0 | 1) => Claim::Without {
                    until_fenced: until_fenced == 1,
                },
                other => Claim::Token(Token((at / 3 + other % 3).into())),
            })
        };
        Request {
            claims: [claim(1), claim(2)],
            gate: below(3).into(),
            is_write: below(4) > 0,
            needs_confirmation: below(3) == 0,
            max_step: (below(6) == 0).then_some(1),
            finds_no_room: below(16) == 0,
        }
    };
    let requests = (0..16).map(request).collect();
    let resets = (0..below(4)).map(|_| Reset {
        gate: below(3).into(),
        resource: usize::from(below(3) == 0),
        token: below(4).into(),
    });
    let resets = resets.collect();
    let (crashes, needs_proof) = (below(4) / 2, below(3) == 0);
    let world = World {
        gates: 3,
        is_alone: false,
        floor: None,
        marks: (0..2).map(|_| (below(3) > 0).then_some(1)).collect(),
        users: (0..6)
            .filter(|_| below(2) == 0)
            .map(|at| (at / 2, at % 2))
            .collect(),
        requests,
        resets,
        faults: Faults {
            crashes,
            wrong_retirements: below(4) / 2,
            lost_responses: below(3),
            store_failures: below(6),
            old_news: below(4),
            give_ups: below(3),
            forgettings: below(3),
            lifts: below(3),
            delays: below(4),
        },
        needs_proof,
        has_no_user: needs_proof && below(2) == 0,
        is_held: below(8) == 0,
        has_slow_responses: below(3) > 0,
        has_slow_announcements: below(3) == 0,
        has_early_cleanup: below(3) > 0,
        has_old_marks: below(4) == 0,
        never_polls: false,
        keeps_idle_machines: below(2) == 0,
        gate_with_pairs: None,
        mutant: None,
    };
    if below(8) == 0 { alone(world) } else { world }
}
