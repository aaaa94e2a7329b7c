//! Builds the etcd transaction for a batch of changes to marks (a mark is a resource's highest token). This is for
//! `store.active: one`, where a single gate, the *owner*, writes the marks. This file does no I/O.
//!
//! The owner caches each mark with its revision, and the transaction compares these revisions. So a transaction whose
//! response was lost can't take effect after a later one.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, Hasher, RandomState};

use etcd_client::{Compare, CompareOp, KeyValue, TxnOp};
use siphasher::sip128::{Hasher128, SipHasher13};

use crate::decide::owner::{MarkWriteAttempt, Revision, StoredMark};
use crate::marks::ledger::MarkChange;
use crate::marks::ledger::etcd::EtcdOpenError;
use crate::marks::ledger::etcd::cluster::TxnParts;
use crate::marks::ledger::etcd::jobs::QueuedChange;
use crate::marks::ledger::etcd::raisers;
use crate::marks::ledger::etcd::values::{self, PrefixKeys};

impl QueuedChange {
    /// Estimates the bytes that this change adds to a request. The name occurs three times: in the comparison, in the
    /// write and in the read.
    fn bytes(&self) -> usize {
        let audit = self.change.audit();
        let audit = audit.map_or(0, |audit| audit.from.len() + audit.reason.len() + audit.by.len());
        3 * self.change.name().len() + audit + raisers::bytes(self.raised_by.as_deref()) + OVERHEAD_BYTES
    }
}

/// The largest transaction that the server accepts. If it refuses one, the limits shrink and never grow again.
#[derive(Debug)]
pub(super) struct TransactionLimits {
    pub(super) count: usize,
    pub(super) bytes: usize,
}

impl TransactionLimits {
    /// By default, etcd accepts 128 operations and 1.5 MiB. Each transaction needs three comparisons besides those of
    /// the marks, for the keys `owner`, `floors` and `stamp:ID`.
    pub(super) const ETCD_DEFAULT: TransactionLimits = TransactionLimits {
        count: 125,
        bytes: 1024 * 1024,
    };

    /// How many of these names fit into one transaction. The result is at least one.
    pub(super) fn fit<'n>(&self, names: impl Iterator<Item = &'n str>) -> usize {
        let mut bytes = 0;
        let fits = |name: &&str| {
            bytes += 3 * name.len() + OVERHEAD_BYTES;
            bytes <= self.bytes
        };
        names.take(self.count).take_while(fits).count().max(1)
    }

    /// Takes the next changes that fit into one transaction. A transaction can change each mark only once.
    pub(super) fn take(&self, queue: &mut VecDeque<QueuedChange>) -> Vec<QueuedChange> {
        let mut batch: Vec<QueuedChange> = Vec::new();
        let mut names = HashSet::new();
        let mut keys = 0;
        let mut bytes = 0;
        while let Some(next) = queue.front() {
            keys += 1 + usize::from(next.change.audit().is_some());
            bytes += next.bytes();
            let fits = keys <= self.count && bytes <= self.bytes;
            if !batch.is_empty() && (!fits || names.contains(next.change.name())) {
                break;
            }
            names.insert(next.change.name().clone());
            batch.extend(queue.pop_front());
        }
        batch
    }
}

/// The owner's cache of the marks in etcd. To save memory, its keys are randomly seeded hashes of the names.
/// If two names had the same hash, a comparison would fail, and the mark would be read again.
pub(super) struct KnownMarks {
    known: HashMap<[u64; 2], StoredMark>,
    keys: (u64, u64),
}

impl KnownMarks {
    pub(super) fn new() -> KnownMarks {
        let draw = |n: u8| RandomState::new().hash_one(n);
        KnownMarks {
            known: HashMap::new(),
            keys: (draw(1), draw(2)),
        }
    }

    pub(super) fn insert(&mut self, name: &str, mark: StoredMark) {
        self.known.insert(self.hash_of(name), mark);
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.known.remove(&self.hash_of(name));
    }

    pub(super) fn get(&self, name: &str) -> Option<StoredMark> {
        self.known.get(&self.hash_of(name)).copied()
    }

    fn hash_of(&self, name: &str) -> [u64; 2] {
        let mut hasher = SipHasher13::new_with_keys(self.keys.0, self.keys.1);
        hasher.write(name.as_bytes());
        let hash = hasher.finish128();
        [hash.h1, hash.h2]
    }

    /// The token that a transaction with this change would write now, and the revision that it would compare.
    pub(super) fn attempt(&self, change: &MarkChange) -> MarkWriteAttempt {
        let known = self.get(change.name());
        MarkWriteAttempt {
            token: change.mark().token,
            reset: change.is_reset(),
            known: known.map_or(Revision(0), |known| known.revision),
        }
    }

    /// Whether the transaction has to write the mark. If the mark is high enough already, the transaction
    /// only verifies that it is still there.
    pub(super) fn writes(&self, change: &MarkChange) -> bool {
        change.sets_mark(self.get(change.name()).map(|known| known.token))
    }

