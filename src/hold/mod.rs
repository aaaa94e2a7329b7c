//! `fencegate hold`: runs a command while it holds a distributed lock, and adds the lock's token to every write of the
//! command. The command needs no change. The *job* is the command with all processes that it starts.
//!
//! 1. [`hold`] acquires the locks one after the other (`prepared_locks.rs`, `held_locks.rs`, `acquire.rs`), and renews
//!    them from then on (`renewal.rs`).
//! 2. It opens local proxy ports, which add the token and forward to a gate (`via.rs`). Each `--via` or `--catch` is
//!    one such *route*.
//! 3. With `--claim`, it presents the token to a gate in advance (`claim.rs`). Then it runs the command (`running.rs`,
//!    `job.rs`).
//! 4. If a lock is lost, it closes the ports first, and then terminates the command. If the command exits by itself,
//!    `verdict/` checks that its writes have reached the store, and so decides whether an exit code 0 stays.
//!
//! `recording.rs` records the run in the lock service, and `status.rs` reads that record. With `--follow`, `hold`
//! acquires no lock, and observes the command's own election (`follow.rs`, `term.rs`).

mod acquire;
mod arguments;
mod catch;
pub(crate) mod checks;
mod claim;
mod exit_code;
mod flush_warning;
mod follow;
mod held_locks;
mod job;
mod last_line;
mod options;
mod prepared_locks;
mod presented;
mod printable;
mod processes;
mod proxies;
mod recording;
mod renewal;
mod running;
mod say;
mod signals;
mod skippable;
mod status;
mod strict;
mod system_calls;
mod term;
mod upstream;
mod verdict;
mod verify_support;
mod via;

use std::collections::HashSet;
use std::process::ExitCode;
use std::time::Duration;

use self::arguments::HoldArgumentError;
use self::catch::{CatchRuntime, CatchSpec, DirectAddresses};
use self::claim::ResourceClaim;
use self::last_line::last_line;
pub(crate) use self::options::{HoldOptions, LockSpec, SignalReceivers};
use self::presented::{HOLDER_FIELD, LIST_FIELD, NAME_FIELD};
use self::running::run_under_locks;
use self::say::say;
use self::signals::{SignalStream, exit_code_of};
pub(crate) use self::status::{LockStatusReport, holder_text, read_status};
use self::term::HolderTerm;
pub(crate) use self::upstream::leads_to;
use self::verdict::Strictness;
pub(crate) use self::verify_support::{HolderTokens, VerifyPlan};
use self::via::ViaSpec;
pub(crate) use self::via::{InternalPort, ReportQuery, ReportQueryError};
use crate::decide::rules::is_field_name;
use crate::endpoint::Endpoint;
use crate::locks::Lease;
use crate::net::task;
use crate::report::WritingRead;

/// The reason why `hold` fails or did not run the command to its end, with the exit code.
#[derive(Debug, thiserror::Error)]
#[error("{}", say::redacted(message.clone()))]
pub(crate) struct HoldError {
    pub(crate) exit_code: u8,
    message: String,
    /// The gate may not have received all writes yet. So the lock is not released, and expires with its ttl.
    keeps_lock: bool,
    /// Another process has the lock, and the user has asked to skip such a run.
    is_skip: bool,
    /// The index of the lock that was lost.
    lost: Option<usize>,
    /// The token, or the list of tokens, that `hold` had at the time of the failure.
    token: Option<String>,
}

/// The parsed and checked options. They are ready before `hold` acquires a lock.
struct HoldPlan<'a> {
    options: &'a HoldOptions,
    lease: Lease,
    vias: Vec<ViaSpec>,
    catches: Vec<CatchSpec>,
    direct: Option<DirectAddresses>,
    catcher: Option<CatchRuntime>,
    claims: Vec<ResourceClaim>,
    /// The indices of the routes that the job may leave unused (`--may-skip`).
    skippable: Vec<usize>,
    /// The HTTP read methods that the gates count as writes on some paths, each with the index of its route.
    writing_reads: Vec<(usize, WritingRead)>,
}

/// Runs a command under a lock.
pub(crate) fn run(options: &HoldOptions) -> ExitCode {
    say::begin(&options.locks);
    if options.skips_if_busy {
        say::defer();
    }
    let mut was_group_interrupted = false;
    // The runtime has only this thread, so this thread starts the command. That matters, because the kernel kills the
    // command when the thread that has started it ends.
    let code = match task::runtime() {
        Ok(runtime) => runtime.block_on(async {
            let holding = async {
                let mut signals = SignalStream::new()
                    .map_err(|error| HoldError::failed(format!("signals can't be received: {error}")))?;
                let outcome = hold(options, &mut signals).await;
                was_group_interrupted = signals.was_group_interrupted();
                outcome
            };
            holding.await.unwrap_or_else(|error| {
                if error.is_skip {
                    say::discard();
                    return 0;
                }
                say!("{}", last_line(&error, options));
                error.exit_code
            })
        }),
        Err(error) => {
            say!("the async runtime can't be started: {error}");
            FAILED
        }
    };
    say::finish();
    if code == exit_code_of(libc::SIGINT) && was_group_interrupted {
        // After Ctrl-C, a shell aborts its script only if this process has died from SIGINT too.
        signals::raise_with_default_action(libc::SIGINT, || {});
    }
    ExitCode::from(code)
}

