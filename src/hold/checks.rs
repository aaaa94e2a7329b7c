//! The checks of the options of `fencegate hold`, with one function for each option. They need no connection. With
//! `-f`, the options come from a file, whose reader calls these functions one by one to report each problem at its own
//! line.

use super::catch::{CatchSpec, DirectAddresses};
use super::claim::ResourceClaim;
use super::presented::VARIABLES;
use super::term::FOLLOWER_VARIABLE;
use super::via::ViaSpec;
use super::{HoldError, HoldOptions, check_header, prepared_locks, say, skippable};
use crate::endpoint::GATES;
use crate::locks::Lease;

pub(crate) fn via(text: &str) -> Result<(), HoldError> {
    Ok(ViaSpec::read(text).map(drop)?)
}

pub(crate) fn catch(text: &str) -> Result<(), HoldError> {
    Ok(CatchSpec::read(text).map(drop)?)
}

pub(crate) fn direct(text: &str) -> Result<(), HoldError> {
    Ok(DirectAddresses::read(&[text.to_owned()]).map(drop)?)
}

pub(crate) fn claim(text: &str) -> Result<(), HoldError> {
    Ok(ResourceClaim::read(text).map(drop)?)
}

pub(crate) fn header(text: &str) -> Result<(), HoldError> {
    Ok(check_header(text)?)
}

/// Checks the URLs and the names of the locks, or of the election.
pub(crate) fn locks(options: &HoldOptions) -> Result<(), HoldError> {
    say::begin(&options.locks);
    Ok(match &options.identity {
        Some(pattern) => prepared_locks::follow(options, pattern).map(drop),
        None => prepared_locks::open(options).map(drop),
    }?)
}

/// Checks `--ttl` and `--grace`.
pub(crate) fn times(options: &HoldOptions) -> Result<(), HoldError> {
    let grace = options.grace.filter(|_| options.identity.is_none());
    Lease::new(options.ttl, grace)
        .map(drop)
        .map_err(HoldError::failed)
}

/// Checks that each `--may-skip` names a `--via` or a `--catch`.
pub(crate) fn skippable(options: &HoldOptions) -> Result<(), HoldError> {
    let vias = Vec::from_iter(options.via.iter().flat_map(|text| ViaSpec::read(text)));
    let catches = Vec::from_iter(options.catch.iter().flat_map(|text| CatchSpec::read(text)));
    Ok(skippable::routes(&options.skippable, &vias, &catches).map(drop)?)
}

/// The variables that `hold` sets for the command, besides those of `--via`.
pub(crate) fn own_variables() -> impl Iterator<Item = &'static str> {
    VARIABLES.into_iter().chain([FOLLOWER_VARIABLE, GATES])
}
