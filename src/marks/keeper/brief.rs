//! The resources that one of several active gates leaves right after a new holder's requests, as with a lock for each
//! order. The next holder then finds no user, whichever gate it comes to.
//!
//! A holder that comes again makes the gate join without a raise, and then the gate stays as long as usual. Each
//! request pins a brief fence, so an early leave cuts none.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Fence, Keeper};
use crate::base::TokenFormat;
use crate::decide::fence::Key;
use crate::decide::rules::Forgetting;

/// The brief fences. No other lock is taken while this one is held.
#[derive(Debug, Default)]
pub(super) struct BriefUses(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    rules: Arc<Forgetting>,
    uses: HashMap<Key, Use>,
    next_look: Option<Instant>,
}

#[derive(Debug)]
struct Use {
    since: Instant,
    /// A pipeline raises marks long before the turn of their commands.
    has_admitted: bool,
}

impl BriefUses {
    pub(super) fn set_rules(&self, rules: &Arc<Forgetting>) {
        self.0.lock().rules = Arc::clone(rules);
    }

    /// A request has got its flight at this fence.
    pub(super) fn note_admission(&self, fence: &Fence<'_>) {
        if fence.door.is_brief()
            && let Some(brief) = self.0.lock().uses.get_mut(&fence.key())
        {
            brief.has_admitted = true;
        }
    }

    /// If a look is due: the fences that may go, and those that have been in use for too long.
    fn look(&self) -> (Vec<Key>, Vec<Key>) {
        let (mut state, now) = (self.0.lock(), Instant::now());
        if state.next_look.is_none_or(|at| now < at) {
            return (Vec::new(), Vec::new());
        }
        let lasting = state.uses.extract_if(|_, brief| now > brief.since + BRIEF_MAX);
        let lasting = lasting.map(|(key, _)| key).collect();
        let latest = state.uses.values().map(|brief| brief.since).max();
        state.next_look = latest.map(|since| now + LOOK_PAUSE_MIN.max((now - since) / 4));
        let room = 4 * state.uses.len() + MANY;
        state.uses.shrink_to(room);
        let admitted = state.uses.iter().filter(|(_, brief)| brief.has_admitted);
        (admitted.map(|(key, _)| *key).collect(), lasting)
    }
}

impl Keeper {
    /// Decides how long the gate stays, before the door opens. `has_raised` says that the new holder is at this gate.
    /// The caller holds the fence's lock.
    pub(super) fn choose_stay(&self, fence: &Fence<'_>, name: &str, format: TokenFormat, has_raised: bool) {
        if !self.fences.is_one_of_several {
            return;
        }
        let uses_many = self.in_use.len() > MANY;
        let mut state = self.fences.brief.0.lock();
        let is_brief = has_raised && (uses_many || state.rules.fate(name, format).is_some());
        fence.door.set_brief(is_brief);
        if is_brief {
            let (since, has_admitted) = (Instant::now(), false);
            state.uses.insert(fence.key(), Use { since, has_admitted });
            state.next_look = state.next_look.into_iter().chain([since + LOOK_PAUSE_MIN]).min();
        } else {
            state.uses.remove(&fence.key());
        }
    }

    /// Leaves the brief resources at the second look without a use, and says when to look again. Only the thread of
    /// [`Keeper::choose_stay`] may call it, so that no fence stops being brief meanwhile.
    pub(super) fn end_brief_uses(&self) -> Option<Instant> {
        let (mut admitted, lasting) = self.fences.brief.look();
        for fence in lasting.into_iter().filter_map(|key| self.fences.at(key)) {
            let _locked = fence.active();
            fence.door.set_brief(false);
        }
        admitted.retain(|key| self.leave_if_unused(*key));
        let mut state = self.fences.brief.0.lock();
        for key in &admitted {
            state.uses.remove(key);
        }
        state.next_look.filter(|_| !state.uses.is_empty())
    }
}

/// A gate that uses more resources takes those of new holders for brief, also without `forget_after`.
const MANY: usize = 64;
/// A resource that is in use for longer gets the usual stay, and its requests need no pin any more.
const BRIEF_MAX: Duration = Duration::from_secs(1);
const LOOK_PAUSE_MIN: Duration = Duration::from_millis(2);
