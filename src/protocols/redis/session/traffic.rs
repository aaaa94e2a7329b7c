//! Counts a command for `fencegate traffic`.

use super::env::Env;
use crate::decide::rules::redis::{Act, Key};
use crate::decide::rules::verdict::Claims;
use crate::observe::recent::traffic::{Shaped, Subject};
use crate::protocols::redis::error_reply::ErrorReply;

impl<'a> Env<'a> {
    /// Whether a command with these claims is counted if it goes through. An enforcing listener leaves out the reads that no
    /// rule matches: the server's table shows that they change nothing, and counting would slow a cache down.
    #[inline]
    pub(super) fn counts(&self, claims: &Claims, write: bool) -> bool {
        self.gate.traffic.counts(claims)
            && (write || claims.rule().is_some() || self.rules().former.only_observes)
    }

    /// Counts a command that goes through, and that no rule would refuse.
    #[inline(never)]
    pub(super) fn count_forwarded<'k>(
        &self,
        act: &Act<'_>,
        mut keys: impl Iterator<Item = Key<'k>> + Clone,
        claims: &Claims,
    ) {
        let subject = match claims.rule() {
            Some(_) if claims.writes_unmatched() => {
                subject(act.name, self.rules().unmatched_key(act, keys), act.undeclared)
            }
            Some(rule) if let Some(subject) = self.subject_under(rule, act.name) => subject,
            Some(_) | None => {
                let first = keys.clone().find(|key| key.write).or_else(|| keys.next());
                subject(act.name, first.map(|key| key.name), act.undeclared)
            }
        };
        self.gate
            .traffic
            .count_forwarded(subject, claims, act.write, self.peer.ip);
    }

    /// What a refused command has asked for.
    pub(super) fn subject_of<'e>(&self, error: &'e ErrorReply) -> Subject<Shaped<'e>>
    where
        'a: 'e,
    {
        let Some(command) = &error.command else {
            return Subject::Other;
        };
        let taker = error.rule.filter(|_| error.refusal.resource.is_some());
        let key = error.key.as_deref().map(str::as_bytes);
        taker
            .and_then(|rule| self.subject_under(rule, command))
            .unwrap_or_else(|| subject(command, key, error.has_undeclared_keys))
    }

    /// All keys that a rule's pattern takes count as one.
    fn subject_under<'c>(&self, rule: usize, command: &'c str) -> Option<Subject<Shaped<'c>>>
    where
        'a: 'c,
    {
        Some(Subject::Key {
            command: Shaped::Fixed(command),
            key: Shaped::Fixed(self.rules().rules[rule].keys.as_ref()?.as_str()),
        })
    }
}

fn subject<'c>(command: &'c str, key: Option<&'c [u8]>, undeclared_keys: bool) -> Subject<Shaped<'c>> {
    let command = Shaped::Fixed(command);
    match key.map(Shaped::Key) {
        Some(key) => Subject::Key { command, key },
        None => Subject::Command {
            command,
            undeclared_keys,
        },
    }
}
