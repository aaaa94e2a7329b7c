//! Reserves memory from the shared budget `max_pipeline_bytes` for one Redis session. A session needs it for a large command
//! whose last key has not arrived yet, and for the resources of a large transaction.
//!
//! A session reserves it in steps as the bytes come. Without room it stops reading, so its client waits and gets no error.
//! Half-read commands could then fill the budget and wait for each other. So one session at a time may go beyond the budget,
//! in the order in which they began to wait. While sessions wait, they evict those whose clients have stalled.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout;

use super::budget::{MemoryBorrower, MemoryLoan};
use crate::protocols::redis::session::machine::OWN_BYTES;

/// The memory that one session has borrowed for a large command or transaction. Dropping it returns the memory.
pub(crate) struct MemoryReservation {
    pub borrower: Arc<MemoryBorrower>,
    /// Each has [`STEP_BYTES`].
    loans: Vec<MemoryLoan>,
    overdraft: Option<MutexGuard<'static, ()>>,
    /// How many bytes the session held when its client last made progress. `None` unless it is waiting for the client.
    held_at_progress: Option<usize>,
}

/// The right to go beyond the budget. The fixed limits of a command and of a transaction still apply.
static OVERDRAFT: Mutex<()> = Mutex::const_new(());

const STEP_BYTES: usize = 256 * 1024;
/// A client counts as stalled until it has sent this much more.
const PROGRESS_BYTES: usize = 1024 * 1024;
/// How often a waiting session looks for room and for stalled clients.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl MemoryReservation {
    pub(super) fn new() -> Box<MemoryReservation> {
        Box::new(MemoryReservation {
            borrower: MemoryBorrower::register(),
            loans: Vec::new(),
            overdraft: None,
            held_at_progress: None,
        })
    }

    pub(super) fn covers(&self, held: usize) -> bool {
        self.overdraft.is_some() || self.loans.len() >= loans_needed(held)
    }

    /// False if the budget has too little room.
    pub(super) fn borrow(&mut self, held: usize, limit: usize) -> bool {
        while !self.covers(held)
            && let Some(loan) = MemoryLoan::take(STEP_BYTES, limit)
        {
            self.loans.push(loan);
        }
        self.covers(held)
    }

    pub(super) async fn wait_for_room(&mut self, held: usize, limit: usize) {
        self.clear_stall();
        // The same future is polled in each round, so the session keeps its place in the mutex's queue.
        let mut turn = pin!(OVERDRAFT.lock());
        while !self.borrow(held, limit) {
            self.overdraft = timeout(POLL_INTERVAL, turn.as_mut()).await.ok();
            if self.overdraft.is_none() {
                MemoryBorrower::evict_stalled();
            }
        }
    }

    /// Records that the session holds `held` bytes, and waits for its client.
    pub(super) fn record_waiting_for_client(&mut self, held: usize) {
        self.loans.truncate(loans_needed(held));
        if self
            .held_at_progress
            .is_none_or(|before| before.abs_diff(held) >= PROGRESS_BYTES)
        {
            self.held_at_progress = Some(held);
            self.borrower.set_stalled_since(Some(Instant::now()));
        }
    }

    /// The session waits for something else than its client.
    pub(super) fn clear_stall(&mut self) {
        self.held_at_progress = None;
        self.borrower.set_stalled_since(None);
    }
}

/// How many loans a session needs to hold this many bytes.
fn loans_needed(held: usize) -> usize {
    held.saturating_sub(OWN_BYTES).div_ceil(STEP_BYTES)
}
