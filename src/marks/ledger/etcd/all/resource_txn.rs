//! Translates the planned operations ([`PlannedOp`]) for one resource into a nested etcd transaction. It decodes the
//! response into a [`ResourceView`]: the resource's mark (its highest token), its pending change, and its users.
//!
//! This is for `store.active: all`. There a gate *joins* a resource, by storing a usage record in etcd, before it
//! admits writes to it. A change of the mark waits as a *pending change* until the other gates have deleted their
//! records. In the names of operations and conditions, `Want` stands for the pending change, and `Use` for the usage
//! record.

use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, Txn, TxnOp, TxnOpResponse};

use super::raisers::ResourceRaisers;
use super::values::{
    LOST, none_newer, order_prefix, read_level, read_pending_change, revision_is, write_level,
    write_pending_change,
};
use crate::decide::membership::{GateId, MarkLevel, PendingChange, PlannedOp, ResourceView, TxnCondition};
use crate::decide::owner::Revision;
use crate::decide::proof::ResourceId;
use crate::marks::ledger::RaisedBy;
use crate::marks::ledger::etcd::EtcdOpenError;
use crate::marks::ledger::etcd::cluster::ranges_read;
use crate::marks::ledger::etcd::raisers::read_raiser;
use crate::marks::ledger::etcd::values::{PrefixKeys, prefix_range_end};

/// The inputs for one resource's part of a transaction.
pub(super) struct ResourceTxn<'s> {
    pub(crate) keys: &'s PrefixKeys,
    pub(crate) name: &'s str,
    pub(crate) id: ResourceId,
    pub(crate) me: GateId,
    /// The revision of the floors (the lowest valid tokens where marks were deleted) that the plan was based on.
    pub(crate) floors: Revision,
    /// The revision up to which the plan has taken into account all store sessions with a lost response.
    pub(crate) lost_at: i64,
    /// The sequence number and the value of the audit entry for [`PlannedOp::Audit`].
    pub(crate) audit: Option<(u64, Vec<u8>)>,
    pub(crate) raisers: ResourceRaisers,
}

/// The decoded response for one resource.
#[derive(Default)]
pub(super) struct ResourceOutcome {
    pub(crate) view: ResourceView,
    /// The previous mark, if a token that was sent along with a join has raised the mark.
    pub(crate) before: Option<MarkLevel>,
    /// The origin of the view's pending change, or of its mark if no change is pending.
    pub(crate) raised_by: RaisedBy,
}

