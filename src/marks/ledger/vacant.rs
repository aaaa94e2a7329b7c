//! The ledger of a standby instance: it holds nothing, takes nothing, and says that this instance does not
//! own the marks.

use std::time::Duration;

use super::{AuditEntry, Change, Done, Ledger, NamedMarks, StoreError};

/// The ledger of an instance that owns no store.
#[derive(Clone, Copy, Debug)]
pub struct Vacant;

impl Ledger for Vacant {
    fn submit(&self, _change: Change, done: Done) {
        done(Err(StoreError::NotOwner));
    }

    fn scan(&self, _prefix: &str, _after: Option<&str>, _limit: usize) -> Result<NamedMarks, StoreError> {
        Err(StoreError::NotOwner)
    }

    fn audit_trail(&self, _limit: usize) -> Result<Vec<AuditEntry>, StoreError> {
        Err(StoreError::NotOwner)
    }

    fn is_leased(&self) -> bool {
        true
    }

    fn is_shared(&self) -> bool {
        true
    }

    fn owned(&self) -> bool {
        false
    }

    fn note_settle_after(&self, _settle_after: Duration) -> Result<(), StoreError> {
        Err(StoreError::NotOwner)
    }

    fn close(&self, _clean: bool) -> Result<(), StoreError> {
        Ok(())
    }
}
