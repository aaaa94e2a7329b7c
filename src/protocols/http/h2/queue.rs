//! Counts the bytes of an HTTP/2 response that still wait inside the h2 crate, and those that it has sent. The gate
//! uses these counts for backpressure: it stops reading from the backend while a slow client's queue is full.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use crate::base::ByteBuf;

/// The bytes of one stream that the h2 crate has not sent yet. It takes no memory before the first piece.
#[derive(Debug, Default)]
pub(crate) struct SendQueue(Option<Arc<Mutex<SendQueueState>>>);

#[derive(Debug, Default)]
struct SendQueueState {
    waiting: usize,
    /// Bytes that were sent since the last [`SendQueue::take_sent`].
    sent: usize,
    waker: Option<Waker>,
}

/// A piece of a response's body, as the h2 crate sends it.
#[derive(Debug)]
pub(crate) struct QueuedData {
    bytes: ByteBuf,
    queue: Arc<Mutex<SendQueueState>>,
}

impl SendQueue {
    /// How many bytes are waiting.
    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |state| state.lock().waiting)
    }

    /// How many bytes were sent since the last call.
    pub(crate) fn take_sent(&self) -> usize {
        self.0
            .as_ref()
            .map_or(0, |state| std::mem::take(&mut state.lock().sent))
    }

    /// Ready once [`SendQueue::take_sent`] would return more than zero.
    pub(crate) fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.0.get_or_insert_default().lock();
        if state.sent > 0 {
            return Poll::Ready(());
        }
        match &mut state.waker {
            Some(waker) if waker.will_wake(cx.waker()) => {}
            waker => *waker = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

impl SendQueueState {
    fn record_sent(&mut self, len: usize) {
        self.waiting -= len;
        self.sent += len;
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl QueuedData {
    /// Adds a piece to the queue. When the piece is dropped, its buffer is released for reuse on this CPU core.
    pub(crate) fn new(bytes: ByteBuf, queue: &mut SendQueue) -> QueuedData {
        let queue = queue.0.get_or_insert_default();
        queue.lock().waiting += bytes.len();
        QueuedData {
            bytes,
            queue: Arc::clone(queue),
        }
    }
}

impl bytes::Buf for QueuedData {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.filled()
    }

    fn advance(&mut self, len: usize) {
        self.bytes.consume(len);
        self.queue.lock().record_sent(len);
    }
}

impl Drop for QueuedData {
    fn drop(&mut self) {
        // If the stream was reset, some bytes are never sent.
        if !self.bytes.is_empty() {
            self.queue.lock().record_sent(self.bytes.len());
            self.bytes.clear();
        }
        self.bytes.release();
    }
}
