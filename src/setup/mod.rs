//! The steps of `init`, `lock-down`, `guard`, `verify` and `bypass`. They are the same for each store: all that differs is behind the trait in
//! `stores/`. Nothing here prints.

pub(crate) mod bypass;
pub(crate) mod draft;
pub(crate) mod guard;
pub(crate) mod init;
pub(crate) mod lock_down;
pub(crate) mod outcome;
pub(crate) mod probe;
mod stores;
pub(crate) mod target;
pub(crate) mod trial;
mod upstream;
pub(crate) mod verify;
