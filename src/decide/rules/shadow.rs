//! Earlier rules that leave a later rule no write, although none of them covers it alone.

use std::sync::Arc;

use super::RuleTerms;

/// The earlier rules that take all writes of a rule.
#[derive(Debug, Default)]
pub(crate) struct ShadowingRules {
    /// Their names.
    pub(crate) rules: Vec<Arc<str>>,
    /// Whether some reads still reach the rule.
    pub(crate) leaves_reads: bool,
}

impl ShadowingRules {
    pub(super) fn add(&mut self, rule: &RuleTerms) {
        if !self.rules.contains(&rule.name) {
            self.rules.push(Arc::clone(&rule.name));
        }
    }
}
