//! Turns the acts for one resource into a transaction of etcd, and its answer into a view.

use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, Txn, TxnOp, TxnOpResponse};

use super::raisers::Raisers;
use super::values::{LOST, none_newer, order, read_level, read_want, revision_is, write_level, write_want};
use crate::decide::crew::{Act, GateId, Level, Test, View, Want};
use crate::decide::owner::Revision;
use crate::decide::proof::NameId;
use crate::marks::ledger::RaisedBy;
use crate::marks::ledger::etcd::OpenError;
use crate::marks::ledger::etcd::cluster::ranges_read;
use crate::marks::ledger::etcd::raisers::read_raiser;
use crate::marks::ledger::etcd::values::{Keys, after_all_that_start_with};

/// One resource, as one gate writes it.
pub(super) struct Subject<'s> {
    pub keys: &'s Keys,
    pub name: &'s str,
    pub id: NameId,
    pub me: GateId,
    /// The revision of the floors that the acts rest on.
    pub floors: Revision,
    /// The revision up to which the acts rest on all lost sessions.
    pub lost_at: i64,
    /// The number and the value of the entry for [`Act::Audit`].
    pub audit: Option<(u64, Vec<u8>)>,
    pub raisers: Raisers,
}

/// What etcd has answered for one resource.
#[derive(Default)]
pub(super) struct Seen {
    pub view: View,
    /// The mark that an offer has raised.
    pub before: Option<Level>,
    /// The origin of the view's want, or of its mark if there is no want.
    pub raised_by: RaisedBy,
}

