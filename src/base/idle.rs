//! Whether a client connection can be closed at once: its task notes it, and a graceful shutdown asks for it.

use std::sync::atomic::{AtomicU8, Ordering};

#[doc(hidden)]
pub use crate::released::names::base::idle::*;

/// Whether a connection is idle, which means between two requests. An idle connection can be closed at once.
#[derive(Debug, Default)]
pub struct IdleFlag(AtomicU8);

const BUSY: u8 = 0;
const IDLE: u8 = 1;
const CLOSING: u8 = 2;

impl IdleFlag {
    /// True if the connection is idle. Then it can't begin another request, and its task may be ended.
    #[must_use]
    pub fn close_if_idle(&self) -> bool {
        self.0
            .compare_exchange(IDLE, CLOSING, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }

    /// Notes that the connection is idle from now on.
    pub fn set_idle(&self) {
        self.0.store(IDLE, Ordering::Release);
    }

    /// Notes that a request begins. False if the connection's task is about to be ended: then no request may
    /// begin.
    #[must_use]
    pub fn begin_request(&self) -> bool {
        self.0.swap(BUSY, Ordering::AcqRel) != CLOSING
    }
}
