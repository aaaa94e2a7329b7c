//! What a login learns about its protection: see `wire/report.rs`.

use super::Holder;
use crate::decide::rules::Scope;
use crate::decide::rules::database::Login;
use crate::gate::report::fencing;
use crate::protocols::sql::Dialect;
use crate::report::Report;
use crate::wire::report::{FENCING_PARAMETER, Fencing, WRITE};

impl<D: Dialect> Holder<'_, D> {
    /// Whether the login's setting of this name has this question.
    pub(crate) fn asks(&self, name: &str, question: &str) -> bool {
        self.question(name) == Some(question.as_bytes())
    }

    /// The report, if the login only asks what would happen to it.
    pub(crate) fn asked_report(&self, name: &str) -> Option<Report> {
        Some(match self.question(name)?.strip_prefix(WRITE.as_bytes())? {
            b"" => self.report_for(&self.login.user),
            user => self.report_for(&String::from_utf8_lossy(user)),
        })
    }

    pub(crate) fn report_for(&self, user: &str) -> Report {
        let login = Login {
            user: user.to_owned(),
            // Without a token, a session may count as a reader.
            renewed: Some(b"-".into()),
            ..self.login().clone()
        };
        let rules = &self.gate().settings.rules;
        let mut report = self
            .gate()
            .report_on(&self.claims_of(&login), || rules.miss(&login));
        if report.fencing == Fencing::Ok && rules.scope(rules.rule_of(&login)) == Scope::Transaction {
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
            Fencing::Unread if !self.has_unread_token => Fencing::Ok,
            Fencing::Ok if !self.claims.is_enforced() => Fencing::Observed,
            other => other,
        };
        [FENCING_PARAMETER, fencing.word().as_bytes()].concat()
    }

    fn question(&self, name: &str) -> Option<&[u8]> {
        let mut settings = self.login.settings.iter();
        Some(&settings.find(|(other, _)| other == name.as_bytes())?.1)
    }
}
