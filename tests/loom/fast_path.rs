//! Checks the fast path with loom: every interleaving within a limit (see `explore`), and every reordering that
//! the memory model allows. To run it:
//!
//! ```text
//! cargo test --manifest-path tests/loom/Cargo.toml
//! ```
//!
//! The tests use the real [`FastPath`] and [`FenceCore`]. As in the gate's table, a lock protects the core. The
//! backend is a cell that loom watches. loom reports an error if an older and a newer flight access the cell
//! at the same time, or if nothing orders the two accesses. This makes the `unsafe` accesses here sound. The
//! last tests weaken one step in a copy of the fast path, and loom must find each fault.

use std::rc::Rc;

use crate::base::{Moment, Token};
use crate::decide::fence::{Claim, FastPath, FenceCore, FenceEffects, FenceStep, Generation};
use loom::cell::UnsafeCell;
use loom::sync::atomic::{AtomicU64, Ordering};
use loom::sync::{Arc, Mutex};
use loom::thread;

const NOW: Moment = Moment(0);
const OLD: Claim = Claim::Token(PAIR_OLD);
const NEW: Claim = Claim::Token(PAIR_NEW);

// Both halves of the two tokens differ. So a torn read gives neither of them.
const PAIR_OLD: Token = Token(1 << 64 | 9);
const PAIR_NEW: Token = Token(2 << 64 | 3);

/// One fence, as in the gate's table, and two cells that stand for the backend.
struct Fence {
    fast_path: FastPath,
    core: Mutex<FenceCore>,
    cells: [UnsafeCell<u32>; 2],
}

impl Fence {
    fn at(mark: Option<Token>) -> Arc<Fence> {
        let fast_path = FastPath::new(mark);
        Arc::new(Fence {
            core: Mutex::new(FenceCore::at_rest(&fast_path)),
            fast_path,
            cells: [UnsafeCell::new(0), UnsafeCell::new(0)],
        })
    }

    fn raise(&self) {
        let mut core = self.core.lock().unwrap();
        let effects = core.raise(&self.fast_path, PAIR_NEW, NOW, NOW);
        self.perform(&mut core, effects);
    }

    /// Stands for a ledger that answers immediately.
    fn perform(&self, core: &mut FenceCore, effects: FenceEffects) {
        if effects.persist.is_some() {
            let after = core.durable(&self.fast_path, true, NOW, NOW);
            assert_eq!(after.persist, None);
        }
    }

    /// A write from its commit point until it is settled. Returns false if it was cut.
    fn write(&self, claim: Claim, cells: &[usize]) -> bool {
        self.write_in(claim, None, cells)
    }

    fn write_in(&self, claim: Claim, generation: Option<Generation>, cells: &[usize]) -> bool {
        if !self.fast_path.commit(claim, generation) {
            return false;
        }
        for at in cells {
            self.cells[*at].with_mut(|value| unsafe { *value += 1 });
        }
        if self.fast_path.settle() {
            let mut core = self.core.lock().unwrap();
            let effects = core.advance(&self.fast_path, NOW, NOW);
            self.perform(&mut core, effects);
        }
        true
    }

    fn is_raised(&self) -> bool {
        self.core.lock().unwrap().step() == FenceStep::Open && self.fast_path.mark() == Some(PAIR_NEW)
    }
}

/// Explores every interleaving with at most this number of preemptions. Nearly all faults need only two.
/// Without a limit, three threads take hours. `LOOM_MAX_PREEMPTIONS` overrides the limit.
fn explore(preemptions: usize, scenario: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = builder.preemption_bound.or(Some(preemptions));
    builder.check(scenario);
}

/// Runs `act` on a new thread.
fn spawn<T: 'static>(fence: &Arc<Fence>, act: impl FnOnce(&Fence) -> T + 'static) -> thread::JoinHandle<T> {
    let fence = Arc::clone(fence);
    thread::spawn(move || act(&fence))
}

#[test]
fn an_older_write_is_drained_or_cut_before_a_newer_one_commits() {
    explore(2, || {
        let fence = Fence::at(Some(PAIR_OLD));
        let old = spawn(&fence, |f| f.write(OLD, &[0]));
        let new = spawn(&fence, |f| f.write(NEW, &[0]));
        fence.raise();
        old.join().unwrap();
        new.join().unwrap();
        assert!(
            fence.is_raised(),
            "the last flight to settle has completed the raise"
        );
        assert!(fence.write(NEW, &[0]) && !fence.write(OLD, &[0]));
    });
}

