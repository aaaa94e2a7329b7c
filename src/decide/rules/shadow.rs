//! The result of a configuration check: several earlier rules together match all writes of a later rule, although none
//! of them does so alone. The later rule is then *shadowed*, and fences no write.

use std::sync::Arc;

use super::RuleTerms;

/// The earlier rules that together match all writes of a rule.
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
