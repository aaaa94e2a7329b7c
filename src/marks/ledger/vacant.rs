//! The ledger of a standby instance: it holds nothing, takes nothing, and says that this instance does not
//! own the marks.

use std::time::Duration;

use super::{AuditEntry, CommitCallback, Ledger, LedgerError, MarkChange, NamedMarks};
#[doc(hidden)]
pub use crate::released::names::marks::ledger::vacant::*;

/// The ledger of an instance that owns no store.
#[derive(Clone, Copy, Debug)]
pub struct StandbyLedger;

impl Ledger for StandbyLedger {
    fn submit(&self, _change: MarkChange, done: CommitCallback) {
        done(Err(LedgerError::NotOwner));
    }

    fn scan(&self, _prefix: &str, _after: Option<&str>, _limit: usize) -> Result<NamedMarks, LedgerError> {
        Err(LedgerError::NotOwner)
    }

    fn audit_trail(&self, _limit: usize) -> Result<Vec<AuditEntry>, LedgerError> {
        Err(LedgerError::NotOwner)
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

    fn note_settle_after(&self, _settle_after: Duration) -> Result<(), LedgerError> {
        Err(LedgerError::NotOwner)
    }

    fn close(&self, _clean: bool) -> Result<(), LedgerError> {
        Ok(())
    }
}