#[test]
fn two_older_writes_and_a_raise_leave_someone_who_opens_the_fast_path() {
    explore(2, || {
        let fence = Fence::at(Some(PAIR_OLD));
        let first = spawn(&fence, |f| f.write(OLD, &[0]));
        let second = spawn(&fence, |f| f.write(OLD, &[1]));
        fence.raise();
        fence.write(NEW, &[0, 1]);
        first.join().unwrap();
        second.join().unwrap();
        assert!(
            fence.is_raised(),
            "the last flight to settle has completed the raise"
        );
    });
}

#[test]
fn what_a_reader_with_the_new_token_sees_is_final() {
    explore(2, || {
        let fence = Fence::at(Some(PAIR_OLD));
        let old = spawn(&fence, |f| f.write(OLD, &[0]));
        let reader = spawn(&fence, |f| {
            if f.fast_path.admits(NEW, None) {
                let seen = f.cells[0].with(|value| unsafe { *value });
                assert!(!f.fast_path.admits(OLD, None) && !f.fast_path.commit(OLD, None));
                assert_eq!(seen, f.cells[0].with(|value| unsafe { *value }));
            }
        });
        fence.raise();
        old.join().unwrap();
        reader.join().unwrap();
    });
}

#[test]
fn a_first_raise_drains_or_cuts_a_write_without_a_token() {
    explore(2, || {
        let fence = Fence::at(None);
        let until_fenced = Claim::Without { until_fenced: true };
        let without = spawn(&fence, move |f| f.write(until_fenced, &[0]));
        let new = spawn(&fence, |f| f.write(NEW, &[0]));
        fence.raise();
        without.join().unwrap();
        new.join().unwrap();
        assert!(fence.is_raised() && !fence.write(until_fenced, &[0]));
    });
}

#[test]
fn a_later_raise_drains_or_cuts_a_write_that_always_passes_without_a_token() {
    explore(2, || {
        let fence = Fence::at(Some(PAIR_OLD));
        let claim = Claim::Without { until_fenced: false };
        let admitted = Some(fence.fast_path.generation());
        let without = spawn(&fence, move |f| f.write_in(claim, admitted, &[0]));
        fence.raise();
        fence.write(NEW, &[0]);
        without.join().unwrap();
        assert!(fence.is_raised());
        assert!(fence.write_in(claim, Some(fence.fast_path.generation()), &[0]));
    });
}

#[test]
fn a_token_is_never_read_in_two_halves() {
    for torn in [Token(1 << 64 | 3), Token(2 << 64 | 9)].map(Claim::Token) {
        explore(3, move || {
            let fence = Fence::at(Some(PAIR_OLD));
            let admits = spawn(&fence, move |f| f.fast_path.admits(torn, None));
            let commits = spawn(&fence, move |f| f.fast_path.commit(torn, None));
            fence.raise();
            assert!(!admits.join().unwrap() && !commits.join().unwrap());
        });
    }
}

#[test]
fn once_the_new_token_is_admitted_the_old_one_is_not() {
    explore(3, || {
        let fence = Fence::at(Some(PAIR_OLD));
        let asks = spawn(&fence, |f| {
            let (new, old) = (f.fast_path.admits(NEW, None), f.fast_path.admits(OLD, None));
            assert!(!(new && old), "both tokens are admitted");
            // There is no higher token, so an admitted write must also commit.
            assert!(!new || f.write(NEW, &[0]));
        });
        fence.raise();
        asks.join().unwrap();
    });
}

#[test]
fn a_write_taken_back_and_tried_again_is_counted_once() {
    explore(3, || {
        let fence = Fence::at(Some(PAIR_OLD));
        let old = spawn(&fence, |f| {
            // The first time, the socket accepted no bytes.
            f.write(OLD, &[]);
            f.write(OLD, &[0]);
        });
        fence.raise();
        fence.write(NEW, &[0]);
        old.join().unwrap();
        assert!(fence.is_raised());
    });
}

/// A fence that the next [`FastPath::leave`] makes unjoined, unless a request comes first.
fn unused() -> Arc<Fence> {
    let fence = Fence::at(Some(PAIR_OLD));
    assert!(!fence.fast_path.leave());
    fence
}

