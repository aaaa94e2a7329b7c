//! Counts the bytes of an answer that wait in the h2 crate, and those that the client has taken.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use crate::base::Buf;

/// The bytes of one stream that the h2 crate has not sent yet.
#[derive(Debug, Default)]
pub struct Queue(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    waiting: usize,
    /// Bytes that were sent since the last [`Queue::take_left`].
    left: usize,
    waker: Option<Waker>,
}

/// A piece of an answer's body, as the h2 crate sends it.
#[derive(Debug)]
pub struct Piece {
    bytes: Buf,
    queue: Arc<Queue>,
}

impl Queue {
    /// How many bytes are waiting.
    pub fn len(&self) -> usize {
        self.0.lock().waiting
    }

    /// How many bytes were sent since the last call.
    pub fn take_left(&self) -> usize {
        std::mem::take(&mut self.0.lock().left)
    }

    /// Ready once [`Queue::take_left`] would return more than zero.
    pub fn poll_left(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        if state.left > 0 {
            return Poll::Ready(());
        }
        match &mut state.waker {
            Some(waker) if waker.will_wake(cx.waker()) => {}
            waker => *waker = Some(cx.waker().clone()),
        }
        Poll::Pending
    }

    fn leave(&self, len: usize) {
        let mut state = self.0.lock();
        state.waiting -= len;
        state.left += len;
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }
}

impl Piece {
    /// Adds a piece to the queue. Its memory goes back to the core afterwards.
    pub fn new(bytes: Buf, queue: &Arc<Queue>) -> Piece {
        queue.0.lock().waiting += bytes.len();
        Piece {
            bytes,
            queue: Arc::clone(queue),
        }
    }
}

impl bytes::Buf for Piece {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.filled()
    }

    fn advance(&mut self, len: usize) {
        self.bytes.consume(len);
        self.queue.leave(len);
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        // If the stream was reset, some bytes are never sent.
        if !self.bytes.is_empty() {
            self.queue.leave(self.bytes.len());
            self.bytes.clear();
        }
        self.bytes.release();
    }
}
