//! The input and the output of `fencegate explain`, which says what a gate would do with a request without
//! sending it. [`ExplainQuery`] describes the request. Each protocol runs it through its rules, and writes the result
//! into [`ExplainOutput`]. The texts that all protocols share are here.

use std::fmt::Write;
use std::net::IpAddr;

use crate::base::{Reason, TokenLabels};
use crate::config::{EXCLUDED_CLIENT, ListenerConfig, LockServiceConfig};
use crate::decide::rules::verdict::{RequestClaims, RuleObjection, Verdict};
use crate::decide::rules::{ClientAllowlist, MissingTokenPolicy, RuleScratch, RuleTerms};

/// A request that a client might send. Each protocol uses the fields that it knows.
#[derive(Clone, Debug)]
pub struct ExplainQuery {
    /// The words of the request: for HTTP the method and the URL, for Redis a command.
    pub words: Vec<String>,
    /// The resource, where it is not named in the words.
    pub resource: Option<String>,
    /// The token, where it is not part of the words.
    pub token: Option<String>,
    /// Header fields, as `Name: value`. Protocols without fields take `Fencing-Lock` and `Fencing-Tokens` from here.
    pub fields: Vec<String>,
    /// The body, for HTTP.
    pub body: Option<Vec<u8>>,
    /// The client's address.
    pub from: IpAddr,
}

impl ExplainQuery {
    /// Fails if the query has a body, for a protocol whose requests have none.
    pub(crate) fn refuse_body(&self) -> Result<(), String> {
        match self.body {
            Some(_) => Err("a body is only for a listener that speaks HTTP; leave it out".into()),
            None => Ok(()),
        }
    }

    /// Reads the client's locks from the `Fencing-` fields, for a protocol that has no header fields. `None` if there
    /// are other fields.
    pub(crate) fn labels(&self) -> Option<TokenLabels> {
        let mut words = Vec::new();
        for field in &self.fields {
            let (name, value) = field.split_once(':')?;
            let (prefix, keyword) = name.split_once('-')?;
            prefix.eq_ignore_ascii_case("fencing").then_some(())?;
            words.extend([keyword.as_bytes(), value.trim().as_bytes()]);
        }
        TokenLabels::read(words.into_iter())
    }
}

/// The output of `explain`. Each finding is one line that begins with a label.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExplainOutput(pub(crate) String);

impl ExplainOutput {
    /// Begins the output with the lines that describe this listener.
    #[must_use]
    pub(crate) fn about(listener: &ListenerConfig) -> ExplainOutput {
        let mut lines = ExplainOutput::default();
        let summary = format!("{} ({} to {})", listener.name, listener.bind, listener.upstream);
        lines.add("listener", &summary);
        if let Some(hosts) = &listener.access.hosts {
            let networks: Vec<_> = hosts.cidr.iter().map(ToString::to_string).collect();
            lines.add("hosts", &format!("only {} can connect", networks.join(", ")));
        }
        if listener.access.checks_logins() {
            lines.add(
                "login",
                "is checked first; the lines below are for a client that may write",
            );
        }
        lines
    }

    /// Adds the resources and tokens of a session. `unread` is a token that the rule could not read.
    pub(crate) fn add_claims(&mut self, scratch: &RuleScratch, unread: Option<&str>) {
        for claim in scratch.claims.all() {
            let token = claim
                .token
                .map(|token| format!("{} ({})", claim.format.show(token), claim.format.as_str()));
            self.add("resource", claim.resource);
            self.add("token", token.as_deref().or(unread).unwrap_or("none"));
        }
    }

    /// Adds the line that says whether a request or a session under `rule` passes, is refused, or has its token
    /// compared. `claims` is what the rules have found in it. `passes` is the text for a pass without a comparison.
    pub(crate) fn add_verdict(
        &mut self,
        unit: VerdictUnit,
        claims: &RequestClaims,
        rule: Option<&RuleTerms>,
        passes: &str,
    ) {
        let compared = || rule.map(|rule| unit.compared_text(rule)).unwrap_or_default();
        let refused =
            |objection: RuleObjection| unit.refused_text(objection.reason(), claims.detail(objection));
        let decision = match claims.verdict() {
            Verdict::Pass if claims.has_foreign_read() => unit.foreign_read_text().to_owned(),
            Verdict::Pass => passes.to_owned(),
            Verdict::Observe if rule.is_none() => {
                claims.objection().map_or_else(compared, refused) + OBSERVED_BY_LISTENER
            }
            Verdict::Observe => claims.objection().map_or_else(compared, refused) + unit.observed_text(),
            Verdict::Compare => compared(),
            Verdict::Refuse(objection) => refused(objection),
        };
        self.add("decision", &decision);
    }

