//! The tables in the embedded database redb that hold a gate's *marks*, each resource's highest token: create, open and
//! verify, commit, read and copy. The other tables have the audit trail, the *floors* (the lowest valid tokens where
//! marks were deleted), and the *journal* of the resources in use.
//!
//! Each commit also writes the *head* record. It has the commit's number, a digest of all records, which each start
//! verifies, and the *marker*, which says whether the gate has stopped cleanly. The *witness*, outside of redb, is the
//! number of the latest acknowledged commit.
//!
//! Nothing here retries, and nothing panics, whatever the disk holds: every call of redb goes through [`call_redb`].

use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;

use redb::{Database, ReadTransaction, ReadableDatabase as _, ReadableTable, StorageBackend};
use redb::{Table, TableDefinition, WriteTransaction};

use super::disk::MarksFile;
use super::error::MarksFileError;
use super::journal::{self, JournalEdit};
use super::overlay::MemoryOverlay;
use super::record::{HeadRecord, TableDigest, open_audit, open_floors, open_head, open_mark};
use super::record::{seal_audit, seal_floors, seal_head, seal_mark};
use crate::decide::owner::take_over;
use crate::decide::proof::UncleanRunRecord;
use crate::marks::ledger::{
    AuditEntry, FloorChange, Floors, Mark, MarkChange, NamedMarks, ResetAudit, RunMarker, scan_start,
};

/// The open database of the marks.
pub(super) struct MarksDatabase {
    // Dropped before `disk`, whose last clone holds the file's lock.
    database: Database,
    disk: MarksFile,
}

/// A commit that failed.
pub(super) struct FailedCommit {
    pub(super) error: MarksFileError,
    /// The head that the database has if the commit has taken effect despite the error.
    pub(super) attempted: Option<Box<HeadRecord>>,
}

impl FailedCommit {
    /// The result of a commit that is already durable, but whose `last_step` may have failed.
    pub(super) fn after(
        head: HeadRecord,
        last_step: Result<(), MarksFileError>,
    ) -> Result<HeadRecord, FailedCommit> {
        last_step.map(|()| head).map_err(|error| FailedCommit {
            error,
            attempted: Some(Box::new(head)),
        })
    }
}

impl MarksDatabase {
    /// Creates an empty database in a new file. Everything but the file's name is durable.
    pub(super) fn create(path: &Path, head: &HeadRecord) -> Result<MarksDatabase, MarksFileError> {
        MarksDatabase::create_filled(path, head, &Floors::default(), |_| Ok(()))
    }

    /// Opens the database in the file `path`, as [`MarksDatabase::read`] does.
    pub(super) fn open(
        path: &Path,
        on_mark: &mut dyn FnMut(&str, Mark),
    ) -> Result<(MarksDatabase, HeadRecord), MarksFileError> {
        MarksDatabase::read(MarksFile::open(path)?, on_mark)
    }

    /// Opens a database and verifies every record. `on_mark` gets each mark before the verification is complete, so
    /// after an error the caller must discard them all.
    pub(super) fn read(
        disk: MarksFile,
        on_mark: &mut dyn FnMut(&str, Mark),
    ) -> Result<(MarksDatabase, HeadRecord), MarksFileError> {
        let backend = disk.clone();
        MarksDatabase::open_verified(disk, backend, on_mark)
    }

    /// Like [`MarksDatabase::read`], but never writes to the file. After a crash, redb does its repairs in memory.
    pub(super) fn open_read_only(
        disk: MarksFile,
        on_mark: &mut dyn FnMut(&str, Mark),
    ) -> Result<(MarksDatabase, HeadRecord), MarksFileError> {
        let backend = MemoryOverlay::over(disk.clone())?;
        MarksDatabase::open_verified(disk, backend, on_mark)
    }

    fn open_verified(
        disk: MarksFile,
        backend: impl StorageBackend,
        on_mark: &mut dyn FnMut(&str, Mark),
    ) -> Result<(MarksDatabase, HeadRecord), MarksFileError> {
        let witness = disk.header()?.witness;
        let database = open_redb(&disk, backend)?;
        let store = MarksDatabase { database, disk };
        match call_redb(&store.disk, || verify_all(&store.database, witness, on_mark)) {
            Ok(head) => Ok((store, head)),
            Err(error) => {
                store.abandon(&error);
                Err(error)
            }
        }
    }

    /// How the last run has ended. The `head` says so, unless that run had no room for a commit and left its
    /// marker in the file's first page.
    pub(super) fn last_run_marker(&self, head: &HeadRecord) -> Result<RunMarker, MarksFileError> {
        let marker = self
            .disk
            .header()?
            .marker
            .filter(|marker| !marker.is_declaration());
        let Some(marker) = marker.filter(|marker| marker.sequence >= head.sequence) else {
            return Ok(head.marker());
        };
        let settle_after = Duration::from_millis(marker.settle_ms);
        Ok(take_over(Some(head.marker()), settle_after).marker)
    }

