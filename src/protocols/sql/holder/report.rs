//! Builds the reports that `fencegate hold` and `fencegate verify` ask for through a setting in a PostgreSQL or MySQL login.
//! A report says whether such a session would be fenced. `wire/report.rs` says how each protocol carries it.

use super::SqlHolder;
use crate::decide::rules::TokenScope;
use crate::decide::rules::database::DatabaseLogin;
use crate::gate::report::fencing;
use crate::protocols::sql::DatabaseDialect;
use crate::report::GateReport;
use crate::wire::report::{FENCING_PARAMETER, FencingStatus, QUESTION_WRITE};

impl<D: DatabaseDialect> SqlHolder<'_, D> {
    /// Whether the login's setting `name` has the value `query`.
    pub(crate) fn has_report_query(&self, name: &str, query: &str) -> bool {
        self.report_query(name) == Some(query.as_bytes())
    }

    /// The report, if the login only asks what would happen to it.
    pub(crate) fn requested_report(&self, name: &str) -> Option<GateReport> {
        Some(
            match self.report_query(name)?.strip_prefix(QUESTION_WRITE.as_bytes())? {
                b"" => self.report_for(&self.login.user),
                user => self.report_for(&String::from_utf8_lossy(user)),
            },
        )
    }

    /// The report on a login like this session's, but as `user`.
    pub(crate) fn report_for(&self, user: &str) -> GateReport {
        let login = DatabaseLogin {
            user: user.to_owned(),
            // A placeholder token, because a session without a token might be judged as read-only.
            renewed: Some(b"-".into()),
            ..self.login().clone()
        };
        let rules = &self.gate().settings.rules;
        let mut report = self
            .gate()
            .report_on(&self.claims_of(&login), || rules.near_miss(&login));
        if report.fencing == FencingStatus::Ok
            && rules.scope(rules.rule_of(&login)) == TokenScope::Transaction
        {
            report.refusal = Some(format!("not-allowed: {}", super::scope::TOKEN_IN_LOGIN));
        }
        if let (Some(wanted), Some(rule)) = (&mut report.per_transaction, rules.rule_of(&login)) {
            for (name, source) in rule.settings() {
                match rule.fences.iter().any(|fence| fence.token == *source) {
                    true => wanted.token_names.push(name.to_owned()),
                    false => wanted.resource_names.push(name.to_owned()),
                }
            }
        }
        report
    }

    /// The parameter that says whether the session is fenced, without the end of its value.
    pub(crate) fn fencing_parameter(&self) -> Vec<u8> {
        let fencing = match fencing(&self.claims) {
            FencingStatus::Unread if !self.has_unread_token => FencingStatus::Ok,
            FencingStatus::Ok if !self.claims.is_enforced() => FencingStatus::Observed,
            other => other,
        };
        [FENCING_PARAMETER, fencing.word().as_bytes()].concat()
    }

    fn report_query(&self, name: &str) -> Option<&[u8]> {
        let mut settings = self.login.settings.iter();
        Some(&settings.find(|(other, _)| other == name.as_bytes())?.1)
    }
}
