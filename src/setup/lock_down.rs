//! The lock-down that belongs to a configuration as it is now, and the way back. It only reads from the stores.

use std::io;

use super::draft::ConfigDraft;
use super::draft::existing::ExistingListener;
use super::stores;
pub(crate) use super::stores::lock_down_options::{ALIAS, LockDownDirection, LockDownOptions};
pub(crate) use super::stores::step::LockDownStep;
use crate::clients::with_step_timeout;

/// Listeners that share a server may have the same step.
pub(crate) async fn step(listener: &ExistingListener, options: &LockDownOptions) -> io::Result<LockDownStep> {
    let url = listener.store()?;
    with_step_timeout(stores::driver_for(&url).lock_down(listener, &url, options)).await
}

/// Adds to the draft what this listener lacks for the lock-down that `init` gives a new one.
pub(crate) async fn migrate(listener: &ExistingListener, draft: &mut ConfigDraft) -> io::Result<()> {
    let url = listener.store()?;
    with_step_timeout(stores::driver_for(&url).migrate(listener, &url, draft)).await
}
