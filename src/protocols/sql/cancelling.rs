//! Cancels the running statements of a PostgreSQL or MySQL session, for example because a newer lock holder waits for
//! them. It also has the timers after which the gate stops waiting for their responses. The statements are then *in
//! doubt*: they may still take effect.

use std::future::{pending, poll_fn};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::{DatabaseDialect, SqlProtocol};
use crate::gate::Gate;
use crate::marks::keeper::ExpiryWaiter;

/// Repeats the cancel request until `has_ended` is notified. One request stops only one statement, and only if that has
/// begun. Returns false if a request may still be on its way at the end.
pub(super) async fn cancel_until<D: DatabaseDialect>(
    dialect: &D,
    gate: &Gate<SqlProtocol<D>>,
    has_ended: &Notify,
) -> bool {
    let mut no_cancel_pending = true;
    for millis in (10..1000).step_by(10).chain(std::iter::repeat(1000)) {
        let pause = Duration::from_millis(millis);
        if timeout(pause, has_ended.notified()).await.is_ok() {
            break;
        }
        no_cancel_pending &= timeout(CANCEL_MAX, dialect.cancel(gate, false)).await.is_ok();
    }
    no_cancel_pending && timeout(CANCEL_MAX, dialect.cancels_ended()).await.is_ok()
}

/// Ends when a cancelled statement has had its `response_timeout`.
pub(super) async fn cancelled_statement_timeout<D: DatabaseDialect>(
    dialect: &D,
    gate: &Gate<SqlProtocol<D>>,
) {
    sleep(gate.settings.response_timeout).await;
    // Keep waiting while the cancel is deferred. An uncancelled statement could outlast its time in doubt.
    while dialect.is_cancel_deferred() {
        sleep(gate.settings.response_timeout).await;
    }
}

/// Ends when the gate gives up a cancelled batch of statements. A cancel request stops only one of them, so it is
/// quicker to reset the connection, and to have the server confirm that the session is gone.
pub(super) async fn batch_overdue<D: DatabaseDialect>(dialect: &D) {
    sleep(BATCH_MAX).await;
    while dialect.is_cancel_deferred() {
        sleep(BATCH_MAX).await;
    }
}

/// Ends when this instance stops being the owner, and so may no longer admit writes.
pub(super) async fn expired(waiter: Option<ExpiryWaiter>) {
    match waiter {
        Some(mut waiter) => poll_fn(|cx| waiter.poll_expired(cx)).await,
        None => pending().await,
    }
}

/// How long a cancelled batch may go on.
const BATCH_MAX: Duration = Duration::from_secs(1);
/// How long one cancel request may take.
pub(super) const CANCEL_MAX: Duration = Duration::from_secs(2);
