//! The logic of the commands that put a gate in front of a store, and that check the result:
//!
//! - `init` inspects the stores, and writes a configuration for them.
//! - `lock-down` gives the steps that close a store to writes that don't pass the gate.
//! - `guard` writes SQL triggers that refuse a change of a row without that row's token.
//! - `verify` shows that a late write is refused, and `bypass` tries a write directly at the store.
//!
//! All that differs between the kinds of stores is behind one trait in `stores/`. Only `src/cli/` prints.

pub(crate) mod bypass;
pub(crate) mod draft;
mod error;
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
