//! `fencegate verify`: shows on the user's own store that a late write (one with an old token) is refused, and checks
//! the gate's assumptions about that store. The checks run for each *target*: a folder, a bucket or a database behind
//! a gate.
//!
//! 1. It asks each gate which *marks* (the highest tokens of resources) a write would raise (`find.rs`, `gates.rs`).
//!    The user has to confirm that, because a higher mark shuts out older lock holders.
//! 2. It acquires the lock twice, and writes a temporary (*scratch*) file, key or table with both tokens (`writes.rs`).
//! 3. It tries the gate without a login (`strangers.rs`), and the store directly (`rights.rs`, `direct.rs`).

mod direct;
mod exact;
mod find;
mod findings;
mod gates;
mod own_resource;
mod rights;
mod strangers;
mod writes;

pub(crate) use self::find::{TargetSearch, find_targets};
pub(crate) use self::findings::{TargetFindings, VerifyCheck, VerifyConclusion};
use self::writes::WriteChecks;
use super::outcome::CheckOutcome;
use super::stores;
use super::target::VerifyTarget;
use crate::hold::{HoldError, HolderTokens, VerifyPlan};
use crate::report::ReportedResource;

/// One run of `verify` over all targets.
pub(crate) struct Verification<'v> {
    trial: &'v VerifyPlan<'v>,
    pub(crate) findings: Vec<TargetFindings<'v>>,
    pub(crate) warnings: Vec<String>,
}

/// The reason why `verify` has stopped before the end of its checks.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VerifyError {
    #[error("nothing was written or raised; add --yes to confirm")]
    Unconfirmed,
    /// The token is far above the mark. It may come from a lock of the same name in another lock service.
    #[error(
        "nothing was written or raised: the token {token} is over a million times the mark of {resource}. If --lock is the \
         job's own service, add --yes"
    )]
    LargeStep { token: u128, resource: String },
    #[error(transparent)]
    Lock(#[from] HoldError),
}

/// The way in which a raise by `verify` could shut out the real lock holders.
#[derive(Clone, Copy)]
pub(crate) enum RaiseRisk {
    WritesWithoutToken,
    UnknownLock,
}

impl<'v> Verification<'v> {
    /// Begins a run, and judges the reports that the gates have given. It sends nothing.
    pub(crate) fn new(trial: &'v VerifyPlan<'v>, targets: &'v [VerifyTarget]) -> Verification<'v> {
        let begin = |target| TargetFindings::new(target, gates::check_rules(target, &trial.lock_names));
        Verification {
            trial,
            findings: targets.iter().map(begin).collect(),
            warnings: Vec::new(),
        }
    }

    /// The targets that [`Verification::run_checks_with_tokens`] writes to.
    pub(crate) fn targets_to_write(&self) -> Vec<&'v VerifyTarget> {
        let is_written =
            |one: &&TargetFindings<'_>| self.trial.has_tokens && one.has_passed(VerifyCheck::Gate);
        self.findings
            .iter()
            .filter(is_written)
            .map(|one| one.target)
            .collect()
    }

    pub(crate) fn risk(&self, resource: &ReportedResource) -> Option<RaiseRisk> {
        match &resource.lock {
            _ if own_resource::is_own(resource) => None,
            _ if resource.passes_without_token => Some(RaiseRisk::WritesWithoutToken),
            Some(lock) if self.trial.lock_names.contains(lock) => None,
            _ => Some(RaiseRisk::UnknownLock),
        }
    }

    /// Runs the checks that need tokens. The scratch object is removed even after a signal.
    pub(crate) async fn run_checks_with_tokens(
        &mut self,
        allows_large_step: bool,
    ) -> Result<(), VerifyError> {
        let all = &mut self.findings;
        let mut refusal = None;
        let checking = self.trial.with_two_tokens(async |tokens, mut interrupted| {
            let mut resources = all.iter().flat_map(|one| one.target.resources());
            let step = resources.find_map(|resource| large_step_error(resource, &tokens[1]));
            if step.is_some() && !allows_large_step {
                refusal = step;
                return;
            }
            for findings in all.iter_mut().filter(|one| one.has_passed(VerifyCheck::Gate)) {
                let mut writes = WriteChecks::new(findings.target, &tokens);
                let is_interrupted = tokio::select! {
                    () = &mut interrupted => true,
                    () = writes.check(findings) => false,
                };
                if is_interrupted {
                    writes.clean_up().await;
                }
                findings.leftover = writes.leftover();
                if is_interrupted {
                    return;
                }
            }
        });
        checking.await?;
        refusal.map_or(Ok(()), Err)
    }

    /// Runs the checks that need no token. Then it records a reason for each check that has not run.
    pub(crate) async fn run_checks_without_token(&mut self, is_strict: bool, is_anonymous: bool) {
        for findings in &mut self.findings {
            let target = findings.target;
            let is_fenced = findings.has_passed(VerifyCheck::Gate);
            if is_fenced {
                findings.record(VerifyCheck::Stranger, strangers::check(target, is_strict).await);
                findings.record(VerifyCheck::Proof, gates::check_proof(target).await);
                if let Some(hint) = stores::driver_for(target.url())
                    .scratch(target)
                    .gap_in_spellings()
                    .await
                {
                    findings.record(VerifyCheck::Spellings, CheckOutcome::failure(hint.into()));
                }
            }
            if target.is_s3() && findings.has_passed(VerifyCheck::LateWrite) {
                findings.record(VerifyCheck::Rights, rights::check(target, is_strict).await);
            }
            direct::check(findings, is_strict, is_anonymous, &mut self.warnings).await;
            let why = match is_fenced && !self.trial.has_tokens {
                true => "it needs two tokens, and verify takes none with --follow, --barrier or exec:",
                false => "an earlier check must pass first",
            };
            for check in findings.checks() {
                findings.record(check, CheckOutcome::Unknown(why.into()));
            }
        }
    }
}

fn large_step_error(resource: &ReportedResource, token: &HolderTokens) -> Option<VerifyError> {
    let token = token.token_of(resource.lock.as_deref())?;
    let is_large = token.checked_ilog10()? > resource.magnitude? + 6;
    is_large.then(|| VerifyError::LargeStep {
        token,
        resource: resource.name.clone(),
    })
}
