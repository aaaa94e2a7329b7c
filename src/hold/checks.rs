//! The checks that `hold` makes before it connects, one by one. With them, a job's file can report each problem at its line.

use super::catch::{Catch, Direct};
use super::claim::Claim;
use super::presented::VARIABLES;
use super::term::FOLLOWER;
use super::via::Via;
use super::{Options, Stop, check_header, choice, say, skippable};
use crate::endpoint::GATES;
use crate::locks::Lease;

pub(crate) fn via(text: &str) -> Result<(), Stop> {
    Ok(Via::read(text).map(drop)?)
}

pub(crate) fn catch(text: &str) -> Result<(), Stop> {
    Ok(Catch::read(text).map(drop)?)
}

pub(crate) fn direct(text: &str) -> Result<(), Stop> {
    Ok(Direct::read(&[text.to_owned()]).map(drop)?)
}

pub(crate) fn claim(text: &str) -> Result<(), Stop> {
    Ok(Claim::read(text).map(drop)?)
}

pub(crate) fn header(text: &str) -> Result<(), Stop> {
    Ok(check_header(text)?)
}

/// The URLs and the names of the locks, or of the election.
pub(crate) fn locks(options: &Options) -> Result<(), Stop> {
    say::begin(&options.locks);
    Ok(match &options.identity {
        Some(pattern) => choice::follow(options, pattern).map(drop),
        None => choice::open(options).map(drop),
    }?)
}

/// The ttl and the grace.
pub(crate) fn times(options: &Options) -> Result<(), Stop> {
    let grace = options.grace.filter(|_| options.identity.is_none());
    Lease::new(options.ttl, grace).map(drop).map_err(Stop::failed)
}

/// Whether each `--may-skip` names a way.
pub(crate) fn skippable(options: &Options) -> Result<(), Stop> {
    let vias = Vec::from_iter(options.via.iter().flat_map(|text| Via::read(text)));
    let catches = Vec::from_iter(options.catch.iter().flat_map(|text| Catch::read(text)));
    Ok(skippable::ways(&options.skippable, &vias, &catches).map(drop)?)
}

/// The variables that `hold` sets for the command, besides those of `--via`.
pub(crate) fn own_variables() -> impl Iterator<Item = &'static str> {
    VARIABLES.into_iter().chain([FOLLOWER, GATES])
}
