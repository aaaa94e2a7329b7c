//! Lets `fencegate verify` check a rule that fences one exact path, such as `/state` or `/orders/{id}`.
//!
//! `verify` normally writes a temporary (*scratch*) file below the URL's path. Such a rule would not fence that file,
//! and the path itself has real data. So `verify` writes nothing there, and only sends *claims*: requests that the gate
//! judges like writes, but doesn't forward.

use crate::hold::ReportQueryError;
use crate::report::GateReport;
use crate::setup::stores::{self, DataModel, WRITES};
use crate::setup::target::{FenceExtent, TargetGate, VerifyTarget};

/// Switches the check to the URL's exact path, if a rule fences that path and none fences the scratch file below it.
pub(super) async fn narrow_to_exact_path(
    mut target: VerifyTarget,
    request_target: &str,
    accepts_claims: bool,
) -> VerifyTarget {
    let path = request_target.split('?').next().unwrap_or_default();
    let is_folder =
        path.ends_with('/') && path == request_target || target.is_s3() && !target.path.contains('/');
    let below = target.gates[0]
        .report()
        .filter(|below| below.resources.is_empty());
    let Some(below) =
        below.filter(|_| stores::driver_for(target.url()).profile().data == DataModel::Files && !is_folder)
    else {
        return target;
    };
    // A rule at the path also counts if it refuses the write, and its reason differs from that below the path. Such a
    // reason tells the user more than "no rule matches below the path".
    let has_rule =
        |report: &GateReport| is_fenced(report) || below.refusal.is_some() && report.refusal != below.refusal;
    if !write_report_for(&target.gates[0], request_target)
        .await
        .is_ok_and(|report| has_rule(&report))
    {
        return target;
    }
    if below.refusal.is_none() && !accepts_claims {
        target.extent = FenceExtent::Unclear;
        return target;
    }
    for gate in &mut target.gates {
        gate.reports = write_report_for(gate, request_target)
            .await
            .map(|report| [report.clone(), report]);
    }
    VerifyTarget {
        subject: request_target.to_owned(),
        extent: FenceExtent::Exact,
        object: None,
        ..target
    }
}

/// The gate's report on the first write method that has a fence at this path. If none has one, the report on a method
/// that passes, or else on a PUT.
async fn write_report_for(gate: &TargetGate, request_target: &str) -> Result<GateReport, ReportQueryError> {
    let mut reports = Vec::new();
    for method in WRITES {
        reports.push(gate.query(request_target, method).await?);
    }
    reports.sort_by_key(|report| (!is_fenced(report), report.refusal.is_some()));
    Ok(reports.swap_remove(0))
}

fn is_fenced(report: &GateReport) -> bool {
    report.refusal.is_none() && !report.resources.is_empty()
}
