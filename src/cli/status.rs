//! `fencegate status`: prints the current holder of a job's locks, and how the job's last runs have ended. A job is the
//! user's command that `fencegate hold` runs under these locks.

use std::process::ExitCode;
use std::time::Duration;

use serde_json::{Value, json};

use super::error::{CliError, print};
use super::job::{JobArgs, JobCommand};
use super::text::escape_controls;
use crate::base::time::rfc3339;
use crate::config::some_duration;
use crate::hold::{LockStatusReport, holder_text, read_status};
use crate::locks::{HolderSince, JobRun, LockHolder, LockStatus, RunHistory, RunsError};

#[derive(clap::Args)]
#[command(
    override_usage = "fencegate status -f <FILE> [OPTIONS]\n       fencegate status --lock <URL> [OPTIONS]",
    after_help = "Exit codes: 0 the lock was read, whether it is free or not; 1 it can't be read, or no run has succeeded \
    within --max-age; 2 wrong arguments."
)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    job: JobArgs<StatusArgs>,
    /// Exit with 1 if no run has succeeded within this time. The lock must be in PostgreSQL, MySQL or Redis.
    #[arg(long, value_name = "DURATION", value_parser = some_duration)]
    max_age: Option<Duration>,
    /// Print the results as JSON.
    #[arg(long)]
    json: bool,
}

impl JobCommand for StatusArgs {
    const NAME: &str = "status";

    fn takes(key: &str) -> bool {
        ["lock", "name", "lock_name", "lease", "env_file"].contains(&key)
    }
}

pub(super) fn run(arguments: &StatusArgs) -> Result<ExitCode, CliError> {
    let options = arguments.job.options()?;
    let reports = super::runtime()?.block_on(read_status(&options));
    let reports = reports.map_err(|stop| CliError::usage(stop.to_string()))?;
    let keeps_no_runs = |report: &LockStatusReport| matches!(&report.status, Ok(status) if matches!(status.history, Err(RunsError::NotKept)));
    if arguments.max_age.is_some() && reports.iter().all(keeps_no_runs) {
        return Err(CliError::usage(format!(
            "{}; leave --max-age out",
            RunsError::NotKept
        )));
    }
    let problems: Vec<String> = reports
        .iter()
        .filter_map(|report| problem(report, arguments.max_age))
        .collect();
    let texts: Vec<String> = reports.iter().filter_map(as_text).collect();
    if arguments.json {
        let locks: Vec<Value> = reports.iter().map(as_json).collect();
        print(&json!({ "ok": problems.is_empty(), "locks": locks }).to_string())?;
    } else if !texts.is_empty() {
        print(&texts.join("\n"))?;
    }
    match problems.is_empty() {
        true => Ok(ExitCode::SUCCESS),
        false => Err(CliError::runtime(problems.join("\n"))),
    }
}

/// The reason why this lock makes the exit code non-zero, if it does.
fn problem(report: &LockStatusReport, max_age: Option<Duration>) -> Option<String> {
    let status = match &report.status {
        Ok(status) => status,
        Err(stop) => return Some(escape_controls(&stop.to_string())),
    };
    let max_age = max_age?;
    let name = name_of(report);
    let history = match &status.history {
        Ok(history) => history,
        Err(RunsError::NotKept) => return None,
        Err(error) => {
            return Some(escape_controls(&format!(
                "the runs of {name} can't be read: {error}"
            )));
        }
    };
    match history.success_age() {
        Some(age) if age <= max_age => None,
        Some(age) => Some(format!(
            "the last success of {name} was {} ago, which is more than --max-age",
            format_duration(age)
        )),
        None if history.last_run.is_some() => Some(format!("no success of {name} is recorded")),
        None => Some(format!(
            "no success of {name} is recorded, and no other run. If the job has run, its user lacks the right to the \
             record; see \"Who has the lock\" in docs/lock-services.md"
        )),
    }
}

fn name_of(report: &LockStatusReport) -> String {
    escape_controls(report.name.as_deref().unwrap_or("(hidden)"))
}

