//! Lets a local port of `hold` wait a few seconds for an unreachable gate, so that a restart of the gate doesn't fail
//! the job (the user's command). Only the start of a connection is retried, before the gate has received a request of
//! the job. So no request is sent twice.

use std::io::{self, ErrorKind};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::LocalPort;
use crate::base::backoff::Backoff;
use crate::clients::ClientError;
use crate::endpoint::Endpoint;

/// Tracks since when a gate is unreachable. A port's connections share it, so that a long outage delays a job only
/// once.
#[derive(Default)]
pub(in crate::hold) struct GateOutage(Mutex<Option<FailurePeriod>>);

#[derive(Clone, Copy)]
struct FailurePeriod {
    first: Instant,
    last: Instant,
}

impl GateOutage {
    /// Call this after a failed attempt. It pauses and returns true, or returns false if the outage has lasted too
    /// long.
    pub(in crate::hold) async fn wait(&self) -> bool {
        let may_return = self.record_failure(Instant::now()) < OUTAGE_MAX;
        if may_return {
            sleep(Backoff::jittered(PAUSE)).await;
        }
        may_return
    }

    /// Records a failure, and returns the length of the outage. After a long time without an attempt, a new outage
    /// begins.
    fn record_failure(&self, now: Instant) -> Duration {
        let mut failures = self.0.lock();
        let recent = failures.filter(|known| now - known.last < OUTAGE_MAX);
        let first = recent.map_or(now, |known| known.first);
        *failures = Some(FailurePeriod { first, last: now });
        now - first
    }
}

impl LocalPort {
    /// Repeats `attempt` while the gate is unreachable. The retries stop early when the job ends, or when `gives_up`
    /// says that the client has left.
    pub(super) async fn connect_with_retries<T, F: Future<Output = io::Result<T>>>(
        &self,
        gives_up: impl Fn() -> bool,
        attempt: impl Fn() -> F,
    ) -> io::Result<T> {
        loop {
            let error = match attempt().await {
                Err(error) if may_be_restarting(&error) => error,
                outcome => return outcome.inspect(|_| *self.outage.0.lock() = None),
            };
            let waits = self.is_only_gate && !self.is_own() && self.outage.wait().await;
            if !waits || *self.nodes.finishing.borrow() || gives_up() {
                return Err(error);
            }
        }
    }
}

/// Whether the error means that no gate has answered. The excluded kinds are about TLS, the protocol or permissions,
/// and would come again. A DNS error counts: it has no kind, and a name may be unknown while its container restarts.
pub(super) fn is_unavailable(error: &io::Error) -> bool {
    use ErrorKind::{InvalidData, InvalidInput, Other, PermissionDenied, Unsupported};
    !matches!(
        error.kind(),
        InvalidData | InvalidInput | Other | PermissionDenied | Unsupported
    )
}

/// Whether a retry is worthwhile. It isn't after a timeout, because that attempt has waited long enough.
fn may_be_restarting(error: &io::Error) -> bool {
    is_unavailable(error) && error.kind() != ErrorKind::TimedOut
}

/// Whether to retry a query, or a claim (a request that only presents the token), after this error. Both are safe to
/// send twice. An error of HTTP has no useful `ErrorKind`, so for `InDoubt` only a timeout is excluded.
pub(in crate::hold) fn is_retryable(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable(cause) => may_be_restarting(cause),
        ClientError::InDoubt(cause) => cause.kind() != ErrorKind::TimedOut,
        _ => false,
    }
}

/// Whether the peer has accepted the connection, and has ended it.
pub(super) fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
    )
}

/// The message for a connection that could not begin.
pub(super) fn explain(gate: &Endpoint, error: &io::Error) -> String {
    match is_closed(error) {
        true => gate.unreachable(format_args!("{error}. {WHY_A_GATE_CLOSES}")),
        false => gate.unreachable(error),
    }
}

const WHY_A_GATE_CLOSES: &str = "A gate closes a connection if its store is down, if it stops or stands by, or if its allow lacks \
    this host; its log has the cause";
/// How long connections are retried in one outage.
const OUTAGE_MAX: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(150);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_gate_that_stays_unavailable_is_awaited_once_and_again_after_a_quiet_time() {
        let outage = GateOutage::default();
        let began = Instant::now();
        while outage.wait().await {}
        assert!((OUTAGE_MAX..OUTAGE_MAX + 2 * PAUSE).contains(&began.elapsed()));
        assert!(!outage.wait().await);
        sleep(OUTAGE_MAX).await;
        assert!(outage.wait().await);
    }
}
