//! Adjusts the rules' result for a request at a listener with `mode: observe`. The reasons to refuse it (*objections*)
//! are waived, so the request passes. One [`ObservingRule`] records what the same listener would do if it enforced, for
//! logs and metrics.

use super::{ObjectionKind, ObservingRule, RequestClaims, RuleObjection, most_severe};
use crate::base::Reason;

impl RequestClaims {
    /// Lets the request through, unless a rule's `allow` excludes the client or its body is still needed.
    #[inline]
    pub(crate) fn waive(&mut self) {
        if self.refusal.is_some() || self.observers.len() > 1 {
            self.waive_with(None);
        }
    }

    /// Like [`RequestClaims::waive`], for a request that an enforcing listener would refuse before it applies any rule.
    #[cold]
    pub(crate) fn waive_violation(&mut self, reason: Reason, detail: &'static str) {
        self.waive_with(Some(RuleObjection::new(
            ObjectionKind::Uncertain(reason, detail),
            None,
        )));
    }

    fn waive_with(&mut self, violation: Option<RuleObjection>) {
        let binds = |objection: RuleObjection| {
            matches!(objection.kind, ObjectionKind::Excluded | ObjectionKind::NeedsBody)
        };
        if self.refusal.is_some_and(binds) {
            return;
        }
        // The observing rules' objections go before `refusal`, because they were usually found first. An objection
        // that refuses in every mode usually ends the checks of a request.
        let of_rules = self.observers().filter_map(|observer| observer.objection);
        let objection = violation.or_else(|| most_severe(&self.resources, of_rules.chain(self.refusal)));
        let is_unmatched =
            |objection: RuleObjection| matches!(objection.kind, ObjectionKind::Unmatched { write: true, .. });
        self.writes_unmatched |= objection.is_some_and(is_unmatched);
        self.refusal = None;
        self.has_conflict = false;
        self.observers.clear();
        self.observers.push(ObservingRule {
            rule: objection.map_or(self.rule, |objection| objection.rule),
            objection,
        });
    }
}
