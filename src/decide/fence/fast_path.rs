//! The lock-free fast path of a *fence*, the state of one resource. It says which token may write now, and how many
//! writes are under way with it. It consists of three atomics, and nearly every request needs nothing else.
//!
//! The *mark* is the resource's highest durable token. A *flight* is an admitted request. It *commits* just before its
//! last byte goes to the store, and is counted from then until it *settles*, usually with the store's response. A
//! *raise* to a higher token *shuts* the fast path, waits for the count to reach zero, and *opens* it for the new token.
//! This file never decides to open or to shut. [`super::FenceCore`] (the *core*) does that, under the fence's lock.
//!
//! Numbers such as S15 name the rules in `contributing/design.md`.

use std::fmt;
use std::hash::{Hash, Hasher};

use crate::base::Token;
use crate::base::atomic::{AtomicU64, Ordering};

/// What a request presents for one fence.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Claim {
    /// A token.
    Token(Token),
    /// No token, under a rule that lets such writes pass (S15). They count as older than every token.
    Without {
        /// Whether such writes pass only until the resource has seen a token (`missing: pass_until_fenced`).
        until_fenced: bool,
    },
}

/// How often a fast path has opened. A request remembers this number, so that it notices any later raise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Generation(u32);

impl Generation {
    fn of(word: u64) -> Generation {
        Generation(((word & GENERATION_MASK) / GENERATION) as u32)
    }
}

/// Set while a raise or a reset is under way. No flight can commit then.
const SHUT: u64 = 1 << 63;
/// Set until the resource gets its first mark.
const UNMARKED: u64 = 1 << 62;
/// Set while no known lock holder has the highest token, as when the gate has raised the mark itself to shut out a
/// former holder. The flag doesn't affect [`FastPath::commit`].
const VACANT: u64 = 1 << 61;
/// Set by [`FastPath::mark_idle`], and cleared by the next use.
const IDLE: u64 = 1 << 60;
/// Set by [`FastPath::leave`], and cleared by the next use.
const UNUSED: u64 = 1 << 59;
/// Set while the gate has not *joined* the resource. Where several gates are active, each must record its use of a
/// resource in their shared storage. No flight can commit before that.
const UNJOINED: u64 = 1 << 58;
/// One step of the generation, a number of 26 bits that changes each time the fast path opens.
const GENERATION: u64 = 1 << 32;
const GENERATION_MASK: u64 = (UNJOINED - 1) & !(GENERATION - 1);
/// Set if the gate will leave the resource (undo its join) as soon as its requests have ended. Each request then has to
/// *pin* the fence (be counted as its user in the table), so that the gate knows when the last request has ended.
const EAGER_RELEASE: u64 = 1 << 31;
/// The number of committed flights: 31 bits, far more than there can be sockets.
const COUNT_MASK: u64 = EAGER_RELEASE - 1;

/// Which token may commit now, and how many flights have committed.
///
/// `word` has the flags, the generation and the count. `high` and `low` are the open token. They change only while
/// the fast path is shut, and the generation changes before it opens again. So one compare-and-swap of `word` proves
/// that the token read before it is still open.
pub struct FastPath {
    word: AtomicU64,
    high: AtomicU64,
    low: AtomicU64,
}

impl FastPath {
    /// An open fast path with this mark, or without a mark.
    #[must_use]
    pub fn new(mark: Option<Token>) -> FastPath {
        let token = mark.map_or(0, |t| t.0);
        FastPath {
            word: AtomicU64::new(if mark.is_some() { 0 } else { UNMARKED }),
            high: AtomicU64::new((token >> 64) as u64),
            low: AtomicU64::new(token as u64),
        }
    }

    /// Whether `claim` could commit now. Counts nothing.
    /// With a `generation`, it is also false if that has changed. A write without a token fits every open fast path, so only
    /// the generation shows that a whole raise has happened since its admission (S15).
    #[inline(always)] // each request comes here
    #[must_use]
    pub fn admits(&self, claim: Claim, generation: Option<Generation>) -> bool {
        loop {
            let before = self.word.load(Ordering::Acquire);
            let fits = self.fits(before, claim, generation);
            // Pairs with the Release stores in `open`: if `fits` read a token of a later generation, this
            // load sees a later word.
            let after = self.word.load(Ordering::Acquire);
            if before & !COUNT_MASK == after & !COUNT_MASK {
                return fits;
            }
        }
    }

