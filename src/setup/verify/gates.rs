//! The checks of `fencegate verify` that need only the gates' own reports on what they would do. The check `gate` shows
//! that a rule fences the target (a folder, bucket or database). The check `proof` shows that the gate has the rights
//! to end an old lock holder's session at the store.

use crate::clients::with_step_timeout;
use crate::report::{GateReport, ProofStatus};
use crate::setup::outcome::CheckOutcome;
use crate::setup::stores::{self, DataModel};
use crate::setup::target::{FenceExtent, VerifyTarget};
use crate::wire::report::FencingStatus;

/// Checks that each address is a gate, and that it fences the target for these locks.
pub(super) fn check_rules(target: &VerifyTarget, locks: &[String]) -> CheckOutcome {
    let data = stores::driver_for(target.url()).profile().data;
    let hint = match data {
        DataModel::Keys => ". --prefix names the beginning of the job's keys",
        _ if target.extent == FenceExtent::Unclear => {
            ". A rule fences only this very path. If the job writes nothing below it, add --accept-claims"
        }
        DataModel::Files
            if target
                .resources()
                .iter()
                .any(|one| one.name.contains(&target.name)) =>
        {
            ". Each object here has its own resource, so name one in the URL"
        }
        _ if target.path.is_empty() => ". Name the job's folder, bucket or database in the URL",
        _ => "",
    };
    for gate in &target.gates {
        let why = match &gate.reports {
            Err(why) => why.to_string(),
            Ok([write, _]) if let Some(why) = rule_problem(write, locks) => why + hint,
            Ok([_, removal]) if let Some(why) = removal.fencing.problem_and_fix() => {
                format!("a removal passes without a fence: {why}")
            }
            Ok([_, removal]) if removal.fencing == FencingStatus::Exempt => EXEMPT_RULE_HINT.into(),
            Ok(_) if target.path.is_empty() && data == DataModel::Tables => {
                format!("the place is unknown{hint}")
            }
            Ok(_) => continue,
        };
        return CheckOutcome::failure(match target.gates.len() {
            1 => why,
            _ => format!("{}: {why}", gate.url.address()),
        });
    }
    let names: Vec<&str> = target
        .resources()
        .iter()
        .map(|resource| &*resource.name)
        .collect();
    let gap = match target
        .resources()
        .iter()
        .any(|resource| resource.passes_without_token)
    {
        true => ". But writes without a token can pass; missing: deny stops them",
        false => "",
    };
    let extent = if target.is_exact() {
        " at this very path, and not below it"
    } else {
        ""
    };
    CheckOutcome::Shown(format!(
        "a rule enforces the fence of {}{extent}{gap}",
        names.join(", ")
    ))
}

fn rule_problem(report: &GateReport, locks: &[String]) -> Option<String> {
    let nearest = report
        .nearest
        .as_ref()
        .map(|rule| format!(". {rule}"))
        .unwrap_or_default();
    if let Some(why) = &report.refusal {
        return Some(format!(
            "the gate refuses each write here: {why}; correct the URL or the rule{nearest}"
        ));
    }
    if let Some(why) = report.fencing.problem_and_fix() {
        return Some(format!("a write passes without a fence: {why}{nearest}"));
    }
    if report.fencing == FencingStatus::Exempt {
        return Some(EXEMPT_RULE_HINT.into());
    }
    report.resources.iter().find_map(|resource| {
        let lock = resource.lock.as_ref().filter(|lock| !locks.is_empty() && !locks.contains(lock))?;
        Some(format!("{} belongs to the lock {lock:?}; take that lock, or give the gate's name for yours with --lock-name", resource.name))
    })
}

pub(super) async fn check_proof(target: &VerifyTarget) -> CheckOutcome {
    let judge = |proof| match proof {
        Some(ProofStatus::Works(how)) => CheckOutcome::Shown(how),
        Some(ProofStatus::Fails(why)) => CheckOutcome::failure(why),
        Some(ProofStatus::Unused(why)) => {
            CheckOutcome::Unknown(format!("the gate waits for settle_after here: {why}"))
        }
        None => CheckOutcome::Unknown(
            "this protocol has no proof; settle_after must cover the longest write".into(),
        ),
    };
    let mut tries = Vec::new();
    for gate in &target.gates {
        let proof = with_step_timeout(stores::driver_for(&gate.url).proof(target, gate)).await;
        tries.push(proof.map(judge).into());
    }
    CheckOutcome::worst(tries)
}

const EXEMPT_RULE_HINT: &str = "a rule with action: pass lets a write here pass without a fence; name a place that has one, or narrow that rule";
