//! `--may-skip`: finds the ways that some runs of a job leave unused.

use super::arguments::ArgumentError;
use super::catch::Catch;
use super::via::Via;
use crate::base::addresses::Addresses;

/// The index of the way that each name means, as the judge counts them.
pub(super) fn ways(names: &[String], vias: &[Via], catches: &[Catch]) -> Result<Vec<usize>, ArgumentError> {
    let way = |name: &String| {
        let variable = name.trim_start_matches('$');
        let via = vias.iter().position(|via| via.variable == variable);
        via.or_else(|| Some(vias.len() + catch_with(name, catches)?))
            .ok_or_else(|| {
                ArgumentError::SkipsUnknownWay(vias.iter().map(|via| via.variable.clone()).collect())
            })
    };
    names.iter().map(way).collect()
}

/// If the name is a list of addresses, its first address selects the `--catch`.
fn catch_with(list: &str, catches: &[Catch]) -> Option<usize> {
    let address = Addresses::read(list.split(',').next()?)?;
    catches
        .iter()
        .position(|catch| catch.addresses.contains(&address))
}
