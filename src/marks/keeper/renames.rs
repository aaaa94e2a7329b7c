//! Keeps fencing correct when a reload of the configuration renames resources. Writes from before the reload may still
//! be under way under the old names, and new lock holders under the new names must wait for them.
//!
//! Requests after a rename are compared under their old names too. That is not enough if two resources merge: a new
//! holder of the first would not wait for the writes to the second. So a reload sets a [`RenameBarrier`] from each
//! fence (a resource's state in memory) with such writes to each name that the resource may have now. A higher token
//! under the new name waits until the old writes have *settled*, which means that they can't take effect any more. It
//! waits even if it is already the mark, the highest token stored for the new name. Old writes that take long are
//! interrupted.
//!
//! A barrier changes no mark. So a barrier that covers too many names costs only a wait or a retry.
//!
//! The list's mutex may be taken under the lock of a fence, but never the other way round.

mod barrier;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Sender};
use std::task::Waker;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use self::barrier::{NewName, RenameBarrier, has_requests};
use super::active::WaiterKind;
use super::{Fence, FenceClaim, Keeper};
use crate::base::Token;
use crate::decide::fence::{Claim, ResourceKey};
use crate::decide::rules::FenceRename;
use crate::marks::ledger::LedgerError;

/// The rename barriers of all reloads. They block requests and changes of marks until the old writes have settled.
#[derive(Default)]
pub(super) struct RenameBarriers {
    has_barriers: AtomicBool,
    /// One entry for each reload that still has barriers.
    all: Mutex<Vec<Arc<Mutex<ReloadBarriers>>>>,
}

#[derive(Default)]
struct ReloadBarriers {
    /// The blocked names, each with the highest token that need not wait.
    names: Vec<(NewName, Option<Token>)>,
    /// The fences that have the old writes.
    old_fences: HashSet<ResourceKey>,
    /// False while the old writes are searched for. That can take seconds, so only raises wait meanwhile.
    is_installed: bool,
    /// The resources that were told to wait. After the next poll of the barriers, they check whether they may go on.
    blocked: BTreeSet<Arc<str>>,
}

/// Tracks the renames of one reload. Until [`RenameTracker::install_barriers`], every change of a mark under a new name waits.
pub(crate) struct RenameTracker {
    keeper: Arc<Keeper>,
    renames: Vec<FenceRename>,
    barriers: Arc<Mutex<ReloadBarriers>>,
}

impl RenameBarriers {
    /// Whether a raise to this token has to wait. `None` stands for any token.
    pub(super) fn blocks_raise(&self, resource: &str, token: Option<Token>) -> bool {
        self.has_barriers()
            && self.blocks(resource, |_, highest_unblocked| {
                token.is_none() || token > highest_unblocked
            })
    }

    /// Whether a request with this token has to wait, even if the token is the mark.
    pub(super) fn blocks_request(&self, resource: &str, token: Token) -> bool {
        self.has_barriers()
            && self.blocks(resource, |is_installed, highest_unblocked| {
                is_installed && Some(token) > highest_unblocked
            })
    }