impl<'s> ResourceTxn<'s> {
    /// For a transaction that ignores whether this gate has joined. This gate's usage record counts like any other.
    pub(super) fn for_non_member(keys: &'s PrefixKeys, name: &'s str) -> ResourceTxn<'s> {
        ResourceTxn {
            keys,
            name,
            id: ResourceId::of(name),
            // No gate has this id.
            me: GateId(0),
            floors: Revision(0),
            lost_at: 0,
            audit: None,
            raisers: ResourceRaisers::default(),
        }
    }

    /// Builds the operation that executes `planned_ops` and then reads the view. A branch that writes the mark skips these
    /// reads, because its comparisons already imply the view. Each read would make a raise slower in etcd.
    pub(super) fn operation(&self, planned_ops: &[PlannedOp]) -> TxnOp {
        match conditional_write(planned_ops) {
            Some(conditional) => self.conditional_operation(&conditional),
            None => TxnOp::txn(Txn::new().and_then(self.branch(planned_ops))),
        }
    }

    fn conditional_operation(&self, conditional: &ConditionalWrite<'_>) -> TxnOp {
        let mut then = self.branch(conditional.then);
        if conditional
            .tests
            .iter()
            .any(|test| matches!(test, TxnCondition::MarkBetween(..)))
        {
            then.insert(0, TxnOp::get(self.keys.mark(self.name), None));
        }
        let tested = Txn::new().when(self.comparisons(conditional.tests, conditional.then));
        TxnOp::txn(tested.and_then(then).or_else(self.branch(conditional.otherwise)))
    }

    fn branch(&self, planned_ops: &[PlannedOp]) -> Vec<TxnOp> {
        if let Some(conditional) = conditional_write(planned_ops) {
            return vec![self.conditional_operation(&conditional)];
        }
        let mut operations = self.planned_ops(planned_ops);
        if written_mark(planned_ops).is_none() {
            let uses = GetOptions::new().with_prefix().with_keys_only();
            operations.extend([
                TxnOp::get(self.keys.mark(self.name), None),
                TxnOp::get(self.keys.pending_change(self.id), None),
                TxnOp::get(self.keys.usage_prefix(self.id), Some(uses)),
            ]);
        }
        operations
    }

    /// Decodes the response to [`ResourceTxn::operation`]. `revision` is that of the whole transaction.
    pub(super) fn read(
        &self,
        mut planned_ops: &[PlannedOp],
        mut response: Option<TxnOpResponse>,
        revision: Revision,
    ) -> Result<ResourceOutcome, EtcdOpenError> {
        let mismatch = || EtcdOpenError::Failed("etcd's answer doesn't fit the request".to_owned());
        let reads: Vec<Vec<KeyValue>> = loop {
            let Some(TxnOpResponse::Txn(taken)) = response else {
                return Err(mismatch());
            };
            if let Some(conditional) = conditional_write(planned_ops) {
                planned_ops = if taken.succeeded() {
                    conditional.then
                } else {
                    conditional.otherwise
                };
            }
            if conditional_write(planned_ops).is_none() {
                break ranges_read(&taken).collect();
            }
            response = taken.op_responses().pop();
        };
        if let Some(level) = written_mark(planned_ops) {
            let view = ResourceView {
                mark: Some((level, revision)),
                is_user: planned_ops.contains(&PlannedOp::PutUsage),
                ..ResourceView::default()
            };
            return Ok(ResourceOutcome {
                view,
                before: reads.iter().flatten().next().map(read_level).transpose()?,
                raised_by: self.raisers.of(level, planned_ops).cloned(),
            });
        }
        let [mark, pending_change, uses] = reads.try_into().map_err(|_| mismatch())?;
        let at = |kv: &KeyValue| Revision(kv.mod_revision());
        let mut view = ResourceView::default();
        if let Some(kv) = mark.first() {
            view.mark = Some((read_level(kv)?, at(kv)));
        }
        if let Some(kv) = pending_change.first() {
            view.pending = Some((read_pending_change(kv)?.0, at(kv)));
        }
        for kv in &uses {
            match self.keys.parse_usage_key(kv.key()).ok_or_else(mismatch)? {
                (_, gate) if gate == self.me => view.is_user = true,
                (_, gate) => view.others.push(gate),
            }
        }
        let highest = pending_change.first().or(mark.first());
        Ok(ResourceOutcome {
            view,
            before: None,
            raised_by: highest.and_then(|kv| read_raiser(kv.value())),
        })
    }

    fn comparisons(&self, tests: &[TxnCondition], then: &[PlannedOp]) -> Vec<Compare> {
        let audit = self.audit.as_ref().filter(|_| then.contains(&PlannedOp::Audit));
        let is_free = audit.map(|(number, _)| revision_is(self.keys.audit(*number), 0));
        // etcd stops at the first comparison that fails. Comparisons of ranges cost most, so they come last.
        let (ranges, keys): (Vec<TxnCondition>, Vec<TxnCondition>) =
            tests.iter().partition(|test| **test == TxnCondition::NoOthers);
        keys.into_iter()
            .chain(ranges)
            .flat_map(|test| self.test(test))
            .chain(is_free)
            .collect()
    }

    fn planned_ops(&self, planned_ops: &[PlannedOp]) -> Vec<TxnOp> {
        planned_ops
            .iter()
            .map(|planned_op| self.planned_op(planned_op, planned_ops))
            .collect()
    }

    /// Translates `planned_op`, which is an element of `planned_ops`.
    fn planned_op(&self, planned_op: &PlannedOp, planned_ops: &[PlannedOp]) -> TxnOp {
        let raiser = |level| self.raisers.of(level, planned_ops).map(|record| &**record);
        let keys = self.keys;
        let audit = || self.audit.clone().expect("a reset has its entry");
        match planned_op {
            PlannedOp::If(tests, then, otherwise) => {
                let when = self.comparisons(tests, then);
                TxnOp::txn(
                    Txn::new()
                        .when(when)
                        .and_then(self.planned_ops(then))
                        .or_else(self.planned_ops(otherwise)),
                )
            }
            PlannedOp::PutUsage => TxnOp::put(keys.usage_record(self.id, self.me), "", None),
            PlannedOp::DeleteUsage => TxnOp::delete(keys.usage_record(self.id, self.me), None),
            PlannedOp::Clear(gate) => TxnOp::delete(keys.usage_record(self.id, *gate), None),
            PlannedOp::Mark(level) => {
                TxnOp::put(keys.mark(self.name), write_level(*level, raiser(*level)), None)
            }
            PlannedOp::Audit => TxnOp::put(keys.audit(audit().0), audit().1, None),
            PlannedOp::PutPendingChange(pending_change) => {
                let raised_by = match *pending_change {
                    PendingChange::Raise(level) => raiser(level),
                    PendingChange::Reset(..) => None,
                };
                TxnOp::put(
                    keys.pending_change(self.id),
                    write_pending_change(self.name, *pending_change, raised_by),
                    None,
                )
            }
            PlannedOp::DeletePendingChange => TxnOp::delete(keys.pending_change(self.id), None),
        }
    }

    fn test(&self, test: TxnCondition) -> Vec<Compare> {
        let keys = self.keys;
        let mark = || self.keys.mark(self.name);
        match test {
            TxnCondition::MarkIs(revision) => vec![revision_is(mark(), revision.0)],
            TxnCondition::MarkBetween(format, least, above) => vec![
                Compare::value(mark(), CompareOp::Greater, order_prefix(format, least)),
                Compare::value(mark(), CompareOp::Less, order_prefix(format, above)),
            ],
            TxnCondition::PendingChangeIs(revision) => {
                vec![revision_is(keys.pending_change(self.id), revision.0)]
            }
            #[cfg(fence_mistakes)]
            TxnCondition::NoOthers if crate::mistakes::makes("raise-ignores-users") => Vec::new(),
            TxnCondition::NoOthers => {
                // etcd applies a comparison to all keys of its range, and treats an empty range as a missing key.
                let all = keys.usage_prefix(self.id);
                let own = keys.usage_record(self.id, self.me);
                let end = prefix_range_end(all.as_bytes());
                vec![
                    revision_is(format!("{own}\0"), 0).with_range(end),
                    revision_is(all, 0).with_range(own),
                    // Another gate may have replaced its usage record with the key of a session whose response
                    // was lost. This gate may not know that key yet.
                    none_newer(keys.at(LOST), self.lost_at),
                ]
            }
            TxnCondition::FloorsAreKnown => vec![revision_is(keys.floors(), self.floors.0)],
        }
    }
}

