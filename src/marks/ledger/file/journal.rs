//! The *journal*: a table in the gate's database file that lists the resources, stores and sessions which this run of
//! the gate uses. After a crash, the next run reads it as [`UncleanRunRecord`]. Then only new lock holders of these
//! resources have to wait for old writes.
//!
//! The contents are the union of all entries. A commit adds one entry, or replaces all entries by one. The *head*, a
//! record that each commit writes, has a checksum over the entries. Older versions ignore the table, and write heads
//! without that checksum. A journal that doesn't match the head is no error: all resources then count as used.

use std::collections::HashSet;

use redb::{ReadTransaction, ReadableTable as _, TableDefinition, WriteTransaction};
use serde::{Deserialize, Serialize};

use super::error::MarksFileError;
use super::record::{HeadRecord, seal, unseal};
use crate::decide::proof::{ResourceId, SessionRecord, UncleanRunRecord, UpstreamReach};

/// What a commit does to the journal.
#[derive(Debug, Default)]
pub(super) enum JournalEdit {
    #[default]
    Keep,
    Add(JournalEntry),
    Replace(JournalEntry),
    Delete,
}

/// One entry, without its checksum.
#[derive(Debug)]
pub(super) struct JournalEntry(Vec<u8>);

/// The JSON part of an entry. A zero byte and the ids of the used resources follow it.
#[derive(Serialize, Deserialize)]
pub(super) struct JournalEntryFields<R, S> {
    pub(super) are_all_used: bool,
    pub(super) is_complete: bool,
    /// The stores, each with the resources that it can write.
    pub(super) reaches: Vec<R>,
    pub(super) sessions: Vec<S>,
}

impl JournalEntry {
    pub(super) fn new<'i>(
        fields: &JournalEntryFields<&UpstreamReach, &SessionRecord>,
        used: impl Iterator<Item = &'i ResourceId>,
    ) -> JournalEntry {
        let mut bytes = serde_json::to_vec(fields).expect("texts and flags can be written as JSON");
        bytes.push(0);
        used.for_each(|id| bytes.extend_from_slice(&id.0));
        JournalEntry(bytes)
    }
}

/// Edits the table, and updates the checksum in `next`.
pub(super) fn write(
    txn: &WriteTransaction,
    next: &mut HeadRecord,
    edit: &JournalEdit,
) -> Result<(), MarksFileError> {
    if let JournalEdit::Replace(_) | JournalEdit::Delete = edit {
        txn.delete_table(JOURNAL)?;
        next.journal = None;
    }
    if let JournalEdit::Add(entry) | JournalEdit::Replace(entry) = edit {
        let sealed = seal(KIND_ENTRY, &next.sequence.to_be_bytes(), entry.0.clone());
        txn.open_table(JOURNAL)?
            .insert(next.sequence, sealed.bytes.as_slice())?;
        next.journal = Some(add_to_checksum(next.journal, sealed.hash));
    }
    Ok(())
}

/// Copies the table as it is.
pub(super) fn copy(from: &ReadTransaction, to: &WriteTransaction) -> Result<(), MarksFileError> {
    let Ok(entries) = from.open_table(JOURNAL) else {
        return Ok(());
    };
    let mut copies = to.open_table(JOURNAL)?;
    for entry in entries.iter()? {
        let (sequence, value) = entry?;
        copies.insert(sequence.value(), value.value())?;
    }
    Ok(())
}

/// Reads all entries. Unless the journal is intact and was declared complete (`is_declared`), the result has only the
/// sessions, and all resources count as used.
pub(super) fn read(
    txn: &ReadTransaction,
    head: &HeadRecord,
    is_declared: bool,
) -> Result<UncleanRunRecord, MarksFileError> {
    let mut leftovers = UncleanRunRecord {
        used: Some(HashSet::new()),
        is_complete: true,
        ..UncleanRunRecord::default()
    };
    let mut sum = None;
    let mut is_whole = true;
    for entry in txn.open_table(JOURNAL)?.iter()? {
        let (sequence, value) = entry?;
        let opened = unseal(KIND_ENTRY, &sequence.value().to_be_bytes(), value.value());
        match opened
            .ok()
            .filter(|(body, _)| add(&mut leftovers, body).is_some())
        {
            Some((_, hash)) => sum = Some(add_to_checksum(sum, hash)),
            None => is_whole = false,
        }
    }
    if is_declared && is_whole && sum.is_some() && sum == head.journal {
        return Ok(leftovers);
    }
    Ok(UncleanRunRecord {
        sessions: leftovers.sessions,
        ..UncleanRunRecord::default()
    })
}

/// Adds one entry to `leftovers`. Returns `None` if the entry can't be decoded.
fn add(leftovers: &mut UncleanRunRecord, body: &[u8]) -> Option<()> {
    let end = body.iter().position(|byte| *byte == 0)?;
    let fields: JournalEntryFields<UpstreamReach, SessionRecord> =
        serde_json::from_slice(&body[..end]).ok()?;
    let (ids, []) = body[end + 1..].as_chunks() else {
        return None;
    };
    leftovers.used.take_if(|_| fields.are_all_used);
    if let Some(used) = &mut leftovers.used {
        used.extend(ids.iter().copied().map(ResourceId));
    }
    leftovers.is_complete &= fields.is_complete;
    leftovers.reaches.extend(fields.reaches);
    leftovers.sessions.extend(fields.sessions);
    Some(())
}

fn add_to_checksum(sum: Option<u64>, hash: u128) -> u64 {
    sum.unwrap_or_default().wrapping_add((hash >> 64) as u64)
}

/// The key is the number of the commit.
pub(super) const JOURNAL: TableDefinition<u64, &[u8]> = TableDefinition::new("journal");
/// The record type in an entry's checksum. A new layout needs a new type; this version then counts all resources as used.
const KIND_ENTRY: u8 = 5;
