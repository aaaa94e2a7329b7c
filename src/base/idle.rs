//! A flag that says whether a client connection is between two requests. The connection's task keeps the flag up
//! to date. A graceful shutdown uses it to close idle connections at once, without a race against a new request.

use std::sync::atomic::{AtomicU8, Ordering};

/// Whether a connection is idle, which means between two requests. An idle connection can be closed at once.
#[derive(Debug, Default)]
pub struct IdleFlag(AtomicU8);

const BUSY: u8 = 0;
const IDLE: u8 = 1;
const CLOSING: u8 = 2;

impl IdleFlag {
    /// Marks the connection for closing if it is idle, and returns whether it was. A marked connection can't begin
    /// another request, so its task may be ended.
    #[must_use]
    pub(crate) fn close_if_idle(&self) -> bool {
        self.0
            .compare_exchange(IDLE, CLOSING, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }

    /// Records that the connection is idle from now on.
    pub fn set_idle(&self) {
        self.0.store(IDLE, Ordering::Release);
    }

    /// Records that a request begins. Returns false if the connection is marked for closing. The request must not
    /// begin then.
    #[must_use]
    pub fn begin_request(&self) -> bool {
        self.0.swap(BUSY, Ordering::AcqRel) != CLOSING
    }
}
