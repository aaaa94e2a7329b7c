//! The results of `fencegate verify`: the outcome of each check at each target (a folder, bucket or database), and
//! the conclusion from all of them, which decides the last line and the exit code.

use std::collections::BTreeMap;

use crate::setup::outcome::{CheckOutcome, CheckSeverity};
use crate::setup::target::VerifyTarget;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum VerifyCheck {
    Gate,
    LateWrite,
    OtherGates,
    DirectWrite,
    CutUpload,
    Spellings,
    Proof,
    Rights,
    Stranger,
    Guard,
}

/// The results for one target.
pub(crate) struct TargetFindings<'p> {
    pub(crate) target: &'p VerifyTarget,
    pub(crate) outcomes: BTreeMap<VerifyCheck, CheckOutcome>,
    /// Whether a gate has shown that a server of `--store` is its upstream.
    pub(super) is_upstream_confirmed: bool,
    /// The temporary file, key or table that `verify` has written, if it could not be removed.
    pub(crate) leftover: Option<String>,
    /// Whether *claims* have replaced the writes: requests that the gate judges like writes, but doesn't forward. That
    /// happens if the rule fences one exact path, or if the store accepts no temporary file.
    pub(crate) is_by_claims: bool,
}

#[derive(Clone, Copy)]
pub(crate) enum VerifyConclusion {
    /// This number of checks have failed.
    Failed(usize),
    Stopped,
    NoLateWrite,
    /// Each gate refuses a late write, but this check has no result although the arguments ask for it.
    Incomplete(VerifyCheck),
    /// Claims have replaced writes. A store that accepted no temporary file may be read-only, so the user must
    /// accept that.
    ByClaims {
        is_accepted: bool,
    },
    /// All requested checks have passed, but a target has no `--store`.
    Fenced,
    /// All requested checks have passed, and each store refuses a direct write too.
    Closed,
}

impl VerifyCheck {
    const AT_EACH_TARGET: [VerifyCheck; 8] = [
        VerifyCheck::Gate,
        VerifyCheck::LateWrite,
        VerifyCheck::OtherGates,
        VerifyCheck::DirectWrite,
        VerifyCheck::CutUpload,
        VerifyCheck::Spellings,
        VerifyCheck::Proof,
        VerifyCheck::Stranger,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            VerifyCheck::Gate => "gate",
            VerifyCheck::LateWrite => "late-write",
            VerifyCheck::OtherGates => "other-gates",
            VerifyCheck::DirectWrite => "direct-write",
            VerifyCheck::CutUpload => "cut-upload",
            VerifyCheck::Spellings => "spellings",
            VerifyCheck::Proof => "proof",
            VerifyCheck::Rights => "rights",
            VerifyCheck::Stranger => "stranger",
            VerifyCheck::Guard => "guard",
        }
    }
}

impl<'p> TargetFindings<'p> {
    pub(super) fn new(target: &'p VerifyTarget, of_gate: CheckOutcome) -> TargetFindings<'p> {
        TargetFindings {
            target,
            outcomes: BTreeMap::from([(VerifyCheck::Gate, of_gate)]),
            is_upstream_confirmed: false,
            leftover: None,
            is_by_claims: false,
        }
    }

    pub(crate) fn checks(&self) -> Vec<VerifyCheck> {
        let of_guards = self.needs_guards().then_some(VerifyCheck::Guard);
        let of_s3 = self.target.is_s3().then_some(VerifyCheck::Rights);
        let mut all = Vec::from_iter(
            VerifyCheck::AT_EACH_TARGET
                .into_iter()
                .chain(of_guards)
                .chain(of_s3),
        );
        all.sort();
        all
    }

    pub(super) fn needs_guards(&self) -> bool {
        !self.target.guards.is_empty() || self.target.relies_on_guards()
    }

    /// Records the outcome of a check, unless the check has one already.
    pub(super) fn record(&mut self, check: VerifyCheck, outcome: CheckOutcome) {
        self.outcomes.entry(check).or_insert(outcome);
    }

    pub(crate) fn has_passed(&self, check: VerifyCheck) -> bool {
        matches!(self.outcomes.get(&check), Some(CheckOutcome::Shown(_)))
    }

    /// A requested check without a usable result: `direct-write` at the gate's upstream, or `other-gates`.
    fn inconclusive_check(&self) -> Option<VerifyCheck> {
        if self.target.store.is_some()
            && !(self.has_passed(VerifyCheck::DirectWrite) && self.is_upstream_confirmed)
        {
            return Some(VerifyCheck::DirectWrite);
        }
        (self.target.gates.len() > 1 && !self.has_passed(VerifyCheck::OtherGates))
            .then_some(VerifyCheck::OtherGates)
    }
}

impl VerifyConclusion {
    pub(crate) fn of(
        all: &[TargetFindings<'_>],
        has_stopped: bool,
        accepts_claims: bool,
    ) -> VerifyConclusion {
        let outcomes = all.iter().flat_map(|one| one.outcomes.values());
        let failures =
            outcomes.filter(|outcome| matches!(outcome, CheckOutcome::Refuted(CheckSeverity::Failure, _)));
        match failures.count() {
            0 if has_stopped => VerifyConclusion::Stopped,
            0 if !all.iter().all(|one| one.has_passed(VerifyCheck::LateWrite)) => {
                VerifyConclusion::NoLateWrite
            }
            0 if let Some(check) = all.iter().find_map(TargetFindings::inconclusive_check) => {
                VerifyConclusion::Incomplete(check)
            }
            0 if all.iter().any(|one| one.is_by_claims) => VerifyConclusion::ByClaims {
                is_accepted: accepts_claims
                    || all.iter().all(|one| !one.is_by_claims || one.target.is_exact()),
            },
            0 if all.iter().all(|one| one.has_passed(VerifyCheck::DirectWrite)) => VerifyConclusion::Closed,
            0 => VerifyConclusion::Fenced,
            count => VerifyConclusion::Failed(count),
        }
    }

    pub(crate) fn is_success(self, is_strict: bool) -> bool {
        match self {
            VerifyConclusion::Failed(_) | VerifyConclusion::Stopped | VerifyConclusion::NoLateWrite => false,
            VerifyConclusion::Incomplete(_) => !is_strict,
            VerifyConclusion::ByClaims { is_accepted } => is_accepted || !is_strict,
            VerifyConclusion::Fenced | VerifyConclusion::Closed => true,
        }
    }
}
