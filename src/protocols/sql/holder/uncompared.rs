//! Warns operators about a PostgreSQL or MySQL session that presents a token which no rule reads. Its client expects to be
//! fenced, but its statements pass without a fence.

use super::SqlHolder;
use crate::protocols::sql::DatabaseDialect;

impl<D: DatabaseDialect> SqlHolder<'_, D> {
    /// Notes that a statement assigns to `name`, which may be a token's name. That matters only without a rule: under a
    /// rule, the value takes effect or is refused.
    pub(crate) fn record_assignment(&mut self, name: &[u8]) {
        self.has_unread_token |= self.rule().is_none() && self.gate().settings.rules.is_name_of_token(name);
    }

    /// Checks whether the session has a token that no rule reads. Call it when the session has new claims.
    pub(super) fn check_for_unread_token(&mut self) {
        let rules = &self.gate().settings.rules;
        self.has_unread_token =
            self.claims.is_uncompared() && (self.has_unread_token || rules.carries_token(&self.login));
    }

    /// Warns if the session has such a token. Call it when a login or a statement was admitted: each counts as a write.
    #[inline]
    pub(super) fn warn_of_unread_token(&self) {
        if self.has_unread_token {
            let warnings = &self.gate().decisions(None).warnings;
            let rules = &self.gate().settings.rules;
            warnings.passed(
                warnings.sample(|| rules.near_miss(&self.login)),
                self.origin.client(),
            );
        }
    }
}
