//! Acquires one lock for `fencegate hold`, before it starts the job (the user's command). It retries while the lock's
//! service is unreachable. This file also releases locks.
//!
//! A failure gets an explanation for the user. "Another process has the lock" (exit code 75) is kept apart from a
//! failure of the service, because users often ignore that exit code.

use std::future::pending;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::prepared_locks::PreparedLock;
use super::say::say;
use super::signals::SignalStream;
use super::{BUSY, HoldError, HoldOptions, LockSpec, RETRY_INTERVAL, WAIT_NOTICE_DELAY, holder_text};
use crate::locks::{
    AcquireProgress, BoxFuture, Grant, LockClient, LockError, LockHolder, LockStatus, LockToken, WaitReason,
};

/// Why `hold` has not acquired a lock.
pub(super) enum AcquireError {
    /// The service has just reported another holder.
    Busy,
    /// The time of `--wait` is over. The value is the last reason for waiting.
    TimedOut(WaitReason),
    Failed(HoldError),
}

/// Acquires a lock, or fails if another process has it for too long. `--wait` counts from `waits_since`.
pub(super) async fn acquire(
    prepared: &mut PreparedLock,
    options: &HoldOptions,
    waits_since: Instant,
    signals: &mut SignalStream,
) -> Result<Grant, AcquireError> {
    let reports_wait = !options.once && options.parties.is_none() && !prepared.is_command();
    let PreparedLock {
        lock, shown, spec, ..
    } = prepared;
    let wait = !options.once;
    let began = Instant::now();
    let progress = AcquireProgress::default();
    let acquiring = async {
        let mut holder_known_at = None;
        loop {
            let taken = lock.acquire(wait, &progress).await;
            if progress.wait_reason() == WaitReason::Holder {
                holder_known_at = Some(Instant::now());
            }
            match taken {
                // The service may have got its new certificates a moment before this machine.
                Err(LockError::Refused(reason))
                    if wait && holder_known_at.is_some_and(|at| at.elapsed() < CERT_RENEWAL_MAX) =>
                {
                    say!("the service of {shown} refuses now; trying again: {reason}");
                    progress.record(WaitReason::Error(LockError::Refused(reason)));
                    sleep(RETRY_INTERVAL).await;
                }
                Err(LockError::Unavailable(reason) | LockError::Lost(reason)) if wait => {
                    match options.locks.len() {
                        1 => say!("the lock service doesn't answer; trying again: {reason}"),
                        _ => say!("the service of {shown} doesn't answer; trying again: {reason}"),
                    }
                    progress.record(WaitReason::Error(LockError::Unavailable(reason)));
                    sleep(RETRY_INTERVAL).await;
                }
                // Retry briefly even with `--try`. The service may be electing a leader, and without a retry all
                // machines would skip this run.
                Err(LockError::Unavailable(_) | LockError::Lost(_)) if began.elapsed() < RETRY_FOR => {
                    sleep(RETRY_INTERVAL / 4).await
                }
                taken => return taken,
            }
        }
    };
    let left = options
        .wait
        .unwrap_or(Duration::MAX)
        .saturating_sub(waits_since.elapsed());
    let over = async {
        sleep(left).await;
        if options.parties.is_none() {
            // Wait for the service's next response, which may grant the lock or show its holder.
            let _or_stuck = timeout(RESPONSE_TIMEOUT, progress.until_blocked()).await;
        }
    };
    // If another branch wins, a request may still have acquired the lock. `give_up` releases it.
    tokio::select! {
        taken = acquiring => match taken {
            Ok(taken) => taken.ok_or(AcquireError::Busy),
            Err(error) => Err(AcquireError::Failed(HoldError::failed(format!("{shown} can't be taken: {error}")))),
        },
        () = over => Err(match progress.wait_reason() {
            WaitReason::Holder if progress.age() < HOLDER_REPORT_AGE_MAX => AcquireError::Busy,
            reason => AcquireError::TimedOut(reason),
        }),
        never = report_wait(spec, shown, options, &progress), if reports_wait => never,
        signal = signals.next_terminating() => {
            Err(AcquireError::Failed(HoldError::by_signal(signal, &format!("while hold waited for {shown}"))))
        }
    }
}

/// Prints the current holder once, if the wait lasts longer than a moment. It never returns.
async fn report_wait<T>(
    spec: &LockSpec,
    shown: &str,
    options: &HoldOptions,
    progress: &AcquireProgress,
) -> T {
    sleep(WAIT_NOTICE_DELAY).await;
    progress.until_holder_seen().await;
    // Use a second client, because the first is busy with the wait.
    let holder = match spec.open_named(options) {
        Ok(mut second) => read_holder(&mut *second.lock, RESPONSE_TIMEOUT).await,
        Err(_) => None,
    };
    let token = holder.as_ref().and_then(|holder| holder.token);
    say!("waiting, because {}", busy_text(shown, token, holder));
    pending().await
}

/// Reads the lock's current holder. Errors are ignored, because the holder is only for a message.
async fn read_holder(lock: &mut dyn LockClient, limit: Duration) -> Option<LockHolder> {
    timeout(limit, LockStatus::read(lock)).await.ok()?.ok()?.holder
}

fn busy_text(shown: &str, token: Option<LockToken>, holder: Option<LockHolder>) -> String {
    let holder = holder.filter(|holder| holder.token == token);
    let who = holder
        .and_then(|holder| holder_text(&holder))
        .map(|who| format!(" ({who})"));
    let token = token.map(|token| format!("; its token is {token}"));
    format!(
        "another process has {shown}{}{}",
        who.unwrap_or_default(),
        token.unwrap_or_default()
    )
}