    /// The commit point: counts the flight if its claim still fits. If this returns false, the flight must
    /// not go on.
    /// For `generation`, see [`FastPath::admits`].
    #[inline]
    #[must_use]
    pub fn commit(&self, claim: Claim, generation: Option<Generation>) -> bool {
        let mut word = self.word.load(Ordering::Acquire);
        loop {
            if !self.fits(word, claim, generation) {
                // The fast path may have opened for another token while `fits` read it. Only an unchanged word
                // rules that out.
                let now = self.word.load(Ordering::Acquire);
                if now & !COUNT_MASK == word & !COUNT_MASK {
                    return false;
                }
                word = now;
                continue;
            }
            debug_assert!(word & COUNT_MASK < COUNT_MASK, "the count of flights overflows");
            // AcqRel, pairs with `shut`: either this flight is in the count that the raise waits for, or it
            // sees SHUT.
            match self
                .word
                .compare_exchange_weak(word, word + 1, Ordering::AcqRel, Ordering::Acquire)
            {
                Ok(_) => return true,
                Err(now) => word = now,
            }
        }
    }

    /// Takes a committed flight out of the count. If this returns true, it was the last one that a raise or a
    /// reset waited for, and the caller must call [`super::FenceCore::advance`].
    #[inline]
    #[must_use]
    pub fn settle(&self) -> bool {
        // Release: the flight's work happens before this. Acquire: the last flight continues the raise, which
        // must come after the work of all flights.
        let before = self.word.fetch_sub(1, Ordering::AcqRel);
        debug_assert!(before & COUNT_MASK > 0, "a flight settled twice");
        before & SHUT != 0 && before & COUNT_MASK == 1
    }

