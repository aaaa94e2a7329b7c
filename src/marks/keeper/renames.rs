//! Lets the writes from before a reload count under the new names of their resources.
//!
//! Requests after a rename are compared under their old names too. That is not enough if two resources become one: a
//! new holder of the one would not wait for the other's writes. So a reload *links* each fence that has unsettled
//! writes to each name that it may have now. A higher token there waits until they have settled, also if it is the mark
//! already, and interrupts them if they take long.
//! No mark changes by a link, so one that is too wide costs only a wait or a retry.
//!
//! The list's mutex may be taken under the lock of a fence, but never the other way round.

mod link;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Sender};
use std::task::Waker;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use self::link::{Link, NewName, has_requests};
use super::active::WaiterKind;
use super::{Ask, Fence, Keeper};
use crate::base::Token;
use crate::decide::fence::{Claim, Key};
use crate::decide::rules::Rename;
use crate::marks::ledger::StoreError;

/// The requests and the changes of marks that wait for writes under old names.
#[derive(Default)]
pub(super) struct RenameHolds {
    is_used: AtomicBool,
    /// One for each reload whose links are not over.
    all: Mutex<Vec<Arc<Mutex<Holds>>>>,
}

#[derive(Default)]
struct Holds {
    /// Each with the highest token that need not wait.
    names: Vec<(NewName, Option<Token>)>,
    /// The fences that have the old writes.
    linked: HashSet<Key>,
    /// False while the old writes are searched for. That can take seconds, so only raises wait meanwhile.
    is_linked: bool,
    /// The resources that were told to wait.
    held: BTreeSet<Arc<str>>,
}

/// The renames of one reload. Until [`Linking::link`], every change of a mark under a new name waits.
pub(crate) struct Linking {
    keeper: Arc<Keeper>,
    renames: Vec<Rename>,
    holds: Arc<Mutex<Holds>>,
}

impl RenameHolds {
    /// Whether a raise to this token has to wait. Without a token, it does.
    pub(super) fn holds_raise(&self, resource: &str, token: Option<Token>) -> bool {
        self.is_used() && self.holds(resource, |_, passes| token.is_none() || token > passes)
    }

    /// Whether a request with this token has to wait, even if the token is the mark.
    pub(super) fn holds_request(&self, resource: &str, token: Token) -> bool {
        self.is_used() && self.holds(resource, |is_linked, passes| is_linked && Some(token) > passes)
    }