#[test]
fn a_gate_leaves_only_after_its_writes_have_settled_and_none_commits_later() {
    explore(2, || {
        let fence = unused();
        let touching = spawn(&fence, |f| {
            f.fast_path.touch();
            f.write(OLD, &[0])
        });
        // This request has touched the fast path long ago.
        let slow = spawn(&fence, |f| f.write(OLD, &[1]));
        let has_left = fence.fast_path.leave();
        if has_left {
            // The new holder writes through another gate.
            for cell in &fence.cells {
                cell.with_mut(|value| unsafe { *value += 1 });
            }
        }
        let written = [touching, slow].map(|write| write.join().unwrap());
        assert!(
            has_left || written == [true; 2],
            "a fast path that stays cuts no write"
        );
        assert_eq!(fence.fast_path.is_unjoined(), has_left);
        assert_eq!(fence.fast_path.admits(OLD, None), !has_left);
        assert_eq!(fence.fast_path.committed(), 0);
    });
}

#[test]
fn a_touch_beside_a_leave_never_brings_the_fast_path_back() {
    explore(3, || {
        let fence = unused();
        let request = spawn(&fence, |f| {
            f.fast_path.touch();
            f.fast_path.commit(OLD, None)
        });
        let has_left = fence.fast_path.leave();
        assert_ne!(request.join().unwrap(), has_left, "exactly one of them wins");
        assert_eq!(fence.fast_path.is_unjoined(), has_left);
    });
}

// ---- Controls: loom must find the fault in a weakened copy of the fast path's counter.

const SHUT: u64 = 1 << 63;

/// Only the counter of the fast path. `weak` says which step is weakened.
struct Counter {
    word: AtomicU64,
    cell: UnsafeCell<u32>,
    weak: WeakStep,
}

#[derive(Clone, Copy, PartialEq)]
enum WeakStep {
    /// No step: the same as in the fast path.
    Nothing,
    /// The commit checks first and counts afterwards, in two steps.
    CommitInTwoSteps,
    /// The settle doesn't publish the flight's write to other threads.
    SettleRelaxed,
}

impl Counter {
    fn commit(&self) -> bool {
        let mut word = self.word.load(Ordering::Acquire);
        loop {
            if word & SHUT != 0 {
                return false;
            }
            if self.weak == WeakStep::CommitInTwoSteps {
                self.word.fetch_add(1, Ordering::AcqRel);
                return true;
            }
            let swap = self
                .word
                .compare_exchange_weak(word, word + 1, Ordering::AcqRel, Ordering::Acquire);
            match swap {
                Ok(_) => return true,
                Err(now) => word = now,
            }
        }
    }

    fn settle(&self) {
        let order = match self.weak {
            WeakStep::SettleRelaxed => Ordering::Relaxed,
            WeakStep::Nothing | WeakStep::CommitInTwoSteps => Ordering::AcqRel,
        };
        self.word.fetch_sub(1, order);
    }
}

fn an_old_write_races_with_a_raise(weak: WeakStep) {
    loom::model(move || {
        // Not loom's `Arc`: after a fault, loom drops the other thread outside the model, and that `Arc` panics there.
        let copy = Rc::new(Counter {
            word: AtomicU64::new(0),
            cell: UnsafeCell::new(0),
            weak,
        });
        let old = Rc::clone(&copy);
        let old = thread::spawn(move || {
            if old.commit() {
                old.cell.with_mut(|value| unsafe { *value += 1 });
                old.settle();
            }
        });
        copy.word.fetch_or(SHUT, Ordering::AcqRel);
        if copy.word.load(Ordering::Acquire) == SHUT {
            copy.cell.with_mut(|value| unsafe { *value += 1 }); // drained, so the new holder may write
        }
        old.join().unwrap();
    });
}

#[test]
fn the_copy_is_right_when_nothing_is_weakened() {
    an_old_write_races_with_a_raise(WeakStep::Nothing);
}

#[test]
#[should_panic(expected = "Causality violation")]
fn a_commit_in_two_steps_is_found() {
    an_old_write_races_with_a_raise(WeakStep::CommitInTwoSteps);
}

#[test]
#[should_panic(expected = "Causality violation")]
fn a_settle_that_publishes_nothing_is_found() {
    an_old_write_races_with_a_raise(WeakStep::SettleRelaxed);
}
