//! Detects a database session whose token is never checked, for example because of a typing error in a rule. The
//! client believes that it is fenced, so the gate explains which rule was probably meant (a [`NearMiss`]).

use super::{DatabaseLogin, DatabaseRule, DatabaseRules, LoginField, LoginLabel};
use crate::decide::rules::near_miss::{NearMiss, distance, nearest};

impl DatabaseRules {
    /// Whether the login has a token under a usual name, or where any rule would read one.
    pub(crate) fn carries_token(&self, login: &DatabaseLogin) -> bool {
        let mut tokens = self.representative_rules().flat_map(|rule| rule.tokens(login));
        login.settings.iter().any(|(name, _)| is_common_token_name(name))
            || tokens.any(|sent| sent.looks_like_token())
    }

    /// Whether a setting or a variable of this name is meant to hold a token.
    pub(crate) fn is_name_of_token(&self, name: &[u8]) -> bool {
        let is_it = |field: &LoginField| matches!(field, LoginField::Setting(read) if name.eq_ignore_ascii_case(read.as_bytes()));
        let mut fences = self.representative_rules().flat_map(|rule| &rule.fences);
        is_common_token_name(name) || fences.any(|fence| is_it(&fence.token.field))
    }

    /// Says why no fence compares the token of this session.
    pub(crate) fn near_miss(&self, login: &DatabaseLogin) -> NearMiss {
        let subject = format!("database={} user={}", login.database, login.user);
        if let Some(rule) = self.rule_of(login) {
            return NearMiss::token_not_read(subject, rule);
        }
        let measure = |rule: &DatabaseRule, limit| {
            distance(&rule.databases[0], login.database.as_bytes(), limit)
                + distance(&rule.user, rule.user_for_server(login).as_bytes(), limit)
        };
        let Some((rule, distance)) =
            nearest(self.rules.iter().filter(|rule| !rule.fences.is_empty()), measure)
        else {
            return NearMiss::without_rule(subject);
        };
        let why = format!(
            "does not match: it is for the database {} and the user {}",
            rule.databases[0], rule.user
        );
        NearMiss::near(subject, rule, distance, why)
    }
}

/// Whether clients commonly send a token under this name.
fn is_common_token_name(name: &[u8]) -> bool {
    let mut usual = ["fencegate.token", "fencing.token", "fencing_token"].into_iter();
    usual.any(|usual| name.eq_ignore_ascii_case(usual.as_bytes()))
        || LoginLabel::named(name) == Some(LoginLabel::Tokens)
}
