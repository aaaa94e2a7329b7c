//! The checks of `fencegate hold --strict` that query the gates: would each gate refuse the writes of the job (the
//! user's command) if its token were stale? A *route* is one `--via` or `--catch`, and leads to one or more gates.
//!
//! They run before the job, and again after it for SQL and plain TCP. All other evidence comes from the responses to
//! the job's own requests (`verdict/`).

use super::printable::printable;
use super::verdict::{JobReview, ProtectionGap};
use super::via::{ReportQuery, ReportQueryError};
use super::{HoldError, HoldPlan};
use crate::endpoint::{Endpoint, UrlProtocol};
use crate::report::WritingRead;

/// What the gates of one route report about the job's protection. The texts are for the user.
enum ProtectionStatus {
    /// The value lists the HTTP read methods that the gates count as writes.
    Protected(Vec<WritingRead>),
    /// At least one gate can't protect the job.
    Unprotected(String),
    /// No gate is available.
    Unknown(String),
}

/// Under `--strict`, fails unless each route has a gate that protects the job. Returns the HTTP read methods that the
/// gates count as writes, each with the index of its route.
pub(super) async fn before_job(plan: &HoldPlan<'_>) -> Result<Vec<(usize, WritingRead)>, HoldError> {
    let stop =
        |why: &str| HoldError::failed(format!("the command was not started, because of --strict: {why}"));
    if plan.options.strict && plan.gates().next().is_none() {
        return Err(stop(NO_ROUTE));
    }
    let mut writing_reads = Vec::new();
    for (route, (label, gate)) in plan.gates().enumerate().filter(|_| plan.options.strict) {
        match query_protection(gate).await {
            ProtectionStatus::Protected(reads) => {
                writing_reads.extend(reads.into_iter().map(|read| (route, read)))
            }
            ProtectionStatus::Unprotected(why) | ProtectionStatus::Unknown(why) => {
                return Err(stop(&format!("at {label}, {why}")));
            }
        }
    }
    Ok(writing_reads)
}

/// Checks SQL and TCP routes again. The gate says only at the start of such a session that it is fenced, and a reload
/// of the gate's configuration may change that.
pub(super) async fn after_job(review: &mut JobReview, plan: &HoldPlan<'_>) {
    for (route, (_, gate)) in plan.gates().enumerate() {
        if !matches!(gate.protocol, UrlProtocol::Http | UrlProtocol::Redis)
            && let ProtectionStatus::Unprotected(why) = query_protection(gate).await
        {
            return review.record_gap(route, ProtectionGap::Reported(why));
        }
    }
}

async fn query_protection(gate: &Endpoint) -> ProtectionStatus {
    let login = gate.login();
    // For HTTP and Redis, the query is only approximate, because a path or a key is known only when the job writes it.
    let (name, is_exact) = match gate.protocol {
        UrlProtocol::Http => (format!("/{}", gate.resource()), false),
        UrlProtocol::Redis => ("key".into(), false),
        UrlProtocol::Postgres | UrlProtocol::Mysql => {
            (login.path.clone(), login.user.is_some() && !login.path.is_empty())
        }
        UrlProtocol::Tcp => (String::new(), true),
    };
    let query = ReportQuery::about(&name);
    let hosts = gate.for_each_host();
    let mut unavailable = Vec::new();
    let mut writing_reads = Vec::new();
    for response in query.send_to_all(&hosts).await {
        let why = match response {
            Ok(report) if is_exact && let Some(why) = report.fencing.problem_and_fix() => {
                let nearest = report.nearest.map(|rule| format!(". {}", printable(&rule)));
                format!(
                    "the gate lets the session pass without a fence: {why}{}",
                    nearest.unwrap_or_default()
                )
            }
            Ok(report) if is_exact && let Some(why) = report.refusal.clone() => {
                format!("the gate refuses the session: {}", printable(&why))
            }
            Ok(report) if !report.has_fences => {
                "no rule of the gate enforces a fence; remove mode: observe, or add a rule".into()
            }
            Ok(report) => {
                writing_reads.extend(report.writing_reads);
                continue;
            }
            Err(why @ (ReportQueryError::Refused(_) | ReportQueryError::Unreachable { .. })) => {
                unavailable.push(printable(&why.to_string()));
                continue;
            }
            Err(no_gate) => no_gate.to_string(),
        };
        return ProtectionStatus::Unprotected(why);
    }
    match unavailable.len() == hosts.len() {
        true => ProtectionStatus::Unknown(unavailable.join("; ")),
        false => ProtectionStatus::Protected(writing_reads),
    }
}

pub(super) const NO_ROUTE: &str =
    "the job has no way to a gate, so nothing stops its late writes; add --via NAME=URL or --catch";
