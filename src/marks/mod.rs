//! The marks of a running gate: the keeper changes them, the ledger makes them durable, and the watcher brings
//! what the lock services know.

pub mod keeper;
pub mod ledger;
pub mod watcher;
