//! Reports the commands of a Redis session to the metrics and the log. It also counts them by kind for `fencegate traffic`,
//! the command that shows which requests a listener gets.

use smallvec::SmallVec;

use super::env::SessionEnv;
use crate::base::Reason;
use crate::decide::rules::redis::{CommandKey, RedisRuleInput};
use crate::decide::rules::verdict::{RequestClaims, Verdict};
use crate::gate::{OUTDATED_SESSION_MESSAGE, admission};
use crate::observe::recent::traffic::{RequestSubject, ShapedText};
use crate::observe::{CutReason, RequestDecision, events, paced};
use crate::protocols::redis::error_reply::RedisRefusal;
use crate::protocols::redis::session::machine::{ClientProfile, CommandResource, SessionNotice};
use crate::wire::login::HttpLoginError;

impl<'a> SessionEnv<'a> {
    /// Counts what the rules have found in a command, whether it `passes` or is refused.
    #[inline]
    pub(super) fn count_command<'k>(
        &self,
        act: &RedisRuleInput<'_>,
        keys: impl Iterator<Item = CommandKey<'k>> + Clone,
        claims: &RequestClaims,
        profile: &ClientProfile,
        passes: bool,
    ) {
        let gate = self.gate;
        if passes && claims.verdict() == Verdict::Pass {
            gate.decisions(claims.rule()).count(RequestDecision::Passed);
            if claims.writes_unmatched() {
                gate.decisions(None).count_unfenced();
            }
        }
        if passes && claims.is_uncompared() && act.identity.carries_token() {
            let warnings = &gate.decisions(None).warnings;
            let sample = warnings.sample(|| self.rules().near_miss(act, keys.clone(), claims));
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
    pub(super) fn count_admitted(&self, resources: &[CommandResource], has_raised: bool) {
        let decision = match (has_raised, resources.iter().any(CommandResource::has_token)) {
            (true, _) => RequestDecision::Raised,
            (false, true) => RequestDecision::Admitted,
            (false, false) => RequestDecision::Passed,
        };
        let first_rule = resources.iter().map(CommandResource::rule).min();
        self.gate.decisions(first_rule).count(decision);
        let mut lacking = SmallVec::<usize, 4>::new();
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
        act: &RedisRuleInput<'_>,
        keys: impl Iterator<Item = CommandKey<'k>> + Clone,
        claims: &RequestClaims,
        profile: &ClientProfile,
    ) -> bool {
        let SessionEnv { gate, keeper, .. } = *self;
        gate.traffic.record_resources(claims);
        let mut would_refuse = false;
        for observer in claims.observers() {
            let Some(refusal) = admission::observe(keeper, claims, observer, gate.decisions(observer.rule))
            else {
                continue;
            };
            let mut error = RedisRefusal::by(observer.rule, refusal).for_command(act.name);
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
    pub(super) fn log_refusal(&self, error: &RedisRefusal, observed: bool, profile: &ClientProfile) {
        let SessionEnv { gate, keeper, .. } = *self;
        let event = events::RefusalDetails {
            rule: error.rule.map(|rule| gate.rule_name(rule)),
            observed,
            command: error.command.as_deref(),
            subject: error.key.as_deref(),
            ..error.refusal.event(self.listener(), self.peer.ip, keeper)
        };
        let write = error.write || error.refusal.reason == Reason::UnmatchedWrite;
        gate.count_refusal_in_traffic(self.subject_of(error), error.rule, write, &event);
        admission::report(&gate.metrics, keeper, &profile.stated(), error.write, event);
    }

    #[cold]
    pub(super) fn log(&self, notice: &SessionNotice) {
        let listener = self.listener();
        let client = self.peer.ip;
        match notice {
            SessionNotice::CommandWithoutLogin => self
                .gate
                .record_failed_login(HttpLoginError::Missing.into(), client),
            SessionNotice::CommandOfReplica => {
                paced!(info, listener, %client, "a replica sent a command; its connection ends")
            }
            SessionNotice::Outdated => self.log_close(OUTDATED_SESSION_MESSAGE),
            SessionNotice::DelaysReload => {
                self.log_close("it reads no replies, and a reload waits for its write")
            }
            SessionNotice::DelaysHolder => CutReason::DelaysHolder.log(listener, client),
            SessionNotice::UnreadableReply(error) => paced!(warn, %error, "the store's reply can't be read"),
            SessionNotice::TransactionMismatch => paced!(
                warn,
                "the store and the gate disagree on whether a command is a part of a transaction"
            ),
            SessionNotice::TransactionLeftOpen => paced!(
                warn,
                listener,
                "the store has refused EXEC, and may still have its transaction"
            ),
            SessionNotice::OwnLoginRefused => paced!(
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

    /// Whether a forwarded command with these claims is counted. An enforcing listener leaves out the reads that no
    /// rule matches: the server's command table shows that they change nothing, and counting would slow a cache down.
    #[inline]
    fn counts(&self, claims: &RequestClaims, write: bool) -> bool {
        self.gate.traffic.counts(claims)
            && (write || claims.rule().is_some() || self.rules().listener.only_observes)
    }

    /// Counts a command that goes through, and that no rule would refuse.
    #[inline(never)]
    fn count_forwarded<'k>(
        &self,
        act: &RedisRuleInput<'_>,
        mut keys: impl Iterator<Item = CommandKey<'k>> + Clone,
        claims: &RequestClaims,
    ) {
        let subject = match claims.rule() {
            Some(_) if claims.writes_unmatched() => {
                subject(act.name, self.rules().unmatched_key(act, keys), act.undeclared)
            }
            Some(rule) if let Some(subject) = self.subject_for_rule(rule, act.name) => subject,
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
    fn subject_of<'e>(&self, error: &'e RedisRefusal) -> RequestSubject<ShapedText<'e>>
    where
        'a: 'e,
    {
        let Some(command) = &error.command else {
            return RequestSubject::Other;
        };
        let matched_rule = error.rule.filter(|_| error.refusal.resource.is_some());
        let key = error.key.as_deref().map(str::as_bytes);
        matched_rule
            .and_then(|rule| self.subject_for_rule(rule, command))
            .unwrap_or_else(|| subject(command, key, error.has_undeclared_keys))
    }

    /// The group under which a command is counted. All keys that the rule's pattern matches form one group.
    fn subject_for_rule<'c>(&self, rule: usize, command: &'c str) -> Option<RequestSubject<ShapedText<'c>>>
    where
        'a: 'c,
    {
        Some(RequestSubject::Key {
            command: ShapedText::Fixed(command),
            key: ShapedText::Fixed(self.rules().rules[rule].keys.as_ref()?.as_str()),
        })
    }
}

fn subject<'c>(
    command: &'c str,
    key: Option<&'c [u8]>,
    undeclared_keys: bool,
) -> RequestSubject<ShapedText<'c>> {
    let command = ShapedText::Fixed(command);
    match key.map(ShapedText::Key) {
        Some(key) => RequestSubject::Key { command, key },
        None => RequestSubject::Command {
            command,
            undeclared_keys,
        },
    }
}
