//! This gate's seats, and when each of them is due. Nothing here talks to etcd.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::acts::Seen;
use super::leaves::Leaves;
use super::link::JoinWaiter;
use super::lost;
use super::membership::Membership;
use super::pace::ENOUGH;
use super::raisers::Raisers;
use super::roster::Wanted;
use super::values::State;
use crate::base::TokenFormat;
use crate::base::pause::Pause;
use crate::decide::crew::{Act, Around, GateId, Level, OwnChange, Plan, Purpose, Seat, View, Want};
use crate::decide::owner::Revision;
use crate::decide::proof::{NameId, Wait};
use crate::marks::ledger::{Audit, CrewReply, Floors, RaisedBy, StoreError};

pub(super) struct Seats {
    member: Rc<Membership>,
    pub floors: Floors,
    places: HashMap<NameId, Place>,
    agenda: BTreeSet<(Instant, NameId)>,
    pub leaves: Leaves,
    waiting: BTreeSet<NameId>,
    /// The time of a transaction that doesn't queue.
    pub round_trip: Duration,
}

pub(super) struct Place {
    pub name: Arc<str>,
    pub audit: Option<Audit>,
    pub raisers: Raisers,
    seat: Seat,
    /// The format of this gate's own token, for its floor.
    format: TokenFormat,
    /// The gate's join has just written a want.
    has_wanted: bool,
    waiter: Option<JoinWaiter>,
    due: Option<Instant>,
    /// How long the seat waits before it reads its view again.
    pause: Duration,
}

/// A transaction that has an answer.
#[derive(Clone, Copy)]
pub(super) struct Landing {
    pub sent_at: Instant,
    /// The store's revision after it.
    pub revision: Revision,
}

impl Place {
    pub(super) fn want(&self) -> Option<Want> {
        self.seat.view().want.map(|(want, _)| want)
    }

    /// See [`Seat::hear`].
    fn hear(&mut self, wanted: Wanted) -> bool {
        let is_news = self.seat.hear(wanted.want, wanted.revision);
        if self.seat.view().want == Some((wanted.want, wanted.revision)) {
            self.raisers.wanted = wanted.raised_by;
        }
        is_news
    }

    /// Drops the raisers that the seat has no use for after a new view. A token can come again after a reset.
    fn update_raisers(&mut self, of_highest: RaisedBy) {
        self.raisers.wanted = self.want().and(of_highest);
        if !self.seat.has_own() && self.seat.offer().is_none() {
            self.raisers.own = None;
        }
    }
}

impl Seats {
    pub(super) fn new(member: Rc<Membership>, floors: Floors) -> Seats {
        Seats {
            member,
            floors,
            places: HashMap::new(),
            agenda: BTreeSet::new(),
            leaves: Leaves::default(),
            waiting: BTreeSet::new(),
            round_trip: Duration::ZERO,
        }
    }

    pub(super) fn place(&self, id: NameId) -> &Place {
        &self.places[&id]
    }

    pub(super) fn join(&mut self, name: Arc<str>, purpose: Purpose, raised_by: RaisedBy, waiter: JoinWaiter) {
        let (id, place) = self.ask(name, Some(purpose.format), waiter);
        place.raisers.own = raised_by;
        place.seat.join_for(purpose);
        self.schedule(id, Duration::ZERO);
    }

    pub(super) fn conclude(
        &mut self,
        name: Arc<str>,
        own: Option<OwnChange>,
        audit: Option<Audit>,
        raised_by: RaisedBy,
        waiter: JoinWaiter,
    ) {
        let format = own.map(|own| own.level().format);
        let (id, place) = self.ask(name, format, waiter);
        place.audit = audit.or(place.audit.take());
        place.raisers.add_own(raised_by);
        place.seat.conclude_change(own);
        // The users have heard of the want when this gate has. If they leave first, its next transaction joins.
        let wait = match std::mem::take(&mut place.has_wanted) {
            true => self.round_trip / 8,
            false => Duration::ZERO,
        };
        self.schedule(id, wait);
    }

