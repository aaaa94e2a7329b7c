//! A rule can fence one very path, as `/state` or `/orders/{id}`. No scratch file has that fence, and the path itself has
//! real data. So `verify` only claims it.

use crate::hold::NoReport;
use crate::report::Report;
use crate::setup::place::{Extent, Gate, Place};
use crate::setup::stores::{self, Data, WRITES};

/// Makes `target` the place, if a rule fences it and none fences the scratch file below it.
pub(super) async fn narrow(mut place: Place, target: &str, accepts_claims: bool) -> Place {
    let path = target.split('?').next().unwrap_or_default();
    let is_folder = path.ends_with('/') && path == target || place.is_s3() && !place.path.contains('/');
    let below = place.gates[0].report().filter(|below| below.resources.is_empty());
    let Some(below) = below.filter(|_| stores::of(place.url()).profile().data == Data::Files && !is_folder)
    else {
        return place;
    };
    // A rule that is there, but gives no fence, says more than the lack of one below it.
    let has_rule =
        |report: &Report| is_fenced(report) || below.refusal.is_some() && report.refusal != below.refusal;
    if !write_at(&place.gates[0], target)
        .await
        .is_ok_and(|report| has_rule(&report))
    {
        return place;
    }
    if below.refusal.is_none() && !accepts_claims {
        place.extent = Extent::Unclear;
        return place;
    }
    for gate in &mut place.gates {
        gate.reports = write_at(gate, target)
            .await
            .map(|report| [report.clone(), report]);
    }
    Place {
        subject: target.to_owned(),
        extent: Extent::Exact,
        object: None,
        ..place
    }
}

/// The report on the first kind of write that has a fence here. Otherwise that on one which passes, or on a PUT.
async fn write_at(gate: &Gate, target: &str) -> Result<Report, NoReport> {
    let mut reports = Vec::new();
    for method in WRITES {
        reports.push(gate.ask(target, method).await?);
    }
    reports.sort_by_key(|report| (!is_fenced(report), report.refusal.is_some()));
    Ok(reports.swap_remove(0))
}

fn is_fenced(report: &Report) -> bool {
    report.refusal.is_none() && !report.resources.is_empty()
}
