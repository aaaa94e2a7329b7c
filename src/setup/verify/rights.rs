//! Checks that the job has no more rights through the gate than the store gives it now.

use crate::clients::in_time;
use crate::setup::outcome::Outcome;
use crate::setup::place::Place;
use crate::setup::stores;

/// A right too many is a failure only under `--strict`.
pub(super) async fn check(place: &Place, is_strict: bool) -> Outcome {
    let Some(servers) = &place.store else {
        return Outcome::Unknown("name the store's own address with --store".into());
    };
    let compared = in_time(stores::of(place.url()).compare_rights(place, servers.first())).await;
    match compared.into() {
        Outcome::Refuted(_, cure) if !is_strict => Outcome::warning(cure),
        other => other,
    }
}