    fn ask(
        &mut self,
        name: Arc<str>,
        format: Option<TokenFormat>,
        waiter: JoinWaiter,
    ) -> (NameId, &mut Place) {
        let id = NameId::of(&name);
        self.leaves.remove(id);
        let place = self.places.entry(id).or_insert_with(|| Place {
            name,
            audit: None,
            raisers: Raisers::default(),
            seat: Seat::default(),
            format: TokenFormat::Integer,
            has_wanted: false,
            waiter: None,
            due: None,
            pause: PAUSE_MIN,
        });
        place.format = format.unwrap_or(place.format);
        // A read that is under way would delay the answer to news.
        let pause = (4 * self.round_trip).clamp(PAUSE_MIN, PAUSE_MAX);
        (place.waiter, place.pause) = (Some(waiter), pause);
        (id, place)
    }

    pub(super) fn announce(&mut self, name: &str, level: Level, raised_by: RaisedBy) {
        let id = NameId::of(name);
        let Some(place) = self.places.get_mut(&id) else {
            return;
        };
        place.raisers.add_own(raised_by);
        place.seat.announce(level);
        place.format = level.format;
        // Most drains are so short that one transaction does it all.
        let wait = if place.seat.is_here() {
            DRAIN_USUAL
        } else {
            Duration::ZERO
        };
        self.schedule(id, wait);
    }

    pub(super) fn leave(&mut self, id: NameId) {
        if let Some(place) = self.places.get_mut(&id).filter(|place| place.seat.is_here()) {
            place.seat.leave();
            match place.want() {
                Some(_) => self.schedule(id, Duration::ZERO),
                None => self.leaves.add(id),
            }
        }
    }

    /// Takes the news of the other tasks.
    pub(super) fn listen(&mut self) {
        let news = std::mem::take(&mut self.member.roster.borrow_mut().news);
        for id in news {
            self.hear(id);
            let is_over = !self.member.roster.borrow().wants.contains_key(&id);
            if is_over && self.waiting.contains(&id) {
                // The new holder's gate joins in the transaction that reads the outcome.
                if let Some(place) = self.places.get_mut(&id).filter(|place| place.seat.has_own()) {
                    place.seat.conclude(None);
                }
                self.schedule(id, Duration::ZERO);
            } else if !is_over && self.leaves.remove(id) {
                self.schedule(id, Duration::ZERO);
            }
        }
        if self.member.has_to_reconsider.take() {
            for id in self.waiting.clone() {
                self.schedule(id, Duration::ZERO);
            }
        }
    }

    /// Tells the seat and its fence of the latest want.
    fn hear(&mut self, id: NameId) {
        let Some(place) = self.places.get_mut(&id) else {
            return;
        };
        let heard = self.member.roster.borrow().wants.get(&id).cloned();
        let is_news = heard.is_some_and(|wanted| place.hear(wanted));
        if let Some((want, _)) = place.seat.view().want.filter(|_| is_news || place.seat.is_here())
            && let Some(keeper) = self.member.keeper()
        {
            keeper.wanted(&place.name, want, place.raisers.wanted.clone());
        }
    }

    fn schedule(&mut self, id: NameId, wait: Duration) {
        let (Some(place), at) = (self.places.get_mut(&id), Instant::now() + wait) else {
            return;
        };
        if place.due.is_none_or(|due| at < due) {
            if let Some(due) = place.due.replace(at) {
                self.agenda.remove(&(due, id));
            }
            self.agenda.insert((at, id));
        }
    }