/// Formats a duration with its two largest units, as in `1d 2h`.
fn format_duration(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..60 => format!("{seconds}s"),
        seconds @ ..3600 => format!("{}m {}s", seconds / 60, seconds % 60),
        seconds @ ..86_400 => format!("{}h {}m", seconds / 3600, seconds / 60 % 60),
        seconds => format!("{}d {}h", seconds / 86_400, seconds / 3600 % 24),
    }
}

fn as_text(report: &LockStatusReport) -> Option<String> {
    let LockStatus { holder, history } = report.status.as_ref().ok()?;
    let mut rows = vec![
        ("lock", name_of(report)),
        (
            "holder",
            holder
                .as_ref()
                .map_or("none".into(), |holder| holder_row(holder, history.as_ref().ok())),
        ),
    ];
    match history {
        Ok(history) => {
            rows.push(("last run", run_row(history.last_run.as_ref())));
            rows.push(("last success", run_row(history.last_success.as_ref())));
        }
        Err(RunsError::NotKept) => {}
        Err(error) => rows.push(("runs", format!("unknown: {error}"))),
    }
    Some(
        rows.iter()
            .map(|(title, text)| format!("{title:<14}{}\n", escape_controls(text)))
            .collect(),
    )
}

fn holder_row(holder: &LockHolder, history: Option<&RunHistory>) -> String {
    let who = holder_text(holder).unwrap_or_else(|| "a process that has left no name".into());
    match holder.token {
        Some(token) if history.is_some_and(|history| history.has_job_ended(holder)) => {
            format!("{who}, token {token}; its job has ended")
        }
        Some(token) => format!("{who}, token {token}"),
        None => format!("{who}, without a token"),
    }
}

fn run_row(run: Option<&JobRun>) -> String {
    let Some(run) = run else {
        return "none recorded".into();
    };
    let start = format!("{}, from {}", run.process, rfc3339(run.started_ms));
    match run.end {
        Some(end) => format!(
            "{start} to {}, exit code {}",
            rfc3339(end.ended_ms),
            end.exit_code
        ),
        None => format!("{start}, without a recorded end"),
    }
}

fn as_json(report: &LockStatusReport) -> Value {
    let LockStatus { holder, history } = match &report.status {
        Ok(status) => status,
        Err(stop) => return json!({ "name": report.name, "error": stop.to_string() }),
    };
    let runs = match history {
        Ok(history) => history_as_json(history),
        Err(RunsError::NotKept) => Value::Null,
        Err(error) => json!({ "error": error.to_string() }),
    };
    json!({ "name": report.name, "holder": holder.as_ref().map(holder_as_json), "runs": runs })
}

fn holder_as_json(holder: &LockHolder) -> Value {
    let (since, asked_at) = match holder.start {
        Some(HolderSince::Acquired(ms)) => (Some(rfc3339(ms)), None),
        Some(HolderSince::Enqueued(ms)) => (None, Some(rfc3339(ms))),
        None => (None, None),
    };
    json!({
        "host": holder.process.as_ref().map(|process| &process.host),
        "pid": holder.process.as_ref().map(|process| process.pid),
        "token": holder.token.map(|token| token.to_string()),
        "since": since,
        "asked_at": asked_at,
        "label": holder.label,
        "seems_abandoned": holder.seems_abandoned,
    })
}

fn history_as_json(history: &RunHistory) -> Value {
    json!({
        "last_run": history.last_run.as_ref().map(run_as_json),
        "last_success": history.last_success.as_ref().map(run_as_json),
        "seconds_since_success": history.success_age().map(|age| age.as_secs()),
    })
}

fn run_as_json(run: &JobRun) -> Value {
    json!({
        "host": run.process.host,
        "pid": run.process.pid,
        "token": run.token.to_string(),
        "started_at": rfc3339(run.started_ms),
        "ended_at": run.end.map(|end| rfc3339(end.ended_ms)),
        "exit_code": run.end.map(|end| end.exit_code),
    })
}
