//! Builds the single-threaded tokio runtime for a command, or for a thread that does its own async work.

use std::io;

use tokio::runtime::{Builder, Runtime};

/// A runtime that runs on the thread that blocks on it.
pub(crate) fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}
