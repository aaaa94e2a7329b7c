//! Lists the *pending changes* for operators, with `store.active: all`. A pending change is a new highest token of a
//! resource that is recorded in etcd, and waits until the other gates have stopped using the resource. Any active gate
//! can list these changes, even a gate that has no part in them.

use std::rc::Rc;
use std::sync::mpsc::SyncSender;

use etcd_client::Txn;

use super::handle::WaitingChange;
use super::registration::Registration;
use super::resource_txn::ResourceTxn;
use super::wait_reason::why_waiting;
use crate::decide::owner::Revision;

/// Sends `reply` the first `limit` changes of resources whose names start with `prefix`. Sends nothing if etcd fails.
pub(super) async fn list(
    registration: Rc<Registration>,
    prefix: String,
    limit: usize,
    reply: SyncSender<Vec<WaitingChange>>,
) {
    let mut names: Vec<String> = {
        let roster = registration.roster.borrow();
        let names = roster.pending_changes.values().map(|pending| &pending.resource);
        names.filter(|name| name.starts_with(&prefix)).cloned().collect()
    };
    names.sort_unstable();
    names.truncate(limit);
    let mut all = Vec::new();
    for names in names.chunks(RESOURCES_PER_TXN) {
        let Some(part) = read(&registration, names).await else {
            return;
        };
        all.extend(part);
    }
    let _gone = reply.send(all);
}

async fn read(registration: &Registration, names: &[String]) -> Option<Vec<WaitingChange>> {
    let resource_txns = names
        .iter()
        .map(|name| ResourceTxn::for_non_member(&registration.cluster.keys, name));
    let reads: Vec<_> = resource_txns
        .clone()
        .map(|resource_txn| resource_txn.operation(&[]))
        .collect();
    let response = registration
        .cluster
        .transact(&Txn::new().and_then(reads))
        .await
        .ok()?;
    let pending = resource_txns
        .zip(response.op_responses())
        .filter_map(|(resource_txn, response)| {
            let view = resource_txn.read(&[], Some(response), Revision(0)).ok()?.view;
            Some(WaitingChange {
                resource: resource_txn.name.to_owned(),
                mark: view.mark.map(|(level, _)| level),
                pending_change: view.pending?.0,
                why: Some(why_waiting(registration, resource_txn.name, &view)).filter(|why| !why.is_empty()),
            })
        });
    Some(pending.collect())
}

/// How many resources share a transaction.
const RESOURCES_PER_TXN: usize = 16;
