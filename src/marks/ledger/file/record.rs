//! The binary encoding of the records in a gate's database file: marks (each resource's highest token), floors (the
//! lowest valid tokens where marks were deleted), audit entries, and the *head* record that sums up each commit. This
//! file does no I/O.
//!
//! To *seal* a record is to append a checksum over its key and value, and to *open* it is to verify and decode it. The
//! head has a digest of each table, so a start also detects a record that is missing.

use std::hash::Hasher as _;
use std::time::Duration;

use siphasher::sip128::{Hasher128 as _, SipHasher13};

use super::error::MarksFileError;
use crate::base::{Token, TokenFormat};
use crate::decide::rules::NamePattern;
use crate::marks::ledger::{AuditEntry, Floor, Floors, Mark, ResetAudit, RunMarker, ceil_millis};

/// The number of records in one table, and the wrapping sum of their hashes. It reveals a record that is missing,
/// added or replaced. The order of the records doesn't matter, so a commit can update the digest without reading
/// the other records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct TableDigest {
    pub(super) count: u64,
    sum: u128,
}

impl TableDigest {
    pub(super) fn add(&mut self, hash: u128) {
        self.count = self.count.wrapping_add(1);
        self.sum = self.sum.wrapping_add(hash);
    }

    pub(super) fn remove(&mut self, hash: u128) {
        self.count = self.count.wrapping_sub(1);
        self.sum = self.sum.wrapping_sub(hash);
    }
}

/// The record that each commit writes beside its changes. It has the number of the commit, the digests of all
/// records, and the *marker* (`clean` and `settle_ms`), which tells the next start how this run has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct HeadRecord {
    /// Grows by one with each commit.
    pub(super) sequence: u64,
    pub(super) marks: TableDigest,
    pub(super) audits: TableDigest,
    /// The hash of the record with all floors, if there is one.
    pub(super) floors: Option<u128>,
    /// The checksum of the journal, which lists the resources in use. Older versions write none, so their commits
    /// invalidate the journal.
    pub(super) journal: Option<u64>,
    /// True if the run that wrote this head left nothing in flight.
    pub(super) clean: bool,
    /// How long the next run must wait for this run's writes if `clean` is false, in milliseconds.
    pub(super) settle_ms: u64,
}

impl HeadRecord {
    /// A copy of this head with another marker.
    pub(super) fn marked(self, marker: RunMarker) -> HeadRecord {
        HeadRecord {
            clean: marker.clean,
            settle_ms: ceil_millis(marker.settle_after),
            ..self
        }
    }

    pub(super) fn marker(&self) -> RunMarker {
        RunMarker {
            clean: self.clean,
            settle_after: Duration::from_millis(self.settle_ms),
        }
    }
}

/// A record's value as the file holds it, and its hash for the [`TableDigest`].
pub(super) struct SealedRecord {
    pub(super) bytes: Vec<u8>,
    pub(super) hash: u128,
}

pub(super) fn seal_mark(name: &[u8], mark: &Mark) -> SealedRecord {
    seal(KIND_MARK, name, mark_body(mark))
}

pub(super) fn open_mark(name: &[u8], value: &[u8]) -> Result<(Mark, u128), MarksFileError> {
    let (mut body, hash) = unseal(KIND_MARK, name, value)?;
    Ok((take_mark(&mut body)?, hash))
}

pub(super) fn seal_audit(sequence: u64, name: &str, mark: &Mark, audit: &ResetAudit) -> SealedRecord {
    let mut body = mark_body(mark);
    for text in [name, &audit.from, &audit.reason, &audit.by] {
        put_text(&mut body, text);
    }
    seal(KIND_AUDIT, &sequence.to_be_bytes(), body)
}

pub(super) fn open_audit(sequence: u64, value: &[u8]) -> Result<(AuditEntry, u128), MarksFileError> {
    let (mut body, hash) = unseal(KIND_AUDIT, &sequence.to_be_bytes(), value)?;
    let body = &mut body;
    let entry = AuditEntry {
        sequence,
        mark: take_mark(body)?,
        name: take_text(body)?,
        audit: ResetAudit {
            from: take_text(body)?,
            reason: take_text(body)?,
            by: take_text(body)?,
        },
    };
    Ok((entry, hash))
}

