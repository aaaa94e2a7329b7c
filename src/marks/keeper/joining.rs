//! How a fence that is away joins its resource, and how it follows what other gates want.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::active::{self, ActiveFence, Join, WaiterId, WaiterKind};
use super::fences::is_away;
use super::raises::Source;
use super::reading::Reading;
use super::{Ask, Fence, Keeper, LapseWaiter, Refused};
use crate::base::{Token, TokenFormat};
use crate::decide::crew::{Level, Offer, Purpose, Standing, Want};
use crate::decide::fence::{Claim, Comparison, Effects, Key};
use crate::decide::proof::{Case, CaseRegistry, Finding, NameId};
use crate::marks::ledger::{CrewReply, Floors, KeeperHandle, Presence, StoreError};
use crate::observe::events::Actor;
use crate::observe::paced;

/// The joins that one request waits for.
#[derive(Debug, Default)]
pub(super) struct Joins {
    /// Noted under the fences' locks, and not yet given to the ledger.
    due: Vec<Request>,
    has_waited: bool,
    /// Set if a join has made the request's token the mark.
    has_raised: Option<Arc<AtomicBool>>,
}

#[derive(Debug)]
struct Request {
    key: Key,
    name: Arc<str>,
    purpose: Purpose,
    /// An operator's token can be compared with any kind of mark.
    is_operator: bool,
    offer: Option<(Offer, Source, Arc<AtomicBool>)>,
}

/// A raise or a join that a request has started.
#[derive(Debug)]
pub(crate) struct Begun {
    is_raise: bool,
    has_join_raised: Option<Arc<AtomicBool>>,
}

impl Begun {
    /// Whether the request's token is known by now to be the first of its kind.
    pub(crate) fn has_raised(&self) -> bool {
        self.is_raise || is_set(self.has_join_raised.as_deref())
    }
}

impl Joins {
    pub(super) fn begun(&self, is_raise: bool) -> Option<Begun> {
        (is_raise || self.has_waited).then(|| Begun {
            is_raise,
            has_join_raised: self.has_raised.clone(),
        })
    }

    /// Notes a join if the fence needs one. With `source`, it may raise the mark too. False if a join has failed that
    /// the request has waited for.
    pub(super) fn note(
        &mut self,
        fence: &Fence<'_>,
        active: &mut ActiveFence,
        ask: &Ask<'_>,
        source: Option<Source>,
        is_operator: bool,
    ) -> bool {
        if !active.core.is_away(&fence.door) || active.join == Join::UnderWay {
            return true;
        }
        if active.join == Join::Failed && self.has_waited {
            return false;
        }
        active.join = Join::UnderWay;
        let offer = match (ask.claim, source) {
            (Claim::Token(token), Some(source)) => {
                let level = Level {
                    token,
                    format: ask.format,
                    is_vacant: false,
                };
                let max_step = ask.max_step;
                let has_raised = Arc::clone(self.has_raised.get_or_insert_default());
                Some((Offer { level, max_step }, source, has_raised))
            }
            (Claim::Token(_) | Claim::Without { .. }, _) => None,
        };
        self.due.push(Request {
            key: fence.key(),
            name: active.named(),
            purpose: Purpose {
                claim: ask.claim,
                format: ask.format,
                max_step: ask.max_step,
                offer: None,
            },
            is_operator,
            offer,
        });
        true
    }

    /// Gives the noted joins to the ledger. The caller holds no lock.
    pub(super) fn start(&mut self, keeper: &Arc<Keeper>) {
        self.has_waited = true;
        if self.due.is_empty() {
            return;
        }
        keeper.fences.let_deletions_pass();
        self.due.drain(..).for_each(|request| keeper.join(request));
    }

    pub(super) fn has_raised(&self) -> bool {
        is_set(self.has_raised.as_deref())
    }
}

fn is_set(flag: Option<&AtomicBool>) -> bool {
    flag.is_some_and(|flag| flag.load(Ordering::Acquire))
}

