//! The released names of items in `cli/`.

#[cfg(feature = "demo")]
pub(crate) mod demo {
    pub use crate::cli::demo::{DemoStoreArgs as StoreArgs, DemoWorkerArgs as WorkerArgs};
}
