//! The outcomes of the checks at each place, and what follows from all of them.

use std::collections::BTreeMap;

use crate::setup::outcome::{Outcome, Severity};
use crate::setup::place::Place;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Check {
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

/// The results for one place.
pub(crate) struct Findings<'p> {
    pub place: &'p Place,
    pub outcomes: BTreeMap<Check, Outcome>,
    /// A gate has shown that a server of `--store` is its upstream.
    pub(super) has_upstream: bool,
    /// The scratch object, if it could not be removed.
    pub left: Option<String>,
    /// Claims stood in for the writes, because the path is exact or the store took no scratch file.
    pub is_by_claims: bool,
}

#[derive(Clone, Copy)]
pub(crate) enum Conclusion {
    /// So many checks have failed.
    Failed(usize),
    Stopped,
    NoLateWrite,
    /// Each gate refuses a late write, but this check was asked for, and has no result.
    Incomplete(Check),
    /// Claims stood in for writes. A store that took no scratch file may be read-only, so only the user can accept that.
    ByClaims {
        is_accepted: bool,
    },
    /// All that was asked for is shown, but a place has no `--store`.
    Fenced,
    /// Each store refuses a direct write too.
    Closed,
}

impl Check {
    const AT_EACH_PLACE: [Check; 8] = [
        Check::Gate,
        Check::LateWrite,
        Check::OtherGates,
        Check::DirectWrite,
        Check::CutUpload,
        Check::Spellings,
        Check::Proof,
        Check::Stranger,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Check::Gate => "gate",
            Check::LateWrite => "late-write",
            Check::OtherGates => "other-gates",
            Check::DirectWrite => "direct-write",
            Check::CutUpload => "cut-upload",
            Check::Spellings => "spellings",
            Check::Proof => "proof",
            Check::Rights => "rights",
            Check::Stranger => "stranger",
            Check::Guard => "guard",
        }
    }
}

impl<'p> Findings<'p> {
    pub(super) fn new(place: &'p Place, of_gate: Outcome) -> Findings<'p> {
        Findings {
            place,
            outcomes: BTreeMap::from([(Check::Gate, of_gate)]),
            has_upstream: false,
            left: None,
            is_by_claims: false,
        }
    }

    pub(crate) fn checks(&self) -> Vec<Check> {
        let of_guards = self.needs_guards().then_some(Check::Guard);
        let of_s3 = self.place.is_s3().then_some(Check::Rights);
        let mut all = Vec::from_iter(Check::AT_EACH_PLACE.into_iter().chain(of_guards).chain(of_s3));
        all.sort();
        all
    }

    pub(super) fn needs_guards(&self) -> bool {
        !self.place.guards.is_empty() || self.place.relies_on_guards()
    }

    /// The first outcome of a check stays.
    pub(super) fn note(&mut self, check: Check, outcome: Outcome) {
        self.outcomes.entry(check).or_insert(outcome);
    }

    pub(crate) fn is_shown(&self, check: Check) -> bool {
        matches!(self.outcomes.get(&check), Some(Outcome::Shown(_)))
    }

    /// A check that the arguments ask for, and that has shown nothing about the gate's store.
    fn lacks_evidence(&self) -> Option<Check> {
        if self.place.store.is_some() && !(self.is_shown(Check::DirectWrite) && self.has_upstream) {
            return Some(Check::DirectWrite);
        }
        (self.place.gates.len() > 1 && !self.is_shown(Check::OtherGates)).then_some(Check::OtherGates)
    }
}

impl Conclusion {
    pub(crate) fn of(all: &[Findings<'_>], has_stopped: bool, accepts_claims: bool) -> Conclusion {
        let outcomes = all.iter().flat_map(|one| one.outcomes.values());
        let failures = outcomes.filter(|outcome| matches!(outcome, Outcome::Refuted(Severity::Failure, _)));
        match failures.count() {
            0 if has_stopped => Conclusion::Stopped,
            0 if !all.iter().all(|one| one.is_shown(Check::LateWrite)) => Conclusion::NoLateWrite,
            0 if let Some(check) = all.iter().find_map(Findings::lacks_evidence) => {
                Conclusion::Incomplete(check)
            }
            0 if all.iter().any(|one| one.is_by_claims) => Conclusion::ByClaims {
                is_accepted: accepts_claims
                    || all.iter().all(|one| !one.is_by_claims || one.place.is_exact()),
            },
            0 if all.iter().all(|one| one.is_shown(Check::DirectWrite)) => Conclusion::Closed,
            0 => Conclusion::Fenced,
            count => Conclusion::Failed(count),
        }
    }

    pub(crate) fn is_success(self, is_strict: bool) -> bool {
        match self {
            Conclusion::Failed(_) | Conclusion::Stopped | Conclusion::NoLateWrite => false,
            Conclusion::Incomplete(_) => !is_strict,
            Conclusion::ByClaims { is_accepted } => is_accepted || !is_strict,
            Conclusion::Fenced | Conclusion::Closed => true,
        }
    }
}
