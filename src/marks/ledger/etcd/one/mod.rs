//! The ledger in etcd with `store.active: one`. The ledger is the durable storage of the marks, each resource's highest
//! token. One gate at a time is the *owner* and admits writes, and the others are standbys. The owner holds the key
//! `owner` with a lease, and each of its writes of marks compares that key.

mod batch;
pub(super) mod election;
pub(super) mod marker;
pub(super) mod sessions;
pub(super) mod writer;
