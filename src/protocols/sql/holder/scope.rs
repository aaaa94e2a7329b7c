//! The methods of a session's [`SqlHolder`] that depend on the scope of its tokens. With `scope: session`, a token counts for
//! the whole connection. With `scope: transaction`, each transaction presents its own, so connections can come from a pool.

use std::sync::Arc;

use super::SqlHolder;
use crate::base::Reason;
use crate::decide::rules::TokenScope;
use crate::decide::rules::database::DatabaseLogin;
use crate::gate::OUTDATED_SESSION_MESSAGE;
use crate::gate::admission::Refusal;
use crate::marks::keeper::ExpiryWaiter;
use crate::protocols::sql::DatabaseDialect;
use crate::protocols::sql::connections::SqlSessionEnd;

impl<D: DatabaseDialect> SqlHolder<'_, D> {
    /// Whether each transaction of the session presents its own tokens. The first login decides that.
    pub(crate) fn is_per_transaction(&self) -> bool {
        self.scope == Some(TokenScope::Transaction)
    }

    /// The scope of the session's present rule.
    pub(super) fn scope_of_rule(&self) -> TokenScope {
        self.gate().settings.rules.scope(self.rule())
    }

    /// Refuses a second login under a rule of the other scope, and a token that no transaction would carry.
    pub(crate) fn check_scope(&self) -> Result<(), SqlSessionEnd> {
        if self.scope != Some(self.scope_of_rule()) {
            let detail = "this user's rule has another scope than the first login's; open a new connection";
            return Err(SqlSessionEnd::new(Reason::NotAllowed, detail));
        }
        if !self.is_per_transaction() {
            return Ok(());
        }
        if self.rule().is_some_and(|rule| rule.has_any_token(&self.login)) {
            self.refuse_if_enforced(Refusal::new(Reason::NotAllowed, TOKEN_IN_LOGIN))?;
        }
        match self.claims.is_enforced() && !self.keeper.is_owner() && !self.outlives_lease() {
            true => Err(self.not_owner()),
            false => Ok(()),
        }
    }

    /// Ends a session that can't go on under the rules of the last reload.
    pub(in crate::protocols::sql) fn check_is_current(&self) -> Result<(), SqlSessionEnd> {
        let has_other_scope = self.scope.is_some_and(|scope| scope != self.scope_of_rule());
        match self.open.is_outdated() || self.must_log_in_again || has_other_scope {
            true => Err(SqlSessionEnd::new(Reason::Draining, OUTDATED_SESSION_MESSAGE)),
            false => Ok(()),
        }
    }

    /// Counts a transaction that names no resource, and that the rule's `missing` lets pass. No fence would count it.
    pub(super) fn count_unnamed_work(&self) {
        let claims = &self.claims;
        if self.is_per_transaction() && claims.get(0).is_none() && claims.objection().is_none() {
            self.decisions().count_unfenced();
        }
    }

    /// Changes what the client says about its transaction.
    pub(in crate::protocols::sql) fn edit_login(&mut self, edit: impl FnOnce(&mut DatabaseLogin)) {
        edit(Arc::make_mut(&mut self.login));
        self.judge();
    }

    /// Whether a later transaction could be under other fences if `login` were the session's login.
    pub(crate) fn would_change_rule(&self, login: &DatabaseLogin) -> bool {
        let rule = self.gate().settings.rules.rule_of(login);
        self.is_per_transaction() && rule.map(|rule| rule.index) != self.claims.rule()
    }

    /// The session has changed to a database with the same fences.
    pub(crate) fn record_database(&mut self, database: String) {
        Arc::make_mut(&mut self.login).database = database;
    }

    /// Saves memory by sharing the login and the claims (the resources with their tokens) with other sessions. Between
    /// transactions, these are equal for all connections of a pool.
    pub(in crate::protocols::sql) fn share_login(&mut self) -> &Arc<DatabaseLogin> {
        self.serving.core.login.share(&mut self.login);
        self.serving.core.claims.share(&mut self.claims);
        &self.login
    }

    /// Stops watching for a newer holder, which doesn't concern the session any more.
    pub(in crate::protocols::sql) fn stop_watching(&mut self) {
        self.watch = None;
    }

    /// Whether the session's rule enforces, and doesn't only observe.
    pub(in crate::protocols::sql) fn is_enforced(&self) -> bool {
        self.claims.is_enforced()
    }

    /// Wakes a session without a token when this instance may no longer admit writes.
    pub(in crate::protocols::sql) fn expiry_waiter(&self) -> Option<ExpiryWaiter> {
        self.keeper.ownership.expiry_waiter()
    }

    pub(in crate::protocols::sql) fn not_owner(&self) -> SqlSessionEnd {
        Refusal::not_owner(self.keeper).into()
    }
}

pub(super) const TOKEN_IN_LOGIN: &str = "the rule has scope: transaction, so a login can't have a token; present it in each \
    transaction, or log in under a rule with scope: session";
