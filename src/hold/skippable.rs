//! Resolves the names in `fencegate hold --may-skip`. That option names routes to a gate (each is a `--via` or a
//! `--catch`) that the user's command doesn't use in every run. Without the option, an unused route causes a warning,
//! or a failure under `--strict`.

use super::arguments::HoldArgumentError;
use super::catch::CatchSpec;
use super::via::ViaSpec;
use crate::base::addresses::AddressSet;

/// The index of the route that each name means. All `--via` are counted first, and then all `--catch`.
pub(super) fn routes(
    names: &[String],
    vias: &[ViaSpec],
    catches: &[CatchSpec],
) -> Result<Vec<usize>, HoldArgumentError> {
    let route = |name: &String| {
        let variable = name.trim_start_matches('$');
        let via = vias.iter().position(|via| via.variable == variable);
        via.or_else(|| Some(vias.len() + catch_with(name, catches)?))
            .ok_or_else(|| {
                HoldArgumentError::SkipsUnknownRoute(vias.iter().map(|via| via.variable.clone()).collect())
            })
    };
    names.iter().map(route).collect()
}

/// The index of the `--catch` that has the first address of this list.
fn catch_with(list: &str, catches: &[CatchSpec]) -> Option<usize> {
    let address = AddressSet::read(list.split(',').next()?)?;
    catches
        .iter()
        .position(|catch| catch.addresses.contains(&address))
}
