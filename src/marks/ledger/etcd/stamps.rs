//! Detects that etcd has lost acknowledged writes in a restore, even if its revision doesn't show it. This file does
//! no I/O.
//!
//! Each process has a key `stamp:ID`, and puts it with each write that must not be lost. A *stamp* is such a key with
//! the revision of one put. A process remembers the newest stamp that it has written or read. A copy of etcd from before
//! that put has the key at a lower revision, or not at all.
//!
//! Later writes to the copy can't hide that. Only one process puts the key, and each of its writes first checks its
//! newest stamp. Unlike the keys `owner` and `turn:ID`, this key stays when the gate stops serving. It is deleted only
//! if [`STAMPS_KEPT`] other stamps are newer.

use std::cmp::Reverse;

use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, TxnOp};

use super::values::PrefixKeys;

/// A key `stamp:ID`, and a revision at which it was written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Stamp {
    pub(super) key: Vec<u8>,
    pub(super) revision: i64,
}

impl Stamp {
    /// A comparison that holds if etcd has this put of the key, or a later one.
    pub(super) fn exists_comparison(&self) -> Compare {
        Compare::mod_revision(self.key.clone(), CompareOp::Greater, self.revision - 1)
    }
}

/// All stamps of a prefix at one revision, the newest first.
#[derive(Clone, Debug)]
pub(super) struct StampList(Vec<Stamp>);

/// A known stamp is missing in etcd, so acknowledged writes were lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the write of revision {revision} is missing: an older copy was restored, or keys were deleted")]
pub(crate) struct RollbackError {
    pub(super) revision: i64,
}

impl StampList {
    pub(super) fn read_operation(keys: &PrefixKeys) -> TxnOp {
        TxnOp::get(keys.stamp(""), Some(GetOptions::new().with_prefix()))
    }

    /// Decodes the response to [`StampList::read_operation`].
    pub(super) fn read(found: &[KeyValue]) -> StampList {
        StampList::sorted(found.iter().map(|kv| Stamp {
            key: kv.key().to_vec(),
            revision: kv.mod_revision(),
        }))
    }

    fn sorted(stamps: impl Iterator<Item = Stamp>) -> StampList {
        let mut stamps: Vec<Stamp> = stamps.collect();
        stamps.sort_by_key(|stamp| Reverse(stamp.revision));
        StampList(stamps)
    }

    /// Checks that these stamps don't predate `known`. The caller must rule out a stale read, which fails this too.
    pub(super) fn check_against(&self, known: Option<&Stamp>) -> Result<(), RollbackError> {
        let Some(Stamp { key, revision }) = known else {
            return Ok(());
        };
        let same_key = self.0.iter().find(|stamp| stamp.key == *key);
        // The key may be missing only if `STAMPS_KEPT` other stamps are newer.
        match same_key.or(self.0.get(STAMPS_KEPT - 1)) {
            Some(found) if found.revision >= *revision => Ok(()),
            Some(_) | None => Err(RollbackError { revision: *revision }),
        }
    }

    pub(super) fn newest(&self) -> Option<Stamp> {
        self.0.first().cloned()
    }

    /// The stamps that may be deleted.
    pub(super) fn surplus(&self) -> &[Stamp] {
        self.0.get(STAMPS_KEPT..).unwrap_or_default()
    }
}

/// How many of the newest stamps are never deleted. A later version must not keep fewer, because a gate of this version
/// would mistake the deletion for a restore.
const STAMPS_KEPT: usize = 32;

#[cfg(test)]
mod tests {
    use super::{RollbackError, Stamp, StampList};

    fn stamp(process: u8, revision: i64) -> Stamp {
        let key = vec![process];
        Stamp { key, revision }
    }

    /// The stamps of the processes 1 to `count`, at the revisions from 101 on.
    fn others(count: u8) -> impl Iterator<Item = Stamp> {
        (1..=count).map(|process| stamp(process, 100 + i64::from(process)))
    }

    #[test]
    fn writes_of_other_processes_hide_no_older_stamp() {
        let found = StampList::sorted(others(40).chain([stamp(0, 7)]));
        assert_eq!(found.check_against(None), Ok(()));
        assert_eq!(found.check_against(Some(&stamp(0, 6))), Ok(()));
        assert_eq!(found.check_against(Some(&stamp(0, 7))), Ok(()));
        assert_eq!(
            found.check_against(Some(&stamp(0, 8))),
            Err(RollbackError { revision: 8 })
        );
    }

    #[test]
    fn a_stamp_may_be_missing_only_if_it_was_surplus() {
        for (count, revision, is_surplus) in [(0, 7, false), (31, 7, false), (32, 7, true), (40, 999, false)]
        {
            let known = stamp(0, revision);
            let before = StampList::sorted(others(count).chain([known.clone()]));
            assert_eq!(before.surplus().contains(&known), is_surplus);
            assert_eq!(
                StampList::sorted(others(count))
                    .check_against(Some(&known))
                    .is_ok(),
                is_surplus
            );
        }
    }
}