    /// Whether any token of a request has to wait. This costs one atomic load, unless a reload has barriers.
    #[inline(always)]
    pub(super) fn blocks_any(&self, claims: &[FenceClaim<'_>]) -> bool {
        self.has_barriers() && self.blocks_any_slow(claims)
    }

    #[cold]
    fn blocks_any_slow(&self, claims: &[FenceClaim<'_>]) -> bool {
        let is_blocked = |fence_claim: &FenceClaim<'_>| matches!(fence_claim.claim, Claim::Token(token) if self.blocks_request(fence_claim.name, token));
        claims.iter().any(is_blocked)
    }

    #[inline(always)]
    fn has_barriers(&self) -> bool {
        self.has_barriers.load(Ordering::SeqCst)
    }

    /// Whether a barrier blocks the resource. `waits` decides that from [`ReloadBarriers::is_installed`] and the
    /// highest token that need not wait. A blocked resource is recorded, to be checked again after the next poll.
    fn blocks(&self, resource: &str, waits: impl Fn(bool, Option<Token>) -> bool) -> bool {
        let mut is_blocked = false;
        for barriers in &*self.all.lock() {
            let barriers = &mut *barriers.lock();
            let mut fitting = barriers.names.iter().filter(|(name, _)| name.fits(resource));
            if fitting.any(|(_, highest_unblocked)| waits(barriers.is_installed, *highest_unblocked)) {
                barriers.blocked.insert(resource.into());
                is_blocked = true;
            }
        }
        is_blocked
    }

    /// The fences whose writes some reload still waits for.
    fn old_fences(&self) -> HashSet<ResourceKey> {
        let all = self.all.lock();
        all.iter()
            .flat_map(|barriers| barriers.lock().old_fences.clone())
            .collect()
    }

    fn change(&self, edit: impl FnOnce(&mut Vec<Arc<Mutex<ReloadBarriers>>>)) {
        let mut all = self.all.lock();
        edit(&mut all);
        self.has_barriers.store(!all.is_empty(), Ordering::SeqCst);
    }
}

impl Keeper {
    /// Whether a write from before a reload can still land under the old name of its resource.
    pub(crate) fn has_old_writes(&self) -> bool {
        self.renames.has_barriers()
    }
}

impl RenameTracker {
    /// Starts to block changes of marks under the new names. Call this before the first request under the new rules.
    pub(crate) fn begin(keeper: Arc<Keeper>, renames: Vec<FenceRename>) -> RenameTracker {
        if keeper.doubts.has_unsettled_run() {
            // Add the names here, because they must count even if this reload forgets the old names.
            let new_names = renames.iter().map(|rename| rename.to.pattern.clone());
            keeper.doubts.add_new_names(new_names);
        }
        let names = renames.iter().map(|rename| (NewName::of(rename, None), None));
        let barriers = Arc::new(Mutex::new(ReloadBarriers {
            names: names.collect(),
            ..ReloadBarriers::default()
        }));
        keeper.renames.change(|all| all.push(Arc::clone(&barriers)));
        RenameTracker {
            keeper,
            renames,
            barriers,
        }
    }

    /// Installs the barriers, and starts a thread that polls them. Call this when no request begins under the old rules
    /// any more. `has_old_work` says whether such a request is still under way. The call returns when higher tokens wait
    /// for the old writes, or after [`SEARCH_WAIT_MAX`].
    pub(crate) fn install_barriers(self, has_old_work: impl Fn() -> bool + Send + 'static) {
        if self.renames.is_empty() {
            return;
        }
        let (installed, on_installed) = mpsc::channel();
        thread::spawn(move || self.follow(has_old_work, installed));
        // If the ledger hangs, the gate must still take signals and further reloads.
        let _still_searches = on_installed.recv_timeout(SEARCH_WAIT_MAX);
    }

    /// The work of the thread: creates the barriers, and polls them until the old writes have settled.
    fn follow(&self, has_old_work: impl Fn() -> bool, installed: Sender<()>) {
        let mut barriers = self.create_barriers();
        let mut installed = Some(installed);
        // Stop when this gate's term of ownership has ended. Only this thread refers to the keeper then.
        while Arc::strong_count(&self.keeper) > 1 {
            // Check this before reading the fences: a request whose response is lost records that there before it ends.
            let has_old_work = has_old_work();
            let blocked = self.barriers.lock().blocked.clone();
            barriers.retain_mut(|barrier| barrier.poll(has_old_work, &blocked));
            self.barriers.lock().old_fences = barriers.iter().map(RenameBarrier::old_key).collect();
            self.set_blocked_names(barriers.iter().map(RenameBarrier::blocked_name).collect());
            if let Some(installed) = installed.take() {
                let _nobody_waits = installed.send(());
            }
            if barriers.is_empty() && !self.keeper.doubts.has_unsettled_run() {
                return;
            }
            thread::sleep(POLL_PERIOD);
        }
    }

    fn create_barriers(&self) -> Vec<RenameBarrier<'_>> {
        let mut unsettled = self.unsettled_fences();
        let are_named = self.find_names(&mut unsettled).is_ok();
        let renamed_before = self.keeper.renames.old_fences();
        let mut barriers = Vec::new();
        for (key, mut name) in unsettled {
            let Some(fence) = self.keeper.fences.at(key) else {
                continue;
            };
            // An earlier reload has already renamed the resource of these writes, so the fence's name is outdated.
            let is_renamed = renamed_before.contains(&key);
            name.take_if(|_| is_renamed);
            let may_fit = |rename: &&FenceRename| match &name {
                Some(name) => rename.from.pattern.fits(name),
                None => is_renamed || !are_named || fence.fast_path.is_unmarked(),
            };
            let fitting = self.renames.iter().filter(may_fit);
            barriers.extend(
                fitting.map(|rename| RenameBarrier::new(&self.keeper, fence.clone(), name.as_ref(), rename)),
            );
        }
        barriers
    }

    /// The fences that have unsettled writes, each with its name if the fence knows it.
    fn unsettled_fences(&self) -> HashMap<ResourceKey, Option<Arc<str>>> {
        let mut unsettled = HashMap::new();
        for entry in self.keeper.fences.table.entries() {
            let slot = entry.active();
            let active = slot.as_deref();
            let has_doubts = active.is_some_and(|active| !active.core().is_at_rest());
            if has_requests(&entry.fast_path, active)
                || has_doubts
                || self.keeper.doubts.is_blocked(entry.key())
            {
                unsettled.insert(entry.key(), active.and_then(|active| active.name.clone()));
            }
        }
        unsettled
    }

    /// Fills in the missing names by scanning the ledger's marks under the old patterns. The table has only hashes.
    fn find_names(&self, fences: &mut HashMap<ResourceKey, Option<Arc<str>>>) -> Result<(), LedgerError> {
        let prefixes = self.renames.iter().map(|rename| rename.from.pattern.prefix());
        for prefix in prefixes.collect::<BTreeSet<_>>() {
            let mut after = None;
            while fences.values().any(Option::is_none) {
                let marks = self
                    .keeper
                    .ledger
                    .scan(prefix, after.as_deref(), MARKS_PER_PAGE)?;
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

    /// Replaces the blocked names. The fences that have waited check again whether they may go on.
    fn set_blocked_names(&self, names: Vec<(NewName, Option<Token>)>) {
        let mut barriers = self.barriers.lock();
        barriers.names = names;
        barriers.is_installed = true;
        let blocked = std::mem::take(&mut barriers.blocked);
        drop(barriers);
        for fence in blocked.iter().filter_map(|name| self.keeper.fences.get(name)) {
            self.keeper.advance(&fence);
            wake_blocked_requests(&fence);
        }
    }
}

impl Drop for RenameTracker {
    fn drop(&mut self) {
        let renames = &self.keeper.renames;
        renames.change(|all| all.retain(|barriers| !Arc::ptr_eq(barriers, &self.barriers)));
        self.set_blocked_names(Vec::new());
    }
}

/// Wakes the requests that wait at an open fence. No raise is under way there whose end would wake them.
fn wake_blocked_requests(fence: &Fence<'_>) {
    let slot = fence.active();
    let open = slot.iter().filter(|_| !fence.fast_path.is_shut());
    let wakers: Vec<_> = open
        .flat_map(|active| active.wakers(WaiterKind::Waiting))
        .collect();
    drop(slot);
    wakers.into_iter().for_each(Waker::wake);
}

/// How often the barriers are polled. Polling is needed, because a write reports its end only if a change of the
/// mark is waiting at the write's own fence.
const POLL_PERIOD: Duration = Duration::from_millis(20);
/// How long a reload waits at most for the search for old writes.
const SEARCH_WAIT_MAX: Duration = Duration::from_secs(10);
/// The number of marks in one read of the ledger.
const MARKS_PER_PAGE: usize = 1000;
