//! The keeper that admits at this moment. A process with a store of its own has one keeper from start to end.
//! If several instances share the store, each tenure of this instance has a keeper of its own, so that no
//! state of one tenure reaches into the next.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::{Keeper, TokenIssuers};
use crate::base::per_thread::{CachePadded, PerThread};
use crate::decide::rules::ForgetPolicy;
use crate::marks::ledger::MetadataStore;
use crate::marks::ledger::etcd::EtcdHealth;

/// The present keeper. Another keeper may replace it.
#[derive(Debug)]
pub struct CurrentKeeper {
    keeper: ArcSwap<PerThread<LocalKeeper>>,
    forgetting: Mutex<Arc<ForgetPolicy>>,
    metadata_lists: Arc<MetadataStore>,
    etcd: EtcdHealth,
}

/// A reference to a keeper. Its count belongs to one thread, so requests of two cores don't meet there.
pub type LocalKeeper = Arc<CachePadded<Arc<Keeper>>>;

impl CurrentKeeper {
    /// Starts with this keeper.
    #[must_use]
    pub fn new(keeper: Arc<Keeper>) -> Arc<CurrentKeeper> {
        CurrentKeeper::of_ledger(
            keeper,
            Arc::new(MetadataStore::in_memory()),
            EtcdHealth::default(),
        )
    }

    /// The same, with the parts of the store that outlast a keeper.
    pub(crate) fn of_ledger(
        keeper: Arc<Keeper>,
        metadata_lists: Arc<MetadataStore>,
        etcd: EtcdHealth,
    ) -> Arc<CurrentKeeper> {
        Arc::new(CurrentKeeper {
            keeper: ArcSwap::new(for_each_thread(&keeper)),
            forgetting: Mutex::default(),
            metadata_lists,
            etcd,
        })
    }

    /// What is known about etcd and the other gates.
    pub(crate) fn etcd(&self) -> &EtcdHealth {
        &self.etcd
    }

    /// The memos, which all keepers of the process share.
    pub(crate) fn metadata_lists(&self) -> &Arc<MetadataStore> {
        &self.metadata_lists
    }

    /// The present keeper. Its flights stay with it when another keeper replaces it.
    #[must_use]
    pub fn get(&self) -> Arc<Keeper> {
        Arc::clone(&self.keeper.load().mine().0)
    }

    /// The same, for code that runs with each request.
    #[must_use]
    pub fn local(&self) -> LocalKeeper {
        Arc::clone(self.keeper.load().mine())
    }

    /// Sets the lock services for this keeper and all later ones. It must run on the same thread as
    /// [`CurrentKeeper::replace`].
    pub fn set_issuers(&self, issuers: Option<Arc<dyn TokenIssuers>>) {
        self.get().issuers.set(issuers);
    }

    /// Says which marks go, for this keeper and all later ones.
    pub(crate) fn forget_by(&self, rules: ForgetPolicy) {
        let mut present = self.forgetting.lock();
        *present = Arc::new(rules);
        let keeper = self.get();
        keeper.sweeper.forget_by(&keeper, &present);
    }

    /// Replaces the keeper. The old one lets nothing through from now on.
    pub fn replace(&self, keeper: Arc<Keeper>) {
        keeper.issuers.set(self.get().issuers.get());
        keeper.orphans().set_upstreams(self.get().orphans().upstreams());
        keeper
            .doubts
            .new_names
            .store(self.get().doubts.new_names.load_full());
        let rules = self.forgetting.lock();
        keeper.sweeper.forget_by(&keeper, &rules);
        self.keeper.swap(for_each_thread(&keeper)).mine().0.retire();
    }
}

fn for_each_thread(keeper: &Arc<Keeper>) -> Arc<PerThread<LocalKeeper>> {
    Arc::new(PerThread::new(|| Arc::new(CachePadded(Arc::clone(keeper)))))
}
