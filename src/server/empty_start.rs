//! Tells the operator that the marks were empty when a gate began to serve. That is right at a first start, but it
//! looks the same after a loss, and then old tokens pass.
//!
//! Each start with empty marks counts, so a start that fails uses nothing up. A memo keeps the time for later starts, and
//! for the other gates.

use serde::{Deserialize, Serialize};

use crate::base::clock::wall_ms;
use crate::config::Store;
use crate::marks::keeper::Keeper;
use crate::marks::ledger::{Ledger, MarksId, Memo, Memos, StoreError};
use crate::observe::{Metrics, record};

/// The one entry of [`Memo::Start`].
#[derive(Clone, Copy, Serialize, Deserialize)]
struct EmptyStart {
    at_ms: u64,
}

/// What this run has followed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Predecessor {
    Gate,
    /// No gate has served from these marks. If they aren't clean, `store create` has made them after a loss.
    Nobody,
}

impl Predecessor {
    /// The log's line for a keeper that has to wait. Its refusals give the same cause.
    pub(super) fn explain_wait(self, keeper: &Keeper, after_crash: &'static str) -> &'static str {
        match self {
            Predecessor::Gate => after_crash,
            Predecessor::Nobody => {
                keeper.doubts.note_lost_marks();
                record::STARTED_AFTER_LOSS
            }
        }
    }
}

/// Call it before the first request. It blocks the thread.
pub(super) fn note(
    store: &Store,
    ledger: &dyn Ledger,
    memos: &Memos,
    metrics: &Metrics,
) -> Result<Predecessor, StoreError> {
    // No promise rests on the memo, so a full disk or a damaged memo doesn't stop a start.
    let earlier: Option<EmptyStart> = memos.read(Memo::Start).unwrap_or_default().pop();
    let is_empty = ledger.floors().is_empty() && ledger.scan("", None, 1)?.is_empty();
    // Versions before the id didn't note their starts.
    let has_id = || memos.read::<MarksId>(Memo::Id).is_ok_and(|ids| !ids.is_empty());
    let predecessor = match is_empty && earlier.is_none() && has_id() {
        true => Predecessor::Nobody,
        false => Predecessor::Gate,
    };
    let start = if is_empty {
        warn(store);
        let start = EmptyStart { at_ms: wall_ms() };
        let _best_effort = memos.change(Memo::Start, |entries| *entries = vec![start]);
        Some(start)
    } else {
        earlier
    };
    if let Some(start) = start {
        metrics.empty_start.set((start.at_ms / 1000).cast_signed());
    }
    Ok(predecessor)
}

fn warn(store: &Store) {
    if !tracing::enabled!(tracing::Level::WARN) && *store != Store::Memory {
        tracing::error!("{}", record::NEW_STORE);
    }
    match store {
        Store::File { path } => {
            let folder = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            tracing::warn!(folder = %folder.display(), "{}", record::NEW_STORE);
        }
        Store::Etcd(etcd) => tracing::warn!(prefix = etcd.prefix, "{}", record::NEW_STORE),
        // The configuration has a warning.
        Store::Memory => {}
    }
}
