//! `fencegate hold --follow`: for a command that runs its own leader election. `hold` acquires no lock, and only
//! observes the election.
//!
//! The command starts without a fencing token. When it becomes the leader, its *term* begins, and the local proxy ports
//! of `hold` add that term's token to its requests. When the term ends, `hold` terminates the command.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::exit_code::judge;
use super::prepared_locks::{self, FollowedElection};
use super::presented::{HeldLock, PresentedTokens};
use super::running::{open_ports, run_command};
use super::say::say;
use super::signals::SignalStream;
use super::term::HolderTerm;
use super::{HoldError, HoldOptions, HoldPlan, LOST, RETRY_INTERVAL};
use crate::locks::{Candidacy, ElectionFollower, LockError};

/// Runs the command until it exits, or until its term ends. `pattern` is the value of `--identity`.
pub(super) async fn follow(
    pattern: &str,
    plan: &HoldPlan<'_>,
    signals: &mut SignalStream,
) -> Result<u8, HoldError> {
    let options = plan.options;
    let (mut followed, warnings) = prepared_locks::follow(options, pattern)?;
    for warning in warnings {
        say!("warning: {warning}");
    }
    tokio::select! {
        begun = begin(&mut *followed.election, options.wait) => begun?,
        signal = signals.next_terminating() => return Err(HoldError::by_signal(signal, "before the command was started")),
    }
    let term = Arc::new(HolderTerm::not_yet_begun(&options.command[0]));
    let outcome = run(&mut followed, &term, plan, signals).await;
    outcome.map_err(|error| error.with_token_of(&term))
}

async fn run(
    followed: &mut FollowedElection,
    term: &Arc<HolderTerm>,
    plan: &HoldPlan<'_>,
    signals: &mut SignalStream,
) -> Result<u8, HoldError> {
    let options = plan.options;
    let mut ports = open_ports(plan, term)?;
    let mut job = None;
    let grace = plan.grace();
    let why = tokio::select! {
        biased;
        outcome = run_command(plan, term, &mut ports, signals, &mut job) => {
            ports.close().await;
            if let (Ok(1..), Some(job)) = (&outcome, &mut job) {
                job.end(grace).await;
            }
            return judge(outcome, &ports, plan).await;
        }
        why = track_election(followed, term, options) => why,
    };
    ports.close().await;
    let Some(job) = &mut job else {
        return Err(HoldError::new(LOST, why));
    };
    if job.got_term_or_int() {
        // The command has given up its leadership during its shutdown. A second TERM would cut its clean-up short.
        if let Ok(code) = timeout(grace, job.ended()).await {
            return judge(job.outcome(code), &ports, plan).await;
        }
        say!("the command is killed, because it has not ended within --grace, and {why}");
        job.end(Duration::ZERO).await;
        job.outcome(LOST)?;
    } else {
        say!("the command is ended, so that it can start anew: {why}");
        job.end(grace).await;
    }
    Err(HoldError::new(
        LOST,
        format!("the command does not run any more, because {why}"),
    ))
}

/// Reads the election's state before the command starts. Without that, `hold` could not tell which later changes come
/// from the command.
async fn begin(election: &mut dyn ElectionFollower, wait: Option<Duration>) -> Result<(), HoldError> {
    let mut last = LockError::Unavailable("no answer".into());
    let trying = async {
        let mut has_reported = false;
        while let Err(error) = election.begin().await {
            last = error;
            if matches!(last, LockError::Refused(_)) {
                return false;
            }
            if !std::mem::replace(&mut has_reported, true) {
                say!("the lock service doesn't answer; the command starts when it does: {last}");
            }
            sleep(RETRY_INTERVAL / 2).await;
        }
        true
    };
    match timeout(wait.unwrap_or(Duration::MAX), trying).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(HoldError::failed(format!("the election can't be read: {last}"))),
    }
}

/// Follows the election, and begins the term when the command leads. It also queries the election whenever a request
/// waits for a token at a local port. Returns the reason when the command can no longer have a token.
async fn track_election(followed: &mut FollowedElection, term: &HolderTerm, options: &HoldOptions) -> String {
    let FollowedElection { election, name } = followed;
    let mut last_leader = None;
    let mut is_silent = false;
    loop {
        let query = term.next_query();
        let candidacy = match election.candidacy().await {
            Ok(candidacy) => candidacy,
            Err(error) => {
                if !std::mem::replace(&mut is_silent, true) {
                    let meanwhile = match term.presented() {
                        Some(_) => "the command keeps its token",
                        None => "the command's requests wait",
                    };
                    say!("the lock service doesn't answer; {meanwhile}: {error}");
                }
                sleep(RETRY_INTERVAL / 4).await;
                continue;
            }
        };
        if std::mem::take(&mut is_silent) {
            say!("the lock service answers again");
        }
        match candidacy {
            Candidacy::Ended(why) => return why,
            Candidacy::Leading {
                token: number,
                identity,
            } if term.presented().is_none() => {
                say!("the command leads as {identity:?}; its token is {number}");
                let held = HeldLock {
                    name: name.clone(),
                    token: number,
                };
                term.begin(PresentedTokens::new(&[held], options));
            }
            Candidacy::Leading { .. } => {}
            Candidacy::Waiting { leader } => {
                term.record_not_leading(query);
                match &leader {
                    _ if last_leader.as_ref() == Some(&leader) => {}
                    Some(leader) => say!("the command has no token yet; the leader is {leader:?}"),
                    None => say!(
                        "the command has no token yet; this URL's election has no leader with an identity"
                    ),
                }
                last_leader = Some(leader);
            }
        }
        let changed = async {
            if election.changed().await.is_err() {
                sleep(RETRY_INTERVAL / 4).await;
            }
        };
        tokio::select! {
            () = term.query_needed() => {}
            () = changed => {}
        }
    }
}
