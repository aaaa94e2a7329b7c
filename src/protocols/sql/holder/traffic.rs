//! Counts the statements of a PostgreSQL or MySQL session for `fencegate traffic`, the command that shows which kinds of
//! request a listener gets. Statements are grouped by the session's database and user.

use std::time::Duration;

use super::SqlHolder;
use crate::decide::rules::verdict::Verdict;
use crate::observe::recent::traffic::{RequestSubject, ShapedText};
use crate::protocols::sql::DatabaseDialect;

impl<D: DatabaseDialect> SqlHolder<'_, D> {
    /// Whether the session's statements are counted if they go through.
    #[inline]
    pub(in crate::protocols::sql) fn is_counted(&self) -> bool {
        self.gate().traffic.counts(&self.claims)
    }

    /// Counts a login or a statement that goes through, and that no rule would refuse.
    #[inline(never)]
    pub(super) fn count_forwarded(&self) {
        let traffic = &self.gate().traffic;
        traffic.count_forwarded(
            self.subject(),
            &self.claims,
            self.may_write(),
            self.origin.client(),
        );
    }

    /// Notes the time that the server took for a counted statement.
    #[inline(never)]
    pub(in crate::protocols::sql) fn record_write_time(&self, took: Duration) {
        if self.may_write() {
            self.gate().traffic.record_write_time(took);
        }
    }

    /// The gate takes each statement for a write, unless the session is read-only or would be.
    fn may_write(&self) -> bool {
        self.rule().is_none() || self.is_per_transaction() || self.claims.verdict() != Verdict::Pass
    }

    /// The group under which the session is counted. Ids in the user's name are masked, because they can be tokens.
    pub(super) fn subject(&self) -> RequestSubject<ShapedText<'_>> {
        if self.login.user.is_empty() {
            return RequestSubject::Other;
        }
        RequestSubject::Login {
            database: ShapedText::Fixed(&self.login.database),
            user: ShapedText::Key(self.login.user.as_bytes()),
        }
    }
}
