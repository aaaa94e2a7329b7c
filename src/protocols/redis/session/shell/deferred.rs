//! Keeps a Redis client's replies in order while one of them is not ready. That happens when a reply names a server, and
//! the gate has to find out which listener's address to put in its place.
//!
//! No new lock holder waits for the commands of these replies any more, so the wait delays only this client.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

/// The replies that wait, in their order.
#[derive(Default)]
pub(crate) struct DeferredReplies {
    /// This needs a mutex because [`DeferredReplies::is_ready`] polls the first part through a shared reference.
    parts: Mutex<VecDeque<DeferredPart>>,
    /// The size of all parts that were ever added. It is an upper bound for the size of the waiting parts.
    len: usize,
}

enum DeferredPart {
    Ready(Vec<u8>),
    Awaited(BoxFuture<'static, Vec<u8>>),
}

/// The size that is assumed for a value until it is ready.
const AWAITED_BYTES: usize = 4096;

impl DeferredReplies {
    #[cold]
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.len += bytes.len();
        match self.parts.get_mut().back_mut() {
            Some(DeferredPart::Ready(last)) => last.extend_from_slice(bytes),
            _ => self
                .parts
                .get_mut()
                .push_back(DeferredPart::Ready(bytes.to_vec())),
        }
    }

    pub(crate) fn push_awaited(&mut self, value: BoxFuture<'static, Vec<u8>>) {
        self.len += AWAITED_BYTES;
        self.parts.get_mut().push_back(DeferredPart::Awaited(value));
    }

    pub(crate) fn len_upper_bound(&self) -> usize {
        self.len
    }

    /// Moves the parts that are ready from the front to `out`. True if none is left.
    #[cold]
    pub(crate) fn take_ready(&mut self, out: &mut Vec<u8>) -> bool {
        let parts = self.parts.get_mut();
        while let Some(DeferredPart::Ready(bytes)) = parts.front() {
            out.extend_from_slice(bytes);
            parts.pop_front();
        }
        parts.is_empty()
    }

    /// Whether the first part is ready. If not, this task is woken once it is.
    #[cold]
    pub(crate) fn is_ready(&self, cx: &mut Context<'_>) -> bool {
        let mut parts = self.parts.lock();
        if let Some(DeferredPart::Awaited(value)) = parts.front_mut() {
            let Poll::Ready(value) = value.as_mut().poll(cx) else {
                return false;
            };
            parts[0] = DeferredPart::Ready(value);
        }
        true
    }
}
