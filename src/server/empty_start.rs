//! Warns the operator if a gate begins to serve without any *marks* (the stored highest token of each resource). That
//! is normal at a first start. But it looks the same after the marks were lost, and then old tokens pass.
//!
//! Every start with empty marks warns, so the warning is repeated if that start fails. The time of the start is saved
//! in the metadata beside the marks, for later starts and for the other gates.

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

/// Who has used these marks before this run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PreviousRun {
    Gate,
    /// No gate has served from these marks. Unless they are flagged as clean, `store create` made them after
    /// earlier marks were lost.
    Nobody,
}

impl PreviousRun {
    /// Returns the log message that explains why higher tokens have to wait after this start. If the marks were lost,
    /// this also records the loss in `keeper` (the state of all resources), so that refusals can name that cause.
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

/// Checks whether the marks are empty, and if so warns and saves the time. Call it before the first request. It blocks.
pub(super) fn detect(
    store: &LedgerConfig,
    ledger: &dyn Ledger,
    metadata_lists: &MetadataStore,
    metrics: &Metrics,
) -> Result<PreviousRun, LedgerError> {
    // No guarantee depends on this list, so a full disk or a damaged list doesn't stop a start.
    let earlier: Option<EmptyStart> = metadata_lists.read(MetadataList::Start).unwrap_or_default().pop();
    let is_empty = ledger.floors().is_empty() && ledger.scan("", None, 1)?.is_empty();
    // Old versions of fencegate gave the marks no id, and didn't record empty starts either. So a missing record
    // means "no gate has served" only if the marks have an id.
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
        LedgerConfig::File { path, .. } => {
            let folder = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            tracing::warn!(folder = %folder.display(), "{}", record::NEW_STORE);
        }
        LedgerConfig::Etcd(etcd) => tracing::warn!(prefix = etcd.prefix, "{}", record::NEW_STORE),
        // The check of the configuration warns of this already.
        LedgerConfig::Memory => {}
    }
}
