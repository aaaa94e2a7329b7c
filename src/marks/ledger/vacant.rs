//! The placeholder ledger of a standby gate. A real ledger stores the marks, each resource's highest token, and a
//! standby waits until it can take over those in etcd. This ledger has no marks, refuses every change, and reports that
//! this gate is not their owner. So the gate admits no fenced write.

use std::time::Duration;

use super::{AuditEntry, CommitCallback, Ledger, LedgerError, MarkChange, NamedMarks};

/// The ledger of a gate that doesn't own the marks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StandbyLedger;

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
