//! Runs all streams of one HTTP/2 connection in the connection's task. A request then goes to the backend while its
//! bytes are still in the CPU cache. In a task of its own, it would wait until all other connections have been read.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::FuturesUnordered;
use tokio::task::coop::has_budget_remaining;

pub(crate) type StreamFutures = FuturesUnordered<StreamFuture>;

/// The work on one stream. It returns whether the client has reset the stream.
pub(crate) struct StreamFuture(pub(crate) Pin<Box<dyn Future<Output = bool> + Send>>);

impl Future for StreamFuture {
    type Output = bool;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<bool> {
        // Once the task has used up tokio's cooperative budget, every socket and timer reports `Pending`, and wakes its
        // stream only after the next I/O events. This stream would then be queued behind the busy streams each time. To
        // avoid that, the stream wakes itself at once.
        if !has_budget_remaining() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        // A panic ends only this stream, because the writes of the other streams must still get their responses.
        catch_unwind(AssertUnwindSafe(|| self.0.as_mut().poll(cx))).unwrap_or_else(|_| {
            tracing::error!("a stream's task has failed: its stream is reset");
            Poll::Ready(false)
        })
    }
}

impl Drop for StreamFuture {
    fn drop(&mut self) {
        // After a panic in the h2 crate, dropping one of its streams panics too. That would abort the process.
        if std::thread::panicking() {
            let work = std::mem::replace(&mut self.0, Box::pin(std::future::pending()));
            let _is_logged = catch_unwind(AssertUnwindSafe(|| drop(work)));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use tokio::task::coop::consume_budget;

    use super::{StreamFuture, StreamFutures};

    #[tokio::test]
    async fn a_panic_ends_only_its_own_stream() {
        let streams = StreamFutures::new();
        streams.push(StreamFuture(Box::pin(async { panic!("on purpose") })));
        streams.push(StreamFuture(Box::pin(async { true })));
        assert_eq!(streams.collect::<Vec<_>>().await, [false, true]);
    }

    #[test]
    fn a_second_panic_after_that_of_the_connection_does_not_abort() {
        struct Poisoned;
        impl Drop for Poisoned {
            fn drop(&mut self) {
                panic!("the stream");
            }
        }
        let ended = std::panic::catch_unwind(|| {
            let held = Some(Poisoned);
            let _running = StreamFuture(Box::pin(async move { held.is_some() }));
            panic!("the connection");
        });
        assert_eq!(ended.unwrap_err().downcast_ref(), Some(&"the connection"));
    }

    #[tokio::test]
    async fn busy_streams_leave_a_turn_to_the_one_between_them() {
        let mut streams = StreamFutures::new();
        for steps in [100_000, 1, 100_000] {
            streams.push(StreamFuture(Box::pin(async move {
                for _ in 0..steps {
                    consume_budget().await;
                }
                steps == 1
            })));
        }
        assert_eq!(streams.next().await, Some(true));
    }
}