    /// When the next seat is due that somebody waits for.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.agenda.first().map(|(at, _)| *at)
    }

    /// How many seats are due, as far as that matters for the pace.
    pub(super) fn count_due(&self, now: Instant) -> usize {
        self.agenda
            .iter()
            .take(ENOUGH)
            .take_while(|(at, _)| *at <= now)
            .count()
    }

    /// Takes the next seat that only deletes its use. The caller must answer as after [`Seats::next`].
    pub(super) fn next_leave(&mut self) -> Option<NameId> {
        loop {
            let id = self.leaves.pop()?;
            if matches!(self.take(id), Plan::Do(acts) if acts == [Act::Unuse]) {
                return Some(id);
            }
            self.schedule(id, Duration::ZERO);
        }
    }

    /// Takes the want that a leave has found. The mark is the one that the gate has used.
    pub(super) fn see_leave(&mut self, id: NameId, mut seen: Seen, landing: Landing) {
        seen.view.mark = self.place(id).seat.view().mark;
        self.see(id, seen, landing);
    }

    fn take(&mut self, id: NameId) -> Plan {
        self.leaves.remove(id);
        if let Some(due) = self.places.get_mut(&id).and_then(|place| place.due.take()) {
            self.agenda.remove(&(due, id));
        }
        self.with(id, |seat, around| seat.plan(around))
    }

    /// Takes the next seat that is due, with its acts. Without acts it only reads. The caller must answer with
    /// [`Seats::see`], [`Seats::again`] or [`Seats::fail`] before anything else changes the seat.
    pub(super) fn next(&mut self, now: Instant) -> Option<(NameId, Vec<Act>)> {
        loop {
            let (_, id) = *self.agenda.first().filter(|(at, _)| *at <= now)?;
            match self.take(id) {
                Plan::Do(acts) => return Some((id, acts)),
                Plan::Wait => return Some((id, Vec::new())),
                Plan::Rest => self.drop_if_empty(id),
            }
        }
    }

    /// The seat's acts had no effect.
    pub(super) fn again(&mut self, id: NameId) {
        self.schedule(id, Duration::ZERO);
    }

    /// Takes the view after a transaction.
    pub(super) fn see(&mut self, id: NameId, seen: Seen, landing: Landing) {
        let Seen {
            view,
            before,
            raised_by,
        } = seen;
        let is_own_work = |at: Revision| at == landing.revision && self.place(id).seat.offer().is_some();
        let has_raised = view.mark.is_some_and(|(_, at)| is_own_work(at));
        let has_wanted = view.want.is_some_and(|(_, at)| is_own_work(at));
        if view.want.is_none()
            && let Entry::Occupied(heard) = self.member.roster.borrow_mut().wants.entry(id)
            && heard.get().revision <= landing.revision
        {
            heard.remove();
        }
        let standing = self.with(id, |seat, around| seat.see(view, around));
        self.places
            .entry(id)
            .and_modify(|place| place.update_raisers(raised_by.clone()));
        if let Some(standing) = standing {
            self.places
                .entry(id)
                .and_modify(|place| place.has_wanted = has_wanted);
            let reply = CrewReply {
                standing,
                asked_at: landing.sent_at,
                has_raised,
                has_wanted,
                before: before.map(|level| level.token),
                has_dropped_reset: self.place(id).seat.has_dropped_reset(),
                raised_by,
            };
            self.tell(id, Ok(reply));
        }
        self.hear(id);
        match self.with(id, |seat, around| seat.plan(around)) {
            Plan::Do(_) => self.schedule(id, Duration::ZERO),
            Plan::Wait => self.wait(id),
            Plan::Rest => self.drop_if_empty(id),
        }
    }

    /// Nothing is known of the seat's acts.
    pub(super) fn fail(&mut self, id: NameId, error: &StoreError) {
        let Some(place) = self.places.get_mut(&id) else {
            return;
        };
        place.seat.fail();
        if place.seat.is_here() {
            self.schedule(id, Pause::jittered(PAUSE_MAX));
        } else {
            self.leaves.add(id);
        }
        self.tell(id, Err(error.clone()));
    }

    /// The seat's acts were carried out, but its view can't be read.
    pub(super) fn fail_for_good(&mut self, id: NameId, error: &StoreError) {
        if self
            .places
            .get(&id)
            .is_some_and(|place| place.waiter.is_none() && !place.seat.is_here())
        {
            // It has left.
            self.places.remove(&id);
        } else {
            self.fail(id, error);
        }
    }

    fn tell(&mut self, id: NameId, answer: Result<CrewReply, StoreError>) {
        let Some(place) = self.places.get_mut(&id) else {
            return;
        };
        if self.waiting.remove(&id) {
            self.member.crew_state.waits.lock().remove(&place.name);
        }
        if let Some(on_reply) = place.waiter.take().and_then(|mut waiter| waiter.0.take()) {
            on_reply(answer);
        }
    }

    /// News usually ends the wait. The view is read again in case none comes.
    fn wait(&mut self, id: NameId) {
        let Some(place) = self.places.get_mut(&id) else {
            return;
        };
        let pause = if place.seat.has_own() {
            place.pause
        } else {
            PAUSE_MAX
        };
        place.pause = (2 * pause).min(PAUSE_MAX);
        let why = why_waiting(&self.member, &place.name, place.seat.view());
        self.member
            .crew_state
            .waits
            .lock()
            .insert(Arc::clone(&place.name), why);
        self.waiting.insert(id);
        self.schedule(id, pause);
    }

    fn drop_if_empty(&mut self, id: NameId) {
        if self.places.get(&id).is_some_and(|place| place.seat.is_empty())
            && let Some(due) = self.places.remove(&id).and_then(|place| place.due)
        {
            self.agenda.remove(&(due, id));
        }
    }

    fn with<T>(&mut self, id: NameId, work: impl FnOnce(&mut Seat, &Around<'_>) -> T) -> T {
        let (member, place) = (
            &*self.member,
            self.places
                .get_mut(&id)
                .expect("a seat that is due has its place"),
        );
        let (name, has_own) = (&*place.name, place.seat.has_own() || place.seat.offer().is_some());
        // The new holder's login looks for old sessions. A gate that only waits with it must not be faster.
        let bearable = || match has_own || member.keeper().is_some_and(|keeper| keeper.has_waiters(name)) {
            true => Wait::Unchecked,
            false => Wait::Over,
        };
        let is_settled = |id: GateId| {
            let wait = member
                .roster
                .borrow()
                .gates
                .get(&id)
                .and_then(|gate| member.wait_for(gate, Some(name)));
            wait.is_some_and(|wait| wait <= bearable())
        };
        let around = Around {
            me: member.id,
            floor: self.floors.over(name, place.format).map(|floor| floor.mark.token),
            is_held: lost::is_held(member, name, Wait::Over) && lost::is_held(member, name, bearable()),
            is_retired: &|id| member.roster.borrow().has_ended(id),
            is_settled: &is_settled,
        };
        work(&mut place.seat, &around)
    }
}

