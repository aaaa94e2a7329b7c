//! The released names of items that have another name today.
//!
//! These modules mirror the crate. Each module with such items re-exports its counterpart from here, because a released
//! path such as `fencegate::base::Buf` must resolve in the module itself.

pub(crate) mod base;
pub(crate) mod cli;
pub(crate) mod config;
pub(crate) mod decide;
pub(crate) mod gate;
pub(crate) mod locks;
pub(crate) mod marks;
pub(crate) mod net;
pub(crate) mod observe;
pub(crate) mod protocols;
pub(crate) mod server;
pub(crate) mod wire;
