//! Under `scope: transaction`, each order has a mark, and forgotten marks lift a floor. A token of the wrong lock service
//! would shut out all true holders there. So `verify` writes to a resource of its own wherever the rule allows that.
//!
//! The gate knows such a resource by its name, and never forgets its mark. So each run with one lock uses the same name.

use crate::decide::rules::VERIFY_INFIX;
use crate::report::{GateReport, ReportedResource};
use crate::setup::guard::fingerprint;
use crate::setup::target::VerifyTarget;

/// `locks` tells the locks and their services from others. It has no password.
pub(super) fn name(locks: &str) -> String {
    format!("{VERIFY_INFIX}{}", fingerprint(locks))
}

pub(super) fn is_own(resource: &ReportedResource) -> bool {
    resource.name.contains(VERIFY_INFIX)
}

/// A database's gate has reported on a login with a token. This makes it the report on a transaction of `verify`.
pub(super) fn add_to(report: &mut GateReport, own: &str) {
    let Some(wanted) = &report.per_transaction else {
        return;
    };
    report.refusal = None;
    if !wanted.resource_names.is_empty() {
        report.resources.push(ReportedResource {
            name: own.into(),
            lock: None,
            passes_without_token: false,
            magnitude: None,
        });
    }
}

/// For the prefix `orders:7:`, a key of the order `7{own}`.
pub(super) fn key_beside(prefix: &str, own: &str) -> String {
    let stem = prefix.trim_end_matches(|character: char| !character.is_alphanumeric());
    format!("{stem}{own}{}{own}", &prefix[stem.len()..])
}

/// Whether the rule that names the user's resources gives the other key resources that no lock guards.
pub(super) fn stands_for(beside: &VerifyTarget, target: &VerifyTarget, own: &str) -> bool {
    let names = beside.resources().into_iter().map(|resource| {
        (is_own(resource) && resource.lock.is_none()).then(|| resource.name.replacen(own, "", 1))
    });
    let is_of_user = !target.resources().into_iter().all(is_own);
    is_of_user
        && names.eq(target
            .resources()
            .iter()
            .map(|resource| Some(resource.name.clone())))
}
