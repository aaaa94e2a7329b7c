//! The check `rights` of `fencegate verify` for S3: does the job (the user's program) get more rights through the gate
//! than the store gives to the job's own keys? The check only reads.
//!
//! The rights can differ only if the gate signs requests as another user. A difference is a failure if that user is
//! meant to be a copy of the job's user, and a warning otherwise.

use regex::Regex;
use serde_json::Value;

use super::account::{self, get};
use super::file::ScratchFile;
use crate::clients::ClientError;
use crate::clients::http::{HttpStoreLogin, s3_code};
use crate::endpoint::Endpoint;
use crate::setup::outcome::CheckOutcome;
use crate::setup::target::VerifyTarget;

/// Compares the rights. Call this only after the gate has accepted a write of `verify`'s temporary file.
pub(super) async fn compare(target: &VerifyTarget, server: &Endpoint) -> Result<CheckOutcome, ClientError> {
    let mut file = ScratchFile::new(target);
    let reads_through_gate = file.read(&target.subject).await.is_ok();
    let has_copy = target
        .gates
        .iter()
        .filter_map(|gate| gate.report())
        .any(|report| report.has_copied_user);
    if !matches!(file.login, HttpStoreLogin::S3(_)) {
        return Ok(CheckOutcome::Unknown("the job has no keys".into()));
    }
    let lost = excess_right(target, server, &file.login, reads_through_gate).await;
    Ok(match (lost, has_copy) {
        (Ok(Some(lost)), true) => CheckOutcome::failure(format!("{lost}. {COPIED_RIGHTS_HINT}")),
        (Ok(Some(lost)), false) => CheckOutcome::warning(format!(
            "{lost}. The gate lends its own login. If the job is to lose that too, remove it from the listener's clients"
        )),
        (_, true) => CheckOutcome::warning(COPIED_RIGHTS_HINT.into()),
        (Ok(None), false) => CheckOutcome::Shown(
            "the store takes the job's keys, and lets them read here as the gate does".into(),
        ),
        (Err(error), false) => return Err(error),
    })
}

/// Describes a right that the job has through the gate, but not at the store. `None` if none was found.
async fn excess_right(
    target: &VerifyTarget,
    server: &Endpoint,
    login: &HttpStoreLogin,
    reads_through_gate: bool,
) -> Result<Option<&'static str>, ClientError> {
    let response = get(server, login, &target.subject).await?;
    match s3_code(&response) {
        Some("InvalidAccessKeyId" | "SignatureDoesNotMatch") => {
            return Ok(Some("the store refuses the job's keys, but the gate takes them"));
        }
        Some("AccessDenied") if reads_through_gate => {
            return Ok(Some(
                "the job may read here through the gate, but not at the store",
            ));
        }
        _ => {}
    }
    // The store denies all direct writes. So only the job's policies show whether the job has the right to write.
    let policy = account::policy(&server.with_path(&target.path), login).await?;
    let object = format!("arn:aws:s3:::{}/{}", target.path, target.name);
    let may_write = !policy.is_object() || may_allow(&policy, "s3:PutObject", &object);
    Ok((!may_write)
        .then_some("the job may write here through the gate, but none of its policies allows that"))
}

/// Whether a statement may allow the action. Conditions, variables and missing lists count as matching.
fn may_allow(policy: &Value, action: &str, resource: &str) -> bool {
    let has = |patterns: &Value, text: &str| {
        let fits = |pattern: &Value| {
            pattern
                .as_str()
                .is_none_or(|pattern| may_match_pattern(pattern, text))
        };
        patterns
            .as_array()
            .is_none_or(|patterns| patterns.iter().any(fits))
    };
    let mut statements = policy["Statement"].as_array().into_iter().flatten();
    statements
        .any(|one| one["Effect"] == "Allow" && has(&one["Action"], action) && has(&one["Resource"], resource))
}

fn may_match_pattern(pattern: &str, text: &str) -> bool {
    let expression = regex::escape(pattern).replace(r"\*", ".*").replace(r"\?", ".");
    let fits = Regex::new(&format!("(?s)^{expression}$")).map(|whole| whole.is_match(text));
    pattern.contains("${") || fits.unwrap_or(true)
}

const COPIED_RIGHTS_HINT: &str = "The gate's user has a copy of the job's rights, which no later change reaches. On the gate's host, \
    `fencegate lock-down` prints the way to a lock-down without a copy";
