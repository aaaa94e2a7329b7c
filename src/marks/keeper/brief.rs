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
    /// The shortest stay. It grows while more than about a tenth of the holders come again.
    stay: Duration,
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

    /// The gate has joined a resource. The caller holds the fence's lock.
    pub(super) fn plan(&self, key: Key, is_brief: bool) {
        let mut state = self.0.lock();
        if is_brief {
            let (since, has_admitted) = (Instant::now(), false);
            state.uses.insert(key, Use { since, has_admitted });
            state.stay = state.stay * 63 / 64;
        } else {
            state.uses.remove(&key);
        }
    }

    /// A request has got its flight at this fence.
    pub(super) fn note_admission(&self, fence: &Fence<'_>) {
        if fence.door.is_brief()
            && let Some(brief) = self.0.lock().uses.get_mut(&fence.key())
        {
            brief.has_admitted = true;
        }
    }

    /// A join has found its request's token as the mark.
    pub(super) fn note_return(&self) {
        let stay = &mut self.0.lock().stay;
        *stay = (*stay + *stay / 8 + STAY_STEP).min(BRIEF_MAX / 2);
    }

    /// The fences that may go, and those that have been in use for too long.
    fn look(&self) -> (Vec<Key>, Vec<Key>) {
        let (State { uses, stay, .. }, now) = (&mut *self.0.lock(), Instant::now());
        let lasting = uses.extract_if(|_, brief| now > brief.since + BRIEF_MAX);
        let lasting = lasting.map(|(key, _)| key).collect();
        uses.shrink_to(4 * uses.len() + MANY);
        let over = uses
            .iter()
            .filter(|(_, brief)| brief.has_admitted && now >= brief.since + *stay);
        (over.map(|(key, _)| *key).collect(), lasting)
    }
}

impl Keeper {
    /// Whether the gate should leave this resource right after a new holder's requests.
    pub(super) fn prefers_brief_use(&self, name: &str, format: TokenFormat) -> bool {
        self.in_use.len() > MANY || self.fences.brief.0.lock().rules.fate(name, format).is_some()
    }

    /// Leaves the brief resources that no request uses, and gives the age of the youngest other one. Only the thread
    /// of [`BriefUses::plan`] may call it, so that no fence stops being brief meanwhile.
    pub(super) fn end_brief_uses(&self) -> Option<Duration> {
        let (mut over, lasting) = self.fences.brief.look();
        for fence in lasting.into_iter().filter_map(|key| self.fences.at(key)) {
            let _locked = fence.active();
            fence.door.set_brief(false);
        }
        // A door goes at the second look without a use.
        over.retain(|key| (0..2).any(|_| self.leave_if_unused(*key)));
        let mut state = self.fences.brief.0.lock();
        for key in &over {
            state.uses.remove(key);
        }
        state
            .uses
            .values()
            .map(|brief| brief.since)
            .max()
            .map(|since| since.elapsed())
    }
}

/// A gate that uses more resources takes those of new holders for brief, also without `forget_after`.
const MANY: usize = 64;
/// A resource that is in use for longer gets the usual stay, and its requests need no pin any more.
const BRIEF_MAX: Duration = Duration::from_secs(1);
const STAY_STEP: Duration = Duration::from_micros(200);
