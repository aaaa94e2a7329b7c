//! The marks of a running gate. A resource's *mark* is its highest durable token, and lower tokens are refused.
//!
//! The [`keeper`] admits requests and changes the marks. The [`ledger`] stores the marks durably. The [`watcher`]
//! follows the lock services, to learn which holders are gone and which tokens are valid.

pub mod keeper;
pub(crate) mod ledger;
pub(crate) mod watcher;
