//! Limits the memory for request bodies that the gate buffers whole, which it does when a rule has to read a body.
//! All listeners share one budget. A body counts with the bytes that have arrived so far.
//!
//! When the budget is full, the oldest unfinished body is evicted. So clients that stall in the middle of a body can't
//! lock other clients out.

use std::collections::BTreeMap;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

pub(super) static BUDGET: BodyBudget = BodyBudget::new();

#[derive(Debug)]
pub(super) struct BodyBudget(Mutex<BodyShares>);

#[derive(Debug)]
struct BodyShares {
    /// The total size of all bodies, finished or not.
    bytes: usize,
    /// The bodies that are still arriving, by serial number, so the oldest is first.
    unfinished: BTreeMap<u64, UnfinishedBody>,
    next_serial: u64,
}

#[derive(Debug, Default)]
struct UnfinishedBody {
    bytes: usize,
    waker: Option<Waker>,
}

/// One body's part of the budget. Dropping it returns the bytes.
#[derive(Debug)]
pub(super) struct BodyShare<'b> {
    budget: &'b BodyBudget,
    serial: u64,
    /// 0 until the body is whole.
    finished_bytes: usize,
}

/// The body was evicted from the budget to make room.
#[derive(Debug)]
pub(super) struct BodyEvicted;

impl BodyBudget {
    const fn new() -> BodyBudget {
        BodyBudget(Mutex::new(BodyShares {
            bytes: 0,
            unfinished: BTreeMap::new(),
            next_serial: 0,
        }))
    }

    pub(super) fn begin(&self) -> BodyShare<'_> {
        let mut shares = self.0.lock();
        let serial = shares.next_serial;
        shares.next_serial += 1;
        shares.unfinished.insert(serial, UnfinishedBody::default());
        BodyShare {
            budget: self,
            serial,
            finished_bytes: 0,
        }
    }
}

impl BodyShare<'_> {
    /// Records that the body now has `bytes` bytes, and evicts the oldest bodies until the total fits `bytes_max`.
    pub(super) fn grow_to(&self, bytes: usize, bytes_max: usize) -> Result<(), BodyEvicted> {
        let mut shares = self.budget.0.lock();
        let own = shares.unfinished.get_mut(&self.serial).ok_or(BodyEvicted)?;
        let before = std::mem::replace(&mut own.bytes, bytes);
        shares.bytes = shares.bytes - before + bytes;
        while shares.bytes > bytes_max {
            // Evicting a body that has no bytes yet would free nothing.
            let mut holding = shares.unfinished.iter().filter(|(_, body)| body.bytes > 0);
            let Some((&oldest, _)) = holding.next() else { break };
            shares.remove(oldest).into_iter().for_each(Waker::wake);
            if oldest == self.serial {
                return Err(BodyEvicted);
            }
        }
        Ok(())
    }

    /// Marks the body as complete. It can't be evicted after that.
    pub(super) fn finish(&mut self) -> Result<(), BodyEvicted> {
        let own = self.budget.0.lock().unfinished.remove(&self.serial);
        self.finished_bytes = own.ok_or(BodyEvicted)?.bytes;
        Ok(())
    }

    /// Ready when the unfinished body has lost its share.
    pub(super) fn poll_evicted(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut shares = self.budget.0.lock();
        let Some(own) = shares.unfinished.get_mut(&self.serial) else {
            return Poll::Ready(());
        };
        own.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl BodyShares {
    /// Takes an unfinished body's share away. Returns the waker of its task.
    fn remove(&mut self, serial: u64) -> Option<Waker> {
        let body = self.unfinished.remove(&serial)?;
        self.bytes -= body.bytes;
        body.waker
    }
}

impl Drop for BodyShare<'_> {
    fn drop(&mut self) {
        let mut shares = self.budget.0.lock();
        shares.remove(self.serial);
        shares.bytes -= self.finished_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::BodyBudget;

    #[test]
    fn a_full_budget_evicts_the_oldest_body_that_is_unfinished_and_holds_bytes() {
        let budget = BodyBudget::new();
        let [empty, mut whole, old, young] = [(); 4].map(|()| budget.begin());
        whole.grow_to(40, 100).unwrap();
        whole.finish().unwrap();
        old.grow_to(40, 100).unwrap();
        young.grow_to(40, 100).unwrap();
        assert!(old.grow_to(41, 100).is_err());
        assert!(young.grow_to(61, 100).is_err());
        empty.grow_to(60, 100).unwrap();
        drop((empty, whole, old, young));
        assert_eq!(budget.0.lock().bytes, 0);
    }
}
