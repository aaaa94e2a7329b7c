//! The check `spellings` of `fencegate verify`. If the store treats two spellings of a name as the same data, the gate
//! must fence both as the same resource. The check only asks the gate which resource a spelling would get, so it changes
//! no stored token.

use crate::clients::ClientError;
use crate::setup::outcome::CheckOutcome;
use crate::setup::target::VerifyTarget;

/// Another spelling of a name, and a hint for the case that it gets past the fence.
pub(super) type AlternativeSpelling = (String, &'static str);

/// Checks each spelling at each gate. `is_same` says whether the store takes a spelling for the same data.
pub(super) async fn check(
    target: &VerifyTarget,
    spellings: &[AlternativeSpelling],
    mut is_same: impl AsyncFnMut(&str) -> Result<bool, ClientError>,
) -> Result<CheckOutcome, ClientError> {
    for gate in &target.gates {
        for (spelling, hint) in spellings {
            let report = match gate.query(spelling, "PUT").await {
                Ok(report) => report,
                Err(why) => return Ok(CheckOutcome::Unknown(why.to_string())),
            };
            let mut own = gate.report().into_iter().flat_map(|own| &own.resources);
            let is_fenced = own.all(|own| report.resources.iter().any(|other| other.name == own.name));
            if report.refusal.is_none() && !is_fenced && is_same(spelling).await? {
                let fence = match report.resources.first() {
                    Some(other) => format!("the fence of {}", other.name),
                    None => "no fence".into(),
                };
                return Ok(CheckOutcome::failure(format!(
                    "the store takes {spelling} for the same data, and the gate gives that {fence}; {hint}"
                )));
            }
        }
    }
    Ok(CheckOutcome::Shown(format!(
        "of {} tried, each is fenced, refused, or other data for the store",
        spellings.len()
    )))
}

pub(super) fn other_case(name: &str) -> String {
    match name.to_uppercase() {
        upper if upper == name => name.to_lowercase(),
        upper => upper,
    }
}

/// The hint for a spelling with other letter case.
pub(super) const FOLD_CASE_HINT: &str = "the store ignores letter case, so set fold_case: true in the rule";
pub(super) const SINGLE_SPELLING_NOTE: &str = "a name has only one spelling in this protocol";