pub(super) fn seal_floors(floors: &Floors) -> SealedRecord {
    let mut body = Vec::new();
    for floor in floors.all() {
        body.extend(mark_body(&floor.mark));
        put_text(&mut body, floor.pattern.as_str());
    }
    seal(KIND_FLOORS, b"", body)
}

pub(super) fn open_floors(value: &[u8]) -> Result<(Floors, u128), MarksFileError> {
    let (mut body, hash) = unseal(KIND_FLOORS, b"", value)?;
    let mut floors = Floors::default();
    while !body.is_empty() {
        let mark = take_mark(&mut body)?;
        let pattern = NamePattern::parse(&take_text(&mut body)?);
        let pattern = pattern.ok_or_else(|| MarksFileError::damaged("a floor has no valid pattern"))?;
        floors.raise(&Floor { pattern, mark });
    }
    Ok((floors, hash))
}

pub(super) fn seal_head(head: &HeadRecord) -> Vec<u8> {
    let mut body = head.sequence.to_le_bytes().to_vec();
    for digest in [head.marks, head.audits] {
        body.extend_from_slice(&digest.count.to_le_bytes());
        body.extend_from_slice(&digest.sum.to_le_bytes());
    }
    body.push(u8::from(head.clean));
    body.extend_from_slice(&head.settle_ms.to_le_bytes());
    body.extend(head.floors.into_iter().flat_map(u128::to_le_bytes));
    // The journal's checksum is shorter than the hash of the floors, so that no version mistakes it for that hash.
    body.extend(head.journal.into_iter().flat_map(u64::to_le_bytes));
    seal(KIND_HEAD, b"", body).bytes
}

pub(super) fn open_head(value: &[u8]) -> Result<HeadRecord, MarksFileError> {
    let (mut body, _) = unseal(KIND_HEAD, b"", value)?;
    let body = &mut body;
    Ok(HeadRecord {
        sequence: take_number(body)?,
        marks: take_digest(body)?,
        audits: take_digest(body)?,
        clean: take(body)? == [1],
        settle_ms: take_number(body)?,
        floors: take(body).ok().map(u128::from_le_bytes),
        journal: take_number(body).ok(),
    })
}

/// Appends the checksum. It covers `kind` and `key` too, so that a record is not accepted in the place of
/// another one.
pub(super) fn seal(kind: u8, key: &[u8], mut body: Vec<u8>) -> SealedRecord {
    let hash = hash(kind, key, &body);
    body.extend_from_slice(&checksum(hash));
    SealedRecord { bytes: body, hash }
}

/// Verifies the checksum, and returns the body and its hash.
pub(super) fn unseal<'v>(kind: u8, key: &[u8], value: &'v [u8]) -> Result<(&'v [u8], u128), MarksFileError> {
    let (body, sum) = value
        .split_last_chunk()
        .ok_or_else(|| MarksFileError::damaged("a record is too short"))?;
    let hash = hash(kind, key, body);
    if checksum(hash) != *sum {
        return Err(MarksFileError::damaged("a record's checksum does not match"));
    }
    Ok((body, hash))
}

fn mark_body(mark: &Mark) -> Vec<u8> {
    let format = match mark.format {
        TokenFormat::Integer => 0,
        TokenFormat::Hex => 1,
        TokenFormat::Pair => 2,
    };
    let token = mark.token.0.to_le_bytes();
    let raised_at_ms = mark.raised_at_ms.to_le_bytes();
    [&token[..], &[format], &raised_at_ms].concat()
}

fn take_mark(body: &mut &[u8]) -> Result<Mark, MarksFileError> {
    Ok(Mark {
        token: Token(u128::from_le_bytes(take(body)?)),
        format: match take(body)? {
            [0] => TokenFormat::Integer,
            [1] => TokenFormat::Hex,
            [2] => TokenFormat::Pair,
            [other] => {
                let what = format!("a mark has the unknown token format {other}");
                return Err(MarksFileError::Damaged(what));
            }
        },
        raised_at_ms: take_number(body)?,
    })
}

fn put_text(body: &mut Vec<u8>, text: &str) {
    body.extend_from_slice(&(text.len() as u64).to_le_bytes());
    body.extend_from_slice(text.as_bytes());
}

fn take_text(body: &mut &[u8]) -> Result<String, MarksFileError> {
    let len = usize::try_from(take_number(body)?).ok();
    let (text, rest) = len
        .and_then(|len| body.split_at_checked(len))
        .ok_or_else(|| MarksFileError::damaged("a text is cut short"))?;
    *body = rest;
    String::from_utf8(text.to_vec()).map_err(|_| MarksFileError::damaged("a text is not UTF-8"))
}