    /// Builds one transaction. It takes effect only if `guards` hold and each mark has its cached revision. Otherwise it
    /// reads these keys. `audit` is the number of its first entry in the audit trail.
    pub(super) fn transaction(
        &self,
        keys: &PrefixKeys,
        guards: (Vec<Compare>, Vec<TxnOp>),
        batch: &[QueuedChange],
        mut audit: u64,
    ) -> TxnParts {
        let (mut when, mut otherwise) = guards;
        let mut then = Vec::new();
        for pending in batch {
            let change = &pending.change;
            if !change.is_audit_only() {
                let key = keys.mark(change.name());
                let known = self.attempt(change).known;
                when.push(Compare::mod_revision(key.clone(), CompareOp::Equal, known.0));
                if self.writes(change) {
                    let value = values::write_mark(change.mark(), pending.raised_by.as_deref());
                    then.push(TxnOp::put(key.clone(), value, None));
                }
                otherwise.push(TxnOp::get(key, None));
            }
            if let Some(record) = pending.audit_value() {
                let key = keys.audit(audit);
                audit += 1;
                when.push(Compare::create_revision(key.clone(), CompareOp::Equal, 0));
                then.push(TxnOp::put(key.clone(), record, None));
                otherwise.push(TxnOp::get(key, None));
            }
        }
        TxnParts {
            when,
            then,
            otherwise,
        }
    }
}

/// Decodes a mark that a refused transaction has read.
pub(super) fn decode_stored_mark(kv: &KeyValue) -> Result<StoredMark, EtcdOpenError> {
    Ok(StoredMark {
        token: values::read_key(kv, values::read_mark)?.token,
        revision: Revision(kv.mod_revision()),
    })
}

/// The bytes of a change besides its texts: the key prefixes, the values, and the protocol's framing.
const OVERHEAD_BYTES: usize = 512;

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::Arc;
    use std::sync::mpsc::channel;

    use super::{KnownMarks, QueuedChange, TransactionLimits};
    use crate::base::{Token, TokenFormat};
    use crate::decide::owner::{Revision, StoredMark};
    use crate::marks::ledger::{LedgerError, Mark, MarkChange, ResetAudit};

    fn mark(token: u128) -> Mark {
        Mark {
            token: Token(token),
            format: TokenFormat::Integer,
            raised_at_ms: 0,
        }
    }

    fn raise(name: &str, token: u128) -> QueuedChange {
        let change = MarkChange::Raise {
            name: Arc::from(name),
            mark: mark(token),
        };
        QueuedChange::new(change, None, Box::new(|_| {}))
    }

    fn reset(name: &str) -> QueuedChange {
        let audit = ResetAudit {
            from: String::new(),
            reason: "r".into(),
            by: String::new(),
        };
        let change = MarkChange::Reset {
            name: Arc::from(name),
            mark: mark(1),
            audit,
        };
        QueuedChange::new(change, None, Box::new(|_| {}))
    }

    fn sizes(bounds: &TransactionLimits, queue: Vec<QueuedChange>) -> Vec<usize> {
        let mut queue = VecDeque::from(queue);
        let mut sizes = vec![];
        while !queue.is_empty() {
            sizes.push(bounds.take(&mut queue).len());
        }
        sizes
    }

    #[test]
    fn a_transaction_takes_what_fits_and_each_mark_once() {
        let many = (0..300).map(|n| raise(&n.to_string(), 1)).collect();
        assert_eq!(sizes(&TransactionLimits::ETCD_DEFAULT, many), [125, 125, 50]);
        assert_eq!(
            sizes(
                &TransactionLimits::ETCD_DEFAULT,
                vec![raise("a", 1), raise("b", 1), raise("a", 2)]
            ),
            [2, 1]
        );
        let mixed = vec![raise("a", 1), reset("b"), raise("c", 1), raise("d", 1)];
        assert_eq!(sizes(&TransactionLimits::ETCD_DEFAULT, mixed), [4]);
        let resets = (0..100).map(|n| reset(&n.to_string())).collect();
        assert_eq!(sizes(&TransactionLimits::ETCD_DEFAULT, resets), [62, 38]);
        let long = "x".repeat(120_000);
        let long = (0..5).map(|n| raise(&format!("{long}{n}"), 1)).collect();
        assert_eq!(sizes(&TransactionLimits::ETCD_DEFAULT, long), [2, 2, 1]);
        let small = TransactionLimits { count: 1, bytes: 1 };
        assert_eq!(sizes(&small, vec![raise("a", 1), raise("b", 1)]), [1, 1]);
    }

    #[test]
    fn what_is_dropped_has_a_response() {
        let (notify, to_ledger_error) = channel();
        let change = raise("a", 1).change.clone();
        let done = move |result: Result<(), LedgerError>| notify.send(result).unwrap();
        drop(QueuedChange::new(change, None, Box::new(done)));
        assert!(matches!(to_ledger_error.recv(), Ok(Err(LedgerError::NotOwner))));
    }

    #[test]
    fn marks_are_known_by_the_name_whole() {
        let mut marks = KnownMarks::new();
        let held = StoredMark {
            token: Token(u128::MAX - 1),
            revision: Revision(7),
        };
        marks.insert("a", held);
        assert_eq!(marks.get("a"), Some(held));
        assert_eq!(marks.get("b"), None);
        assert!(!marks.writes(&raise("a", 5).change));
        assert!(marks.writes(&reset("a").change));
        marks.forget("a");
        assert!(marks.writes(&raise("a", 5).change));
    }
}
