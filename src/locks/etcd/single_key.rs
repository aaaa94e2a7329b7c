//! Reads single-key locks in etcd, as Python's etcd3 uses them: the holder creates the key `NAME` itself, with a lease.
//! The token is the key's `create_revision`.
//!
//! The usual lock is a queue of keys below `NAME/`. The single key counts only while that queue is empty, because an
//! application with a queue may keep other data in the key `NAME`. So the permission to read `NAME` is optional.

use etcd_client::{KeyValue, Txn, TxnOp, TxnOpResponse};

use super::cluster::EtcdLockCluster;
use crate::locks::{LockError, LockState, LockToken};

/// The state of the lock, if this key is a single-key lock.
pub(super) fn state_of(key: &KeyValue) -> LockState {
    match (key.lease(), key.version()) {
        (0, _) => LockState::Free(None),
        (_, 1) => LockState::Held(LockToken::of(key.create_revision().unsigned_abs())),
        // Another holder may have overwritten the key, which would still have the first holder's `create_revision`.
        _ => LockState::Unclear,
    }
}

/// Reads the key of each name. `None` if this user may not read them all.
pub(super) async fn read(
    etcd: &EtcdLockCluster,
    names: &[&str],
) -> Result<Option<Vec<Option<KeyValue>>>, LockError> {
    let gets = Vec::from_iter(names.iter().map(|name| TxnOp::get(*name, None)));
    let reply = etcd.txn_if_allowed(&Txn::new().and_then(gets)).await?;
    let key = |response| match response {
        TxnOpResponse::Get(mut get) => get.take_kvs().pop(),
        _ => None,
    };
    Ok(reply.map(|reply| reply.op_responses().into_iter().map(key).collect()))
}