    /// What the journal says about earlier runs. If it can't be read, all resources count as used.
    pub(super) fn journal(&self, head: &HeadRecord, has_journal_flag: bool) -> UncleanRunRecord {
        let read = || {
            let marker = self.disk.header()?.marker;
            let is_declared =
                has_journal_flag && marker.is_some_and(|marker| marker.declares(head.settle_ms));
            journal::read(&self.database.begin_read()?, head, is_declared)
        };
        call_redb(&self.disk, read).unwrap_or_default()
    }

    /// The file that holds this database.
    pub(super) fn disk(&self) -> MarksFile {
        self.disk.clone()
    }

    /// Commits one transaction: the marker in `head`, the changes, then the change of floors, and the journal's edit.
    pub(super) fn commit<'c>(
        &self,
        head: &HeadRecord,
        changes: impl Iterator<Item = &'c MarkChange>,
        of_floors: Option<&FloorChange>,
        edit: &JournalEdit,
    ) -> Result<HeadRecord, FailedCommit> {
        let mut attempted = None;
        let result = call_redb(&self.disk, || {
            // Keep a reader open. Without one, redb frees the replaced pages right after the commit, in a second
            // transaction. That would write one more page for each commit: the list of freed pages. With a reader, the
            // next commit frees the pages.
            let _reader = self.database.begin_read()?;
            let txn = self.database.begin_write()?;
            let mut next = *head;
            next.sequence += 1;
            apply(&txn, &mut next, changes)?;
            if let Some(change) = of_floors {
                self.disk.upgrade_format_for_floors()?;
                apply_floors(&txn, &mut next, &self.floors(head)?, change)?;
            }
            journal::write(&txn, &mut next, edit)?;
            put_head(&txn, &next)?;
            attempted = Some(Box::new(next));
            txn.commit()?;
            Ok(next)
        });
        match result.and_then(|next| self.disk.write_witness(next.sequence).map(|()| next)) {
            Ok(next) => Ok(next),
            Err(error) => {
                self.disk.poison(&error);
                Err(FailedCommit { error, attempted })
            }
        }
    }

    /// The floors. `head` is that of the latest commit.
    pub(super) fn floors(&self, head: &HeadRecord) -> Result<Floors, MarksFileError> {
        call_redb(&self.disk, || floors(&self.database.begin_read()?, head))
    }

    /// Copies all records, one by one, to a new file. Everything but the file's name is durable.
    pub(super) fn copy_to(&self, path: &Path, head: &HeadRecord) -> Result<MarksDatabase, MarksFileError> {
        MarksDatabase::create_filled(path, head, &self.floors(head)?, |txn| {
            let mut marks = txn.open_table(MARKS)?;
            let mut audits = txn.open_table(AUDITS)?;
            let copy_mark = |name: &[u8], value: &[u8], _| {
                marks.insert(name, value)?;
                Ok(())
            };
            let copy_audit = |at, value: &[u8]| {
                audits.insert(at, value)?;
                Ok(())
            };
            let from = self.database.begin_read()?;
            read_all(&from, head, copy_mark, copy_audit)?;
            journal::copy(&from, txn)
        })
    }

    /// Closes the database properly, so that the next start has nothing to repair.
    pub(super) fn close(self) -> Result<(), MarksFileError> {
        let MarksDatabase { database, disk } = self;
        call_redb(&disk, || Ok(database.close()?))?;
        disk.sync()
    }

    /// Closes the database without another write to the file.
    pub(super) fn abandon(self, why: &MarksFileError) {
        self.disk.poison(why);
        let MarksDatabase { database, disk } = self;
        let _ = call_redb(&disk, || {
            drop(database);
            Ok(())
        });
    }

    pub(super) fn scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<NamedMarks, MarksFileError> {
        call_redb(&self.disk, || {
            let table = self.database.begin_read()?.open_table(MARKS)?;
            let start = scan_start(prefix, after).map(str::as_bytes);
            let mut found = Vec::new();
            for entry in table.range((start, Bound::Unbounded))? {
                let (name, value) = entry?;
                if found.len() == limit || !name.value().starts_with(prefix.as_bytes()) {
                    break;
                }
                let (mark, _) = open_mark(name.value(), value.value())?;
                found.push((text(name.value())?.to_owned(), mark));
            }
            Ok(found)
        })
    }

    pub(super) fn audit_trail(&self, limit: usize) -> Result<Vec<AuditEntry>, MarksFileError> {
        call_redb(&self.disk, || {
            let table = self.database.begin_read()?.open_table(AUDITS)?;
            let latest = table.iter()?.rev().take(limit);
            latest
                .map(|entry| {
                    let (at, value) = entry?;
                    Ok(open_audit(at.value(), value.value())?.0)
                })
                .collect()
        })
    }

    /// Makes a new file with this head, and with the records that `fill` writes.
    fn create_filled(
        path: &Path,
        head: &HeadRecord,
        floors: &Floors,
        fill: impl FnOnce(&WriteTransaction) -> Result<(), MarksFileError>,
    ) -> Result<MarksDatabase, MarksFileError> {
        let disk = MarksFile::create(path)?;
        let database = open_redb(&disk, disk.clone())?;
        let store = MarksDatabase { database, disk };
        call_redb(&store.disk, || {
            let txn = store.database.begin_write()?;
            drop((txn.open_table(MARKS)?, txn.open_table(AUDITS)?));
            fill(&txn)?;
            if head.floors.is_some() {
                store.disk.upgrade_format_for_floors()?;
                put_floors(&txn, floors)?;
            }
            put_head(&txn, head)?;
            Ok(txn.commit()?)
        })?;
        store.disk.write_witness(head.sequence)?;
        store.disk.sync()?;
        Ok(store)
    }
}