impl<'s> Subject<'s> {
    /// For a look at a resource in which this gate counts like the others.
    pub(super) fn from_outside(keys: &'s Keys, name: &'s str) -> Subject<'s> {
        Subject {
            keys,
            name,
            id: NameId::of(name),
            // No gate has this id.
            me: GateId(0),
            floors: Revision(0),
            lost_at: 0,
            audit: None,
            raisers: Raisers::default(),
        }
    }

    /// Carries the acts out, and reads the view after them. A branch that writes the mark knows its view from its
    /// tests, and reads none: each read makes etcd's work on a raise longer.
    pub(super) fn operation(&self, acts: &[Act]) -> TxnOp {
        match fork(acts) {
            Some(fork) => self.forked(&fork),
            None => TxnOp::txn(Txn::new().and_then(self.branch(acts))),
        }
    }

    fn forked(&self, fork: &Fork<'_>) -> TxnOp {
        let mut then = self.branch(fork.then);
        if fork
            .tests
            .iter()
            .any(|test| matches!(test, Test::MarkBetween(..)))
        {
            then.insert(0, TxnOp::get(self.keys.mark(self.name), None));
        }
        let tested = Txn::new().when(self.when(fork.tests, fork.then));
        TxnOp::txn(tested.and_then(then).or_else(self.branch(fork.otherwise)))
    }

    fn branch(&self, acts: &[Act]) -> Vec<TxnOp> {
        if let Some(fork) = fork(acts) {
            return vec![self.forked(&fork)];
        }
        let mut operations = self.acts(acts);
        if written(acts).is_none() {
            let uses = GetOptions::new().with_prefix().with_keys_only();
            operations.extend([
                TxnOp::get(self.keys.mark(self.name), None),
                TxnOp::get(self.keys.want(self.id), None),
                TxnOp::get(self.keys.uses(self.id), Some(uses)),
            ]);
        }
        operations
    }

    /// Reads the answer to [`Subject::operation`] in the transaction of this revision.
    pub(super) fn read(
        &self,
        mut acts: &[Act],
        mut answer: Option<TxnOpResponse>,
        revision: Revision,
    ) -> Result<Seen, OpenError> {
        let strange = || OpenError::Failed("etcd's answer doesn't fit the request".to_owned());
        let reads: Vec<Vec<KeyValue>> = loop {
            let Some(TxnOpResponse::Txn(taken)) = answer else {
                return Err(strange());
            };
            if let Some(fork) = fork(acts) {
                acts = if taken.succeeded() {
                    fork.then
                } else {
                    fork.otherwise
                };
            }
            if fork(acts).is_none() {
                break ranges_read(&taken).collect();
            }
            answer = taken.op_responses().pop();
        };
        if let Some(level) = written(acts) {
            let view = View {
                mark: Some((level, revision)),
                is_user: acts.contains(&Act::Use),
                ..View::default()
            };
            return Ok(Seen {
                view,
                before: reads.iter().flatten().next().map(read_level).transpose()?,
                raised_by: self.raisers.of(level, acts).cloned(),
            });
        }
        let [mark, want, uses] = reads.try_into().map_err(|_| strange())?;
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
        let highest = want.first().or(mark.first());
        Ok(Seen {
            view,
            before: None,
            raised_by: highest.and_then(|kv| read_raiser(kv.value())),
        })
    }

    fn when(&self, tests: &[Test], then: &[Act]) -> Vec<Compare> {
        let audit = self.audit.as_ref().filter(|_| then.contains(&Act::Audit));
        let is_free = audit.map(|(number, _)| revision_is(self.keys.audit(*number), 0));
        // etcd stops at the first comparison that fails, and those of ranges cost most.
        let (ranges, keys): (Vec<Test>, Vec<Test>) = tests.iter().partition(|test| **test == Test::NoOthers);
        keys.into_iter()
            .chain(ranges)
            .flat_map(|test| self.test(test))
            .chain(is_free)
            .collect()
    }

    fn acts(&self, acts: &[Act]) -> Vec<TxnOp> {
        acts.iter().map(|act| self.act(act, acts)).collect()
    }

    /// One of `acts`.
    fn act(&self, act: &Act, acts: &[Act]) -> TxnOp {
        let raiser = |level| self.raisers.of(level, acts).map(|record| &**record);
        let (keys, audit) = (self.keys, || self.audit.clone().expect("a reset has its entry"));
        match act {
            Act::If(tests, then, otherwise) => {
                let when = self.when(tests, then);
                TxnOp::txn(
                    Txn::new()
                        .when(when)
                        .and_then(self.acts(then))
                        .or_else(self.acts(otherwise)),
                )
            }
            Act::Use => TxnOp::put(keys.used_by(self.id, self.me), "", None),
            Act::Unuse => TxnOp::delete(keys.used_by(self.id, self.me), None),
            Act::Clear(gate) => TxnOp::delete(keys.used_by(self.id, *gate), None),
            Act::Mark(level) => TxnOp::put(keys.mark(self.name), write_level(*level, raiser(*level)), None),
            Act::Audit => TxnOp::put(keys.audit(audit().0), audit().1, None),
            Act::Want(want) => {
                let raised_by = match *want {
                    Want::Raise(level) => raiser(level),
                    Want::Reset(..) => None,
                };
                TxnOp::put(keys.want(self.id), write_want(self.name, *want, raised_by), None)
            }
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
                    // A gate may have left a lost session in the place of its use.
                    none_newer(keys.at(LOST), self.lost_at),
                ]
            }
            Test::FloorsAreKnown => vec![revision_is(keys.floors(), self.floors.0)],
        }
    }
}

/// Tests on which a write of the mark depends.
struct Fork<'a> {
    tests: &'a [Test],
    then: &'a [Act],
    otherwise: &'a [Act],
}

fn fork(acts: &[Act]) -> Option<Fork<'_>> {
    let [Act::If(tests, then, otherwise)] = acts else {
        return None;
    };
    let may_write = |acts: &[Act]| written(acts).is_some() || fork(acts).is_some();
    (may_write(then) || may_write(otherwise)).then_some(Fork {
        tests,
        then,
        otherwise,
    })
}

/// The mark that these acts write. After that there is no want, and no other user.
fn written(acts: &[Act]) -> Option<Level> {
    acts.iter().find_map(|act| match act {
        Act::Mark(level) => Some(*level),
        _ => None,
    })
}

/// Whether the acts may add to the audit trail.
pub(super) fn audits(acts: &[Act]) -> bool {
    acts.iter()
        .any(|act| matches!(act, Act::If(_, then, _) if then.contains(&Act::Audit)))
}

/// About how many bytes the acts for this resource add to a request, with an entry for the audit trail.
pub(super) fn bytes(name: &str) -> usize {
    14 * name.len() + 3072
}
