//! The decisions that safety depends on, without input or output. The caller passes in the time and carries out the
//! result, so the model checkers in `tests/` can run this same code.
//!
//! - [`rules`] finds the resources and tokens in a request.
//! - [`fence`] compares a token with a resource's *mark* (its highest stored token), and *raises* the mark to a higher one.
//! - `resource` decides what one resource needs from the *ledger* (a file or etcd), which stores the marks durably.
//! - [`owner`] and [`membership`] coordinate gates that share a ledger: with one active gate, and with all gates active.
//! - [`proof`] decides how long a raise waits for an old session at the store.

pub(crate) mod fence;
pub(crate) mod membership;
pub(crate) mod owner;
pub(crate) mod proof;
pub(crate) mod resource;
pub mod rules;