/// Waits until a fence has the store's mark, and raises nothing.
pub(super) struct MarkFetch<'a, 'k> {
    keeper: &'k Arc<Keeper>,
    fence: &'a Fence<'k>,
    ask: Ask<'a>,
    joins: Joins,
    waiter: Option<WaiterId>,
    lapse: Option<LapseWaiter>,
}

impl<'a, 'k> MarkFetch<'a, 'k> {
    pub(super) fn new(
        keeper: &'k Arc<Keeper>,
        fence: &'a Fence<'k>,
        name: &'a str,
        format: TokenFormat,
    ) -> Self {
        MarkFetch {
            keeper,
            fence,
            ask: Ask {
                name,
                claim: Claim::Without { until_fenced: false },
                format,
                max_step: None,
            },
            joins: Joins::default(),
            waiter: None,
            lapse: keeper.ownership.lapse_waiter(),
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Refused>> {
        if self
            .lapse
            .as_mut()
            .is_some_and(|lapse| lapse.poll_lapsed(cx).is_ready())
        {
            return Poll::Ready(Err(Refused::NotOwner));
        }
        let mut slot = self.fence.active();
        if !self.keeper.fences.is_one_of_several || !is_away(self.fence, slot.as_deref()) {
            return Poll::Ready(Ok(()));
        }
        let active = active::open(&mut slot, self.fence);
        active.is_named(self.ask.name, self.ask.format);
        if !self.joins.note(self.fence, active, &self.ask, None, true) {
            return Poll::Ready(Err(Refused::Unstored));
        }
        active.register(&mut self.waiter, WaiterKind::Waiting, cx.waker());
        drop(slot);
        self.joins.start(self.keeper);
        Poll::Pending
    }
}

impl Drop for MarkFetch<'_, '_> {
    fn drop(&mut self) {
        if let Some(id) = self.waiter {
            active::forget(self.fence, id);
        }
    }
}

impl Keeper {
    fn join(self: &Arc<Self>, mut request: Request) {
        let (keeper, name) = (Arc::clone(self), Arc::clone(&request.name));
        match self.ledger.footprint().presence {
            Presence::Shared(crew) => {
                request.offer.take_if(|(offer, ..)| {
                    self.doubts.is_held(request.key) || self.renames.holds(&name, Some(offer.level.token))
                });
                let offer = request.offer.as_ref().map(|(offer, ..)| *offer);
                let purpose = offer.map_or(request.purpose, Purpose::from);
                let told = move |answer: Result<_, _>| keeper.joined(request, answer.map(Some));
                crew.join(name, purpose, Box::new(told));
            }
            Presence::Alone(uses) => {
                let done = move |answer: Result<(), _>| keeper.joined(request, answer.map(|()| None));
                uses.join(NameId::of(&name), Box::new(done));
            }
            Presence::Unrecorded => unreachable!("a fence is away only if the ledger records uses"),
        }
    }

    /// The ledger's answer to a join. Only a shared ledger tells a standing.
    fn joined(self: &Arc<Self>, request: Request, answer: Result<Option<CrewReply>, StoreError>) {
        let Request {
            key,
            name,
            purpose,
            is_operator,
            mut offer,
        } = request;
        let has_token = matches!(purpose.claim, Claim::Token(_));
        let format = (has_token && !is_operator).then_some(purpose.format);
        let fence = &self
            .fences
            .at(key)
            .expect("a fence that joins stays in the table");
        // A ledger of one gate remembers a failed join too, until the gate leaves.
        if answer.is_ok() || !self.fences.is_one_of_several {
            self.in_use.add(key, &name);
        }
        let answer = answer.and_then(|told| self.check_kind(told, &name, format));
        let is_marked = matches!(&answer, Ok(Some(told)) if told.standing.mark.is_some());
        let issuers = self.issuers.get().filter(|_| is_marked);
        let is_unheld = issuers
            .inspect(|issuers| issuers.note_raise(&name))
            .is_some_and(|issuers| issuers.is_unheld(&name));
        let mut slot = fence.active();
        let active = slot
            .as_deref_mut()
            .expect("a fence that joins keeps its active state");
        let (mut effects, mut raise, remembered) = (Effects::default(), None, active.core.mark());
        let mut wanter = None;
        active.join = if answer.is_ok() { Join::Over } else { Join::Failed };
        match &answer {
            // A raise has overtaken the join.
            Ok(_) if !active.core.is_away(&fence.door) => {}
            Ok(None) => {
                let mark = remembered.map(|token| Level {
                    token,
                    format: active.format,
                    is_vacant: false,
                });
                let (is_joined, want) = (true, None);
                active.note_standing(
                    &fence.door,
                    &Standing {
                        is_joined,
                        mark,
                        want,
                    },
                );
                active.core.learn(&fence.door, remembered, true);
            }
            Ok(Some(CrewReply {
                standing,
                asked_at,
                has_raised,
                has_wanted,
                before,
            })) => {
                active.raised_by = None;
                fence.door.set_vacant(is_unheld && !has_raised);
                active.note_standing(&fence.door, standing);
                self.choose_stay(fence, &name, active.format, *has_raised);
                let mark = standing.mark.map(|mark| mark.token);
                active.core.learn(&fence.door, mark, standing.is_joined);
                if let Some(want) = standing.want {
                    effects = self.follow(fence, active, want);
                } else if !standing.is_joined {
                    let highest = mark.or_else(|| self.fences.floor_over(&name, purpose.format));
                    active.reading = highest.map(|highest| Reading::new(highest, purpose.format, *asked_at));
                }
                wanter = offer.take_if(|_| *has_wanted).map(|(_, source, has_raised)| {
                    fence.set_only_read(source.raiser.read);
                    has_raised.store(true, Ordering::Release);
                    source
                });
                active.raised_by.clone_from(&wanter);
                if !has_raised
                    && offer
                        .as_ref()
                        .is_some_and(|(offer, ..)| Some(offer.level.token) == mark)
                {
                    self.fences.brief.note_return();
                }
                raise = Some(*before).zip(offer.take_if(|_| *has_raised));
                if let Some((_, (_, source, has_raised))) = &raise {
                    fence.set_only_read(source.raiser.read);
                    has_raised.store(true, Ordering::Release);
                } else if mark != remembered {
                    self.raises.forget(key);
                }
            }
            Err(_) => {}
        }
        // They stay registered, which keeps the outcome for them.
        let waiting: Vec<Waker> = active.wakers(WaiterKind::Waiting).collect();
        let deferred = active.defer(effects);
        active::rest(&mut slot);
        drop(slot);
        if let Some((before, (offer, source, _))) = raise {
            self.raises.tell_raise(key, &name, offer.level, before, source);
        }
        if let Some(source) = wanter {
            self.raises.remember(key, source);
        }
        if let Err(error) = &answer
            && !matches!(error, StoreError::NotOwner)
        {
            paced!(error, resource = &*name, %error, "the use of a resource can't be recorded: its requests get 503");
        }
        self.carry_out(fence, deferred);
        // Another user or a new floor was in the way. A pipeline's commands would else raise their marks one by one.
        if let Some((Offer { level, max_step }, source, has_raised)) = offer {
            let ask = Ask {
                name: &name,
                claim: Claim::Token(level.token),
                format: level.format,
                max_step,
            };
            has_raised.fetch_or(self.raise_for(ask, source), Ordering::AcqRel);
        }
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Fails a join that has found a mark which the request's token can't be compared with. The fence stays away.
    fn check_kind(
        &self,
        told: Option<CrewReply>,
        name: &str,
        format: Option<TokenFormat>,
    ) -> Result<Option<CrewReply>, StoreError> {
        let mark = told.and_then(|told| told.standing.mark);
        let Some((mark, format)) = mark
            .zip(format)
            .filter(|(mark, format)| !mark.format.same_kind(*format))
        else {
            return Ok(told);
        };
        if let Presence::Shared(crew) = self.ledger.footprint().presence {
            crew.leave(NameId::of(name));
        }
        Err(StoreError::Failed(format!(
            "its mark is a token of the format {}, which can't be compared with one of the format {}; give the resource \
             another name, or reset it",
            mark.format.as_str(),
            format.as_str()
        )))
    }

    /// Shuts the fence for another gate's change. The ledger hears of it when the fence has drained.
    fn follow(&self, fence: &Fence<'_>, active: &mut ActiveFence, want: Want) -> Effects {
        let (now, hold) = (self.clock.now(), self.hold_of_change(fence, &active.named()));
        let (level, effects) = match want {
            Want::Raise(level) if active.core.compare(Claim::Token(level.token)) == Comparison::Raise => {
                (level, active.core.raise(&fence.door, level.token, now, hold))
            }
            Want::Reset(level, _) if !active.core.is_resetting() => {
                (level, active.core.reset(&fence.door, level.token, now, hold))
            }
            Want::Raise(_) | Want::Reset(..) => return Effects::default(),
        };
        fence.door.set_vacant(level.is_vacant);
        fence.set_only_read(false);
        active.since.get_or_insert(now);
        active.raised_by = None;
        self.raises.forget(fence.key());
        effects
    }
}

impl KeeperHandle for Keeper {
    fn wanted(self: Arc<Self>, name: &str, want: Want) {
        let Some(fence) = self.fences.get(name) else {
            return;
        };
        let mut slot = fence.active();
        if is_away(&fence, slot.as_deref()) {
            return;
        }
        let active = active::open(&mut slot, &fence);
        let (Want::Raise(level) | Want::Reset(level, _)) = want;
        active.is_named(name, level.format);
        let effects = self.follow(&fence, active, want);
        let deferred = active.defer(effects);
        active::rest(&mut slot);
        drop(slot);
        self.carry_out(&fence, deferred);
    }

    fn leave_early(&self) -> Option<Duration> {
        self.end_brief_uses()
    }

    fn has_waiters(&self, name: &str) -> bool {
        let fence = self.fences.get(name);
        fence.is_some_and(|fence| {
            fence
                .active()
                .as_ref()
                .is_some_and(|active| active.count(WaiterKind::Waiting) > 0)
        })
    }

    fn is_new_name(&self, name: &str) -> bool {
        self.doubts.name_before(name).is_none()
    }

    fn set_floors(&self, floors: Floors) {
        self.fences.floors.store(Arc::new(floors));
    }

    fn lifted(&self, name: &str, before: Token, level: Level) {
        self.raises.tell_raise(
            self.fences.key(name),
            name,
            level,
            Some(before),
            Actor::Watch.into(),
        );
    }

    fn forgotten(&self, names: &[Arc<str>]) {
        self.metrics.forgetting.marks.inc_by(names.len() as u64);
        names.iter().for_each(|name| self.note_forgotten(name));
    }

    fn lost_case(&self, number: u64) -> Option<Arc<Case>> {
        self.doubts.lost_case(number)
    }

    fn found(self: Arc<Self>, case: Arc<Case>, finding: Finding) {
        self.report([(case, finding)]);
    }

    fn is_settled(&self) -> bool {
        Keeper::is_settled(self) && !self.doubts.has_open_cases()
    }

    fn follows_marks(&self) -> bool {
        self.issuers.get().is_some()
    }

    fn hear_of_mark(&self, name: &str, exists: bool) {
        match exists {
            true => self.issuers.note_raise(name),
            false => self.note_forgotten(name),
        }
    }

    fn cases(&self) -> &CaseRegistry {
        &self.doubts.cases
    }
}
