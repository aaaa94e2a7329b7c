//! The startup options and connection attributes in which a login names its locks and its holder.

use super::{DatabaseRule, Login, LoginField, LoginSource, Naming};
use crate::decide::rules::{FieldValue, Guards, Locks};

/// What a login can say beside its token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Label {
    /// The name of the token's lock.
    Lock,
    /// The tokens of several locks.
    Tokens,
    /// Who the client says it is.
    Holder,
}

impl Label {
    /// The label with this name. `hold` sends PostgreSQL the names with `fencing.`, because gates before version
    /// 0.3 refuse a login with an unknown name that begins with `fencegate.`.
    pub(crate) fn named(name: &[u8]) -> Option<Label> {
        let word = ["fencegate.", "fencing.", "fencing_"].iter().find_map(|prefix| {
            let (start, word) = name.split_at_checked(prefix.len())?;
            start.eq_ignore_ascii_case(prefix.as_bytes()).then_some(word)
        })?;
        let mut all = [Label::Lock, Label::Tokens, Label::Holder].into_iter();
        all.find(|label| word.eq_ignore_ascii_case(label.word().as_bytes()))
    }

    /// The end of its names.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Label::Lock => "lock",
            Label::Tokens => "tokens",
            Label::Holder => "holder",
        }
    }

    /// [`Label::named`], unless the session's rule reads a token or a resource under this name.
    pub(crate) fn under(rule: Option<&DatabaseRule>, name: &[u8]) -> Option<Label> {
        let is_it = |(read, _): (&str, _)| name.eq_ignore_ascii_case(read.as_bytes());
        Label::named(name).filter(|_| !rule.into_iter().flat_map(DatabaseRule::settings).any(is_it))
    }
}

impl Login {
    /// The value of a label, for a session under this rule.
    pub(crate) fn said(&self, label: Label, rule: Option<&DatabaseRule>) -> FieldValue<'_> {
        let mut said = FieldValue::Nothing;
        for (name, value) in &self.settings {
            if Label::under(rule, name) == Some(label) {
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
            Naming::Client(source) => [Some(&fence.token), Some(source)],
            Naming::Template(_) => [Some(&fence.token), None],
        });
        all.flatten().filter_map(|source| match &source.field {
            LoginField::Setting(name) => Some((name.as_str(), source)),
            LoginField::User | LoginField::Tlv(_) => None,
        })
    }

    pub(super) fn locks<'a>(&self, login: &'a Login, guards: &'a Guards) -> Locks<'a> {
        Locks {
            guards,
            name: login.said(Label::Lock, Some(self)),
            list: login.said(Label::Tokens, Some(self)),
        }
    }
}
