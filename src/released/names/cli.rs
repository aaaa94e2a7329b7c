//! The released names of items in `cli/`.

pub(crate) mod demo {
    pub use crate::cli::demo::{DemoStoreArgs as StoreArgs, DemoWorkerArgs as WorkerArgs};
}
