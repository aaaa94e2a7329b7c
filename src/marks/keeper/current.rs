//! A replaceable reference to the [`Keeper`], which holds the state of all resources and admits requests.
//!
//! The ledger is the durable storage of each resource's highest token. A process with a ledger of its own has one
//! keeper from start to end. If several instances share the ledger, this instance gets a new keeper for each *term* (a
//! period in which it may admit writes), so that no state of one term reaches into the next. The settings that must
//! outlast a term are passed on here.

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
    forget_policy: Mutex<Arc<ForgetPolicy>>,
    metadata_lists: Arc<MetadataStore>,
    etcd: EtcdHealth,
}

/// A reference to a keeper with a reference count for one thread, so that two cores don't contend for the count.
pub(crate) type LocalKeeper = Arc<CachePadded<Arc<Keeper>>>;

impl CurrentKeeper {
    /// Starts with this keeper.
    /// The other arguments are the parts of the ledger that outlast a keeper.
    pub fn new(
        keeper: Arc<Keeper>,
        metadata_lists: Arc<MetadataStore>,
        etcd: EtcdHealth,
    ) -> Arc<CurrentKeeper> {
        Arc::new(CurrentKeeper {
            keeper: ArcSwap::new(for_each_thread(&keeper)),
            forget_policy: Mutex::default(),
            metadata_lists,
            etcd,
        })
    }

    /// What is known about etcd and the other gates.
    pub(crate) fn etcd(&self) -> &EtcdHealth {
        &self.etcd
    }

    /// The metadata lists that the ledger stores beside the tokens. All keepers of the process share them.
    pub(crate) fn metadata_lists(&self) -> &Arc<MetadataStore> {
        &self.metadata_lists
    }

    /// The present keeper. The requests that it has admitted stay with it when another keeper replaces it.
    #[must_use]
    pub fn get(&self) -> Arc<Keeper> {
        Arc::clone(&self.keeper.load().local().0)
    }

    /// Like [`CurrentKeeper::get`], but without contention. Use it in code that runs for each request.
    #[must_use]
    pub fn local(&self) -> LocalKeeper {
        Arc::clone(self.keeper.load().local())
    }

    /// Sets the lock services for this keeper and all later ones. It must run on the same thread as
    /// [`CurrentKeeper::replace`].
    pub(crate) fn set_issuers(&self, issuers: Option<Arc<dyn TokenIssuers>>) {
        self.get().issuers.set(issuers);
    }

    /// Sets the rules by which the tokens of unused resources are forgotten, for this keeper and all later ones.
    pub(crate) fn forget_by(&self, rules: ForgetPolicy) {
        let mut present = self.forget_policy.lock();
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
        let rules = self.forget_policy.lock();
        keeper.sweeper.forget_by(&keeper, &rules);
        self.keeper.swap(for_each_thread(&keeper)).local().0.retire();
    }
}

fn for_each_thread(keeper: &Arc<Keeper>) -> Arc<PerThread<LocalKeeper>> {
    Arc::new(PerThread::new(|| Arc::new(CachePadded(Arc::clone(keeper)))))
}
