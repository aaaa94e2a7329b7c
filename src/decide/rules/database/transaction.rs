//! The parts of the database rules for `scope: transaction`. With that scope, a token counts for one transaction only,
//! and the client sends tokens and resource names in separate SQL statements. The gate collects these values in a
//! [`DatabaseLogin`], as if they had come with the login. The functions here say whether all values have arrived.

use super::{DatabaseFence, DatabaseLogin, DatabaseRule, DatabaseRules, LoginLabel, ResourceNaming};
use crate::decide::rules::{MissingTokenPolicy, RawFieldValue, RawToken, TokenScope};

impl DatabaseRules {
    /// How long a token counts in the sessions of this rule.
    pub(crate) fn scope(&self, rule: Option<&DatabaseRule>) -> TokenScope {
        rule.map_or(TokenScope::Session, |rule| rule.scope)
    }
}

impl DatabaseRule {
    /// The value that lists several resources with their tokens. Only a rule with `scope: transaction` reads it.
    pub(super) fn usable_fence_list<'a>(&self, login: &'a DatabaseLogin) -> Option<&'a [u8]> {
        self.fence_list(login)
            .filter(|_| self.scope == TokenScope::Transaction)
    }

    /// Whether a statement may skip a fence for which the client has sent neither a resource nor a token.
    pub(super) fn skips_unnamed(&self) -> bool {
        self.missing != MissingTokenPolicy::Deny && self.scope == TokenScope::Transaction
    }

    /// Whether the client has given each fence its token and its resource, or a list in their place.
    pub(crate) fn has_all_fence_values(&self, login: &DatabaseLogin) -> bool {
        let mut fences = self.fences.iter().zip(self.tokens(login));
        self.fence_list(login).is_some()
            || fences.all(|(fence, token)| {
                (token != RawToken::Nothing || self.has_lock_tokens(login))
                    && !fence.lacks_resource_name(login)
            })
    }

    /// Whether the client has sent a token, valid or not, or a list of tokens.
    pub(crate) fn has_any_token(&self, login: &DatabaseLogin) -> bool {
        self.has_lock_tokens(login)
            || self.fence_list(login).is_some()
            || self.tokens(login).any(|token| token != RawToken::Nothing)
    }

    /// Whether the client has sent the tokens of several locks, as in `fencegate.tokens`. This is not the fence list.
    fn has_lock_tokens(&self, login: &DatabaseLogin) -> bool {
        login.label_value(LoginLabel::Tokens, Some(self)) != RawFieldValue::Nothing
    }
}

impl DatabaseFence {
    /// Whether only the client can name the resource, and has not done so.
    pub(super) fn lacks_resource_name(&self, login: &DatabaseLogin) -> bool {
        matches!(&self.resource, ResourceNaming::Client(source) if source.find_value(login) == RawToken::Nothing)
    }
}
