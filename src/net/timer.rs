//! One timer for all deadlines of a connection. Resetting a timer for each request would cost time. So this timer
//! is reset only if a new deadline is earlier than its present one, and a request that ends in time costs nothing.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::task::coop::has_budget_remaining;
use tokio::time::Sleep;

/// A timer that many deadlines share, one after the other.
#[derive(Debug, Default)]
pub struct DeadlineTimer {
    /// It is created on first use, because many connections never need it.
    sleep: Option<Pin<Box<Sleep>>>,
    /// The data and vtable addresses of the waker in `sleep`. While `sleep` holds that waker, no other can have them.
    registered_waker: Option<(usize, usize)>,
}

const FAR_FUTURE: Duration = Duration::from_secs(24 * 3600);

impl DeadlineTimer {
    /// Ready once `deadline` has passed.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, deadline: Instant) -> Poll<()> {
        let waker = (
            cx.waker().data().addr(),
            std::ptr::from_ref(cx.waker().vtable()).addr(),
        );
        let sleep = self.sleep.get_or_insert_with(far_sleep);
        if sleep.deadline() > deadline.into() {
            sleep.as_mut().reset(deadline.into());
        } else if self.registered_waker == Some(waker) && !sleep.is_elapsed() {
            // A poll would only replace the waker with a copy.
            return Poll::Pending;
        }
        self.registered_waker = None;
        while sleep.as_mut().poll(cx).is_ready() {
            // The timer may have fired for an earlier deadline that no longer matters.
            if Instant::now() >= deadline {
                sleep.as_mut().reset((Instant::now() + FAR_FUTURE).into());
                return Poll::Ready(());
            }
            sleep.as_mut().reset(deadline.into());
        }
        // If the task has used up tokio's cooperative budget, `sleep` has not stored the waker.
        self.registered_waker = has_budget_remaining().then_some(waker);
        Poll::Pending
    }
}

#[cold]
fn far_sleep() -> Pin<Box<Sleep>> {
    Box::pin(tokio::time::sleep(FAR_FUTURE))
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::task::{Context, Waker};
    use std::time::{Duration, Instant};

    use tokio::task::coop::consume_budget;

    use super::DeadlineTimer;

    #[tokio::test]
    async fn it_wakes_its_last_waker_even_if_that_had_no_budget() {
        let rung = tokio::spawn(async {
            let mut alarm = DeadlineTimer::default();
            for mut uses_up_budget in [false, true] {
                let deadline = Instant::now() + Duration::from_millis(20);
                let _other_task = alarm.poll(&mut Context::from_waker(Waker::noop()), deadline);
                poll_fn(|cx| {
                    while uses_up_budget {
                        uses_up_budget = pin!(consume_budget()).poll(cx).is_ready();
                    }
                    alarm.poll(cx, deadline)
                })
                .await;
                assert!(Instant::now() >= deadline);
            }
        });
        tokio::time::timeout(Duration::from_secs(20), rung)
            .await
            .unwrap()
            .unwrap();
    }
}
