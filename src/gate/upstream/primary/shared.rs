//! Synchronizes a listener's knowledge of primaries ([`KnownPrimaries`]) with the metadata list `primaries`, which is
//! stored durably beside the resources' highest tokens. Other gates and later runs learn from that list which servers
//! are old primaries.
//!
//! The search for the primary waits only for the first read of the list. After that, it follows a failover even
//! while the list can't be saved.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::known::{KnownPrimaries, PrimariesEntry, StoreIdentity};
use crate::marks::ledger::{MetadataError, MetadataList, MetadataStore};

/// One listener's copy of the stored knowledge, and its unsaved changes.
#[derive(Debug)]
pub(super) struct SharedPrimaries {
    metadata_lists: Arc<MetadataStore>,
    store: StoreIdentity,
    state: Mutex<SharedPrimariesState>,
    has_changes: Notify,
}

#[derive(Debug, Default)]
struct SharedPrimariesState {
    /// The stored knowledge, and the moment at which this gate first read that version.
    stored: Option<(KnownPrimaries, Instant)>,
    /// The search's changed version, until it is saved. It is dropped if another gate changes the list first.
    unsaved: Option<KnownPrimaries>,
    error: Option<String>,
}

impl SharedPrimaries {
    pub(super) fn new(metadata_lists: Arc<MetadataStore>, store: StoreIdentity) -> Arc<SharedPrimaries> {
        let shared = SharedPrimaries {
            metadata_lists,
            store,
            state: Mutex::default(),
            has_changes: Notify::new(),
        };
        shared.load_latest();
        Arc::new(shared)
    }

    /// Lets `decide` read and change the knowledge. The second argument of `decide` is when this gate first read the
    /// stored version. Returns `None` before the first read.
    pub(super) fn with<T>(&self, decide: impl FnOnce(&mut KnownPrimaries, Instant) -> T) -> Option<T> {
        let state = &mut *self.state.lock();
        let (stored, since) = state.stored.as_ref()?;
        let before = state.unsaved.as_ref().unwrap_or(stored);
        let mut known = before.clone();
        let decision = decide(&mut known, *since);
        if known != *before {
            state.unsaved = Some(known);
            self.has_changes.notify_one();
        }
        Some(decision)
    }

    /// Why the list has not been read yet, or why this gate's changes are not saved.
    pub(super) fn error(&self) -> Option<String> {
        self.state.lock().error.clone()
    }

    /// Drops the stored knowledge, for all gates. It blocks the thread.
    pub(super) fn forget(&self) -> Result<(), MetadataError> {
        self.metadata_lists
            .change(MetadataList::Primaries, |entries| self.store.forget(entries))?;
        self.load_latest();
        Ok(())
    }

    /// Saves this gate's changes at once, and periodically reads those of the other gates. It never returns.
    pub(super) async fn keep_syncing(self: Arc<Self>) {
        loop {
            let shared = Arc::clone(&self);
            let _ends_with_the_process = tokio::task::spawn_blocking(move || shared.sync()).await;
            let _no_change = tokio::time::timeout(SYNC_PERIOD, self.has_changes.notified()).await;
        }
    }

    fn sync(&self) {
        let outcome = self.metadata_lists.change(MetadataList::Primaries, |entries| {
            let state = self.state.lock();
            if let Some(((stored, _), unsaved)) = state.stored.as_ref().zip(state.unsaved.as_ref())
                && self.store.known(entries) == *stored
            {
                self.store.record(entries, unsaved.clone());
            }
        });
        self.load_latest();
        let mut state = self.state.lock();
        state.error = match outcome {
            Err(error) if state.stored.is_none() => Some(format!(
                "the gate can't read which primary is the newest, so it uses none: {error}"
            )),
            Err(error) if state.unsaved.is_some() => Some(format!(
                "the newest primary is not saved yet, so a gate that starts now could use an older one: {error}"
            )),
            Ok(_) | Err(_) => None,
        };
    }

    fn load_latest(&self) {
        let mut state = self.state.lock();
        let Some(entries) = self
            .metadata_lists
            .latest::<PrimariesEntry>(MetadataList::Primaries)
        else {
            return;
        };
        let known = self.store.known(&entries);
        state.unsaved.take_if(|unsaved| *unsaved == known);
        if state.stored.as_ref().is_none_or(|(stored, _)| *stored != known) {
            state.stored = Some((known, Instant::now()));
            state.unsaved = None;
        }
    }
}

const SYNC_PERIOD: Duration = Duration::from_millis(500);
