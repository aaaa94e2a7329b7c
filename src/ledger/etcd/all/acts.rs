//! Turns the acts for one resource into a transaction of etcd, and its answer into a view.

use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, Txn, TxnOp, TxnOpResponse};

use super::values::{EMPTY, order, read_level, read_want, revision_is, write_level, write_want};
use crate::crew::{Act, GateId, Level, Test, View};
use crate::ledger::etcd::OpenError;
use crate::ledger::etcd::cluster::ranges_read;
use crate::ledger::etcd::values::{Keys, after_all_that_start_with};
use crate::owner::Revision;
use crate::proof::NameId;

/// One resource, as one gate writes it.
pub(super) struct Subject<'s> {
    pub keys: &'s Keys,
    pub name: &'s str,
    pub id: NameId,
    pub me: GateId,
    /// The revision of the floors that the acts rest on.
    pub floors: Revision,
    /// The number and the value of the entry for [`Act::Audit`].
    pub audit: Option<(u64, Vec<u8>)>,
}

impl Subject<'_> {
    /// Carries the acts out, and reads the mark before them and the view after them.
    pub(super) fn operation(&self, acts: &[Act]) -> TxnOp {
        let mark = || TxnOp::get(self.keys.mark(self.name), None);
        let uses = GetOptions::new().with_prefix().with_keys_only();
        let view = [
            mark(),
            TxnOp::get(self.keys.want(self.id), None),
            TxnOp::get(self.keys.uses(self.id), Some(uses)),
        ];
        let all: Vec<TxnOp> = [mark()].into_iter().chain(self.acts(acts)).chain(view).collect();
        TxnOp::txn(Txn::new().and_then(all))
    }

    /// Reads the answer to [`Subject::operation`]: the mark before, and the view.
    pub(super) fn read(&self, answer: Option<TxnOpResponse>) -> Result<(Option<Level>, View), OpenError> {
        let strange = || OpenError::Failed("etcd's answer doesn't fit the request".to_owned());
        let Some(TxnOpResponse::Txn(answer)) = answer else {
            return Err(strange());
        };
        let reads: Vec<Vec<KeyValue>> = ranges_read(&answer).collect();
        let [before, mark, want, uses] = reads.try_into().map_err(|_| strange())?;
        let at = |kv: &KeyValue| Revision(kv.mod_revision());
        let mut view = View::default();
        if let Some(kv) = mark.first() {
            view.mark = Some((read_level(kv)?, at(kv)));
        }
        if let Some(kv) = want.first() {
            view.want = Some((read_want(kv)?.0, at(kv)));
        }
        for kv in &uses {
            match self.keys.read_use(kv.key()).ok_or_else(strange)? {
                (_, gate) if gate == self.me => view.is_user = true,
                (_, gate) => view.others.push(gate),
            }
        }
        Ok((before.first().map(read_level).transpose()?, view))
    }

    fn acts(&self, acts: &[Act]) -> Vec<TxnOp> {
        acts.iter().map(|act| self.act(act)).collect()
    }

    fn act(&self, act: &Act) -> TxnOp {
        let (keys, audit) = (self.keys, || self.audit.clone().expect("a reset has its entry"));
        match act {
            Act::If(tests, then, otherwise) => {
                let mut when: Vec<Compare> = tests.iter().flat_map(|test| self.test(*test)).collect();
                if then.contains(&Act::Audit) {
                    when.push(revision_is(keys.audit(audit().0), 0));
                }
                TxnOp::txn(
                    Txn::new()
                        .when(when)
                        .and_then(self.acts(then))
                        .or_else(self.acts(otherwise)),
                )
            }
            Act::Use => TxnOp::put(keys.used_by(self.id, self.me), EMPTY, None),
            Act::Unuse => TxnOp::delete(keys.used_by(self.id, self.me), None),
            Act::Clear(gate) => TxnOp::delete(keys.used_by(self.id, *gate), None),
            Act::Mark(level) => TxnOp::put(keys.mark(self.name), write_level(*level), None),
            Act::Audit => TxnOp::put(keys.audit(audit().0), audit().1, None),
            Act::Want(want) => TxnOp::put(keys.want(self.id), write_want(self.name, *want), None),
            Act::Unwant => TxnOp::delete(keys.want(self.id), None),
        }
    }

    fn test(&self, test: Test) -> Vec<Compare> {
        let (keys, mark) = (self.keys, || self.keys.mark(self.name));
        match test {
            Test::MarkIs(revision) => vec![revision_is(mark(), revision.0)],
            Test::MarkBetween(format, least, above) => vec![
                Compare::value(mark(), CompareOp::Greater, order(format, least)),
                Compare::value(mark(), CompareOp::Less, order(format, above)),
            ],
            Test::WantIs(revision) => vec![revision_is(keys.want(self.id), revision.0)],
            #[cfg(fence_mistakes)]
            Test::NoOthers if crate::mistakes::makes("raise-ignores-users") => Vec::new(),
            Test::NoOthers => {
                // A comparison holds for all keys of its range, and takes an empty range for a missing key.
                let (all, own) = (keys.uses(self.id), keys.used_by(self.id, self.me));
                let end = after_all_that_start_with(all.as_bytes());
                vec![
                    revision_is(format!("{own}\0"), 0).with_range(end),
                    revision_is(all, 0).with_range(own),
                ]
            }
            Test::FloorsAreKnown => vec![revision_is(keys.floors(), self.floors.0)],
        }
    }
}

/// Whether the acts may add to the audit trail.
pub(super) fn audits(acts: &[Act]) -> bool {
    acts.iter()
        .any(|act| matches!(act, Act::If(_, then, _) if then.contains(&Act::Audit)))
}

/// About how many bytes the acts for this resource add to a request.
pub(super) fn bytes(name: &str) -> usize {
    8 * name.len() + 2048
}