/// Writes the changes, and updates the digests in `next`.
fn apply<'c>(
    txn: &WriteTransaction,
    next: &mut HeadRecord,
    changes: impl Iterator<Item = &'c MarkChange>,
) -> Result<(), MarksFileError> {
    let mut marks = txn.open_table(MARKS)?;
    let mut audits = txn.open_table(AUDITS)?;
    for change in changes {
        let name = change.name();
        let mark = change.mark();
        let key = name.as_bytes();
        let held = match marks.get(key)? {
            Some(value) => Some(open_mark(key, value.value())?),
            None => None,
        };
        if change.sets_mark(held.map(|(held, _)| held.token)) {
            if let Some((_, hash)) = held {
                next.marks.remove(hash);
            }
            let sealed = seal_mark(key, mark);
            next.marks.add(sealed.hash);
            marks.insert(key, sealed.bytes.as_slice())?;
        }
        if let Some(audit) = change.audit() {
            put_audit(&mut audits, next, (name, mark, audit))?;
        }
    }
    Ok(())
}

/// Writes the floors and deletes the marks. `held` are the floors before the change.
fn apply_floors(
    txn: &WriteTransaction,
    next: &mut HeadRecord,
    held: &Floors,
    change: &FloorChange,
) -> Result<(), MarksFileError> {
    next.floors = Some(put_floors(txn, &held.with_change(change))?);
    let mut marks = txn.open_table(MARKS)?;
    for (name, token) in &change.marks {
        let key = name.as_bytes();
        let found = marks.get(key)?.map(|value| open_mark(key, value.value()));
        if let Some((_, hash)) = found.transpose()?.filter(|(mark, _)| mark.token == *token) {
            next.marks.remove(hash);
            marks.remove(key)?;
        }
    }
    match change.audit_record() {
        Some((name, mark, audit)) => put_audit(&mut txn.open_table(AUDITS)?, next, (&name, mark, audit)),
        None => Ok(()),
    }
}

fn put_audit(
    audits: &mut Table<u64, &[u8]>,
    next: &mut HeadRecord,
    (name, mark, audit): (&str, &Mark, &ResetAudit),
) -> Result<(), MarksFileError> {
    // Audit entries are never removed, so their count is the next one's number.
    let at = next.audits.count;
    let sealed = seal_audit(at, name, mark, audit);
    next.audits.add(sealed.hash);
    audits.insert(at, sealed.bytes.as_slice())?;
    Ok(())
}

/// Writes the floors, and returns their hash for the head.
fn put_floors(txn: &WriteTransaction, floors: &Floors) -> Result<u128, MarksFileError> {
    let sealed = seal_floors(floors);
    txn.open_table(FLOORS)?.insert((), sealed.bytes.as_slice())?;
    Ok(sealed.hash)
}

/// Reads the floors, and checks that they are those of the head.
fn floors(txn: &ReadTransaction, head: &HeadRecord) -> Result<Floors, MarksFileError> {
    let Some(recorded) = head.floors else {
        return Ok(Floors::default());
    };
    let found = txn
        .open_table(FLOORS)?
        .get(())?
        .map(|value| open_floors(value.value()));
    match found.transpose()? {
        Some((floors, hash)) if hash == recorded => Ok(floors),
        Some(_) | None => Err(MarksFileError::damaged("its floors are gone or replaced")),
    }
}

