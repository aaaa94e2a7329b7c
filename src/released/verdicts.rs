//! Older ways to ask for a verdict, and to explain it.

use std::iter;

use crate::config::LockService;
use crate::decide::rules::redis::{Act, Key, Notes, RedisRules};
use crate::decide::rules::verdict::Verdict;
use crate::decide::rules::{Mode, RuleTerms, Unfit};
use crate::gate::{Lines, Unit};

impl RedisRules {
    /// [`RedisRules::judge`] for a command with one key. True if the command has one claim, with a token that
    /// is compared with a durable mark.
    pub fn judge_usual(&self, act: &Act<'_>, key: Key<'_>, notes: &mut Notes) -> bool {
        self.judge(act, iter::once(key), notes);
        notes.claims.verdict() == Verdict::Compare
            && notes.only_claim().is_some_and(|claim| claim.token.is_some())
    }
}

impl Lines {
    /// Adds what happens to a session that its rule has judged.
    pub fn add_session_decision(&mut self, rule: &RuleTerms, judged: Result<(), Unfit>) {
        let decision = match judged {
            Err(unfit) => Unit::Session.refused(unfit.reason, unfit.detail),
            Ok(()) => Unit::Session.compared(rule),
        };
        let observed = (rule.mode == Mode::Observe).then(|| Unit::Session.observed());
        self.add("decision", &(decision + observed.unwrap_or_default()));
    }

    /// Adds the locks that guard the resources among the findings.
    pub fn add_locks(&mut self, services: &[LockService]) {
        self.add_all_locks(services, |_| None);
    }
}
