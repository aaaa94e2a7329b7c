//! What a stop needs from the keeper: which older work is still under way, and an end to new writes.

use std::sync::atomic::Ordering;

use super::Keeper;
use super::active::WaiterKind;
use super::work::{Counted, Work};

/// Work without a flight of its own. A stop sees it until this value is dropped.
#[derive(Debug)]
pub(crate) struct Busy<'k> {
    keeper: &'k Keeper,
    counted: Counted,
}

impl Drop for Busy<'_> {
    #[inline]
    fn drop(&mut self) {
        self.keeper.counter.end(self.counted);
    }
}

impl Keeper {
    /// Counts work of this kind.
    #[inline]
    pub(crate) fn busy(&self, work: Work) -> Busy<'_> {
        Busy {
            keeper: self,
            counted: self.counter.begin(work),
        }
    }

    /// From now on, all work that has begun counts for [`Keeper::has_earlier`].
    pub(crate) fn next_round(&self) {
        self.counter.next_round();
    }

    /// Whether work of these kinds is under way that began before the last [`Keeper::next_round`].
    pub(crate) fn has_earlier(&self, kinds: &[Work]) -> bool {
        self.counter.count_earlier(kinds) > 0
    }

    /// Cuts all writes that have not passed their commit point, also later ones. The others go on. So once
    /// [`Keeper::is_settled`] is true after this call, no write of this keeper can take effect any more.
    pub(crate) fn seal(&self) {
        // A write is counted before it reads this flag, and a stop reads the counts after it has set the flag.
        // All four operations are SeqCst, so either the stop sees the write, or the write sees the flag.
        if self.sealed.swap(true, Ordering::SeqCst) || self.in_flight() == 0 {
            return;
        }
        let mut wakers = Vec::new();
        self.table.each_active(|_, active| {
            wakers.extend(
                active
                    .wakers(WaiterKind::Uncommitted)
                    .chain(active.wakers(WaiterKind::Exposed)),
            )
        });
        wakers.into_iter().for_each(std::task::Waker::wake);
    }

    #[inline]
    pub(super) fn is_sealed(&self) -> bool {
        self.sealed.load(Ordering::SeqCst)
    }
}