fn take_digest(body: &mut &[u8]) -> Result<TableDigest, MarksFileError> {
    Ok(TableDigest {
        count: take_number(body)?,
        sum: u128::from_le_bytes(take(body)?),
    })
}

fn take_number(body: &mut &[u8]) -> Result<u64, MarksFileError> {
    take(body).map(u64::from_le_bytes)
}

fn take<const N: usize>(body: &mut &[u8]) -> Result<[u8; N], MarksFileError> {
    let (first, rest) = body
        .split_first_chunk()
        .ok_or_else(|| MarksFileError::damaged("a record is cut short"))?;
    *body = rest;
    Ok(*first)
}

fn hash(kind: u8, key: &[u8], body: &[u8]) -> u128 {
    // The keys are fixed, because the hash has to detect accidents and not attacks. An attacker who can write to
    // the folder can do anything anyway.
    let mut hasher = SipHasher13::new_with_keys(0x6665_6e63_6567_6174, 0x6d61_726b_7320_7631);
    hasher.write(&[kind]);
    hasher.write(&(key.len() as u64).to_le_bytes());
    hasher.write(key);
    hasher.write(body);
    hasher.finish128().as_u128()
}

/// The lower half of the hash.
fn checksum(hash: u128) -> [u8; 8] {
    ((hash & u128::from(u64::MAX)) as u64).to_le_bytes()
}

const KIND_MARK: u8 = 1;
const KIND_AUDIT: u8 = 2;
const KIND_HEAD: u8 = 3;
const KIND_FLOORS: u8 = 4;

#[cfg(test)]
mod tests {
    use super::{
        HeadRecord, TableDigest, open_audit, open_head, open_mark, seal_audit, seal_head, seal_mark,
    };
    use crate::base::{Token, TokenFormat};
    use crate::marks::ledger::{Mark, ResetAudit};

    fn mark(token: u128) -> Mark {
        Mark {
            token: Token(token),
            format: TokenFormat::Pair,
            raised_at_ms: 1_700_000_000_123,
        }
    }

    #[test]
    fn what_is_sealed_is_read_back() {
        let sealed = seal_mark(b"a", &mark(u128::MAX));
        assert_eq!(open_mark(b"a", &sealed.bytes), Ok((mark(u128::MAX), sealed.hash)));
        let audit = ResetAudit {
            from: "9".into(),
            reason: "größer".into(),
            by: String::new(),
        };
        let sealed = seal_audit(7, "a/b", &mark(3), &audit);
        let (entry, _) = open_audit(7, &sealed.bytes).unwrap();
        assert_eq!(
            (entry.sequence, entry.name.as_str(), entry.audit),
            (7, "a/b", audit)
        );
        let head = HeadRecord {
            sequence: 5,
            clean: true,
            settle_ms: 9,
            ..HeadRecord::default()
        };
        for (floors, journal) in [(None, None), (Some(3), None), (None, Some(4)), (Some(3), Some(4))] {
            let head = HeadRecord {
                floors,
                journal,
                ..head
            };
            assert_eq!(open_head(&seal_head(&head)), Ok(head));
        }
    }

    #[test]
    fn a_record_under_another_name_or_with_another_bit_is_refused() {
        let sealed = seal_mark(b"a", &mark(5));
        assert!(open_mark(b"b", &sealed.bytes).is_err());
        for at in 0..sealed.bytes.len() * 8 {
            let mut bytes = sealed.bytes.clone();
            bytes[at / 8] ^= 1 << (at % 8);
            assert!(open_mark(b"a", &bytes).is_err(), "bit {at}");
        }
        for len in 0..sealed.bytes.len() {
            assert!(open_mark(b"a", &sealed.bytes[..len]).is_err(), "length {len}");
        }
    }

    #[test]
    fn a_digest_shows_a_replaced_record_and_no_order() {
        let hashes = [1, 2, 3].map(|n| seal_mark(b"a", &mark(n)).hash);
        let mut one = TableDigest::default();
        let mut other = TableDigest::default();
        hashes.iter().for_each(|h| one.add(*h));
        hashes.iter().rev().for_each(|h| other.add(*h));
        assert_eq!(one, other);
        other.remove(hashes[0]);
        other.add(hashes[1]);
        assert_ne!(one, other);
    }
}
