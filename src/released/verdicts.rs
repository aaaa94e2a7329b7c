//! Older ways to ask for a verdict, and to explain it.

use std::iter;

use crate::config::LockServiceConfig;
use crate::decide::rules::redis::{CommandKey, RedisRuleInput, RedisRules, RedisScratch};
use crate::decide::rules::verdict::Verdict;
use crate::decide::rules::{InvalidClaims, RuleMode, RuleTerms};
use crate::gate::{ExplainOutput, VerdictUnit};

impl RedisRules {
    /// [`RedisRules::judge`] for a command with one key. True if the command has one claim, with a token that
    /// is compared with a durable mark.
    pub fn judge_usual(
        &self,
        act: &RedisRuleInput<'_>,
        key: CommandKey<'_>,
        notes: &mut RedisScratch,
    ) -> bool {
        self.judge(act, iter::once(key), notes);
        notes.claims.verdict() == Verdict::Compare
            && notes.only_claim().is_some_and(|claim| claim.token.is_some())
    }
}

impl ExplainOutput {
    /// Adds what happens to a session that its rule has judged.
    pub fn add_session_decision(&mut self, rule: &RuleTerms, judged: Result<(), InvalidClaims>) {
        let decision = match judged {
            Err(invalid) => VerdictUnit::Session.refused_text(invalid.reason, invalid.detail),
            Ok(()) => VerdictUnit::Session.compared_text(rule),
        };
        let observed = (rule.mode == RuleMode::Observe).then(|| VerdictUnit::Session.observed_text());
        self.add("decision", &(decision + observed.unwrap_or_default()));
    }

    /// Adds the locks that guard the resources among the findings.
    pub fn add_locks(&mut self, services: &[LockServiceConfig]) {
        self.add_all_locks(services, |_| None);
    }
}
