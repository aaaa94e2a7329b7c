//! Checks that no other spelling of a name reaches the same data past its fence. The gate is only asked, and the store
//! only read, so no further mark is raised.

use std::io;

use super::findings::Outcome;
use super::scratch::{Scratch, is_refusal};
use crate::clients::http::target;
use crate::endpoint::Protocol;
use crate::hold::Token;

pub(super) async fn check(scratch: &mut Scratch<'_>, token: &Token) -> io::Result<Outcome> {
    if let Some(outcome) = lacks_s3(scratch).await {
        return Ok(outcome);
    }
    let (place, is_http) = (scratch.place, scratch.place.protocol() == Protocol::Http);
    let spellings = match place.protocol() {
        Protocol::Http => of_path(&format!("{}/{}", place.path, place.name)),
        Protocol::Mysql
            if scratch
                .statement(token, "SELECT @@lower_case_table_names")
                .await?
                != "0" =>
        {
            vec![(other_case(&place.path), FOLD)]
        }
        Protocol::Mysql => {
            return Ok(Outcome::Ok(
                "the server tells the names of databases apart by their case".into(),
            ));
        }
        _ => {
            return Ok(Outcome::NotChecked(
                "a name has only one spelling in this protocol".into(),
            ));
        }
    };
    for gate in &place.gates {
        for (spelling, cure) in &spellings {
            let report = gate.ask(spelling, false).await.map_err(io::Error::other)?;
            let mut own = gate.report().into_iter().flat_map(|own| &own.resources);
            if report.refusal.is_some()
                || own.all(|own| report.resources.iter().any(|other| other.name == own.name))
            {
                continue;
            }
            let is_same = !is_http
                || match scratch.read(spelling).await {
                    Ok(content) => content.is_some_and(|content| content == place.name),
                    Err(error) if is_refusal(&error, &[""]) || error.kind() == io::ErrorKind::TimedOut => {
                        return Err(error);
                    }
                    Err(_of_the_store) => false,
                };
            if is_same {
                let fence = report
                    .resources
                    .first()
                    .map_or("no fence".into(), |other| format!("the fence of {}", other.name));
                return Ok(Outcome::Fails(format!(
                    "the store takes {spelling} for the same data, and the gate gives that {fence}; {cure}"
                )));
            }
        }
    }
    Ok(Outcome::Ok(format!(
        "of {} tried, each is fenced, refused, or other data for the store",
        spellings.len()
    )))
}

/// With the key `s3`, a gate reads a bucket in the host or refuses that host. This needs no token.
pub(super) async fn lacks_s3(scratch: &mut Scratch<'_>) -> Option<Outcome> {
    let place = scratch.place;
    let mut reports = place.gates.iter().filter_map(|gate| gate.report());
    reports.find(|report| place.protocol() == Protocol::Http && !report.knows_s3)?;
    let _any_answer_shows_the_store = scratch.read(&format!("{}_", place.target())).await;
    scratch.is_s3.then(|| Outcome::Fails(WITHOUT_S3.into()))
}

/// Other targets for a path, each with the cure if it gets past the fence. Each differs in one segment or slash.
fn of_path(path: &str) -> Vec<(String, &'static str)> {
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let mut all = Vec::new();
    for (at, segment) in segments.iter().enumerate() {
        let (before, own, after) = (
            target(&segments[..at].join("/")),
            target(segment),
            target(&segments[at + 1..].join("/")),
        );
        all.push((format!("{before}{}{after}", target(&other_case(segment))), FOLD));
        let all_encoded: String = segment.bytes().map(|byte| format!("%{byte:02X}")).collect();
        all.push((format!("{before}/{all_encoded}{after}"), NARROW));
        all.extend([".", "%20", ";a"].map(|end| (format!("{before}{own}{end}{after}"), NARROW)));
        if let Some(rest) = after.strip_prefix('/') {
            all.extend(
                ["\\", "%5C", "%2F", "//", "/./"]
                    .map(|slash| (format!("{before}{own}{slash}{rest}"), NARROW)),
            );
        }
    }
    all
}

fn other_case(name: &str) -> String {
    Some(name.to_uppercase())
        .filter(|upper| upper != name)
        .unwrap_or_else(|| name.to_lowercase())
}

const FOLD: &str = "the store ignores letter case, so set fold_case: true in the rule";
const NARROW: &str =
    "write the folder's name into the rule's path, and let the listener deny unmatched writes";
const WITHOUT_S3: &str = "the store is S3, and the listener lacks the key s3, so a bucket in the host or keys in a body get \
    past the rules; add s3: {} to the listener, with domains: [the store's host names]";
