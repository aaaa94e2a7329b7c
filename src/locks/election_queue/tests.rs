//! Tests that the followed process gets a token only for its first term. A random simulation runs elections whose
//! history has gaps. Fixed tests cover the cases that the simulation would seldom find.

use crate::base::seeded_rng::SeededRng;
use std::sync::LazyLock;

use super::{Candidacy, ElectionEntry, ElectionQueue, IdentityPattern, LockToken};

fn record(place: u64, identity: &str) -> ElectionEntry {
    ElectionEntry {
        position: place,
        name: format!("n{place}"),
        recipe: 0,
        token: Some(place),
        identity: Some(identity.to_owned()),
        is_rewritten: false,
    }
}

fn begun(queue: &[ElectionEntry]) -> ElectionQueue {
    static B: LazyLock<IdentityPattern> = LazyLock::new(|| IdentityPattern::read("B").unwrap());
    let mut queue_view = ElectionQueue::new(B.clone());
    queue_view.begin(queue.to_vec());
    queue_view
}

fn number_of(queue_view: &ElectionQueue) -> Option<LockToken> {
    match queue_view.candidacy() {
        Candidacy::Leading { token: number, .. } => Some(*number),
        _ => None,
    }
}

fn is_out(queue_view: &ElectionQueue) -> bool {
    matches!(queue_view.candidacy(), Candidacy::Ended(_))
}

/// The true history of the election. The followed process has the identity B, and so had its predecessor.
#[derive(Default)]
struct World {
    queue: Vec<ElectionEntry>,
    last_place: u64,
    /// The last position before the process started.
    start: u64,
    /// The position of the entry that gave the process its first term.
    first_term: Option<u64>,
    /// Two entries of the process have been in the queue while one of them led.
    was_twice: bool,
}

impl World {
    /// Makes one random change. Returns the entry, and whether it was created.
    fn step(&mut self, dice: &mut SeededRng) -> (ElectionEntry, bool) {
        let change = if dice.below(5) >= self.queue.len() {
            self.last_place += 1;
            let made = record(self.last_place, ["A", "B", "C", "D", "E"][dice.below(5)]);
            self.queue.push(made.clone());
            (made, true)
        } else {
            (self.queue.remove(dice.below(self.queue.len())), false)
        };
        if let Some(place) = self.own_term() {
            self.first_term.get_or_insert(place);
            self.was_twice |= self.queue.iter().filter(|record| self.is_own(record)).count() > 1;
        }
        change
    }

    fn is_own(&self, record: &ElectionEntry) -> bool {
        record.position > self.start && record.identity.as_deref() == Some("B")
    }

    fn own_term(&self) -> Option<u64> {
        let first = self.queue.first().filter(|first| self.is_own(first));
        first.map(|first| first.position)
    }

    fn is_over(&self) -> bool {
        self.first_term.is_some() && self.first_term != self.own_term()
    }
}

/// How much of the history the client gets.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Sight {
    Whole,
    Gaps,
    /// The history has gaps, and some entries can't be read.
    Poor,
}