async fn hold(options: &HoldOptions, signals: &mut SignalStream) -> Result<u8, HoldError> {
    let mut plan = HoldPlan::new(options)?;
    if !processes::has_own_proc() {
        return Err(HoldError::failed(
            "/proc doesn't list the children of this process, so hold couldn't see its job end; \
             mount a /proc for this PID namespace, as with unshare --mount-proc",
        ));
    }
    if !plan.catches.is_empty() {
        plan.catcher = Some(CatchRuntime::new(&plan.catches, plan.direct.as_ref())?);
    }
    let checking = async {
        flush_warning::warn(&plan).await;
        strict::before_job(&plan).await
    };
    plan.writing_reads = tokio::select! {
        checked = checking => checked?,
        signal = signals.next_terminating() => return Err(HoldError::by_signal(signal, "before the command was started")),
    };
    let code = match &options.identity {
        Some(pattern) => follow::follow(pattern, &plan, signals).await,
        None => run_under_locks(&plan, signals).await,
    };
    if let Some(catcher) = &plan.catcher {
        catcher.after_job();
    }
    code
}

impl HoldPlan<'_> {
    fn new(options: &HoldOptions) -> Result<HoldPlan<'_>, HoldError> {
        check_header(&options.header)?;
        let vias = options.via.iter().map(|via| ViaSpec::read(via));
        let vias = vias.collect::<Result<Vec<_>, _>>()?;
        let claims = options.claim.iter().map(|url| ResourceClaim::read(url));
        let mut names = HashSet::new();
        if let Some(twice) = vias.iter().find(|via| !names.insert(&via.variable)) {
            return Err(HoldArgumentError::ViaTwice(twice.variable.clone()).into());
        }
        let catches = options.catch.iter().map(|catch| CatchSpec::read(catch));
        let catches = catches
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| HoldError::failed(error.to_string()))?;
        let gates = vias.iter().map(|via| &via.gate);
        let gates = gates.chain(catches.iter().map(|catch| &catch.gate));
        for warning in gates.flat_map(|gate| &gate.warnings) {
            say!("warning: {warning}");
        }
        proxies::warn(&catches);
        Ok(HoldPlan {
            options,
            // With `--follow`, `hold` has no lease of its own, so the grace period need not fit into one.
            lease: Lease::new(options.ttl, options.grace.filter(|_| options.identity.is_none()))
                .map_err(HoldError::failed)?,
            skippable: skippable::routes(&options.skippable, &vias, &catches)?,
            vias,
            claims: claims.collect::<Result<_, _>>()?,
            writing_reads: Vec::new(),
            catcher: None,
            direct: DirectAddresses::read(&options.direct)
                .map_err(|error| HoldError::failed(error.to_string()))?,
            catches,
        })
    }

    /// The time between TERM and KILL.
    fn grace(&self) -> Duration {
        // With `--follow`, the lease has the default ttl, and so the default grace period.
        self.options.grace.unwrap_or(self.lease.grace())
    }

    fn strictness(&self) -> Strictness {
        match (self.options.strict, self.options.exact) {
            (false, _) => Strictness::Lenient,
            (true, false) => Strictness::Strict,
            (true, true) => Strictness::Exact,
        }
    }

    /// The gate of each route, with the route's name in messages. A route's index is its position here.
    fn gates(&self) -> impl Iterator<Item = (String, &Endpoint)> {
        let vias = self
            .vias
            .iter()
            .map(|via| (format!("${}", via.variable), &via.gate));
        vias.chain(self.catches.iter().map(|catch| (catch.label(), &catch.gate)))
    }
}

fn check_header(header: &str) -> Result<(), HoldArgumentError> {
    let is_header = |name: &&str| header.eq_ignore_ascii_case(name);
    if !is_field_name(header) {
        return Err(HoldArgumentError::HeaderIsNoName(header.into()));
    }
    if RESERVED.iter().any(is_header) {
        return Err(HoldArgumentError::HeaderReservedByHttp(header.into()));
    }
    if [NAME_FIELD, LIST_FIELD, HOLDER_FIELD].iter().any(is_header) {
        return Err(HoldArgumentError::HeaderReservedByGate(header.into()));
    }
    Ok(())
}

impl HoldError {
    fn new(exit_code: u8, message: impl Into<String>) -> HoldError {
        HoldError {
            exit_code,
            message: message.into(),
            keeps_lock: false,
            is_skip: false,
            lost: None,
            token: None,
        }
    }

    /// An error of `hold` itself, with the exit code [`FAILED`].
    fn failed(message: impl Into<String>) -> HoldError {
        HoldError::new(FAILED, message)
    }

    /// Adds to the error the token that `hold` has at this moment, if it has one.
    fn with_token_of(self, term: &HolderTerm) -> HoldError {
        HoldError {
            token: term.presented().map(|presented| presented.shown().to_owned()),
            ..self
        }
    }

    fn by_signal(signal: i32, when: &str) -> HoldError {
        HoldError::new(exit_code_of(signal), format!("ended by a signal {when}"))
    }
}

pub(crate) const DEFAULT_HEADER: &str = "Fencing-Token";
/// Header fields that can't carry a token.
const RESERVED: [&str; 7] = [
    "Host",
    "Content-Length",
    "Content-Type",
    "Transfer-Encoding",
    "Connection",
    "Expect",
    "Authorization",
];
/// The exit code if another process has the lock.
const BUSY: u8 = 75;
/// The exit code if the lock was lost, or if the job's success is not accepted.
const LOST: u8 = 76;
/// The exit code if the job was terminated because of `--at-most`. timeout(1) has the same code.
const TIMED_OUT: u8 = 124;
/// The exit code if `hold` itself failed, or its arguments are wrong.
pub(crate) const FAILED: u8 = 125;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// When a wait has lasted this long, `hold` prints its reason.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(2);
