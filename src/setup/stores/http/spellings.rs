//! The check `spellings` of `fencegate verify` for HTTP stores. Some stores treat other spellings of a path as the same
//! file, for example with other letter case, or with `%2F` for a slash. If the gate's rules don't match such a
//! spelling, a write with it gets past the fence.

use super::file::ScratchFile;
use crate::base::percent::encoded_path;
use crate::clients::{ClientError, StoreErrorKind};
use crate::setup::outcome::CheckOutcome;
use crate::setup::stores::spelling::{self, AlternativeSpelling, FOLD_CASE_HINT, other_case};
use crate::setup::target::TargetGate;

pub(super) async fn check(file: &mut ScratchFile<'_>) -> Result<CheckOutcome, ClientError> {
    let verify_target = file.target;
    if verify_target.is_exact() {
        return Ok(CheckOutcome::Unknown(
            "only you know the store's other names for this path. Try each with `fencegate explain`".into(),
        ));
    }
    let is_same = async |target: &str| {
        if file.uses_claims {
            let message = format!("{target} lacks this fence, and no file shows whether it is the same data");
            let kind = StoreErrorKind::Other;
            return Err(ClientError::Rejected { kind, message });
        }
        match file.has_first_content_at(target).await {
            Err(ClientError::Rejected { kind, .. }) if kind != StoreErrorKind::Internal => Ok(false),
            read => read,
        }
    };
    spelling::check(
        verify_target,
        &path_spellings(&format!("{}/{}", verify_target.path, verify_target.name)),
        is_same,
    )
    .await
}

/// A hint if the store is S3 and a gate's listener lacks the key `s3`. Only with that key does a gate recognize a
/// bucket in the host name, or refuse such a host.
pub(super) async fn missing_s3_key_hint(file: &mut ScratchFile<'_>) -> Option<&'static str> {
    let mut reports = file.target.gates.iter().filter_map(TargetGate::report);
    reports.find(|report| !report.knows_s3)?;
    let _any_response_shows_the_store = file.read(&format!("{}_", file.target.subject)).await;
    file.is_s3.then_some(MISSING_S3_KEY_HINT)
}

/// Other spellings of a path, each with a hint for the case that it gets past the fence. Each spelling differs
/// from the path in one segment or one slash.
fn path_spellings(path: &str) -> Vec<AlternativeSpelling> {
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let mut all = Vec::new();
    for (at, segment) in segments.iter().enumerate() {
        let before = encoded_path(&segments[..at].join("/"));
        let own = encoded_path(segment);
        let after = encoded_path(&segments[at + 1..].join("/"));
        all.push((
            format!("{before}{}{after}", encoded_path(&other_case(segment))),
            FOLD_CASE_HINT,
        ));
        let all_encoded: String = segment.bytes().map(|byte| format!("%{byte:02X}")).collect();
        all.push((format!("{before}/{all_encoded}{after}"), NARROW_RULE_HINT));
        all.extend([".", "%20", ";a"].map(|end| (format!("{before}{own}{end}{after}"), NARROW_RULE_HINT)));
        if let Some(rest) = after.strip_prefix('/') {
            all.extend(
                ["\\", "%5C", "%2F", "//", "/./"]
                    .map(|slash| (format!("{before}{own}{slash}{rest}"), NARROW_RULE_HINT)),
            );
        }
    }
    all
}

const NARROW_RULE_HINT: &str =
    "write the folder's name into the rule's path, and let the listener deny unmatched writes";
const MISSING_S3_KEY_HINT: &str = "the store is S3, and the listener lacks the key s3, so a bucket in the host or keys in a body get \
    past the rules; add s3: {} to the listener, with domains: [the store's host names]";