fn put_head(txn: &WriteTransaction, head: &HeadRecord) -> Result<(), MarksFileError> {
    txn.open_table(HEAD)?.insert((), seal_head(head).as_slice())?;
    Ok(())
}

/// Verifies the whole database. An error means that an acknowledged change may be missing.
fn verify_all(
    database: &Database,
    witness: u64,
    on_mark: &mut dyn FnMut(&str, Mark),
) -> Result<HeadRecord, MarksFileError> {
    let txn = database.begin_read()?;
    let head = match txn.open_table(HEAD)?.get(())? {
        Some(value) => open_head(value.value())?,
        None => return Err(MarksFileError::damaged("its head record is gone")),
    };
    let on_mark = |name: &[u8], _: &[u8], mark| {
        on_mark(text(name)?, mark);
        Ok(())
    };
    read_all(&txn, &head, on_mark, |_, _| Ok(()))?;
    floors(&txn, &head)?;
    if head.sequence < witness {
        return Err(MarksFileError::Damaged(format!(
            "commit {witness} was acknowledged, but the latest that can be read is {}",
            head.sequence
        )));
    }
    Ok(head)
}

/// Reads every record, and checks that together they match the digests in the head.
fn read_all(
    txn: &ReadTransaction,
    head: &HeadRecord,
    mut on_mark: impl FnMut(&[u8], &[u8], Mark) -> Result<(), MarksFileError>,
    mut on_audit: impl FnMut(u64, &[u8]) -> Result<(), MarksFileError>,
) -> Result<(), MarksFileError> {
    let mut marks = TableDigest::default();
    let mut audits = TableDigest::default();
    for entry in txn.open_table(MARKS)?.iter()? {
        let (name, value) = entry?;
        let (mark, hash) = open_mark(name.value(), value.value())?;
        marks.add(hash);
        on_mark(name.value(), value.value(), mark)?;
    }
    for entry in txn.open_table(AUDITS)?.iter()? {
        let (at, value) = entry?;
        let (_, hash) = open_audit(at.value(), value.value())?;
        audits.add(hash);
        on_audit(at.value(), value.value())?;
    }
    if (head.marks, head.audits) == (marks, audits) {
        return Ok(());
    }
    Err(MarksFileError::Damaged(format!(
        "its records don't add up: {} marks and {} resets found, {} and {} noted",
        marks.count, audits.count, head.marks.count, head.audits.count
    )))
}

fn open_redb(disk: &MarksFile, backend: impl StorageBackend) -> Result<Database, MarksFileError> {
    call_redb(disk, || {
        let mut builder = Database::builder();
        builder
            .set_cache_size(CACHE_BYTES)
            .set_check_integrity_on_open(true);
        Ok(builder.create_with_backend(backend)?)
    })
}

/// Runs `work`, which calls redb. A panic counts as a damaged database. If a system call has failed, this returns the
/// error that `disk` has recorded, because redb reports it in other words.
fn call_redb<T>(
    disk: &MarksFile,
    work: impl FnOnce() -> Result<T, MarksFileError>,
) -> Result<T, MarksFileError> {
    let result = catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<&str>().map(|s| (*s).to_owned());
        let message = message.or_else(|| panic.downcast_ref::<String>().cloned());
        Err(MarksFileError::Damaged(format!(
            "reading it failed ({})",
            message.unwrap_or_default()
        )))
    });
    result.map_err(|error| disk.fault().unwrap_or(error))
}

impl<E: Into<redb::Error>> From<E> for MarksFileError {
    fn from(error: E) -> MarksFileError {
        match error.into() {
            // No system call has failed: the file is too short, or begins with something else.
            redb::Error::Io(error) if error.raw_os_error().is_none() => {
                MarksFileError::Damaged(error.to_string())
            }
            redb::Error::Io(error) => MarksFileError::from_read("read it", &error),
            redb::Error::DatabaseAlreadyOpen => MarksFileError::InUse,
            other => MarksFileError::Damaged(other.to_string()),
        }
    }
}

fn text(name: &[u8]) -> Result<&str, MarksFileError> {
    std::str::from_utf8(name).map_err(|_| MarksFileError::damaged("a name is not text"))
}

const MARKS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("marks");
const AUDITS: TableDefinition<u64, &[u8]> = TableDefinition::new("audits");
/// Only a database that has floors has this table.
const FLOORS: TableDefinition<(), &[u8]> = TableDefinition::new("floors");
const HEAD: TableDefinition<(), &[u8]> = TableDefinition::new("head");
const CACHE_BYTES: usize = 32 << 20;

#[cfg(test)]
mod tests;
