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
    pub(crate) borrower: Arc<MemoryBorrower>,
    /// Each has [`STEP_BYTES`].
    loans: Vec<MemoryLoan>,
    overdraft: Option<MutexGuard<'static, ()>>,
    /// How many bytes had come from the client when it last made progress.
    received_at_progress: u64,
    /// How long the session has waited for its client since then, without the present wait.
    stalled_for: Duration,
}

/// The right to go beyond the budget. The fixed limits of a command and of a transaction still apply.
static OVERDRAFT: Mutex<()> = Mutex::const_new(());

const STEP_BYTES: usize = 256 * 1024;
/// A client counts as stalled until it has sent this much more.
const PROGRESS_BYTES: u64 = 1024 * 1024;
/// How often a waiting session looks for room and for stalled clients.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl MemoryReservation {
    pub(super) fn new(received: u64) -> Box<MemoryReservation> {
        Box::new(MemoryReservation {
            borrower: MemoryBorrower::register(),
            loans: Vec::new(),
            overdraft: None,
            received_at_progress: received,
            stalled_for: Duration::ZERO,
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
        // The same future is polled in each round, so the session keeps its place in the mutex's queue.
        let mut turn = pin!(OVERDRAFT.lock());
        while !self.borrow(held, limit) {
            self.overdraft = timeout(POLL_INTERVAL, turn.as_mut()).await.ok();
            if self.overdraft.is_none() {
                MemoryBorrower::evict_stalled();
            }
        }
    }

    /// Returns the loans that the session doesn't need for `held` bytes.
    pub(super) fn shrink_to(&mut self, held: usize) {
        self.loans.truncate(loans_needed(held));
    }

    /// The session sleeps until its client sends or reads. Only this time counts as a stall. `received`: all bytes that
    /// have come from the client.
    pub(super) fn begin_wait_for_client(&mut self, received: u64) {
        if received.abs_diff(self.received_at_progress) >= PROGRESS_BYTES {
            self.received_at_progress = received;
            self.stalled_for = Duration::ZERO;
        }
        self.borrower
            .replace_stalled_since(Instant::now().checked_sub(self.stalled_for));
    }

    pub(super) fn end_wait_for_client(&mut self) {
        if let Some(since) = self.borrower.replace_stalled_since(None) {
            self.stalled_for = since.elapsed();
        }
    }
}

/// How many loans a session needs to hold this many bytes.
fn loans_needed(held: usize) -> usize {
    held.saturating_sub(OWN_BYTES).div_ceil(STEP_BYTES)
}
