//! Lets `fencegate verify` test its tokens at an HTTP store to which it can't PUT a temporary (*scratch*) file, such as
//! git, a registry or a search engine. In place of each write it sends a *claim*: a HEAD with the field
//! `Fencegate-Claim`. The gate judges a claim as it would judge the write, but sends nothing to the store.
//!
//! A claim doesn't show that the login may write: a read-only store can answer a PUT in the same way as these stores.

use hyper::StatusCode;

use super::file::{ScratchFile, success_body};
use crate::base::Reason;
use crate::clients::http::field;
use crate::clients::{ClientError, StoreErrorKind};
use crate::hold::HolderTokens;
use crate::report::GateReport;
use crate::setup::target::TargetGate;
use crate::wire::report::{FencingStatus, QUESTION_FIELD, REPORT_FIELD};

/// Whether claims may replace a PUT that has failed with this status. S3 and WebDAV do accept files, so a failed
/// PUT is a real error there. The exception is 409, which WebDAV uses only for a missing folder. If the folder
/// exists, a 409 shows a store that accepts no plain PUT, such as Subversion.
///
/// # Errors
/// The store refuses the login. Some stores check it only for the paths that they know.
pub(super) async fn may_replace_put(
    file: &mut ScratchFile<'_>,
    status: StatusCode,
) -> Result<bool, ClientError> {
    if file.is_s3 || !UNSUPPORTED_STATUSES.contains(&status.as_u16()) {
        return Ok(false);
    }
    let gate = &file.target.gates[0];
    let subject = &file.target.subject;
    let folder = &subject[..=subject.rfind('/').unwrap_or_default()];
    let mut has_folder = false;
    for method in ["HEAD", "OPTIONS"] {
        let response = file.request(gate, None, method, folder, "").await?;
        has_folder |= method == "HEAD" && response.status().is_success();
        file.is_dav |= field(&response, "dav").is_some();
        if response.status() == StatusCode::UNAUTHORIZED && !file.is_dav {
            success_body(response)?;
        }
    }
    Ok(!file.is_dav || status == StatusCode::CONFLICT && has_folder)
}

/// Claims each fenced method with this token. All claims must pass.
pub(super) async fn raise(file: &mut ScratchFile<'_>, token: &HolderTokens) -> Result<(), ClientError> {
    let gate = &file.target.gates[0];
    for method in fenced_methods(file, gate).await? {
        claim(file, gate, token, method).await?;
    }
    Ok(())
}

/// Claims each fenced method with this stale token. Succeeds if the gate lets any of them pass.
pub(super) async fn try_stale_claims(
    file: &mut ScratchFile<'_>,
    gate: &TargetGate,
    token: &HolderTokens,
) -> Result<(), ClientError> {
    let mut last = Ok(());
    for method in fenced_methods(file, gate).await? {
        last = claim(file, gate, token, method).await;
        if last.as_ref().err().and_then(ClientError::reason) != Some(Reason::StaleToken) {
            break;
        }
    }
    last
}

/// The write methods that the gate neither always refuses nor exempts. The gate is asked how it would fence each one.
/// Each method must have the same resources as in the gate's first report, because the user has agreed to raise the
/// tokens of only those resources.
async fn fenced_methods(
    file: &mut ScratchFile<'_>,
    gate: &TargetGate,
) -> Result<Vec<&'static str>, ClientError> {
    let mut fenced = Vec::new();
    let of_dav = DAV_WRITE_METHODS.into_iter().filter(|_| file.is_dav);
    for method in Vec::from_iter(WRITES.into_iter().chain(of_dav)) {
        let response = file.head(gate, None, (QUESTION_FIELD, method)).await?;
        let report = field(&response, REPORT_FIELD).and_then(GateReport::read);
        let report = report.ok_or_else(|| unclaimable_error(method, "gets no report from the gate"))?;
        if report.refusal.is_some() || report.fencing == FencingStatus::Exempt {
            continue;
        }
        if let Some(why) = report.fencing.problem_and_fix() {
            return Err(unclaimable_error(
                method,
                &format!("passes without a fence: {why}"),
            ));
        }
        if Some(names(&report)) != gate.report().map(names) {
            return Err(unclaimable_error(
                method,
                "has other resources than the other writes; give all one rule",
            ));
        }
        fenced.push(method);
    }
    Ok(fenced)
}

async fn claim(
    file: &mut ScratchFile<'_>,
    gate: &TargetGate,
    token: &HolderTokens,
    method: &str,
) -> Result<(), ClientError> {
    let response = file.head(gate, Some(token), ("fencegate-claim", method)).await?;
    success_body(response).map(drop)
}

fn names(report: &GateReport) -> Vec<&str> {
    report.resources.iter().map(|resource| &*resource.name).collect()
}

fn unclaimable_error(method: &str, why: &str) -> ClientError {
    ClientError::Rejected {
        kind: StoreErrorKind::Other,
        message: format!("no scratch file can be written, and a {method} {why}"),
    }
}

pub(in crate::setup) const WRITES: [&str; 4] = ["PUT", "POST", "PATCH", "DELETE"];
/// Subversion commits with MERGE.
const DAV_WRITE_METHODS: [&str; 5] = ["MERGE", "MKCOL", "PROPPATCH", "COPY", "MOVE"];
/// The status codes with which stores say that they don't support a path, a method or a body.
pub(super) const UNSUPPORTED_STATUSES: [u16; 11] = [400, 404, 405, 406, 409, 410, 412, 415, 422, 428, 501];
