//! Builds the report that a gate gives to `fencegate hold` (which runs a job under a lock) and to `fencegate verify`.
//! They describe a write, and the report says whether it would be fenced, under which resources and locks, and what it
//! would wait for. `wire/report.rs` has the format.
//!
//! The report comes from the *claims* that the rules find in the write (its resources). No token is compared.

use super::{Gate, Protocol};
use crate::config::UpstreamUrl;
use crate::decide::fence::FenceStep;
use crate::decide::proof::{NoProofReason, ProbeFinding};
use crate::decide::rules::verdict::{MergedClaim, ObjectionKind, RequestClaims, Verdict};
use crate::decide::rules::{self, NearMiss, RuleList, RuleMode, TokenScope};
use crate::marks::keeper::{Keeper, RaiseBlocker};
use crate::report::{GateReport, PerTransaction, ProofStatus, ReportedResource, ReportedWait, server_id};
use crate::wire::report::FencingStatus;

/// Whether a write with these claims has its token compared for every resource that it changes.
pub(crate) fn fencing(claims: &RequestClaims) -> FencingStatus {
    // A resource is protected if one rule enforces its fence, even if another only observes it.
    let is_enforced = |name: &str| claims.enforced().any(|claim| claim.resource == name);
    let is_loose = |claim: MergedClaim<'_>| {
        claim.write && claim.mode == RuleMode::Observe && !is_enforced(claim.resource)
    };
    if claims.writes_unmatched() {
        FencingStatus::Unmatched
    } else if claims.is_observed() && (claims.verdict() == Verdict::Observe || claims.all().any(is_loose)) {
        FencingStatus::Observed
    } else if claims.is_uncompared() {
        FencingStatus::Unread
    } else if claims.is_exempt() {
        FencingStatus::Exempt
    } else {
        FencingStatus::Ok
    }
}

/// Says whether the gate can get *proof*: the store's confirmation that a session is gone. `finding` is the result of a
/// test on the requesting client's own session. `works` is the text for a success, and `rights` is the hint for
/// missing rights.
pub(crate) fn proof_status(finding: Option<ProbeFinding>, works: &str, rights: &str) -> ProofStatus {
    match finding {
        Some(ProbeFinding::Gone) => ProofStatus::Works(works.into()),
        Some(ProbeFinding::Unprovable(NoProofReason::Uncovered(why))) => ProofStatus::Unused(why.to_string()),
        Some(ProbeFinding::Unprovable(why)) => ProofStatus::Fails(why.to_string()),
        Some(ProbeFinding::Alive) | None => {
            ProofStatus::Fails(format!("the gate can't end the job's session; {rights}"))
        }
    }
}

impl<P: Protocol> Gate<P> {
    /// Builds the report on a write with these claims. If no rule matches, `miss` is called to find the nearest rule.
    pub(crate) fn report_on(&self, claims: &RequestClaims, miss: impl FnOnce() -> NearMiss) -> GateReport {
        let rules = P::rules(&self.settings);
        let keeper = self.current_keeper.get();
        let resource = |claim: MergedClaim<'_>| ReportedResource {
            name: claim.resource.to_owned(),
            lock: rules.guards().name_of(claim.resource),
            magnitude: keeper
                .fences
                .highest_seen(claim.resource)
                .and_then(|mark| mark.0.checked_ilog10()),
            passes_without_token: rules
                .terms()
                .nth(claim.rule)
                .is_none_or(|rule| rule.may_pass_without_token())
                && !rules.guards().is_required_for(claim.resource),
        };
        let guards = &rules.guards();
        // A request for a report has no token and names no lock. Refusals for that reason say nothing about the write.
        let is_caused_by_query = |fault| match fault {
            ObjectionKind::WrongLock => guards.requires_lock_names(),
            other => matches!(other, ObjectionKind::Missing | ObjectionKind::Malformed(_)),
        };
        let refusal = match claims.verdict() {
            Verdict::Refuse(objection) if !is_caused_by_query(objection.kind) => Some(format!(
                "{}: {}",
                objection.reason().as_str(),
                claims.detail(objection)
            )),
            _ => None,
        };
        let miss = claims.rule().is_none().then(miss).unwrap_or_default();
        let url = &self.listener.upstream.url;
        let listed = url
            .server_list()
            .map_or_else(|| vec![url.clone()], |several| several.hosts);
        let servers = listed
            .into_iter()
            .chain(self.route().and_then(|route| route.server()));
        let id = |server: UpstreamUrl| Some(server_id(server.to_string().split_once("://")?.1));
        GateReport {
            fencing: match fencing(claims) {
                FencingStatus::Unread => FencingStatus::Ok,
                other => other,
            },
            refusal,
            nearest: miss
                .rule
                .zip(miss.why)
                .map(|(rule, why)| format!("The nearest rule, {rule}, {why}")),
            resources: claims.enforced().map(resource).collect(),
            has_fences: rules::has_fences(&**rules),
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
                .filter(|rule| rule.scope == TokenScope::Transaction)
                .map(|rule| PerTransaction {
                    passes_without_token: rule.may_pass_without_token(),
                    token_names: Vec::new(),
                    resource_names: Vec::new(),
                }),
        }
    }
}

/// What requests are waiting for at the resources of these claims, if any are waiting.
fn wait(claims: &RequestClaims, keeper: &Keeper) -> Option<ReportedWait> {
    claims.enforced().find_map(|claim| {
        let step = keeper.step_with_waiters(claim.resource)?;
        Some(match keeper.blocker_of(claim.resource) {
            Some((RaiseBlocker::Session, _)) => ReportedWait::OldSession,
            Some((RaiseBlocker::EarlierRun | RaiseBlocker::LostMarks, _)) => ReportedWait::EarlierRun,
            Some((RaiseBlocker::Gates, _)) => ReportedWait::OtherGates,
            Some((RaiseBlocker::AbandonedWrite | RaiseBlocker::Closed(_), _)) => ReportedWait::OlderWrites,
            None if matches!(step, FenceStep::Draining) => ReportedWait::OlderWrites,
            None => ReportedWait::Marks,
        })
    })
}

pub(crate) const PROOF_IS_OFF: &str = "the listener has upstream.proof: false";
