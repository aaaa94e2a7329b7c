//! The results of the checks, for people and as JSON.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::place::Place;
use crate::cli::failed::{self, Failed};
use crate::cli::text::{counted, plain};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Check {
    Gate,
    LateWrite,
    OtherGates,
    DirectWrite,
    CutUpload,
    Spellings,
    Proof,
    Stranger,
}

/// What was seen, the reason, or the cure. Of two outcomes, the greater one counts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Ok(String),
    NotChecked(String),
    /// It leaves the exit code as it is.
    Warning(String),
    Fails(String),
}

/// The results for one place.
pub(super) struct Findings<'p> {
    pub place: &'p Place,
    outcomes: BTreeMap<Check, Outcome>,
    /// Scratch objects that could not be removed.
    pub left: Vec<String>,
}

impl<'p> Findings<'p> {
    pub fn new(place: &'p Place, of_gate: Outcome) -> Findings<'p> {
        Findings {
            place,
            outcomes: BTreeMap::from([(Check::Gate, of_gate)]),
            left: Vec::new(),
        }
    }

    /// The first outcome of a check stays.
    pub fn note(&mut self, check: Check, outcome: Outcome) {
        self.outcomes.entry(check).or_insert(outcome);
    }

    pub fn is_ok(&self, check: Check) -> bool {
        matches!(self.outcomes.get(&check), Some(Outcome::Ok(_)))
    }

    fn is_closed(&self) -> bool {
        matches!(self.outcomes.get(&Check::DirectWrite), Some(Outcome::Ok(seen)) if !seen.ends_with(OTHER_ADDRESS))
    }

    /// The name, the result and the detail of each check.
    fn rows(&self) -> [[&str; 3]; 8] {
        NAMES.map(|(check, name)| match self.outcomes.get(&check) {
            Some(Outcome::Ok(seen)) => [name, "ok", seen],
            Some(Outcome::Warning(cure)) => [name, "warning", cure],
            Some(Outcome::Fails(cure)) => [name, "fails", cure],
            Some(Outcome::NotChecked(why)) => [name, "not checked", why],
            None => [name, "not checked", "verify has stopped before"],
        })
    }

    fn json(&self) -> Value {
        let checks = self
            .rows()
            .map(|[check, result, detail]| json!({ "check": check, "result": result, "detail": detail }));
        let resources: Vec<_> = self
            .place
            .resources()
            .iter()
            .map(|resource| &resource.name)
            .collect();
        json!({ "place": self.place.shown(), "resources": resources, "checks": checks, "left": self.left })
    }
}

/// Prints the results. True if a late write was refused at each place, and nothing fails.
pub(super) fn print(all: &[Findings<'_>], stop: Option<&str>, as_json: bool) -> Result<bool, Failed> {
    let failed = all
        .iter()
        .flat_map(Findings::rows)
        .filter(|[_, result, _]| *result == "fails")
        .count();
    let is_verified = stop.is_none() && failed == 0 && all.iter().all(|one| one.is_ok(Check::LateWrite));
    let mut text = String::new();
    for one in all
        .iter()
        .filter(|one| stop.is_none() || one.outcomes.len() > 1 || !one.is_ok(Check::Gate))
    {
        text += &format!("{}\n", plain(&one.place.shown()));
        for [name, result, detail] in one.rows() {
            text += &format!("  {result:<13}{name:<14}{}\n", plain(detail));
        }
    }
    text += &match is_verified {
        true if all.iter().all(Findings::is_closed) => {
            "verified: a late write is refused, and so is a direct one with this login".into()
        }
        true => {
            "verified: the gate refuses a late write. Whether a job can write past the gate is unknown".into()
        }
        false if failed > 0 => format!("not verified: {} failed", counted(failed, "check")),
        false if stop.is_some() => "not verified: the checks have not ended".into(),
        false => "not verified: no late write was seen to be refused".to_owned(),
    };
    if as_json {
        let places: Vec<Value> = all.iter().map(Findings::json).collect();
        text = json!({ "ok": is_verified, "places": places, "stopped": stop }).to_string();
    }
    failed::print(&text)?;
    for (one, name) in all
        .iter()
        .flat_map(|one| one.left.iter().map(move |name| (one, name)))
    {
        eprintln!(
            "warning: {} may be left at {}; remove it by hand",
            plain(name),
            plain(&one.place.shown())
        );
    }
    if let Some(why) = stop {
        eprintln!("{}", plain(why));
    }
    Ok(is_verified)
}

pub(super) const OTHER_ADDRESS: &str =
    "Make sure that this is the gate's store: upstream.url has another address";
const NAMES: [(Check, &str); 8] = [
    (Check::Gate, "gate"),
    (Check::LateWrite, "late-write"),
    (Check::OtherGates, "other-gates"),
    (Check::DirectWrite, "direct-write"),
    (Check::CutUpload, "cut-upload"),
    (Check::Spellings, "spellings"),
    (Check::Proof, "proof"),
    (Check::Stranger, "stranger"),
];
