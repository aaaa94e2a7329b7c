//! The changes of marks that wait for a gate, for operators. Any gate can tell them, also one that has no part in them.

use std::rc::Rc;
use std::sync::mpsc::SyncSender;

use etcd_client::Txn;

use super::acts::Subject;
use super::link::Pending;
use super::membership::Membership;
use super::seats::why_waiting;
use crate::decide::owner::Revision;

/// Sends the first `limit` changes of resources whose names start with `prefix`. It sends nothing if etcd fails.
pub(super) async fn tell(
    member: Rc<Membership>,
    prefix: String,
    limit: usize,
    reply: SyncSender<Vec<Pending>>,
) {
    let mut names: Vec<String> = {
        let roster = member.roster.borrow();
        let names = roster.wants.values().map(|wanted| &wanted.resource);
        names.filter(|name| name.starts_with(&prefix)).cloned().collect()
    };
    names.sort_unstable();
    names.truncate(limit);
    let mut all = Vec::new();
    for names in names.chunks(AT_ONCE) {
        let Some(part) = read(&member, names).await else {
            return;
        };
        all.extend(part);
    }
    let _gone = reply.send(all);
}

async fn read(member: &Membership, names: &[String]) -> Option<Vec<Pending>> {
    let subjects = names
        .iter()
        .map(|name| Subject::from_outside(&member.cluster.keys, name));
    let reads: Vec<_> = subjects.clone().map(|subject| subject.operation(&[])).collect();
    let answer = member.cluster.transact(&Txn::new().and_then(reads)).await.ok()?;
    let pending = subjects
        .zip(answer.op_responses())
        .filter_map(|(subject, answer)| {
            let view = subject.read(&[], Some(answer), Revision(0)).ok()?.view;
            Some(Pending {
                resource: subject.name.to_owned(),
                mark: view.mark.map(|(level, _)| level),
                want: view.want?.0,
                why: Some(why_waiting(member, subject.name, &view)).filter(|why| !why.is_empty()),
            })
        });
    Some(pending.collect())
}

/// How many resources share a transaction.
const AT_ONCE: usize = 16;
