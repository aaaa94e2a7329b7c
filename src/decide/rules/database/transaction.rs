//! What differs if a token belongs to a transaction: the client adds tokens and resources to its login one by one.

use super::{DatabaseFence, DatabaseRule, DatabaseRules, Label, Login, Naming};
use crate::decide::rules::{FieldValue, Missing, Scope, Sent};

impl DatabaseRules {
    /// How long a token counts in the sessions of this rule.
    pub(crate) fn scope(&self, rule: Option<&DatabaseRule>) -> Scope {
        rule.map_or(Scope::Session, |rule| self.former.scope(rule))
    }

    /// Only a transaction can present a list of fences.
    pub(super) fn fence_list<'a>(&self, rule: &DatabaseRule, login: &'a Login) -> Option<&'a [u8]> {
        rule.fence_list(login)
            .filter(|_| self.former.scope(rule) == Scope::Transaction)
    }

    /// Whether work may pass a fence for which the client has named neither a resource nor a token.
    pub(super) fn skips_unnamed(&self, rule: &DatabaseRule) -> bool {
        rule.missing != Missing::Deny && self.former.scope(rule) == Scope::Transaction
    }
}

impl DatabaseRule {
    /// Whether the client has given each fence its token and its resource, or a list in their place.
    pub(crate) fn has_all(&self, login: &Login) -> bool {
        let mut fences = self.fences.iter().zip(self.tokens(login));
        self.fence_list(login).is_some()
            || fences.all(|(fence, token)| {
                (token != Sent::Nothing || self.has_list(login)) && !fence.lacks_name(login)
            })
    }

    /// Whether the client has sent something in the place of a token.
    pub(crate) fn has_any_token(&self, login: &Login) -> bool {
        self.has_list(login)
            || self.fence_list(login).is_some()
            || self.tokens(login).any(|token| token != Sent::Nothing)
    }

    fn has_list(&self, login: &Login) -> bool {
        login.said(Label::Tokens, Some(self)) != FieldValue::Nothing
    }
}

impl DatabaseFence {
    /// Whether only the client can name the resource, and has not done so.
    pub(super) fn lacks_name(&self, login: &Login) -> bool {
        matches!(&self.resource, Naming::Client(source) if source.look(login) == Sent::Nothing)
    }
}
