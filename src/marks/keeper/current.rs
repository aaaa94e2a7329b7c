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

/// The present keeper. Another keeper may replace it.
#[derive(Debug)]
pub struct CurrentKeeper(
    ArcSwap<PerThread<LocalKeeper>>,
    Mutex<Arc<Forgetting>>,
    Arc<Memos>,
);

/// A reference to a keeper. Its count belongs to one thread, so requests of two cores don't meet there.
pub type LocalKeeper = Arc<Apart<Arc<Keeper>>>;

impl CurrentKeeper {
    /// Starts with this keeper.
    #[must_use]
    pub fn new(keeper: Arc<Keeper>) -> Arc<CurrentKeeper> {
        CurrentKeeper::with_memos(keeper, Arc::new(Memos::in_memory()))
    }

    /// The same for a store that keeps memos.
    pub(crate) fn with_memos(keeper: Arc<Keeper>, memos: Arc<Memos>) -> Arc<CurrentKeeper> {
        Arc::new(CurrentKeeper(
            ArcSwap::new(for_each_thread(&keeper)),
            Mutex::default(),
            memos,
        ))
    }

    /// The memos, which all keepers of the process share.
    pub(crate) fn memos(&self) -> &Arc<Memos> {
        &self.2
    }

    /// The present keeper. Its flights stay with it when another keeper replaces it.
    #[must_use]
    pub fn get(&self) -> Arc<Keeper> {
        Arc::clone(&self.0.load().mine().0)
    }

    /// The same, for code that runs with each request.
    #[must_use]
    pub fn local(&self) -> LocalKeeper {
        Arc::clone(self.0.load().mine())
    }

    /// Sets the lock services for this keeper and all later ones. It must run on the same thread as
    /// [`CurrentKeeper::replace`].
    pub fn set_issuers(&self, issuers: Option<Arc<dyn Issuers>>) {
        self.get().issuers.set(issuers);
    }

    /// Says which marks go, for this keeper and all later ones.
    pub(crate) fn forget_by(&self, rules: Forgetting) {
        let mut present = self.1.lock();
        *present = Arc::new(rules);
        let keeper = self.get();
        keeper.sweeper.forget_by(&keeper, &present);
    }

    /// Replaces the keeper. The old one lets nothing through from now on.
    pub fn replace(&self, keeper: Arc<Keeper>) {
        keeper.issuers.set(self.get().issuers.get());
        keeper.cases().set_provers(self.get().cases().provers());
        let rules = self.1.lock();
        keeper.sweeper.forget_by(&keeper, &rules);
        self.0.swap(for_each_thread(&keeper)).mine().0.retire();
    }
}

fn for_each_thread(keeper: &Arc<Keeper>) -> Arc<PerThread<LocalKeeper>> {
    Arc::new(PerThread::new(|| Arc::new(Apart(Arc::clone(keeper)))))
}
