//! Tells the operator that the marks were empty when a gate began to serve. That is right at a first start, but it
//! looks the same after a loss, and then old tokens pass.
//!
//! Each start with empty marks counts, so a start that fails uses nothing up. A memo keeps the time for later starts, and
//! for the other gates.

use serde::{Deserialize, Serialize};

use crate::base::clock::wall_ms;
use crate::config::LedgerConfig;
use crate::marks::keeper::Keeper;
use crate::marks::ledger::{Ledger, LedgerError, MarksId, MetadataList, MetadataStore};
use crate::observe::{Metrics, record};

/// The one entry of [`MetadataList::Start`].
#[derive(Clone, Copy, Serialize, Deserialize)]
struct EmptyStart {
    at_ms: u64,
}

/// What this run has followed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PreviousRun {
    Gate,
    /// No gate has served from these marks. If they aren't clean, `store create` has made them after a loss.
    Nobody,
}

impl PreviousRun {
    /// The log's line for a keeper that has to wait. Its refusals give the same cause.
    pub(super) fn explain_wait(self, keeper: &Keeper, after_crash: &'static str) -> &'static str {
        match self {
            PreviousRun::Gate => after_crash,
            PreviousRun::Nobody => {
                keeper.doubts.record_lost_marks();
                record::STARTED_AFTER_LOSS
            }
        }
    }
}

/// Call it before the first request. It blocks the thread.
pub(super) fn detect(
    store: &LedgerConfig,
    ledger: &dyn Ledger,
    metadata_lists: &MetadataStore,
    metrics: &Metrics,
) -> Result<PreviousRun, LedgerError> {
    // No promise rests on the memo, so a full disk or a damaged memo doesn't stop a start.
    let earlier: Option<EmptyStart> = metadata_lists.read(MetadataList::Start).unwrap_or_default().pop();
    let is_empty = ledger.floors().is_empty() && ledger.scan("", None, 1)?.is_empty();
    // Versions before the id didn't note their starts.
    let has_id = || {
        metadata_lists
            .read::<MarksId>(MetadataList::Id)
            .is_ok_and(|ids| !ids.is_empty())
    };
    let predecessor = match is_empty && earlier.is_none() && has_id() {
        true => PreviousRun::Nobody,
        false => PreviousRun::Gate,
    };
    let start = if is_empty {
        warn(store);
        let start = EmptyStart { at_ms: wall_ms() };
        let _best_effort = metadata_lists.change(MetadataList::Start, |entries| *entries = vec![start]);
        Some(start)
    } else {
        earlier
    };
    if let Some(start) = start {
        metrics.empty_start.set((start.at_ms / 1000).cast_signed());
    }
    Ok(predecessor)
}

fn warn(store: &LedgerConfig) {
    if !tracing::enabled!(tracing::Level::WARN) && *store != LedgerConfig::Memory {
        tracing::error!("{}", record::NEW_STORE);
    }
    match store {
        LedgerConfig::File { path } => {
            let folder = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            tracing::warn!(folder = %folder.display(), "{}", record::NEW_STORE);
        }
        LedgerConfig::Etcd(etcd) => tracing::warn!(prefix = etcd.prefix, "{}", record::NEW_STORE),
        // The configuration has a warning.
        LedgerConfig::Memory => {}
    }
}
