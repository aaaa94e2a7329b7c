//! Answers the questions of `wire/report.rs` from the claims of a write. No token is compared.

use super::{Gate, Protocol};
use crate::config::Url;
use crate::decide::fence::Step;
use crate::decide::proof::{Finding, NoProof};
use crate::decide::rules::verdict::{Claims, Fault, Merged, Verdict};
use crate::decide::rules::{Miss, Mode, Rules, Scope};
use crate::marks::keeper::{Awaited, Keeper};
use crate::report::{PerTransaction, Proof, Report, Resource, Wait, server_id};
use crate::wire::report::Fencing;

/// Whether the token of a write with these claims is compared for all that it changes.
pub(crate) fn fencing(claims: &Claims) -> Fencing {
    // A resource is protected if one rule enforces its fence, even if another only observes it.
    let is_enforced = |name: &str| claims.enforced().any(|claim| claim.resource == name);
    let is_loose =
        |claim: Merged<'_>| claim.write && claim.mode == Mode::Observe && !is_enforced(claim.resource);
    if claims.writes_unmatched() {
        Fencing::Unmatched
    } else if claims.is_observed() && (claims.verdict() == Verdict::Observe || claims.all().any(is_loose)) {
        Fencing::Observed
    } else if claims.is_uncompared() {
        Fencing::Unread
    } else if claims.is_exempt() {
        Fencing::Exempt
    } else {
        Fencing::Ok
    }
}

/// What a finding about the asking client's own session says about the rights for proof. `rights` is the cure.
pub(crate) fn proof_of(finding: Option<Finding>, works: &str, rights: &str) -> Proof {
    match finding {
        Some(Finding::Gone) => Proof::Works(works.into()),
        Some(Finding::Unprovable(NoProof::Uncovered(why))) => Proof::Unused(why.to_string()),
        Some(Finding::Unprovable(why)) => Proof::Fails(why.to_string()),
        Some(Finding::Alive) | None => {
            Proof::Fails(format!("the gate can't end the job's session; {rights}"))
        }
    }
}

impl<P: Protocol> Gate<P> {
    /// The report on a question's write. `miss` is called if no rule matches.
    pub(crate) fn report_on(&self, claims: &Claims, miss: impl FnOnce() -> Miss) -> Report {
        let rules = P::rules(&self.settings);
        let keeper = self.current_keeper.get();
        let resource = |claim: Merged<'_>| Resource {
            name: claim.resource.to_owned(),
            lock: rules.former().guards.name_of(claim.resource),
            magnitude: keeper
                .fences
                .highest_seen(claim.resource)
                .and_then(|mark| mark.0.checked_ilog10()),
            passes_without_token: rules
                .terms()
                .nth(claim.rule)
                .is_none_or(|rule| rule.may_pass_without_token())
                && !rules.former().guards.is_required_for(claim.resource),
        };
        let guards = &rules.former().guards;
        // A question has no token, and names no lock.
        let is_of_question = |fault| match fault {
            Fault::WrongLock => guards.requires_names(),
            other => matches!(other, Fault::Missing | Fault::Malformed(_)),
        };
        let refusal = match claims.verdict() {
            Verdict::Refuse(objection) if !is_of_question(objection.fault) => Some(format!(
                "{}: {}",
                objection.reason().as_str(),
                claims.detail(objection)
            )),
            _ => None,
        };
        let miss = claims.rule().is_none().then(miss).unwrap_or_default();
        let url = &self.listener.upstream.url;
        let listed = url
            .several()
            .map_or_else(|| vec![url.clone()], |several| several.hosts);
        let servers = listed
            .into_iter()
            .chain(self.route().and_then(|route| route.server()));
        let id = |server: Url| Some(server_id(server.to_string().split_once("://")?.1));
        Report {
            fencing: match fencing(claims) {
                Fencing::Unread => Fencing::Ok,
                other => other,
            },
            refusal,
            nearest: miss
                .rule
                .zip(miss.why)
                .map(|(rule, why)| format!("The nearest rule, {rule}, {why}")),
            resources: claims.enforced().map(resource).collect(),
            has_fences: rules.has_fences(),
            is_standby: !keeper.is_owner(),
            servers: servers.filter_map(id).collect(),
            knows_s3: false,
            has_copied_user: false,
            writing_reads: Vec::new(),
            cuts_uploads: false,
            proof: None,
            logins: self.login_kinds(),
            wait: wait(claims, &keeper),
            per_transaction: claims
                .rule()
                .and_then(|index| rules.terms().nth(index))
                .filter(|rule| rules.former().scope(rule) == Scope::Transaction)
                .map(|rule| PerTransaction {
                    passes_without_token: rule.may_pass_without_token(),
                    token_names: Vec::new(),
                    resource_names: Vec::new(),
                }),
        }
    }
}

/// What requests wait for at the resources of these claims.
fn wait(claims: &Claims, keeper: &Keeper) -> Option<Wait> {
    claims.enforced().find_map(|claim| {
        let step = keeper.step_with_waiters(claim.resource)?;
        Some(match keeper.awaited(claim.resource) {
            Some((Awaited::Session, _)) => Wait::OldSession,
            Some((Awaited::EarlierRun | Awaited::LostMarks, _)) => Wait::EarlierRun,
            Some((Awaited::Gates, _)) => Wait::OtherGates,
            Some((Awaited::AbandonedWrite | Awaited::Closed(_), _)) => Wait::OlderWrites,
            None if matches!(step, Step::Draining) => Wait::OlderWrites,
            None => Wait::Marks,
        })
    })
}

pub(crate) const PROOF_IS_OFF: &str = "the listener has upstream.proof: false";