/// Returns whether the process got a token.
fn simulate(seed: u64, sight: Sight) -> bool {
    let mut dice = SeededRng(seed);
    let mut world = World {
        start: u64::MAX,
        ..World::default()
    };
    for _ in 0..dice.below(6) {
        world.step(&mut dice);
    }
    world.start = world.last_place;
    let mut queue_view = begun(&world.queue);
    let mut has_led = false;
    let mut was_out = false;
    let mut is_in_doubt = false;
    for _ in 0..40 {
        if sight != Sight::Whole && dice.below(3) == 0 {
            let leader = world.queue.first().cloned();
            let seen = world.last_place;
            for _ in 0..dice.below(8) {
                world.step(&mut dice);
            }
            is_in_doubt |= leader.is_none() || leader.as_ref() != world.queue.first();
            let is_listed = |place: &u64| world.queue.iter().any(|record| record.position == *place);
            let unseen = match dice.below(2) {
                0 => (seen + 1..=world.last_place).find(|place| !is_listed(place)),
                _ => Some(seen + 1),
            };
            queue_view.update(world.queue.clone(), unseen);
        } else {
            match world.step(&mut dice) {
                (mut made, true) => {
                    if sight == Sight::Poor && dice.below(6) == 0 {
                        made.token = None;
                        made.identity = None;
                        is_in_doubt = true;
                    }
                    queue_view.put(made);
                }
                (gone, false) => queue_view.remove(&gone.name),
            }
        }
        let context = format!("seed {seed}, {sight:?}: {:?}", queue_view.candidacy());
        if let Some(number) = number_of(&queue_view) {
            assert_eq!(Some(number), world.first_term.map(LockToken::of), "{context}");
            has_led = true;
        }
        assert!(is_out(&queue_view) || !(was_out || world.is_over()), "{context}");
        was_out = is_out(&queue_view);
        if !is_in_doubt && !world.is_over() && !world.was_twice {
            assert!(!was_out, "{context}");
            assert_eq!(
                number_of(&queue_view),
                world.first_term.map(LockToken::of),
                "{context}"
            );
        }
    }
    has_led
}

#[test]
fn only_the_first_term_gets_a_number_and_only_a_real_doubt_ends_a_wait() {
    for sight in [Sight::Whole, Sight::Gaps, Sight::Poor] {
        let leaders = (0..1500).filter(|seed| simulate(*seed, sight)).count();
        assert!(leaders > 150, "{sight:?}: only {leaders} runs had a term");
    }
}

#[test]
fn the_record_of_a_predecessor_gives_no_number_and_ends_nothing() {
    let mut queue_view = begun(&[record(1, "B"), record(2, "B")]);
    queue_view.put(record(3, "B"));
    queue_view.remove("n1");
    let leader = Some("B".to_owned());
    assert_eq!(*queue_view.candidacy(), Candidacy::Waiting { leader });
    queue_view.update(vec![record(3, "B")], None);
    assert_eq!(number_of(&queue_view), Some(LockToken::of(3)));
}

#[test]
fn two_records_of_the_process_may_wait_but_not_lead() {
    for (leaving, number) in [(&["n2", "n1"][..], Some(3)), (&["n1", "n2"], None)] {
        let mut queue_view = begun(&[record(1, "A")]);
        queue_view.update(vec![record(1, "A"), record(2, "B"), record(3, "B")], None);
        for name in leaving {
            queue_view.remove(name);
        }
        assert_eq!(number_of(&queue_view), number.map(LockToken::of));
        queue_view.put(record(4, "B"));
        assert!(is_out(&queue_view));
    }
}

#[test]
fn a_new_identity_does_not_end_a_term_but_may_hide_one() {
    let rewritten = ElectionEntry {
        is_rewritten: true,
        ..record(1, "ready")
    };
    let mut queue_view = begun(&[]);
    queue_view.put(record(1, "B"));
    queue_view.put(rewritten.clone());
    assert_eq!(number_of(&queue_view), Some(LockToken::of(1)));
    let mut queue_view = begun(&[]);
    queue_view.update(vec![rewritten, record(2, "B")], None);
    queue_view.remove("n1");
    assert!(is_out(&queue_view));
}

#[test]
fn a_record_of_another_recipe_delays_the_number_but_proves_nothing() {
    let mut queue_view = begun(&[ElectionEntry {
        recipe: 1,
        ..record(1, "A")
    }]);
    queue_view.put(record(2, "B"));
    assert!(number_of(&queue_view).is_none() && !is_out(&queue_view));
    queue_view.remove("n2");
    assert!(is_out(&queue_view));
}

#[test]
fn a_place_that_repeats_is_another_record_and_a_lower_number_is_the_end() {
    let again = |number| ElectionEntry {
        token: Some(number),
        ..record(5, "B")
    };
    let mut queue_view = begun(&[]);
    queue_view.put(record(5, "B"));
    queue_view.update(vec![again(9)], None);
    assert!(is_out(&queue_view));
    let mut queue_view = begun(&[record(5, "A")]);
    queue_view.update(vec![again(3)], None);
    assert!(is_out(&queue_view));
}
