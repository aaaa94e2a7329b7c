//! `fencegate verify`: shows on the user's own store that a late write is refused. `src/setup/verify/` runs the checks.
//!
//! The checks use real tokens of the user's lock, so they raise the gate's *marks* (each resource's highest token).
//! That can shut out the holders of another lock. So this file says which marks will rise, and asks for a confirmation
//! if there is such a risk. Then it prints the results.

use std::io::IsTerminal;
use std::process::ExitCode;

use serde_json::{Value, json};

use super::error::{CliError, print, print_notice, print_to_stderr};
use super::job::{JobArgs, JobCommand};
use super::text::{counted, escape_controls};
use crate::base::url::UrlParts;
use crate::hold::{LockSpec, VerifyPlan};
use crate::setup::guard::NamedGuard;
use crate::setup::outcome::{CheckOutcome, CheckSeverity};
use crate::setup::verify::{
    RaiseRisk, TargetFindings, TargetSearch, Verification, VerifyCheck, VerifyConclusion, VerifyError,
    find_targets,
};

#[derive(clap::Args)]
#[command(
    mut_arg("exact", |flag| flag.hide(true)),
    mut_arg("strict", |flag| flag.help("Also fail if a check that was asked for, as by --store, can't be made, or if the gate lets in a client whom the store refuses")),
    after_help = "Exit codes: 0 a late write was refused, and no check fails; 1 otherwise, and with --strict also if \
    --store could not be checked; 2 wrong arguments, or no \
    confirmation; 75, 76 and 125 for the lock, as with hold."
)]
pub(super) struct VerifyArgs {
    #[command(flatten)]
    job: JobArgs<VerifyArgs>,
    /// The store's own address, once for each store. Its path names the folder or the bucket, if the gate's URL doesn't.
    #[arg(long, value_name = "URL")]
    store: Vec<String>,
    /// The beginning of the job's Redis keys, as `orders:7:`. Without Redis, that of its file names.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    prefix: String,
    /// A table that must have its guard, as `orders` or `orders=order/{id}`. Give it once for each table.
    #[arg(long, value_name = "TABLE[=PATTERN]")]
    guard: Vec<NamedGuard>,
    /// The job has no password and no keys. A store that asks for them then counts as closed.
    #[arg(long)]
    anonymous: bool,
    /// An HTTP store takes no PUT of a file, as git or a search engine, or the job writes only the URL's very path. Claims are then enough for `verified`.
    #[arg(long)]
    accept_claims: bool,
    /// Raise the marks without a question, even if the gate doesn't know that this lock guards them.
    #[arg(long)]
    yes: bool,
    /// Print the results as JSON.
    #[arg(long)]
    json: bool,
}

impl JobCommand for VerifyArgs {
    const NAME: &str = "verify";

    /// `if_busy` is left out too, because with `skip` a busy lock would look like a success.
    fn takes(key: &str) -> bool {
        !["command", "at_most", "signals", "no_via", "may_skip", "if_busy"].contains(&key)
    }
}

pub(super) fn run(arguments: &VerifyArgs) -> Result<ExitCode, CliError> {
    let options = arguments.job.options()?;
    let trial = VerifyPlan::new(&options).map_err(|stop| CliError::usage(stop.to_string()))?;
    let runtime = super::runtime()?;
    let search = TargetSearch {
        stores: &arguments.store,
        prefix: &arguments.prefix,
        guards: &arguments.guard,
        locks: &options.locks.iter().map(without_login).collect::<String>(),
        accepts_claims: arguments.accept_claims,
    };
    let targets = runtime.block_on(find_targets(&trial, &search));
    let targets = targets.map_err(|error| CliError::usage(error.to_string()))?;
    for store in targets
        .iter()
        .filter(|target| !target.is_exact())
        .filter_map(|target| target.store.as_ref())
    {
        let address = escape_controls(&store.first().address());
        print_notice!("verify tries a harmless write directly at {address}, as `fencegate bypass` does.");
    }
    let mut run = Verification::new(&trial, &targets);
    let stopped = runtime.block_on(with_tokens(&mut run, arguments.yes)).err();
    if stopped.is_none() {
        runtime.block_on(run.run_checks_without_token(options.strict, arguments.anonymous));
    }
    let conclusion = VerifyConclusion::of(&run.findings, stopped.is_some(), arguments.accept_claims);
    let is_success = conclusion.is_success(options.strict);
    let why = stopped.as_ref().map(VerifyError::to_string);
    warn(&run);
    if arguments.json {
        let targets: Vec<_> = run.findings.iter().map(as_json).collect();
        print(&json!({ "ok": is_success, "places": targets, "stopped": why }).to_string())?;
    } else {
        print(&(run.findings.iter().map(as_text).collect::<String>() + &last_line(conclusion)))?;
    }
    if let Some(why) = why {
        print_notice!("{}", escape_controls(&why));
    }
    Ok(ExitCode::from(match stopped {
        Some(VerifyError::Lock(stop)) => stop.exit_code,
        Some(VerifyError::Unconfirmed | VerifyError::LargeStep { .. }) => super::EXIT_USAGE,
        None => u8::from(!is_success),
    }))
}

/// A line that identifies this lock. The URL's options can contain passwords, so of these options only `lock=NAME` is
/// included.
fn without_login(lock: &LockSpec) -> String {
    let name = lock.name.as_deref().unwrap_or_default();
    let Some(UrlParts {
        scheme, hosts, rest, ..
    }) = UrlParts::split(&lock.url)
    else {
        return format!("{name}\n");
    };
    let pieces = rest
        .split(['?', '&'])
        .filter(|piece| piece.starts_with('/') || piece.starts_with("lock="));
    format!("{scheme} {hosts} {} {name}\n", pieces.collect::<String>())
}

