//! Reads the *labels* of a database login. These are optional values that a client sends beside its token: the name of
//! the token's lock, the tokens of several locks, and the name of the lock's holder. PostgreSQL clients send them as
//! startup options, and MySQL clients as connection attributes.

use super::{DatabaseLogin, DatabaseRule, LoginField, LoginSource, ResourceNaming};
use crate::decide::rules::{ClientLocks, LockMappings, RawFieldValue};

/// A value that a login can carry in addition to its token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LoginLabel {
    /// The name of the token's lock.
    Lock,
    /// The tokens of several locks.
    Tokens,
    /// The name that the client gives itself as the lock's holder.
    Holder,
}

impl LoginLabel {
    /// The label with this name. `fencegate hold` uses the prefix `fencing.` for PostgreSQL.
    pub(crate) fn named(name: &[u8]) -> Option<LoginLabel> {
        let word = ["fencegate.", "fencing.", "fencing_"].iter().find_map(|prefix| {
            let (start, word) = name.split_at_checked(prefix.len())?;
            start.eq_ignore_ascii_case(prefix.as_bytes()).then_some(word)
        })?;
        let mut all = [LoginLabel::Lock, LoginLabel::Tokens, LoginLabel::Holder].into_iter();
        all.find(|label| word.eq_ignore_ascii_case(label.word().as_bytes()))
    }

    /// The last part of the label's name, after a prefix such as `fencegate.`.
    pub(crate) fn word(self) -> &'static str {
        match self {
            LoginLabel::Lock => "lock",
            LoginLabel::Tokens => "tokens",
            LoginLabel::Holder => "holder",
        }
    }

    /// Like [`LoginLabel::named`], but `None` if the session's rule reads a token or a resource under this name.
    pub(crate) fn named_under_rule(rule: Option<&DatabaseRule>, name: &[u8]) -> Option<LoginLabel> {
        let is_it = |(read, _): (&str, _)| name.eq_ignore_ascii_case(read.as_bytes());
        LoginLabel::named(name).filter(|_| !rule.into_iter().flat_map(DatabaseRule::settings).any(is_it))
    }
}

impl DatabaseLogin {
    /// The value of a label, for a session under this rule.
    pub(crate) fn label_value(&self, label: LoginLabel, rule: Option<&DatabaseRule>) -> RawFieldValue<'_> {
        let mut said = RawFieldValue::Nothing;
        for (name, value) in &self.settings {
            if LoginLabel::named_under_rule(rule, name) == Some(label) {
                said.add(value);
            }
        }
        said
    }
}

impl DatabaseRule {
    /// The settings or attributes from which the rule reads tokens and resources.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (&str, &LoginSource)> {
        let all = self.fences.iter().flat_map(|fence| match &fence.resource {
            ResourceNaming::Client(source) => [Some(&fence.token), Some(source)],
            ResourceNaming::Template(_) => [Some(&fence.token), None],
        });
        all.flatten().filter_map(|source| match &source.field {
            LoginField::Setting(name) => Some((name.as_str(), source)),
            LoginField::User | LoginField::Tlv(_) => None,
        })
    }

    /// What the login says about the client's locks. `guards` says which lock guards which resource.
    pub(super) fn locks<'a>(&self, login: &'a DatabaseLogin, guards: &'a LockMappings) -> ClientLocks<'a> {
        ClientLocks {
            guards,
            name: login.label_value(LoginLabel::Lock, Some(self)),
            list: login.label_value(LoginLabel::Tokens, Some(self)),
        }
    }
}
