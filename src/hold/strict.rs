//! `--strict`: asks each gate before the job whether it can protect it. The answers to the job's own requests tell
//! the rest (`verdict/`).

use super::printable::printable;
use super::verdict::{Gap, Review};
use super::via::{NoReport, Question};
use super::{Plan, Stop};
use crate::endpoint::{Endpoint, Protocol};
use crate::report::WritingRead;

/// What the hosts of a URL say about the job's protection. The texts are for the user.
enum Finding {
    Protected(Vec<WritingRead>),
    /// One host can't protect the job.
    Unprotected(String),
    /// No host is available.
    Unknown(String),
}

/// Fails if the job is known to be unprotected. Returns where reads may write, with the index of each way.
pub(super) async fn before_job(plan: &Plan<'_>) -> Result<Vec<(usize, WritingRead)>, Stop> {
    let stop = |why: &str| Stop::failed(format!("the command was not started, because of --strict: {why}"));
    if plan.options.strict && plan.gates().next().is_none() {
        return Err(stop(NO_WAY));
    }
    let mut writing_reads = Vec::new();
    for (way, (label, gate)) in plan.gates().enumerate().filter(|_| plan.options.strict) {
        match ask(gate).await {
            Finding::Protected(reads) => writing_reads.extend(reads.into_iter().map(|read| (way, read))),
            Finding::Unprotected(why) | Finding::Unknown(why) => {
                return Err(stop(&format!("at {label}, {why}")));
            }
        }
    }
    Ok(writing_reads)
}

/// A session learns only at its start that it is fenced, and a reload may have changed that.
pub(super) async fn after_job(review: &mut Review, plan: &Plan<'_>) {
    for (way, (_, gate)) in plan.gates().enumerate() {
        if !matches!(gate.protocol, Protocol::Http | Protocol::Redis)
            && let Finding::Unprotected(why) = ask(gate).await
        {
            return review.note_gap(way, Gap::Reported(why));
        }
    }
}

async fn ask(gate: &Endpoint) -> Finding {
    let login = gate.login();
    // A path or a key is known only when the job writes it.
    let (name, is_exact) = match gate.protocol {
        Protocol::Http => (format!("/{}", gate.resource()), false),
        Protocol::Redis => ("key".into(), false),
        Protocol::Postgres | Protocol::Mysql => (
            login.place.clone(),
            login.user.is_some() && !login.place.is_empty(),
        ),
        Protocol::Tcp => (String::new(), true),
    };
    let question = Question::about(&name);
    let hosts = gate.for_each_host();
    let mut unavailable = Vec::new();
    let mut writing_reads = Vec::new();
    for answer in question.ask_all(&hosts).await {
        let why = match answer {
            Ok(report) if is_exact && let Some(why) = report.fencing.gap() => {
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
            Err(why @ (NoReport::Refused(_) | NoReport::Unreachable { .. })) => {
                unavailable.push(printable(&why.to_string()));
                continue;
            }
            Err(no_gate) => no_gate.to_string(),
        };
        return Finding::Unprotected(why);
    }
    match unavailable.len() == hosts.len() {
        true => Finding::Unknown(unavailable.join("; ")),
        false => Finding::Protected(writing_reads),
    }
}

pub(super) const NO_WAY: &str =
    "the job has no way to a gate, so nothing stops its late writes; add --via NAME=URL or --catch";
