//! Decides how long a token counts that a Redis client presents with the command `FENCE`: for the connection, or for
//! one `MULTI` transaction.
//!
//! If a listener has a rule with `scope: transaction`, a `FENCE` in a transaction belongs to that transaction. Its
//! token counts for all rules until the transaction ends, and then the connection has its earlier token again. A token
//! that was presented outside a transaction never counts for a rule with `scope: transaction`.

use std::collections::HashSet;

use super::{ConnectionTokens, PresentedToken, RedisFence, RedisRule, RedisRules, TokenChange};
use crate::base::Reason;
use crate::decide::rules::verdict::{ObjectionKind, RuleObjection};
use crate::decide::rules::{MissingTokenPolicy, TokenScope};

/// The position of a `FENCE` command relative to a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FencePosition {
    /// In no transaction.
    Outside,
    /// In a transaction, before its first command.
    First,
    /// In a transaction, after another command.
    Later,
}

/// Why a `FENCE` command is refused at its position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MisplacedTokenError {
    /// No transaction is open, and all rules have `scope: transaction`.
    NoTransaction,
    TooLate,
    /// The transaction has another token.
    Second,
}

/// Why a command has no token under a rule with `scope: transaction`.
pub(crate) const NEEDS_FENCE: &str =
    "the rule has scope: transaction, so only FENCE as the first command after MULTI gives a token";

impl MisplacedTokenError {
    /// The reason that the client gets, and a text with a hint.
    pub(crate) fn reason_and_hint(self) -> (Reason, &'static str) {
        match self {
            MisplacedTokenError::NoTransaction => (
                Reason::MalformedToken,
                "no transaction would carry this token, and the rules have scope: transaction; \
                 send FENCE as the first command after MULTI",
            ),
            MisplacedTokenError::TooLate => (
                Reason::BadRequest,
                "the token comes too late; send FENCE as the first command after MULTI",
            ),
            MisplacedTokenError::Second => (
                Reason::BadRequest,
                "the transaction has another token already; for several locks, send one FENCE TOKENS name=token,name=token",
            ),
        }
    }
}

impl RedisRules {
    /// Carries out a `FENCE`.
    ///
    /// # Errors
    /// The token can't count in this place. Nothing has changed.
    pub(crate) fn present(
        &self,
        identity: &mut ConnectionTokens,
        change: &TokenChange,
        position: FencePosition,
    ) -> Result<(), MisplacedTokenError> {
        match position {
            FencePosition::Outside if !self.accepts_connection_tokens() => {
                return Err(MisplacedTokenError::NoTransaction);
            }
            FencePosition::Outside => identity.apply(change),
            _ if !self.has_scope(TokenScope::Transaction) => identity.apply(change),
            _ if identity.is_of_transaction() && identity.is_repeated_by(change) => {}
            _ if identity.is_of_transaction() => return Err(MisplacedTokenError::Second),
            FencePosition::Later => return Err(MisplacedTokenError::TooLate),
            FencePosition::First => identity.apply_for_transaction(change),
        }
        Ok(())
    }

    /// Whether a rule that compares tokens has this scope.
    pub(crate) fn has_scope(&self, scope: TokenScope) -> bool {
        self.rules_with_fences().any(|rule| rule.scope == scope)
    }

    /// Whether a client may present a token outside a transaction. A rule with `scope: transaction` that only
    /// observes must not break the clients that still do so.
    pub(crate) fn accepts_connection_tokens(&self) -> bool {
        let takes = |rule: &RedisRule| rule.scope == TokenScope::Session || !rule.enforces();
        self.rules_with_fences().any(takes) || self.rules_with_fences().next().is_none()
    }

    /// Whether any rule refuses stale tokens.
    pub(crate) fn enforces_some_fence(&self) -> bool {
        self.rules_with_fences().any(|rule| rule.enforces())
    }

    fn rules_with_fences(&self) -> impl Iterator<Item = &RedisRule> {
        self.samples().filter(|rule| !rule.fences.is_empty())
    }

    /// Whether a connection's token could count for some rule in `before`, but no longer counts in these rules.
    pub(super) fn narrows_scope(&self, before: &RedisRules) -> bool {
        fn names(rules: &RedisRules) -> HashSet<&str> {
            let all = rules.rules.iter();
            let narrow = all.filter(|rule| rule.enforces() && rule.scope == TokenScope::Transaction);
            narrow.map(|rule| &*rule.name).collect()
        }
        self.has_scope(TokenScope::Transaction)
            && before.has_scope(TokenScope::Session)
            && !names(self).is_subset(&names(before))
    }

    /// Whether the rule ignores these tokens: it has `scope: transaction`, and they came outside a transaction.
    #[inline]
    pub(super) fn ignores_tokens(&self, rule: &RedisRule, identity: &ConnectionTokens) -> bool {
        rule.scope == TokenScope::Transaction && !identity.is_of_transaction()
    }
}

impl RedisRule {
    /// The reason to refuse a write whose connection has a token that this rule ignores. The client believes that it
    /// is fenced, so the rule's `missing` setting must not let the write pass.
    pub(super) fn objection_to_ignored_token(
        &self,
        fence: &RedisFence,
        identity: &ConnectionTokens,
    ) -> Option<RuleObjection> {
        let (presented, labels) = identity.with_labels(fence.slot);
        let has_token = presented != PresentedToken::Nothing || labels.tokens.is_some();
        let fault = ObjectionKind::Unreadable(Reason::MissingToken, NEEDS_FENCE);
        (has_token && self.missing != MissingTokenPolicy::Deny).then(|| RuleObjection::new(fault, Some(self)))
    }
}
