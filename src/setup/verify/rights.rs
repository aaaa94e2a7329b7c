//! The check `rights` of `fencegate verify`: the job (the user's program) must have no more rights through the gate
//! than the store gives it now. Only S3 has this check.

use crate::clients::with_step_timeout;
use crate::setup::outcome::CheckOutcome;
use crate::setup::stores;
use crate::setup::target::VerifyTarget;

/// Runs the check. An extra right is a failure only under `--strict`, and otherwise a warning.
pub(super) async fn check(target: &VerifyTarget, is_strict: bool) -> CheckOutcome {
    let Some(servers) = &target.store else {
        return CheckOutcome::Unknown("name the store's own address with --store".into());
    };
    let compared =
        with_step_timeout(stores::driver_for(target.url()).compare_rights(target, servers.first())).await;
    match compared.into() {
        CheckOutcome::Refuted(_, hint) if !is_strict => CheckOutcome::warning(hint),
        other => other,
    }
}
