//! The main sequence of `fencegate hold` under locks: acquire them, open the local proxy ports that add the token to
//! the command's requests, run the command, and release the locks. With `--claim`, the token is presented to the gate
//! before the command starts. If a lock is lost, the ports are closed before the command is terminated, so that it
//! can't write any more. The *job* is the command with all processes that it starts.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::exit_code::judge;
use super::held_locks::HeldLocks;
use super::job::{LeftoverPolicy, RunningJob, TimeLimit};
use super::presented::PresentedTokens;
use super::recording::RunRecording;
use super::renewal::LockRenewals;
use super::say::say;
use super::signals::{JobSignal, SignalStream};
use super::term::HolderTerm;
use super::via::LocalPorts;
use super::{HoldError, HoldPlan, LOST, TIMED_OUT, proxies, strict};
use crate::base::Moment;
use crate::base::clock::boot_now;

/// Acquires all locks, runs the command, and releases them.
pub(super) async fn run_under_locks(
    plan: &HoldPlan<'_>,
    signals: &mut SignalStream,
) -> Result<u8, HoldError> {
    let options = plan.options;
    let mut locks = HeldLocks::acquire(plan, signals).await?;
    if options.skips_if_busy && options.at_most.is_none() {
        say!("warning: if this job hangs, all later runs are skipped without a word; give it --at-most");
    }
    let recording = RunRecording::begin(&mut locks).await;
    let (renewals, held) = locks.renewals();
    let term = Arc::new(HolderTerm::of(
        PresentedTokens::new(held, options),
        &options.command[0],
    ));
    let mut kept_until = None;
    let outcome = run_in_term(renewals, &term, plan, signals, &mut kept_until).await;
    let outcome = outcome.map_err(|error| error.with_token_of(&term));
    let flow = recording.end(&mut locks, &outcome, signals).await;
    if let Some(end) = kept_until.filter(|_| flow.is_continue()) {
        locks.renewals().0.renew_until(end, signals).await;
    }
    locks.release(outcome, options, signals).await
}

/// Presents the token for each `--claim` and runs the command, while it renews the locks. When it returns, the ports
/// are closed and the command has ended. `kept_until` is set to the end of `--at-least`, if that applies to this run.
async fn run_in_term(
    mut renewals: LockRenewals<'_>,
    term: &Arc<HolderTerm>,
    plan: &HoldPlan<'_>,
    signals: &mut SignalStream,
    kept_until: &mut Option<Moment>,
) -> Result<u8, HoldError> {
    let mut ports = open_ports(plan, term)?;
    let mut job = None;
    let began = boot_now();
    let lost = tokio::select! {
        biased;
        lost = renewals.loss() => lost,
        outcome = run_command(plan, term, &mut ports, signals, &mut job) => {
            ports.close().await;
            let has_ended = outcome.as_ref().err().is_none_or(|error| error.exit_code == TIMED_OUT);
            let has_run = has_ended && !job.as_ref().is_some_and(RunningJob::was_asked_to_end);
            *kept_until = plan.options.at_least.filter(|_| has_run).map(|at_least| began.plus(at_least));
            return renewals.during(judge(outcome, &ports, plan)).await;
        }
    };
    // Renewing can stop, because the job is terminated before any of the leases ends.
    drop(renewals);
    ports.close().await;
    say!("{lost}");
    if let Some(job) = &mut job {
        job.end(lost.kill_at.since(boot_now())).await;
    }
    Err(HoldError {
        lost: Some(lost.index),
        ..HoldError::new(LOST, format!("the command does not run any more, because {lost}"))
    })
}

pub(super) fn open_ports(plan: &HoldPlan<'_>, term: &Arc<HolderTerm>) -> Result<LocalPorts, HoldError> {
    let catches = plan
        .catches
        .iter()
        .map(|catch| (catch.label(), catch.gate.clone()));
    LocalPorts::open(
        &plan.vias,
        catches.collect(),
        term,
        &plan.options.header,
        plan.strictness(),
    )
    .inspect(|ports| ports.expect_writes(&plan.writing_reads))
    .map_err(|error| HoldError::failed(format!("no local port can be opened: {error}")))
}

/// Makes the claims and runs the command. Returns the command's exit code when the whole job has ended and the gate
/// has received all its writes. The job is stored in `running`, so that the caller can terminate it if a lock is lost.
pub(super) async fn run_command(
    plan: &HoldPlan<'_>,
    term: &HolderTerm,
    ports: &mut LocalPorts,
    signals: &mut SignalStream,
    running: &mut Option<RunningJob>,
) -> Result<u8, HoldError> {
    for claim in &plan.claims {
        tokio::select! {
            claimed = claim.make(term, plan.options) => claimed?,
            signal = signals.next_terminating() => return Err(HoldError::by_signal(signal, "before the command was started")),
        }
    }
    if plan.gates().next().is_none() && !plan.options.no_via {
        say!(
            "warning: {}. If it sends its token by itself or needs none, add --no-via",
            strict::NO_ROUTE
        );
    }
    let of_ports = ports.variables().into_iter();
    let of_ports = of_ports.map(|(name, url)| (name, Some(url)));
    let unset = ports.unset_variable().map(|name| (name, None));
    let variables = of_ports.chain(unset).chain(term.variables()).collect();
    let spawn = |mut command: Command| {
        command.envs(proxies::exemptions(&plan.vias));
        match &plan.catcher {
            Some(catcher) => catcher.spawn(command, ports.caught()),
            None => command.spawn(),
        }
    };
    let options = plan.options;
    let limit = options
        .at_most
        .map(|at_most| TimeLimit::new(at_most, plan.grace(), boot_now()));
    let job = running.insert(RunningJob::start(
        &options.command,
        variables,
        options.receivers,
        limit,
        spawn,
    )?);
    if job.shares_group() {
        signals.watch_group();
    }
    let leftovers = match options.identity {
        Some(_) => LeftoverPolicy::WaitUnlessFailed,
        None => LeftoverPolicy::WaitAlways,
    };
    let code = loop {
        tokio::select! {
            biased;
            signal = signals.next() => pass_on(signal, job).await,
            // Ctrl-C can end the command before the runtime reports that signal. The command's workers still need it.
            code = job.wait(leftovers) => match signals.try_next() {
                Some(signal) => pass_on(signal, job).await,
                None => break code,
            },
        }
    };
    if let Some(daemon) = plan.catcher.as_ref().and_then(|_| job.daemon()) {
        say!(
            "warning: the command leaves process {daemon} behind; under --catch, it can open no connection after hold's end"
        );
    }
    tokio::select! {
        () = ports.finish() => job.outcome(code),
        signal = signals.next_terminating() => Err(HoldError {
            keeps_lock: true,
            ..HoldError::by_signal(signal, "before the gate had got all writes; the lock ends with its ttl")
        }),
    }
}

async fn pass_on(signal: JobSignal, job: &mut RunningJob) {
    if !job.is_stopped_by(signal) {
        return job.signal(signal);
    }
    job.pause(signal);
    // If the lease has expired during the suspension, the renewal notices that in this sleep, and the job never
    // resumes.
    sleep(Duration::from_millis(10)).await;
    RunningJob::resume();
}
