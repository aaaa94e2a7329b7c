//! Gives `fencegate verify` a resource of its own under a rule with `scope: transaction`.
//!
//! Under such a rule each row, such as an order, has its own *mark* (its highest token), and the gate forgets unused
//! marks. A forgotten mark lifts the *floor*: the lowest token that all forgotten resources accept. A token of `verify`
//! from the wrong lock service would then shut out all real holders. So `verify` writes to its own resource wherever
//! the rule allows that.
//!
//! The gate recognizes that resource by its name, and never forgets its mark. So all runs with one lock use the
//! same name.

use crate::decide::rules::VERIFY_INFIX;
use crate::report::{GateReport, ReportedResource};
use crate::setup::guard::fingerprint;
use crate::setup::target::VerifyTarget;

/// The name of `verify`'s own resource. `locks` identifies the locks and their services, and has no password.
pub(super) fn name(locks: &str) -> String {
    format!("{VERIFY_INFIX}{}", fingerprint(locks))
}

pub(super) fn is_own(resource: &ReportedResource) -> bool {
    resource.name.contains(VERIFY_INFIX)
}

/// Adapts the report of a database's gate. The gate has reported on a login with a token. After this call, the report
/// describes a transaction of `verify` that names the resource `own`.
pub(super) fn add_to_report(report: &mut GateReport, own: &str) {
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

/// A Redis key with the shape of the job's keys, but another id: for the prefix `orders:7:`, a key of the order
/// `7{own}`.
pub(super) fn sibling_key(prefix: &str, own: &str) -> String {
    let stem = prefix.trim_end_matches(|character: char| !character.is_alphanumeric());
    format!("{stem}{own}{}{own}", &prefix[stem.len()..])
}

/// Whether the key from [`sibling_key`] can replace the target's own key. Its resources must be the target's with
/// `own` inserted, which shows that the same rule names them. No lock may guard them.
pub(super) fn can_replace_key(beside: &VerifyTarget, target: &VerifyTarget, own: &str) -> bool {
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
