//! Counts the writes in flight, and other work that a graceful shutdown (a *stop*) waits for. Each thread has its own
//! counters, because threads that share a counter would contend at each write.
//!
//! Under steady load no count ever reaches zero. So work is counted in two *rounds*: new work enters the
//! present round, and a stop can see when the previous round has ended.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use crate::base::per_thread::PerThread;

/// The kinds of work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WorkKind {
    /// An admitted write that ends by itself.
    Write,
    /// An admitted session, or a write that only waits. It may go on until its listener closes.
    SessionWrite,
    /// A request that is no fenced write.
    Request,
}

impl WorkKind {
    /// The kinds that are writes in flight.
    pub(super) const WRITES: [WorkKind; 2] = [WorkKind::Write, WorkKind::SessionWrite];
    const KINDS: usize = WorkKind::Request as usize + 1;
}

/// Says in which counter one piece of work has begun, so that it can be ended there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct WorkTicket {
    pub(super) work: WorkKind,
    round: u8,
}

/// For each kind and round, two counts that only grow: the work that has begun, and the work that has ended.
#[derive(Debug, Default)]
pub(crate) struct WorkCounter {
    slots: PerThread<[[WorkCounts; 2]; WorkKind::KINDS]>,
    /// The present round: 0 or 1.
    round: AtomicU8,
    /// Set at the end of a stop. From then on no further write may commit to sending its last byte.
    sealed: AtomicBool,
}

/// The counts of one thread.
#[derive(Debug, Default)]
struct WorkCounts {
    begun: AtomicU64,
    ended: AtomicU64,
}

/// A guard for work that is no admitted write. The work is counted until the guard is dropped.
#[derive(Debug)]
pub(crate) struct WorkGuard<'k> {
    counter: &'k WorkCounter,
    ticket: WorkTicket,
}

impl Drop for WorkGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.counter.end(self.ticket);
    }
}

impl WorkCounter {
    #[inline]
    pub(super) fn begin(&self, work: WorkKind) -> WorkTicket {
        // Relaxed is enough: if this reads an outdated round, a stop only waits for the work in the other round.
        let round = self.round.load(Ordering::Relaxed);
        let ticket = WorkTicket { work, round };
        // SeqCst: see `seal`.
        self.local_counts(ticket).begun.fetch_add(1, Ordering::SeqCst);
        ticket
    }

    /// Ends work that has begun on any thread.
    #[inline]
    pub(super) fn end(&self, ticket: WorkTicket) {
        // Pairs with the load in `count_in`: a thread that sees this end also sees its begin.
        self.local_counts(ticket).ended.fetch_add(1, Ordering::AcqRel);
    }

    #[inline(always)]
    fn local_counts(&self, ticket: WorkTicket) -> &WorkCounts {
        &self.slots.local()[ticket.work as usize][usize::from(ticket.round & 1)]
    }

    /// How much work of these kinds has begun and not ended. While work begins and ends, the number may be
    /// too high, but never too low: 0 means that none is left.
    pub(super) fn count(&self, kinds: &[WorkKind]) -> u64 {
        self.count_in(kinds, &[0, 1])
    }

    /// Like [`WorkCounter::count`], but only for the previous round.
    fn count_earlier(&self, kinds: &[WorkKind]) -> u64 {
        self.count_in(kinds, &[usize::from(self.round.load(Ordering::Relaxed) ^ 1)])
    }

    /// Starts a new round. Work that is left from the previous round then counts as new.
    pub(crate) fn next_round(&self) {
        self.round.fetch_xor(1, Ordering::Relaxed);
    }

    /// Counts work of this kind until the guard is dropped.
    #[inline]
    pub(crate) fn busy(&self, work: WorkKind) -> WorkGuard<'_> {
        WorkGuard {
            counter: self,
            ticket: self.begin(work),
        }
    }

    /// Whether work of these kinds is under way that began before the last [`WorkCounter::next_round`].
    pub(crate) fn has_earlier_work(&self, kinds: &[WorkKind]) -> bool {
        self.count_earlier(kinds) > 0
    }

    #[inline]
    pub(super) fn is_sealed(&self) -> bool {
        self.sealed.load(Ordering::SeqCst)
    }

    /// Keeps all further writes from committing. Returns whether the counter was sealed already.
    pub(super) fn seal(&self) -> bool {
        // A write is counted before it reads this flag, and a stop reads the counts after it has set the flag.
        // All four operations are SeqCst, so either the stop sees the write, or the write sees the flag.
        self.sealed.swap(true, Ordering::SeqCst)
    }

    fn count_in(&self, kinds: &[WorkKind], rounds: &[usize]) -> u64 {
        let sum = |of: fn(&WorkCounts) -> &AtomicU64| {
            let slots = self.slots.iter();
            let of_kinds = slots.flat_map(|slot| kinds.iter().map(|work| &slot[*work as usize]));
            let counts = of_kinds.flat_map(|both| rounds.iter().map(|round| &both[*round]));
            counts.fold(0u64, |sum, counts| {
                sum.wrapping_add(of(counts).load(Ordering::SeqCst))
            })
        };
        // Reads all ends before any begin, so that no end is counted without its begin.
        let ended = sum(|counts| &counts.ended);
        sum(|counts| &counts.begun).wrapping_sub(ended)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::{WorkCounter, WorkKind, WorkTicket};

    /// At least as many threads as a counter has slots.
    const PLACES: usize = 64;
    const FIRST: WorkTicket = WorkTicket {
        work: WorkKind::Write,
        round: 0,
    };

    #[test]
    fn the_earlier_round_ends_while_new_work_begins() {
        let counter = WorkCounter::default();
        let old = counter.begin(WorkKind::Write);
        let request = counter.begin(WorkKind::Request);
        counter.next_round();
        counter.begin(WorkKind::Write);
        assert_eq!(counter.count_earlier(&WorkKind::WRITES), 1);
        counter.end(old);
        assert_eq!(counter.count_earlier(&WorkKind::WRITES), 0);
        assert_eq!(counter.count(&WorkKind::WRITES), 1);
        assert_eq!(counter.count_earlier(&[request.work]), 1);
    }

    #[test]
    fn a_write_may_begin_on_one_thread_and_end_on_another() {
        let counter = WorkCounter::default();
        std::thread::scope(|scope| {
            for _ in 0..2 * PLACES {
                scope.spawn(|| (0..100).for_each(|_| assert_eq!(counter.begin(WorkKind::Write), FIRST)));
            }
        });
        assert_eq!(counter.count(&WorkKind::WRITES), 200 * PLACES as u64);
        (0..200 * PLACES).for_each(|_| counter.end(FIRST));
        assert_eq!(counter.count(&WorkKind::WRITES), 0);
    }

    #[test]
    fn a_long_write_is_always_counted_while_others_begin_and_end() {
        let counter = WorkCounter::default();
        let over = AtomicBool::new(false);
        counter.begin(WorkKind::Write);
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    while !over.load(Ordering::Relaxed) {
                        counter.end(counter.begin(WorkKind::Write));
                    }
                });
            }
            for _ in 0..20_000 {
                assert!(counter.count(&WorkKind::WRITES) >= 1);
            }
            over.store(true, Ordering::Relaxed);
        });
        assert_eq!(counter.count(&WorkKind::WRITES), 1);
    }
}