    /// How many flights have committed and have not settled.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.word.load(Ordering::Acquire) & COUNT_MASK
    }

    /// The present generation. It changes at the end of each raise and of each reset.
    #[must_use]
    pub(crate) fn generation(&self) -> Generation {
        Generation::of(self.word.load(Ordering::Acquire))
    }

    /// Whether a raise or a reset is under way.
    #[must_use]
    pub fn is_shut(&self) -> bool {
        self.word.load(Ordering::Acquire) & SHUT != 0
    }

    /// The open token, or the last one if the fast path is shut; `None` before the first mark. The result is exact only
    /// under the core's lock.
    #[must_use]
    pub fn mark(&self) -> Option<Token> {
        (!self.is_unmarked()).then(|| self.token())
    }

    /// Whether the resource has no mark yet.
    #[must_use]
    pub(crate) fn is_unmarked(&self) -> bool {
        self.word.load(Ordering::Acquire) & UNMARKED != 0
    }

    /// Whether no known holder has the highest token. Call this after [`FastPath::admits`], because the flag is set before
    /// the fast path opens for such a token.
    #[inline]
    #[must_use]
    pub(crate) fn is_vacant(&self) -> bool {
        self.word.load(Ordering::Acquire) & VACANT != 0
    }

    /// Changes [`FastPath::is_vacant`]. The caller must hold the core's lock.
    pub(crate) fn set_vacant(&self, is_vacant: bool) {
        if self.is_vacant() != is_vacant {
            self.word.fetch_xor(VACANT, Ordering::AcqRel);
        }
    }

    /// Whether the gate will leave the resource right after its requests.
    #[inline]
    pub(crate) fn is_eager_release(&self) -> bool {
        self.word.load(Ordering::Acquire) & EAGER_RELEASE != 0
    }

    /// Sets [`FastPath::is_eager_release`]. The caller must hold the core's lock, and may set it only before the fast path opens.
    pub(crate) fn set_eager_release(&self, is_eager_release: bool) {
        if self.is_eager_release() != is_eager_release {
            self.word.fetch_xor(EAGER_RELEASE, Ordering::AcqRel);
        }
    }

    /// Records a use. Returns the generation if a request need not pin the fence: the resource has a mark, and no eager
    /// release is planned. Only the first use after a [`FastPath::mark_idle`] writes to memory.
    #[inline]
    pub(crate) fn touch(&self) -> Option<Generation> {
        let mut word = self.word.load(Ordering::Acquire);
        if word & (IDLE | UNUSED) != 0 {
            // Either `retire` sees this use, or this use sees that `retire` has removed the mark.
            word = self.word.fetch_and(!(IDLE | UNUSED), Ordering::AcqRel);
        }
        (word & (UNMARKED | EAGER_RELEASE) == 0).then(|| Generation::of(word))
    }

    /// Sets the idle flag. Returns true if it was still set, so that nothing has used the fence since the last call.
    pub(super) fn mark_idle(&self) -> bool {
        self.word.fetch_or(IDLE, Ordering::AcqRel) & IDLE != 0
    }

    /// Removes the mark and shuts the fast path, unless the fence is in use or was used since [`FastPath::mark_idle`]. Returns
    /// whether it did. The caller must hold the core's lock.
    pub(super) fn retire(&self) -> bool {
        let word = self.word.load(Ordering::Acquire);
        word & (SHUT | UNMARKED | IDLE | COUNT_MASK) == IDLE
            && self
                .word
                .compare_exchange(word, word | SHUT | UNMARKED, Ordering::AcqRel, Ordering::Acquire)
                .is_ok()
    }

    /// Whether the gate has to join the resource before a flight can commit.
    #[must_use]
    pub(crate) fn is_unjoined(&self) -> bool {
        self.word.load(Ordering::Acquire) & UNJOINED != 0
    }

    /// Makes a new fence start as unjoined. No request may have seen it yet.
    pub(super) fn begin_unjoined(&self) {
        self.word.fetch_or(UNJOINED, Ordering::AcqRel);
    }

    /// Makes the fence unjoined and returns true, unless it is in use or was used since the last call. The caller must
    /// hold the core's lock. The core must have no raise, no reset, and no flight whose response is lost.
    pub(crate) fn leave(&self) -> bool {
        let word = self.word.fetch_or(UNUSED, Ordering::AcqRel);
        word & (SHUT | UNUSED | COUNT_MASK) == UNUSED
            && self
                .word
                .compare_exchange(word, word | UNJOINED, Ordering::AcqRel, Ordering::Acquire)
                .is_ok()
    }

    /// Removes the mark from an unjoined fence. The caller must hold the core's lock.
    pub(super) fn clear(&self) {
        self.word.fetch_or(SHUT | UNMARKED, Ordering::AcqRel);
    }

    /// Reopens a fast path without a mark for another resource. The generation advances, so no earlier request fits it.
    pub(super) fn renew(&self) {
        let next = self.word.load(Ordering::Acquire).wrapping_add(GENERATION) & GENERATION_MASK;
        self.word.store(next | UNMARKED, Ordering::Release);
    }

    /// Keeps the requests that were admitted so far from committing. The mark stays. The caller must hold the core's lock.
    pub(crate) fn advance_generation(&self) {
        let next = |word: u64| word & !GENERATION_MASK | word.wrapping_add(GENERATION) & GENERATION_MASK;
        self.word.update(Ordering::AcqRel, Ordering::Acquire, next);
    }

    /// Stops all further commits. The caller must hold the core's lock.
    pub(super) fn shut(&self) {
        self.word.fetch_or(SHUT, Ordering::AcqRel);
    }

    /// Ends the shut state with this mark. Unless `is_joined` is set, the fence is unjoined and still admits nothing.
    /// The caller must hold the core's lock. The fast path must be shut, with no committed flight.
    pub(super) fn open(&self, mark: Option<Token>, is_joined: bool) {
        let flags = if mark.is_some() { 0 } else { UNMARKED } | if is_joined { 0 } else { UNJOINED };
        let mark = mark.unwrap_or(Token(0));
        let word = self.word.load(Ordering::Acquire);
        assert!(word & SHUT != 0, "a fast path is opened only after it was shut");
        assert!(
            word & COUNT_MASK == 0,
            "F3: a fast path opens only when all older flights have settled"
        );
        // Release: a reader that sees the new token also sees SHUT, or a later word, when it reads `word`
        // again.
        self.high.store((mark.0 >> 64) as u64, Ordering::Release);
        self.low.store(mark.0 as u64, Ordering::Release);
        let next = word.wrapping_add(GENERATION) & GENERATION_MASK;
        self.word
            .store(next | flags | word & (VACANT | EAGER_RELEASE), Ordering::Release);
    }

    #[inline]
    fn fits(&self, word: u64, claim: Claim, generation: Option<Generation>) -> bool {
        if word & (SHUT | UNJOINED) != 0 || generation.is_some_and(|own| own != Generation::of(word)) {
            return false;
        }
        match claim {
            Claim::Token(token) => word & UNMARKED == 0 && token == self.token(),
            Claim::Without { until_fenced } => !until_fenced || word & UNMARKED != 0,
        }
    }

    fn token(&self) -> Token {
        let high = self.high.load(Ordering::Acquire);
        let low = self.low.load(Ordering::Acquire);
        Token(u128::from(high) << 64 | u128::from(low))
    }

    fn parts(&self) -> [u64; 3] {
        [&self.word, &self.high, &self.low].map(|part| part.load(Ordering::Acquire))
    }
}

impl fmt::Debug for FastPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FastPath")
            .field("shut", &self.is_shut())
            .field("mark", &self.mark())
            .field("committed", &self.committed())
            .finish()
    }
}

// The model checkers copy and compare fast paths. They run one thread at a time, so the three loads are consistent.
impl Clone for FastPath {
    fn clone(&self) -> FastPath {
        let [word, high, low] = self.parts().map(AtomicU64::new);
        FastPath { word, high, low }
    }
}

impl PartialEq for FastPath {
    fn eq(&self, other: &FastPath) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for FastPath {}

impl Hash for FastPath {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.parts().hash(state);
    }
}
