//! `fencegate lock-down`: builds the steps that close a listener's store to direct writes, so that the job (the user's
//! program) can write only through the gate. With `--undo`, the steps open the store again. This code only reads from
//! the stores.

use std::io;

use super::draft::existing::ExistingListener;
use super::stores;
pub(crate) use super::stores::lock_down_options::{DEFAULT_MC_ALIAS, LockDownDirection, LockDownOptions};
pub(crate) use super::stores::step::LockDownStep;
use crate::clients::with_step_timeout;

/// The step that closes or opens this listener's store. Listeners that share a server may get the same step.
pub(crate) async fn step(listener: &ExistingListener, options: &LockDownOptions) -> io::Result<LockDownStep> {
    let url = listener.store()?;
    with_step_timeout(stores::driver_for(&url).lock_down(listener, &url, options)).await
}
