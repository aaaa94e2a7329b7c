//! The keeper that admits at this moment. A process with a store of its own has one keeper from start to end.
//! If several instances share the store, each tenure of this instance has a keeper of its own, so that no
//! state of one tenure reaches into the next.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::{Issuers, Keeper};
use crate::base::per_thread::{Apart, PerThread};
use crate::decide::rules::Forgetting;
use crate::marks::ledger::Memos;
use crate::marks::ledger::etcd::Health;

/// The present keeper. Another keeper may replace it.
#[derive(Debug)]
pub struct CurrentKeeper {
    keeper: ArcSwap<PerThread<LocalKeeper>>,
    forgetting: Mutex<Arc<Forgetting>>,
    memos: Arc<Memos>,
    etcd: Health,
}

/// A reference to a keeper. Its count belongs to one thread, so requests of two cores don't meet there.
pub type LocalKeeper = Arc<Apart<Arc<Keeper>>>;

impl CurrentKeeper {
    /// Starts with this keeper.
    #[must_use]
    pub fn new(keeper: Arc<Keeper>) -> Arc<CurrentKeeper> {
        CurrentKeeper::of_store(keeper, Arc::new(Memos::in_memory()), Health::default())
    }

    /// The same, with the parts of the store that outlast a keeper.
    pub(crate) fn of_store(keeper: Arc<Keeper>, memos: Arc<Memos>, etcd: Health) -> Arc<CurrentKeeper> {
        Arc::new(CurrentKeeper {
            keeper: ArcSwap::new(for_each_thread(&keeper)),
            forgetting: Mutex::default(),
            memos,
            etcd,
        })
    }

    /// What is known about etcd and the other gates.
    pub(crate) fn etcd(&self) -> &Health {
        &self.etcd
    }

    /// The memos, which all keepers of the process share.
    pub(crate) fn memos(&self) -> &Arc<Memos> {
        &self.memos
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
    pub fn set_issuers(&self, issuers: Option<Arc<dyn Issuers>>) {
        self.get().issuers.set(issuers);
    }

    /// Says which marks go, for this keeper and all later ones.
    pub(crate) fn forget_by(&self, rules: Forgetting) {
        let mut present = self.forgetting.lock();
        *present = Arc::new(rules);
        let keeper = self.get();
        keeper.sweeper.forget_by(&keeper, &present);
    }

    /// Replaces the keeper. The old one lets nothing through from now on.
    pub fn replace(&self, keeper: Arc<Keeper>) {
        keeper.issuers.set(self.get().issuers.get());
        keeper.cases().set_upstreams(self.get().cases().upstreams());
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
    Arc::new(PerThread::new(|| Arc::new(Apart(Arc::clone(keeper)))))
}
