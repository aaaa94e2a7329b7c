//! The steps of `init`, and what `verify` and `bypass` know about each kind of store. Nothing here prints.

pub(crate) mod draft;
pub(crate) mod init;
pub(crate) mod stores;