/// A [`PlannedOp::If`] in which at least one branch may write the mark.
struct ConditionalWrite<'a> {
    tests: &'a [TxnCondition],
    then: &'a [PlannedOp],
    otherwise: &'a [PlannedOp],
}

fn conditional_write(planned_ops: &[PlannedOp]) -> Option<ConditionalWrite<'_>> {
    let [PlannedOp::If(tests, then, otherwise)] = planned_ops else {
        return None;
    };
    let may_write = |planned_ops: &[PlannedOp]| {
        written_mark(planned_ops).is_some() || conditional_write(planned_ops).is_some()
    };
    (may_write(then) || may_write(otherwise)).then_some(ConditionalWrite {
        tests,
        then,
        otherwise,
    })
}

/// The mark that these operations write, if any. After that write no change is pending, and no other gate has joined.
fn written_mark(planned_ops: &[PlannedOp]) -> Option<MarkLevel> {
    planned_ops.iter().find_map(|planned_op| match planned_op {
        PlannedOp::Mark(level) => Some(*level),
        _ => None,
    })
}

/// Whether the operations may add an entry to the audit trail.
pub(super) fn adds_audit_entry(planned_ops: &[PlannedOp]) -> bool {
    planned_ops
        .iter()
        .any(|planned_op| matches!(planned_op, PlannedOp::If(_, then, _) if then.contains(&PlannedOp::Audit)))
}

/// Estimates the bytes that the operations for this resource add to a request, including an audit entry.
pub(super) fn bytes(name: &str) -> usize {
    14 * name.len() + 3072
}