async fn with_tokens(run: &mut Verification<'_>, has_yes: bool) -> Result<(), VerifyError> {
    if run.targets_to_write().is_empty() {
        print_notice!("verify sends no token, and raises nothing.");
        return Ok(());
    }
    match announce(run) || has_yes || is_confirmed() {
        true => run.run_checks_with_tokens(has_yes).await,
        false => Err(VerifyError::Unconfirmed),
    }
}

/// Says what will be written and raised. Returns `true` if that can't shut out a real holder.
fn announce(run: &Verification<'_>) -> bool {
    let mut is_harmless = true;
    print_notice!(
        "verify takes the lock twice, and uses both tokens. Like each new holder, it waits for older writes."
    );
    for target in run.targets_to_write() {
        let shown = escape_controls(&target.shown());
        match &target.object {
            Some(object) => print_notice!("At {shown}, it writes and removes {}.", escape_controls(object)),
            None if target.is_exact() => {
                print_notice!("At {shown}, it sends only claims, and writes nothing.")
            }
            None => print_notice!("At {shown}, it sends no payload."),
        }
        for resource in target.resources() {
            let risk = run.risk(resource);
            is_harmless &= risk.is_none();
            let warning = match risk {
                Some(RaiseRisk::WritesWithoutToken) => {
                    " Writes without a token pass there: a raise cuts them, and may shut them out for good."
                }
                Some(RaiseRisk::UnknownLock) => {
                    " The gate doesn't know that this lock guards it: if another one does, its holders may be shut out for good."
                }
                None => "",
            };
            print_notice!(
                "  It raises the mark of {}.{warning}",
                escape_controls(&resource.name)
            );
        }
    }
    is_harmless
}

fn is_confirmed() -> bool {
    let mut answer = String::new();
    if std::io::stdin().is_terminal() {
        print_to_stderr("Is this the job's own lock, and may these marks rise? Type yes: ");
        let _counts_as_no = std::io::stdin().read_line(&mut answer);
    }
    answer.trim() == "yes"
}

fn warn(run: &Verification<'_>) {
    let left = run.findings.iter().filter_map(|one| {
        let object = one.leftover.as_ref()?;
        Some(format!(
            "{object} may be left at {}; remove it by hand",
            one.target.shown()
        ))
    });
    for warning in run.warnings.iter().cloned().chain(left) {
        print_notice!("warning: {}", escape_controls(&warning));
    }
}

/// The name, the result and the detail of each check.
fn rows<'f>(findings: &'f TargetFindings<'_>) -> impl Iterator<Item = [&'f str; 3]> {
    let checks = findings.checks().into_iter();
    checks.map(|check| match findings.outcomes.get(&check) {
        Some(CheckOutcome::Shown(seen)) => [check.name(), "ok", seen],
        Some(CheckOutcome::Refuted(CheckSeverity::Warning, hint)) => [check.name(), "warning", hint],
        Some(CheckOutcome::Refuted(CheckSeverity::Failure, hint)) => [check.name(), "fails", hint],
        Some(CheckOutcome::Unknown(why)) => [check.name(), "not checked", why],
        None => [check.name(), "not checked", "verify has stopped before"],
    })
}

/// The results for one target as text. It is empty if `verify` has stopped before it had any.
fn as_text(findings: &TargetFindings<'_>) -> String {
    if findings.outcomes.len() == 1 && findings.has_passed(VerifyCheck::Gate) {
        return String::new();
    }
    let lines = rows(findings)
        .map(|[name, result, detail]| format!("  {result:<13}{name:<14}{}\n", escape_controls(detail)));
    format!(
        "{}\n{}",
        escape_controls(&findings.target.shown()),
        lines.collect::<String>()
    )
}

fn as_json(findings: &TargetFindings<'_>) -> Value {
    let TargetFindings {
        target,
        leftover: left,
        ..
    } = findings;
    let checks = rows(findings)
        .map(|[check, result, detail]| json!({ "check": check, "result": result, "detail": detail }));
    let resources: Vec<_> = target.resources().iter().map(|resource| &resource.name).collect();
    json!({ "place": target.shown(), "resources": resources, "checks": checks.collect::<Vec<_>>(), "left": left.as_slice(),
        "by_claims": findings.is_by_claims })
}

fn last_line(conclusion: VerifyConclusion) -> String {
    match conclusion {
        VerifyConclusion::Closed => {
            "verified: a late write is refused, and so is a direct one with this login".into()
        }
        VerifyConclusion::Fenced => {
            "verified: the gate refuses a late write. To try a write past the gate, name each store with --store".into()
        }
        VerifyConclusion::Incomplete(check) => format!(
            "incomplete: the gate refuses a late write, but the check {} has shown nothing about its store",
            check.name()
        ),
        VerifyConclusion::ByClaims { is_accepted: true } => {
            "verified by claims: the gate refuses a late write. Nothing shows that the job may write, so run it once".into()
        }
        VerifyConclusion::ByClaims { is_accepted: false } => {
            "incomplete: the gate refuses a late write, but a store took no scratch file. Check the URL, and that the job may \
             write. If that store takes no files at all, add --accept-claims".into()
        }
        VerifyConclusion::Failed(count) => format!("not verified: {} failed", counted(count, "check")),
        VerifyConclusion::Stopped => "not verified: the checks have not ended".into(),
        VerifyConclusion::NoLateWrite => "not verified: no late write was seen to be refused".into(),
    }
}
