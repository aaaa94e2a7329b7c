//! The metrics and the log of a session, and its part of `fencegate traffic`.

use smallvec::SmallVec;

use super::env::Env;
use crate::base::Reason;
use crate::decide::rules::redis::{Act, Key};
use crate::decide::rules::verdict::{Claims, Verdict};
use crate::gate::{OUTDATED, admission};
use crate::observe::recent::traffic::{Shaped, Subject};
use crate::observe::{CutReason, Decision, events, paced};
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::session::machine::{Notice, Profile, Resource};
use crate::wire::login::Flaw;

impl<'a> Env<'a> {
    /// Counts what the rules have found in a command, whether it `passes` or is refused.
    #[inline]
    pub(super) fn count_command<'k>(
        &self,
        act: &Act<'_>,
        keys: impl Iterator<Item = Key<'k>> + Clone,
        claims: &Claims,
        profile: &Profile,
        passes: bool,
    ) {
        let gate = self.gate;
        if passes && claims.verdict() == Verdict::Pass {
            gate.decisions(claims.rule()).count(Decision::Passed);
            if claims.writes_unmatched() {
                gate.decisions(None).count_unfenced();
            }
        }
        if passes && claims.is_uncompared() && act.identity.carries_token() {
            let warnings = &gate.decisions(None).warnings;
            let sample = warnings.sample(|| self.rules().miss(act, keys.clone(), claims));
            warnings.passed(sample, self.peer.ip);
        }
        if self.counts(claims, act.write) {
            let would_refuse = claims.is_observed() && self.observe(act, keys.clone(), claims, profile);
            if passes && !would_refuse {
                self.count_forwarded(act, keys, claims);
            }
        }
    }

    /// Counts a command that is let through: as a decision of the first of its rules, and as unfenced
    /// for each rule whose token it lacks.
    pub(super) fn count_admitted(&self, resources: &[Resource], has_raised: bool) {
        let decision = match (has_raised, resources.iter().any(Resource::has_token)) {
            (true, _) => Decision::Raised,
            (false, true) => Decision::Admitted,
            (false, false) => Decision::Passed,
        };
        let first_rule = resources.iter().map(Resource::rule).min();
        self.gate.decisions(first_rule).count(decision);
        let mut lacking = SmallVec::<[usize; 4]>::new();
        for resource in resources.iter().filter(|resource| !resource.has_token()) {
            if !lacking.contains(&resource.rule()) {
                lacking.push(resource.rule());
                self.gate.decisions(Some(resource.rule())).count_unfenced();
            }
        }
    }

    /// Counts and logs the decisions of rules that only observe. Returns whether one of them would refuse the command.
    #[inline(never)]
    fn observe<'k>(
        &self,
        act: &Act<'_>,
        keys: impl Iterator<Item = Key<'k>> + Clone,
        claims: &Claims,
        profile: &Profile,
    ) -> bool {
        let Env { gate, keeper, .. } = *self;
        gate.traffic.note_resources(claims);
        let mut would_refuse = false;
        for observer in claims.observers() {
            let Some(refusal) = admission::observe(keeper, claims, observer, gate.decisions(observer.rule))
            else {
                continue;
            };
            let mut error = ErrorReply::by(observer.rule, refusal).for_command(act.name);
            error.write = act.write;
            error.has_undeclared_keys = act.undeclared;
            if error.refusal.resource.is_none() {
                let refused = (error.refusal.reason, observer.rule, None);
                error = error.for_key(self.rules().refused_key(act, keys.clone(), refused));
            }
            self.log_refusal(&error, true, profile);
            would_refuse = true;
        }
        would_refuse
    }

    /// `observed`: the rule only observes, and the command goes on.
    pub(super) fn log_refusal(&self, error: &ErrorReply, observed: bool, profile: &Profile) {
        let Env { gate, keeper, .. } = *self;
        let event = events::Refusal {
            rule: error.rule.map(|rule| gate.rule_name(rule)),
            observed,
            command: error.command.as_deref(),
            subject: error.key.as_deref(),
            ..error.refusal.event(self.listener(), self.peer.ip, keeper)
        };
        let write = error.write || error.refusal.reason == Reason::UnmatchedWrite;
        gate.count_kind_of_refusal(self.subject_of(error), error.rule, write, &event);
        admission::report(&gate.metrics, keeper, &profile.stated(), error.write, event);
    }

    #[cold]
    pub(super) fn log(&self, notice: &Notice) {
        let listener = self.listener();
        let client = self.peer.ip;
        match notice {
            Notice::CommandWithoutLogin => self.gate.note_failed_login(Flaw::Missing.into(), client),
            Notice::CommandOfReplica => {
                paced!(info, listener, %client, "a replica sent a command; its connection ends")
            }
            Notice::Outdated => self.log_close(OUTDATED),
            Notice::DelaysReload => self.log_close("it reads no replies, and a reload waits for its write"),
            Notice::DelaysHolder => CutReason::DelaysHolder.log(listener, client),
            Notice::UnreadableReply(error) => paced!(warn, %error, "the store's reply can't be read"),
            Notice::TransactionMismatch => paced!(
                warn,
                "the store and the gate disagree on whether a command is a part of a transaction"
            ),
            Notice::TransactionLeftOpen => paced!(
                warn,
                listener,
                "the store has refused EXEC, and may still have its transaction"
            ),
            Notice::OwnLoginRefused => paced!(
                warn,
                listener,
                "the store refuses upstream.credentials after RESET; the connection ends"
            ),
        }
    }

    pub(super) fn log_close(&self, why: &str) {
        paced!(info, listener = self.listener(), client = %self.peer.ip, why, "a connection is closed");
    }

    // ---- `fencegate traffic`

    /// Whether a command with these claims is counted if it goes through. An enforcing listener leaves out the reads that no
    /// rule matches: the server's table shows that they change nothing, and counting would slow a cache down.
    #[inline]
    fn counts(&self, claims: &Claims, write: bool) -> bool {
        self.gate.traffic.counts(claims)
            && (write || claims.rule().is_some() || self.rules().former.only_observes)
    }

    /// Counts a command that goes through, and that no rule would refuse.
    #[inline(never)]
    fn count_forwarded<'k>(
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
    fn subject_of<'e>(&self, error: &'e ErrorReply) -> Subject<Shaped<'e>>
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
