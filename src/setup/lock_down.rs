//! The lock-down that belongs to a configuration as it is now, and the way back. It only reads from the stores.

use std::io;

use super::draft::Draft;
use super::draft::existing::Listener;
use super::stores;
pub(crate) use super::stores::request::{ALIAS, Direction, Request};
pub(crate) use super::stores::step::Step;
use crate::clients::in_time;

/// Listeners that share a server may have the same step.
pub(crate) async fn step(listener: &Listener, request: &Request) -> io::Result<Step> {
    let url = listener.store()?;
    in_time(stores::of(&url).lock_down(listener, &url, request)).await
}

/// Adds to the draft what this listener lacks for the lock-down that `init` gives a new one.
pub(crate) async fn migrate(listener: &Listener, draft: &mut Draft) -> io::Result<()> {
    let url = listener.store()?;
    in_time(stores::of(&url).migrate(listener, &url, draft)).await
}
