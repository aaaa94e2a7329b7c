//! Takes a lock, and gives locks back.

use std::future::pending;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::choice::Chosen;
use super::say::say;
use super::signals::Signals;
use super::{BUSY, Options, RETRY, SILENT_MAX, Stop, Wanted, holder_text};
use crate::locks::{Contender, Doing, Holder, Lock, Number, Obstacle, Progress, Status, Taken, Trouble};

/// Why `hold` has not got a lock.
pub(super) enum NotTaken {
    /// The service has just shown another holder.
    Busy,
    /// The time of `--wait` is over, and this was in the way last.
    NotInTime(Obstacle),
    Stopped(Stop),
}

/// Takes a lock, unless another process has it for too long. `--wait` counts from `waits_since`.
pub(super) async fn take(
    chosen: &mut Chosen,
    options: &Options,
    waits_since: Instant,
    signals: &mut Signals,
) -> Result<Taken, NotTaken> {
    let is_told = !options.once && options.parties.is_none() && !chosen.is_command();
    let Chosen {
        lock, shown, wanted, ..
    } = chosen;
    let wait = !options.once;
    let began = Instant::now();
    let progress = Progress::default();
    let taking = async {
        let mut holder_known_at = None;
        loop {
            let taken = lock.take_noting(wait, &progress).await;
            if progress.obstacle() == Obstacle::Holder {
                holder_known_at = Some(Instant::now());
            }
            match taken {
                // The service may have got its new certificates a moment before this machine.
                Err(Trouble::Refused(reason))
                    if wait && holder_known_at.is_some_and(|at| at.elapsed() < RENEWAL_MAX) =>
                {
                    say!("the service of {shown} refuses now; trying again: {reason}");
                    progress.note(Obstacle::Trouble(Trouble::Refused(reason)));
                    sleep(RETRY).await;
                }
                Err(Trouble::Away(reason) | Trouble::Lost(reason)) if wait => {
                    match options.locks.len() {
                        1 => say!("the lock service doesn't answer; trying again: {reason}"),
                        _ => say!("the service of {shown} doesn't answer; trying again: {reason}"),
                    }
                    progress.note(Obstacle::Trouble(Trouble::Away(reason)));
                    sleep(RETRY).await;
                }
                // The service may be electing a leader. Else all machines would skip this run of a job.
                Err(Trouble::Away(_) | Trouble::Lost(_)) if began.elapsed() < TRY_FOR => {
                    sleep(RETRY / 4).await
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
            // The next answer may give the lock, or show its holder.
            let _or_stuck = timeout(ANSWER_MAX, progress.settled()).await;
        }
    };
    // If the call is dropped, `give_up` returns what it has got.
    tokio::select! {
        taken = taking => match taken {
            Ok(taken) => taken.ok_or(NotTaken::Busy),
            Err(trouble) => Err(NotTaken::Stopped(Stop::failed(format!("{shown} can't be taken: {trouble}")))),
        },
        () = over => Err(match progress.obstacle() {
            Obstacle::Holder if progress.age() < FRESH_MAX => NotTaken::Busy,
            obstacle => NotTaken::NotInTime(obstacle),
        }),
        never = tell_of_wait(wanted, shown, options, &progress), if is_told => never,
        signal = signals.ending() => {
            Err(NotTaken::Stopped(Stop::by_signal(signal, &format!("while hold waited for {shown}"))))
        }
    }
}

/// Names the holder once, if the wait is not over in a moment. It never returns.
async fn tell_of_wait<T>(wanted: &Wanted, shown: &str, options: &Options, progress: &Progress) -> T {
    sleep(SILENT_MAX).await;
    progress.shows_holder().await;
    // The first client is busy with the wait.
    let holder = match wanted.open_named(options) {
        Ok(mut second) => described(&mut *second.lock, ANSWER_MAX).await,
        Err(_) => None,
    };
    let token = holder.as_ref().and_then(|holder| holder.token);
    say!("waiting, because {}", busy_text(shown, token, holder));
    pending().await
}

/// The holder is only for a message.
async fn described(lock: &mut dyn Contender, limit: Duration) -> Option<Holder> {
    timeout(limit, Status::read(lock)).await.ok()?.ok()?.holder
}

fn busy_text(shown: &str, token: Option<Number>, holder: Option<Holder>) -> String {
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

/// Gives back the locks that were taken, and the place in the queue of the last one. Other holders would wait
/// behind them.
pub(super) async fn give_up(asked: &mut [Chosen]) {
    let Some((last, taken)) = asked.split_last_mut() else {
        return;
    };
    let _best_effort = tokio::join!(
        release_all(taken, |_| false),
        within(ANSWER_MAX, last.lock.release())
    );
}

impl NotTaken {
    /// Users ignore the exit code for a busy lock, so it needs the service's word that another process has it.
    pub(super) async fn explain(self, chosen: &mut Chosen, options: &Options) -> Stop {
        let Chosen { lock, shown, .. } = chosen;
        let began = Instant::now();
        let holder = match self {
            NotTaken::Stopped(stop) => return stop,
            NotTaken::Busy if options.skips_if_busy => Ok(None),
            _ if options.parties.is_some() => {
                return Stop::new(BUSY, "not all parties have reached the barrier");
            }
            // The number is only for the message.
            NotTaken::Busy => Ok(within(ANSWER_MAX, lock.holder()).await.unwrap_or(None)),
            // A waiter that has heard of no change may have lost the service.
            NotTaken::NotInTime(Obstacle::Holder) => {
                within(ANSWER_MAX, lock.holder()).await.map_err(Obstacle::Trouble)
            }
            // A service that takes no writes may still show a holder.
            NotTaken::NotInTime(cause @ (Obstacle::NoAnswer | Obstacle::Trouble(_)))
                if lock.is_holder_proof() =>
            {
                match within(ANSWER_MAX, Box::pin(other_holder(&mut **lock))).await {
                    Ok(Some(number)) => Ok(Some(number)),
                    Err(trouble) if cause == Obstacle::NoAnswer => Err(Obstacle::Trouble(trouble)),
                    Ok(None) | Err(_) => Err(cause),
                }
            }
            NotTaken::NotInTime(cause) => Err(cause),
        };
        match holder {
            Ok(_) if options.skips_if_busy => Stop {
                is_skip: true,
                ..Stop::new(BUSY, busy_text(shown, None, None))
            },
            Ok(token) => {
                let holder = described(&mut **lock, ANSWER_MAX.saturating_sub(began.elapsed())).await;
                Stop::new(BUSY, busy_text(shown, token, holder))
            }
            Err(cause) => Stop::failed(format!("{shown} can't be taken: {cause}")),
        }
    }
}

/// A request that seemed to fail may have taken the lock. So only after a release is the holder another process.
async fn other_holder(lock: &mut dyn Lock) -> Result<Option<Number>, Trouble> {
    lock.release().await?;
    lock.holder().await
}

/// Releases the locks at the same time, so that a silent service delays no other. A lock for whose index
/// `is_lost` is true gets one try and no message. Returns whether all are released.
pub(super) async fn release_all(locks: &mut [Chosen], is_lost: impl Fn(usize) -> bool) -> bool {
    let releases = locks.iter_mut().enumerate().map(|(at, chosen)| {
        let is_lost = is_lost(at);
        async move {
            let patience = if is_lost { Duration::ZERO } else { TRY_FOR };
            let released = within(RELEASE_MAX, Box::pin(release(&mut *chosen.lock, patience))).await;
            if let (Err(trouble), false) = (&released, is_lost) {
                say!(
                    "{} can't be released, and ends with its ttl: {trouble}",
                    chosen.shown
                );
            }
            released.is_ok()
        }
    });
    !join_all(releases).await.contains(&false)
}

/// Releases the lock. It tries again for a while, because the service may be electing a leader.
async fn release(lock: &mut dyn Lock, patience: Duration) -> Result<(), Trouble> {
    let began = Instant::now();
    loop {
        match lock.release().await {
            Err(Trouble::Away(_)) if began.elapsed() < patience => sleep(RETRY / 4).await,
            released => return released,
        }
    }
}

/// Limits the time of a call to the lock service.
async fn within<T>(limit: Duration, call: Doing<'_, T>) -> Result<T, Trouble> {
    timeout(limit, call)
        .await
        .unwrap_or_else(|_late| Err(Trouble::Away("no answer".into())))
}

/// Waits until the other parties of a barrier have ended too.
pub(super) async fn wait_for_others(lock: &mut dyn Lock, signals: &mut Signals) -> Result<(), Stop> {
    let all_released = async {
        while let Err(trouble @ Trouble::Away(_)) = lock.released_by_all().await {
            say!("the other parties may still run; asking again: {trouble}");
            sleep(RETRY).await;
        }
    };
    tokio::select! {
        () = all_released => Ok(()),
        signal = signals.ending() => Err(Stop::by_signal(signal, "while hold waited for the other parties")),
    }
}

/// For so long after a wait behind a holder, a refusal may pass.
const RENEWAL_MAX: Duration = Duration::from_secs(60);
const TRY_FOR: Duration = Duration::from_secs(3);
/// A release may need a new connection with TLS and a login: four round trips, of a second each if it is far.
const RELEASE_MAX: Duration = Duration::from_secs(6);
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// For so long, an answer that has shown a holder needs no second question.
const FRESH_MAX: Duration = Duration::from_secs(2);
