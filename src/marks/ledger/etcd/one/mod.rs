//! The ledger in etcd if one instance at a time is active. It owns the prefix by a key with a lease.

mod batch;
pub(super) mod election;
pub(super) mod marker;
pub(super) mod sessions;
pub(super) mod writer;
