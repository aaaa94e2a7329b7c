//! The atomics for the state of each resource (`decide/fence/`). They come from the standard library, or from the model
//! checker loom in a build with `--cfg fence_loom`.
//!
//! The cfg has a name of its own, because `--cfg loom` would also change tokio.

#[cfg(not(fence_loom))]
pub use std::sync::atomic::{AtomicU16, AtomicU32, AtomicU64, Ordering};

#[cfg(fence_loom)]
pub use loom::sync::atomic::{AtomicU16, AtomicU32, AtomicU64, Ordering};

#[cfg(not(fence_loom))]
pub(crate) use std::thread::yield_now;

#[cfg(fence_loom)]
pub(crate) use loom::thread::yield_now;
