//! Counts the bytes of an answer that wait in the h2 crate, and those that the client has taken.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use crate::base::Buf;

/// The bytes of one stream that the h2 crate has not sent yet. It takes no memory before the first piece.
#[derive(Debug, Default)]
pub struct Queue(Option<Arc<Mutex<State>>>);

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
    queue: Arc<Mutex<State>>,
}

impl Queue {
    /// How many bytes are waiting.
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |state| state.lock().waiting)
    }

    /// How many bytes were sent since the last call.
    pub fn take_left(&self) -> usize {
        self.0
            .as_ref()
            .map_or(0, |state| std::mem::take(&mut state.lock().left))
    }

    /// Ready once [`Queue::take_left`] would return more than zero.
    pub fn poll_left(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.0.get_or_insert_default().lock();
        if state.left > 0 {
            return Poll::Ready(());
        }
        match &mut state.waker {
            Some(waker) if waker.will_wake(cx.waker()) => {}
            waker => *waker = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

impl State {
    fn leave(&mut self, len: usize) {
        self.waiting -= len;
        self.left += len;
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Piece {
    /// Adds a piece to the queue. Its memory goes back to the core afterwards.
    pub fn new(bytes: Buf, queue: &mut Queue) -> Piece {
        let queue = queue.0.get_or_insert_default();
        queue.lock().waiting += bytes.len();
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
        self.queue.lock().leave(len);
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        // If the stream was reset, some bytes are never sent.
        if !self.bytes.is_empty() {
            self.queue.lock().leave(self.bytes.len());
            self.bytes.clear();
        }
        self.bytes.release();
    }
}
