//! The other kind of lock in etcd: the key `NAME` itself, made with a lease if it doesn't exist. Python's etcd3 has it.
//! Its token is the key's `create_revision` too.
//!
//! It counts only while the queue below `NAME/` is empty, because a queue's application may keep other data in that key.
//! For the same reason, a user needs no right to it.

use etcd_client::{KeyValue, Txn, TxnOp, TxnOpResponse};

use super::cluster::EtcdLockCluster;
use crate::locks::{LockError, LockState, LockToken};

/// What a key shows of the lock of its own name.
pub(super) fn state_of(key: &KeyValue) -> LockState {
    match (key.lease(), key.version()) {
        (0, _) => LockState::Free(None),
        (_, 1) => LockState::Held(LockToken::of(key.create_revision().unsigned_abs())),
        // Another holder may have overwritten it, and its `create_revision` would still be the first one's.
        _ => LockState::Unclear,
    }
}

/// The key of each name. `None` if this user may not read them all.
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