    /// Adds whether the client may use the gate's credentials. Returns false if its address is refused. A query has no
    /// client certificate, so the output only mentions that one is needed.
    pub(crate) fn add_client(&mut self, allow: Option<&ClientAllowlist>, from: IpAddr) -> bool {
        let Some(allow) = allow else { return true };
        let is_allowed = allow.fits_address(from);
        if !is_allowed {
            self.add("from", &format!("{from} (set another address with --from)"));
            self.add("decision", &format!("refused (not-allowed): {EXCLUDED_CLIENT}"));
        } else if allow.client_cert.is_some() {
            self.add(
                "client",
                "needs a certificate that upstream.credentials.allow names",
            );
        }
        is_allowed
    }

    /// Adds the lock that guards each resource in the output so far, even if no lock service is queried about it.
    /// `lock_of` returns the name of a resource's lock.
    pub(crate) fn add_all_locks(
        &mut self,
        services: &[LockServiceConfig],
        lock_of: impl Fn(&str) -> Option<String>,
    ) {
        let findings = self.0.clone();
        for finding in findings
            .lines()
            .filter_map(|line| line.strip_prefix("resource  "))
        {
            // Redis names the rule in the same line.
            let resource = finding.split(" by rule ").next().unwrap_or(finding);
            if !services.iter().any(|service| service.names.guard(resource))
                && let Some(lock) = lock_of(resource)
            {
                self.add_once("lock", &format!("the lock {lock:?}"));
            }
            for service in services {
                let Some(mut lock) = service.describe_lock(resource) else {
                    continue;
                };
                if service.confirm {
                    lock += "; only its holder's token can raise the mark";
                }
                if service.watch {
                    lock += "; the mark rises when its holder is gone";
                }
                self.add("lock", &lock);
            }
        }
    }

    fn add_once(&mut self, label: &str, text: &str) {
        let mut line = ExplainOutput::default();
        line.add(label, text);
        if !self.0.contains(&line.0) {
            self.0 += &line.0;
        }
    }

    /// Adds a finding.
    pub(crate) fn add(&mut self, label: &str, text: &str) {
        let _ = writeln!(self.0, "{label:<10}{text}");
    }
}

/// Is appended to the refusal that the listener would give if it were enforcing.
const OBSERVED_BY_LISTENER: &str =
    "; the listener only observes: this is counted and logged, and it goes through";

/// The unit of work that a verdict is about. It selects the wording.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VerdictUnit {
    Read,
    Write,
    Session,
    /// A transaction of a database that presents its own token.
    Transaction,
}

impl VerdictUnit {
    /// The text for a read whose client has only tokens of other locks than this resource's.
    pub(crate) fn foreign_read_text(self) -> &'static str {
        match self {
            VerdictUnit::Read | VerdictUnit::Write | VerdictUnit::Transaction => {
                "passes like a read without a token: the client doesn't hold this resource's lock"
            }
            VerdictUnit::Session => "passes: it doesn't hold this resource's lock, so it starts as read-only",
        }
    }

    pub(crate) fn refused_text(self, reason: Reason, detail: &str) -> String {
        let end = match self {
            VerdictUnit::Session => "; the session is ended",
            VerdictUnit::Transaction => "; the transaction fails, and the session goes on",
            VerdictUnit::Read | VerdictUnit::Write => "",
        };
        format!("refused ({}): {detail}{end}", reason.as_str())
    }

    pub(crate) fn compared_text(self, rule: &RuleTerms) -> String {
        let wait = rule.drain_timeout;
        let text = match self {
            VerdictUnit::Read | VerdictUnit::Write => format!(
                "compared: the request is refused (stale-token) if its token is lower than the highest one that the \
                 resource has seen; a higher token raises the mark, and the request waits up to {wait:?} for older writes"
            ),
            VerdictUnit::Transaction => format!(
                "compared in each transaction: a token lower than the highest seen for its resource is refused, an equal \
                 one goes on, a higher one raises the mark and waits up to {wait:?} until older transactions are rolled back"
            ),
            VerdictUnit::Session => format!(
                "compared: a token lower than the highest seen for its resource is refused, an equal one goes on, \
                 a higher one raises the mark, cuts older sessions and waits for them, for up to {wait:?}"
            ),
        };
        text + match (rule.missing, self) {
            (MissingTokenPolicy::Deny, _) | (_, VerdictUnit::Read) => "",
            (MissingTokenPolicy::Pass, VerdictUnit::Write) => {
                "; without a token it passes, and counts as older than all tokens"
            }
            (MissingTokenPolicy::Pass, VerdictUnit::Session | VerdictUnit::Transaction) => {
                "; without a token it passes, and counts as older than every token"
            }
            (MissingTokenPolicy::PassUntilFenced, _) => {
                "; without a token it passes until the resource has seen one"
            }
        }
    }

    pub(crate) fn observed_text(self) -> &'static str {
        match self {
            VerdictUnit::Read | VerdictUnit::Write => {
                "; the rule only observes: refusals are counted and logged, and the request goes through"
            }
            VerdictUnit::Session | VerdictUnit::Transaction => {
                "; the rule only observes: this is counted and logged, and the session goes through"
            }
        }
    }
}