/// Releases the acquired locks, and leaves the wait queue of the last lock in the list. Otherwise other processes would
/// wait behind them.
pub(super) async fn give_up(asked: &mut [PreparedLock]) {
    let Some((last, taken)) = asked.split_last_mut() else {
        return;
    };
    let _best_effort = tokio::join!(
        release_all(taken, |_| false),
        within(RESPONSE_TIMEOUT, last.lock.release())
    );
}

impl AcquireError {
    /// Turns the failure into the error of `hold`. Users often ignore the exit code for a busy lock, so that code is
    /// used only if the service has confirmed another holder.
    pub(super) async fn explain(self, prepared: &mut PreparedLock, options: &HoldOptions) -> HoldError {
        let PreparedLock { lock, shown, .. } = prepared;
        let began = Instant::now();
        let holder = match self {
            AcquireError::Failed(error) => return error,
            AcquireError::Busy if options.skips_if_busy => Ok(None),
            _ if options.parties.is_some() => {
                return HoldError::new(BUSY, "not all parties have reached the barrier");
            }
            // The holder's token is only for the message, so an error doesn't matter.
            AcquireError::Busy => Ok(within(RESPONSE_TIMEOUT, lock.holder()).await.unwrap_or(None)),
            // The last report of a holder is old. The connection to the service may have broken since, so query again.
            AcquireError::TimedOut(WaitReason::Holder) => within(RESPONSE_TIMEOUT, lock.holder())
                .await
                .map_err(WaitReason::Error),
            // A service that accepts no writes may still be able to report a holder.
            AcquireError::TimedOut(cause @ (WaitReason::NoResponse | WaitReason::Error(_)))
                if lock.is_holder_proof() =>
            {
                match within(RESPONSE_TIMEOUT, Box::pin(other_holder(&mut **lock))).await {
                    Ok(Some(token)) => Ok(Some(token)),
                    Err(error) if cause == WaitReason::NoResponse => Err(WaitReason::Error(error)),
                    Ok(None) | Err(_) => Err(cause),
                }
            }
            AcquireError::TimedOut(cause) => Err(cause),
        };
        match holder {
            Ok(_) if options.skips_if_busy => HoldError {
                is_skip: true,
                ..HoldError::new(BUSY, busy_text(shown, None, None))
            },
            Ok(token) => {
                let holder = read_holder(&mut **lock, RESPONSE_TIMEOUT.saturating_sub(began.elapsed())).await;
                HoldError::new(BUSY, busy_text(shown, token, holder))
            }
            Err(cause) => HoldError::failed(format!("{shown} can't be taken: {cause}")),
        }
    }
}

/// The token of another holder. This releases first, because a request that seemed to fail may have acquired the lock.
async fn other_holder(lock: &mut dyn LockClient) -> Result<Option<LockToken>, LockError> {
    lock.release().await?;
    lock.holder().await
}

/// Releases the locks concurrently, so that a silent service doesn't delay the others. A lock for whose index
/// `is_lost` is true gets one try and no message. Returns whether all are released.
pub(super) async fn release_all(locks: &mut [PreparedLock], is_lost: impl Fn(usize) -> bool) -> bool {
    let releases = locks.iter_mut().enumerate().map(|(at, prepared)| {
        let is_lost = is_lost(at);
        async move {
            let retry_for = if is_lost { Duration::ZERO } else { RETRY_FOR };
            let released = within(RELEASE_TIMEOUT, Box::pin(release(&mut *prepared.lock, retry_for))).await;
            if let (Err(error), false) = (&released, is_lost) {
                say!(
                    "{} can't be released, and ends with its ttl: {error}",
                    prepared.shown
                );
            }
            released.is_ok()
        }
    });
    !join_all(releases).await.contains(&false)
}

/// Releases the lock. It tries again for a while, because the service may be electing a leader.
async fn release(lock: &mut dyn LockClient, retry_for: Duration) -> Result<(), LockError> {
    let began = Instant::now();
    loop {
        match lock.release().await {
            Err(LockError::Unavailable(_)) if began.elapsed() < retry_for => sleep(RETRY_INTERVAL / 4).await,
            released => return released,
        }
    }
}

/// Limits the time of a call to the lock service.
async fn within<T>(limit: Duration, call: BoxFuture<'_, T>) -> Result<T, LockError> {
    timeout(limit, call)
        .await
        .unwrap_or_else(|_late| Err(LockError::Unavailable("no answer".into())))
}

/// Waits until the other parties of a barrier have ended too.
pub(super) async fn wait_for_others(
    lock: &mut dyn LockClient,
    signals: &mut SignalStream,
) -> Result<(), HoldError> {
    let all_released = async {
        while let Err(error @ LockError::Unavailable(_)) = lock.released_by_all().await {
            say!("the other parties may still run; asking again: {error}");
            sleep(RETRY_INTERVAL).await;
        }
    };
    tokio::select! {
        () = all_released => Ok(()),
        signal = signals.next_terminating() => Err(HoldError::by_signal(signal, "while hold waited for the other parties")),
    }
}

/// For this long after `hold` has seen another holder, it retries if the service refuses its requests. Such a refusal
/// can come from a certificate renewal.
const CERT_RENEWAL_MAX: Duration = Duration::from_secs(60);
/// How long an unavailable service is retried with `--try`, and for a release.
const RETRY_FOR: Duration = Duration::from_secs(3);
/// A release may need a new connection with TLS and a login: four round trips, of a second each to a distant service.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(6);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// A report of another holder that is younger than this needs no second query.
const HOLDER_REPORT_AGE_MAX: Duration = Duration::from_secs(2);
