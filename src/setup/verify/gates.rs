//! The checks that the gates answer themselves: their rules, and their rights for proof.

use crate::clients::in_time;
use crate::report::{Proof, Report};
use crate::setup::outcome::Outcome;
use crate::setup::place::{Extent, Place};
use crate::setup::stores::{self, Data};
use crate::wire::report::Fencing;

/// Whether each address is a gate, and fences the place for these locks.
pub(super) fn check_rules(place: &Place, locks: &[String]) -> Outcome {
    let data = stores::of(place.url()).profile().data;
    let hint = match data {
        Data::Keys => ". --prefix names the beginning of the job's keys",
        _ if place.extent == Extent::Unclear => {
            ". A rule fences only this very path. If the job writes nothing below it, add --accept-claims"
        }
        Data::Files if place.resources().iter().any(|one| one.name.contains(&place.name)) => {
            ". Each object here has its own resource, so name one in the URL"
        }
        _ if place.path.is_empty() => ". Name the job's folder, bucket or database in the URL",
        _ => "",
    };
    for gate in &place.gates {
        let why = match &gate.reports {
            Err(why) => why.to_string(),
            Ok([write, _]) if let Some(why) = objection(write, locks) => why + hint,
            Ok([_, removal]) if let Some(why) = removal.fencing.gap() => {
                format!("a removal passes without a fence: {why}")
            }
            Ok([_, removal]) if removal.fencing == Fencing::Exempt => EXEMPT.into(),
            Ok(_) if place.path.is_empty() && data == Data::Tables => {
                format!("the place is unknown{hint}")
            }
            Ok(_) => continue,
        };
        return Outcome::failure(match place.gates.len() {
            1 => why,
            _ => format!("{}: {why}", gate.url.address()),
        });
    }
    let names: Vec<&str> = place.resources().iter().map(|resource| &*resource.name).collect();
    let gap = match place
        .resources()
        .iter()
        .any(|resource| resource.passes_without_token)
    {
        true => ". But writes without a token can pass; missing: deny stops them",
        false => "",
    };
    let extent = if place.is_exact() {
        " at this very path, and not below it"
    } else {
        ""
    };
    Outcome::Shown(format!(
        "a rule enforces the fence of {}{extent}{gap}",
        names.join(", ")
    ))
}

fn objection(report: &Report, locks: &[String]) -> Option<String> {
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
    if let Some(why) = report.fencing.gap() {
        return Some(format!("a write passes without a fence: {why}{nearest}"));
    }
    if report.fencing == Fencing::Exempt {
        return Some(EXEMPT.into());
    }
    report.resources.iter().find_map(|resource| {
        let lock = resource.lock.as_ref().filter(|lock| !locks.is_empty() && !locks.contains(lock))?;
        Some(format!("{} belongs to the lock {lock:?}; take that lock, or give the gate's name for yours with --lock-name", resource.name))
    })
}

pub(super) async fn check_proof(place: &Place) -> Outcome {
    let judge = |proof| match proof {
        Some(Proof::Works(how)) => Outcome::Shown(how),
        Some(Proof::Fails(why)) => Outcome::failure(why),
        Some(Proof::Unused(why)) => Outcome::Unknown(format!("the gate waits for settle_after here: {why}")),
        None => {
            Outcome::Unknown("this protocol has no proof; settle_after must cover the longest write".into())
        }
    };
    let mut tries = Vec::new();
    for gate in &place.gates {
        let proof = in_time(stores::of(&gate.url).proof(place, gate)).await;
        tries.push(proof.map(judge).into());
    }
    Outcome::worst(tries)
}

const EXEMPT: &str = "a rule with action: pass lets a write here pass without a fence; name a place that has one, or narrow that rule";
