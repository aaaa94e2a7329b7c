//! Tells a long-lived session, such as a database connection, that a higher token has overtaken it, or that the gate
//! may not admit writes any more. A [`Flight`] covers only one admitted request. This watch also works between two
//! requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use super::flight::{Flight, FlightCut, FlightWatch};
use super::ownership::ExpiryWaiter;

/// Watches a flight's fences (the state of its resources) and the gate's ownership, also after the flight has ended.
/// One task polls it.
///
/// It takes the fences' locks only after they have woken it. Otherwise all sessions of a resource would contend
/// for one lock at each statement.
#[derive(Debug)]
pub struct SessionWatch<'k> {
    fences: FlightWatch<'k>,
    expiry: Option<ExpiryWaiter>,
    /// The waker that the last poll has registered. Until it is used, a poll has nothing to check.
    wakeup: Option<Arc<FlagWaker>>,
}

/// A waker that remembers that it was used.
#[derive(Debug)]
struct FlagWaker {
    is_woken: AtomicBool,
    task: Waker,
}

impl<'k> SessionWatch<'k> {
    /// A watch for the session that has got this flight.
    #[must_use]
    pub fn of(flight: &Flight<'k>) -> SessionWatch<'k> {
        SessionWatch {
            fences: flight.watch().for_session(),
            expiry: flight.expiry_waiter(),
            wakeup: None,
        }
    }

    /// Whether a higher token has come since the session got its flight. This takes no lock.
    pub(crate) fn is_overtaken(&self) -> bool {
        self.fences.first_shut().is_some()
    }

    /// Why the session is overtaken.
    pub(crate) fn cut(&self) -> FlightCut {
        self.fences.cut()
    }

    /// Ready when the session's tokens are no longer current, or the ownership has expired.
    pub fn poll_cut(&mut self, cx: &mut Context<'_>) -> Poll<FlightCut> {
        // Acquire: pairs with `wake`. The flag is set before the task is woken, so no wakeup is missed.
        if self
            .wakeup
            .as_ref()
            .is_some_and(|wakeup| !wakeup.is_woken.load(Ordering::Acquire))
        {
            return Poll::Pending;
        }
        self.wakeup = None;
        let wakeup = Arc::new(FlagWaker {
            is_woken: AtomicBool::new(false),
            task: cx.waker().clone(),
        });
        let waker = Waker::from(Arc::clone(&wakeup));
        let cx = &mut Context::from_waker(&waker);
        if self
            .expiry
            .as_mut()
            .is_some_and(|expiry| expiry.poll_expired(cx).is_ready())
        {
            return Poll::Ready(FlightCut::NotOwner);
        }
        if self.fences.poll_shut(cx).is_ready() {
            return Poll::Ready(self.fences.cut());
        }
        self.wakeup = Some(wakeup);
        Poll::Pending
    }
}

impl Wake for FlagWaker {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}
