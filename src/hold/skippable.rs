//! `--may-skip`: finds the ways that some runs of a job leave unused.

use super::arguments::HoldArgumentError;
use super::catch::CatchSpec;
use super::via::ViaSpec;
use crate::base::addresses::AddressSet;

/// The index of the way that each name means, as the judge counts them.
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

/// If the name is a list of addresses, its first address selects the `--catch`.
fn catch_with(list: &str, catches: &[CatchSpec]) -> Option<usize> {
    let address = AddressSet::read(list.split(',').next()?)?;
    catches
        .iter()
        .position(|catch| catch.addresses.contains(&address))
}