/// The gates that a change waits for, in words.
pub(super) fn why_waiting(member: &Membership, name: &str, view: &View) -> String {
    const SHOWN_MAX: usize = 3;
    let roster = member.roster.borrow();
    let unrecorded = member.unrecorded_users(&roster, Some(name), Wait::Over);
    let resetter = view.want.and_then(|(want, _)| match want {
        Want::Reset(_, by) if by != member.id && view.others.is_empty() => Some(by),
        Want::Reset(..) | Want::Raise(_) => None,
    });
    let gates: Vec<GateId> = view
        .others
        .iter()
        .copied()
        .chain(unrecorded.filter(|id| !view.others.contains(id)))
        .chain(resetter)
        .collect();
    let describe = |id: &GateId| {
        let Some(gate) = roster.gates.get(id) else {
            return format!("gate {id}");
        };
        let unclean_run = gate.unclean_run.as_ref().zip(member.keeper());
        let why = unclean_run
            .and_then(|(unclean_run, keeper)| unclean_run.why(Some(name), keeper.cases(), Instant::now()));
        let why = why.as_deref().unwrap_or("its writes may still take effect");
        let state = match gate.value.state {
            State::Active if Some(*id) == resetter => "resets the resource".to_owned(),
            State::Active | State::Stopped => "has not finished its older writes".to_owned(),
            State::Ended | State::Retired if gate.value.uses_all => {
                return format!("{}: {why}", gate.value.who);
            }
            State::Ended | State::Retired => format!("has not stopped cleanly, and {why}"),
        };
        format!("gate {id} ({}) {state}", gate.value.who)
    };
    let mut parts: Vec<String> = gates.iter().take(SHOWN_MAX).map(describe).collect();
    if gates.len() > SHOWN_MAX {
        parts.push(format!("{} more gates", gates.len() - SHOWN_MAX));
    }
    parts.extend(lost::wait_for(member, name).map(|(_, why)| why));
    parts.join("; ")
}

const DRAIN_USUAL: Duration = Duration::from_millis(50);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
