//! One answer for a thread that waits. All types of answers share one type of channel, because the standard library
//! compiles three whole channels for each type.

use std::any::Any;
use std::marker::PhantomData;
use std::sync::mpsc::{Receiver, RecvError, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

pub(crate) struct ReplyTo<T>(SyncSender<Boxed>, PhantomData<fn(T)>);

pub(crate) struct Awaited<T>(Receiver<Boxed>, PhantomData<fn() -> T>);

type Boxed = Box<dyn Any + Send>;

pub(crate) fn reply_channel<T>() -> (ReplyTo<T>, Awaited<T>) {
    let (sender, receiver) = sync_channel(1);
    (ReplyTo(sender, PhantomData), Awaited(receiver, PhantomData))
}

impl<T: Send + 'static> ReplyTo<T> {
    /// The answer is dropped if nobody waits any more.
    pub(crate) fn send(self, answer: T) {
        drop(self.0.send(Box::new(answer)));
    }
}

/// Both calls block, and fail if the [`ReplyTo`] was dropped without an answer.
impl<T: 'static> Awaited<T> {
    pub(crate) fn recv(self) -> Result<T, RecvError> {
        self.0.recv().map(unbox)
    }

    pub(crate) fn recv_timeout(self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        self.0.recv_timeout(timeout).map(unbox)
    }
}

fn unbox<T: 'static>(answer: Boxed) -> T {
    *answer.downcast().expect("both ends have the same type")
}