    /// The same for the fast path, which pays one load unless a reload has links.
    #[inline(always)]
    pub(super) fn holds_any(&self, asks: &[Ask<'_>]) -> bool {
        self.is_used() && self.holds_some(asks)
    }

    #[cold]
    fn holds_some(&self, asks: &[Ask<'_>]) -> bool {
        let is_held =
            |ask: &Ask<'_>| matches!(ask.claim, Claim::Token(token) if self.holds_request(ask.name, token));
        asks.iter().any(is_held)
    }

    #[inline(always)]
    fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    /// `waits` gets [`Holds::is_linked`] and the highest token that need not wait. Each look advances the fences that wait.
    fn holds(&self, resource: &str, waits: impl Fn(bool, Option<Token>) -> bool) -> bool {
        let mut is_held = false;
        for holds in &*self.all.lock() {
            let holds = &mut *holds.lock();
            let mut fitting = holds.names.iter().filter(|(name, _)| name.fits(resource));
            if fitting.any(|(_, passes)| waits(holds.is_linked, *passes)) {
                holds.held.insert(resource.into());
                is_held = true;
            }
        }
        is_held
    }

    /// The fences whose writes some reload still waits for.
    fn linked(&self) -> HashSet<Key> {
        let all = self.all.lock();
        all.iter().flat_map(|holds| holds.lock().linked.clone()).collect()
    }

    fn change(&self, edit: impl FnOnce(&mut Vec<Arc<Mutex<Holds>>>)) {
        let mut all = self.all.lock();
        edit(&mut all);
        self.is_used.store(!all.is_empty(), Ordering::SeqCst);
    }
}

impl Keeper {
    /// Whether a write from before a reload can still land under the old name of its resource.
    pub(crate) fn has_old_writes(&self) -> bool {
        self.renames.is_used()
    }
}

impl Linking {
    /// Comes before the first request under the new rules.
    pub(crate) fn begin(keeper: Arc<Keeper>, renames: Vec<Rename>) -> Linking {
        if keeper.doubts.has_unsettled_run() {
            // Also if this reload forgets the old names.
            let new_names = renames.iter().map(|rename| rename.to.pattern.clone());
            keeper.doubts.add_new_names(new_names);
        }
        let names = renames.iter().map(|rename| (NewName::of(rename, None), None));
        let holds = Arc::new(Mutex::new(Holds {
            names: names.collect(),
            ..Holds::default()
        }));
        keeper.renames.change(|all| all.push(Arc::clone(&holds)));
        Linking {
            keeper,
            renames,
            holds,
        }
    }

    /// Comes when no request begins under the old rules any more. `has_old_work` says whether one is still under way.
    /// It returns when higher tokens wait for the old writes.
    pub(crate) fn link(self, has_old_work: impl Fn() -> bool + Send + 'static) {
        if self.renames.is_empty() {
            return;
        }
        let (linked, told) = mpsc::channel();
        thread::spawn(move || self.follow(has_old_work, linked));
        // If the ledger hangs, the gate must still take signals and further reloads.
        let _still_searches = told.recv_timeout(SEARCH_WAIT_MAX);
    }

    fn follow(&self, has_old_work: impl Fn() -> bool, linked: Sender<()>) {
        let mut links = self.links();
        let mut linked = Some(linked);
        // Nothing else refers to the keeper of a tenure that has ended.
        while Arc::strong_count(&self.keeper) > 1 {
            // Before the fences are read, because a request leaves its doubt before it ends.
            let has_old_work = has_old_work();
            let held = self.holds.lock().held.clone();
            links.retain_mut(|link| link.look(has_old_work, &held));
            self.holds.lock().linked = links.iter().map(Link::old_key).collect();
            self.hold(links.iter().map(Link::hold).collect());
            if let Some(linked) = linked.take() {
                let _nobody_waits = linked.send(());
            }
            if links.is_empty() && !self.keeper.doubts.has_unsettled_run() {
                return;
            }
            thread::sleep(PERIOD);
        }
    }

    fn links(&self) -> Vec<Link<'_>> {
        let mut unsettled = self.unsettled_fences();
        let are_named = self.find_names(&mut unsettled).is_ok();
        let renamed_before = self.keeper.renames.linked();
        let mut links = Vec::new();
        for (key, mut name) in unsettled {
            let Some(fence) = self.keeper.fences.at(key) else {
                continue;
            };
            // The rules that this reload replaces have given such writes yet another name.
            let is_renamed = renamed_before.contains(&key);
            name.take_if(|_| is_renamed);
            let may_fit = |rename: &&Rename| match &name {
                Some(name) => rename.from.pattern.fits(name),
                None => is_renamed || !are_named || fence.door.is_bare(),
            };
            let fitting = self.renames.iter().filter(may_fit);
            links.extend(fitting.map(|rename| Link::new(&self.keeper, fence.clone(), name.as_ref(), rename)));
        }
        links
    }

    /// Each with its name, if the fence knows it.
    fn unsettled_fences(&self) -> HashMap<Key, Option<Arc<str>>> {
        let mut unsettled = HashMap::new();
        for entry in self.keeper.fences.table.entries() {
            let slot = entry.active();
            let active = slot.as_deref();
            let has_doubts = active.is_some_and(|active| !active.core().is_at_rest());
            if has_requests(&entry.door, active) || has_doubts || self.keeper.doubts.is_held(entry.key()) {
                unsettled.insert(entry.key(), active.and_then(|active| active.name.clone()));
            }
        }
        unsettled
    }

    /// Names the fences that have a mark under an old name.
    fn find_names(&self, fences: &mut HashMap<Key, Option<Arc<str>>>) -> Result<(), StoreError> {
        let prefixes = self.renames.iter().map(|rename| rename.from.pattern.prefix());
        for prefix in prefixes.collect::<BTreeSet<_>>() {
            let mut after = None;
            while fences.values().any(Option::is_none) {
                let marks = self.keeper.ledger.scan(prefix, after.as_deref(), PAGE)?;
                if marks.is_empty() {
                    break;
                }
                for (name, _) in marks {
                    if let Some(found) = fences.get_mut(&self.keeper.fences.key(&name)) {
                        *found = Some(name.as_str().into());
                    }
                    after = Some(name);
                }
            }
        }
        Ok(())
    }

    /// Replaces the holds. The fences that have waited ask again.
    fn hold(&self, names: Vec<(NewName, Option<Token>)>) {
        let mut holds = self.holds.lock();
        holds.names = names;
        holds.is_linked = true;
        let held = std::mem::take(&mut holds.held);
        drop(holds);
        for fence in held.iter().filter_map(|name| self.keeper.fences.get(name)) {
            self.keeper.advance(&fence);
            wake_held_requests(&fence);
        }
    }
}

impl Drop for Linking {
    fn drop(&mut self) {
        let renames = &self.keeper.renames;
        renames.change(|all| all.retain(|holds| !Arc::ptr_eq(holds, &self.holds)));
        self.hold(Vec::new());
    }
}

/// At an open door, no raise is under way whose end would wake them.
fn wake_held_requests(fence: &Fence<'_>) {
    let slot = fence.active();
    let open = slot.iter().filter(|_| !fence.door.is_shut());
    let wakers: Vec<_> = open
        .flat_map(|active| active.wakers(WaiterKind::Waiting))
        .collect();
    drop(slot);
    wakers.into_iter().for_each(Waker::wake);
}

/// A flight tells nobody of its end, unless its own fence is shut. So the links are polled.
const PERIOD: Duration = Duration::from_millis(20);
const SEARCH_WAIT_MAX: Duration = Duration::from_secs(10);
const PAGE: usize = 1000;
