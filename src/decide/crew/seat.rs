//! One gate's part in one resource: what it asks of the store next, and what an answer means.
//!
//! A plan rests on the latest [`View`], which may be old. So each write is guarded by tests of all that it rests
//! on, and each answer brings a new view.

use super::ordered_for::OrderedFor;
use super::{Act, Around, Level, Purpose, Test, View, Want};
use crate::base::Token;
use crate::decide::owner::Revision;

/// A change that began at this gate.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Own {
    /// A higher token.
    Raise(Level),
    /// An operator's reset.
    Reset(Level),
}

/// An [`Own`] change as the fence asks for it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum OwnChange {
    Raise(Level),
    /// It replaces no other mark than `from`.
    Reset {
        from: Option<Token>,
        to: Level,
    },
}

impl OwnChange {
    pub(crate) fn level(self) -> Level {
        let (OwnChange::Raise(level) | OwnChange::Reset { to: level, .. }) = self;
        level
    }
}

/// The answer for the gate's fence.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Standing {
    /// The gate uses the resource, and may open its door for the mark.
    pub is_joined: bool,
    /// The mark.
    pub mark: Option<Level>,
    /// What has kept the gate from joining.
    pub want: Option<Want>,
}

/// What to do next.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Plan {
    /// Nothing.
    Rest,
    /// Wait for others, and read the view from time to time.
    Wait,
    /// Carry this out as one transaction, and read the view after it.
    Do(Vec<Act>),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum Goal {
    /// The gate neither uses the resource nor needs it.
    #[default]
    Away,
    /// The store doesn't record a use for a request that it can see to be refused.
    Join(Purpose),
    /// The store couldn't tell, and the view doesn't refuse the request.
    Insist(Purpose),
    /// The gate uses the resource, and may have writes under way.
    Here,
    /// The gate has drained, and waits until no change is wanted any more.
    Conclude,
    /// The gate has drained, and nobody waits for an answer.
    Leave,
}

/// The state of one gate for one resource.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Seat {
    goal: Goal,
    own: Option<Own>,
    /// The store was seen to want `own`, or something higher. When that want is gone, `own` is done.
    is_wanted: bool,
    /// For an own reset: the mark that it may replace.
    ordered_for: Option<OrderedFor>,
    view: View,
    /// The goal is newer than the view.
    is_new: bool,
}

impl Seat {
    /// Asks to join, unless the request is refused. The fence must be away.
    pub(crate) fn join_for(&mut self, purpose: Purpose) {
        (self.own, self.is_wanted) = (None, false);
        self.aim(Goal::Join(purpose));
    }

    /// Asks to leave. The fence must be away.
    pub fn leave(&mut self) {
        if self.goal == Goal::Here {
            self.own = None;
            self.aim(Goal::Leave);
        }
    }

    /// Tells the other gates of a higher token, while this one still drains or waits.
    pub fn announce(&mut self, level: Level) {
        if matches!(self.goal, Goal::Here | Goal::Conclude) {
            self.adopt(Own::Raise(level));
        }
    }

    /// Asks for the end of a change. The fence must be shut and drained. Without `own`, the change is another
    /// gate's.
    pub fn conclude(&mut self, own: Option<Own>) {
        own.into_iter().for_each(|own| self.adopt(own));
        self.aim(Goal::Conclude);
    }

    /// The same, but a reset is dropped if the store has another mark than the one that it was ordered for.
    pub(crate) fn conclude_change(&mut self, change: Option<OwnChange>) {
        let Some(OwnChange::Reset { from, to }) = change else {
            return self.conclude(change.map(|raise| Own::Raise(raise.level())));
        };
        // The fence asks again after a failure, and the seat may know more by then.
        if self.own != Some(Own::Reset(to)) {
            self.ordered_for = Some(OrderedFor::Token(from));
        }
        self.conclude(Some(Own::Reset(to)));
        if self.view.is_user {
            self.compare_with_order();
        }
    }

    /// Whether the own reset will never happen, because the mark has changed since its order.
    pub(crate) fn has_dropped_reset(&self) -> bool {
        self.ordered_for == Some(OrderedFor::Changed)
    }

    /// A want keeps the mark as it is, so the comparison ends with it.
    fn compare_with_order(&mut self) {
        if !self.is_wanted {
            self.ordered_for = self.ordered_for.map(|ordered_for| ordered_for.after(&self.view));
        }
    }

    /// The store has failed. The fence gets an error, and repeats a change by itself.
    pub fn fail(&mut self) {
        if matches!(self.goal, Goal::Join(_) | Goal::Insist(_) | Goal::Conclude) {
            // The transaction may have recorded a use.
            self.aim(Goal::Leave);
        }
    }

    /// Takes news of a want. True if the fence has to hear of it.
    pub fn hear(&mut self, want: Want, revision: Revision) -> bool {
        let known = [
            self.view.mark.map(|mark| mark.1),
            self.view.want.map(|want| want.1),
        ];
        let is_news = known.into_iter().flatten().all(|known| known < revision);
        if is_news {
            self.view.want = Some((want, revision));
        }
        is_news && matches!(self.goal, Goal::Here | Goal::Conclude)
    }

    /// The latest view.
    #[must_use]
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Whether the seat can be dropped.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.goal == Goal::Away && self.own.is_none()
    }

    /// Whether the gate uses the resource, and has not drained.
    #[must_use]
    pub fn is_here(&self) -> bool {
        self.goal == Goal::Here
    }

    /// Whether a change has begun at this gate.
    #[must_use]
    pub fn has_own(&self) -> bool {
        self.own.is_some()
    }

    fn aim(&mut self, goal: Goal) {
        if !matches!(self.own, Some(Own::Reset(_))) {
            self.ordered_for = None;
        }
        (self.goal, self.is_new) = (goal, true);
    }

    fn adopt(&mut self, own: Own) {
        let is_news = match (self.own, own) {
            (Some(Own::Raise(old)), Own::Raise(new)) => old.token < new.token,
            (Some(Own::Reset(_)), Own::Raise(_)) => false,
            (old, new) => old != Some(new),
        };
        if is_news {
            (self.own, self.is_wanted) = (Some(own), false);
        }
    }

    /// The next step. The goal must not change between this call and [`Seat::see`].
    #[must_use]
    pub fn plan(&self, around: &Around<'_>) -> Plan {
        match self.goal {
            Goal::Away => Plan::Rest,
            Goal::Join(purpose) => Plan::Do(purpose.acts(false, around)),
            Goal::Insist(purpose) => Plan::Do(purpose.acts(true, around)),
            Goal::Leave => Plan::Do(vec![self.handing_over(around).unwrap_or(Act::Unuse)]),
            Goal::Here => self.wanting(around).map_or(Plan::Rest, |act| Plan::Do(vec![act])),
            Goal::Conclude => self.concluding(around),
        }
    }

    /// Finishes another gate's raise while this one leaves. Nobody watches uses, so that gate would not notice a leave.
    fn handing_over(&self, around: &Around<'_>) -> Option<Act> {
        let is_awaited = self.own.is_none() && matches!(self.view.want, Some((Want::Raise(_), _)));
        let finish = self.finishing(around).filter(|_| is_awaited)?;
        let tests = [self.unchanged(), vec![Test::NoOthers]].concat();
        Some(Act::If(tests, finish, vec![Act::Unuse]))
    }

    /// Gives the use up, or takes it again if another gate has finished this one's raise.
    fn waiting(&self) -> Act {
        let Some(Own::Raise(own)) = self.own.filter(|_| self.is_wanted) else {
            return Act::Unuse;
        };
        let is_mark = Test::MarkBetween(own.format, own.token, Token(own.token.0.saturating_add(1)));
        Act::If(
            vec![Test::WantIs(Revision(0)), is_mark],
            vec![Act::Use],
            vec![Act::Unuse],
        )
    }

    fn concluding(&self, around: &Around<'_>) -> Plan {
        let View { want, others, .. } = &self.view;
        if let Some((Want::Reset(_, by), revision)) = *want
            && (around.is_retired)(by)
        {
            return Plan::Do(vec![Act::If(
                vec![Test::WantIs(revision)],
                vec![Act::Unwant],
                Vec::new(),
            )]);
        }
        let settled = others.iter().copied().filter(|gate| (around.is_settled)(*gate));
        let cleared: Vec<Act> = settled.take(CLEARED_MAX).map(Act::Clear).collect();
        let wanting = self.wanting(around);
        let has_to_tell = wanting.is_some() || self.is_new || self.view.is_user;
        let otherwise: Vec<Act> = [self.waiting()].into_iter().chain(wanting).collect();
        match self.finishing(around) {
            _ if !cleared.is_empty() => Plan::Do(cleared),
            Some(finish) if has_to_tell || others.is_empty() => {
                let tests = [self.unchanged(), vec![Test::NoOthers]].concat();
                Plan::Do(vec![Act::If(tests, finish, otherwise)])
            }
            _ if has_to_tell => Plan::Do(otherwise),
            _ => Plan::Wait,
        }
    }

    /// What ends the change, if the view still holds and no other gate uses the resource.
    fn finishing(&self, around: &Around<'_>) -> Option<Vec<Act>> {
        let own = self.own_raise(around);
        match self.view.want.map(|want| want.0) {
            _ if around.is_held => None,
            Some(Want::Reset(level, by)) => (by == around.me && self.is_wanted)
                .then(|| vec![Act::Mark(level), Act::Audit, Act::Unwant, Act::Unuse]),
            _ if self.has_reset_to_come() && !self.is_wanted => None,
            Some(Want::Raise(level)) => {
                // A higher token that was wanted before has been dropped by a reset.
                let leads =
                    |own: &Level| own.token == level.token || own.token > level.token && !self.is_wanted;
                Some(match own.filter(leads) {
                    Some(own) => vec![Act::Mark(own), Act::Unwant, Act::Use],
                    None => vec![Act::Mark(level), Act::Unwant, Act::Unuse],
                })
            }
            None => (!self.is_wanted).then_some(vec![Act::Mark(own?), Act::Use]),
        }
    }

    /// What puts this gate's change into the store, if it is not there yet.
    fn wanting(&self, around: &Around<'_>) -> Option<Act> {
        let want = match (
            self.own.filter(|_| !self.is_wanted)?,
            self.view.want.map(|want| want.0),
        ) {
            (_, Some(Want::Reset(..))) => return None,
            (Own::Reset(_), _) if self.ordered_for.is_some_and(|mark| !mark.is_present()) => return None,
            (Own::Reset(level), _) => Want::Reset(level, around.me),
            (Own::Raise(own), Some(Want::Raise(level))) if own.token <= level.token => return None,
            (Own::Raise(_), _) => Want::Raise(self.own_raise(around)?),
        };
        Some(Act::If(self.unchanged(), vec![Act::Want(want)], Vec::new()))
    }

    fn has_reset_to_come(&self) -> bool {
        matches!(self.own, Some(Own::Reset(_))) && !self.has_dropped_reset()
    }

    /// This gate's token, if it would raise the mark of the view. A resource without a mark may have had one.
    fn own_raise(&self, around: &Around<'_>) -> Option<Level> {
        let Some(Own::Raise(own)) = self.own else {
            return None;
        };
        let raises = match self.view.mark {
            Some((mark, _)) => mark.token < own.token,
            None => around.floor.is_none_or(|floor| floor <= own.token),
        };
        raises.then_some(own)
    }

    fn unchanged(&self) -> Vec<Test> {
        let View { mark, want, .. } = self.view;
        let mut tests = vec![
            Test::MarkIs(mark.map_or(Revision(0), |mark| mark.1)),
            Test::WantIs(want.map_or(Revision(0), |want| want.1)),
        ];
        tests.extend(mark.is_none().then_some(Test::FloorsAreKnown));
        tests
    }

    /// Takes the view after the planned transaction, or a later view if the plan was to wait. Gives the answer for
    /// the fence, if there is one now.
    pub fn see(&mut self, view: View, around: &Around<'_>) -> Option<Standing> {
        (self.view, self.is_new) = (view, false);
        let View {
            mark, want, is_user, ..
        } = self.view;
        let (mark, want) = (mark.map(|mark| mark.0), want.map(|want| want.0));
        self.is_wanted |= match (self.own, want) {
            (Some(Own::Raise(own)), Some(Want::Raise(level))) => own.token <= level.token,
            // A reset drops the raises that it finds.
            (Some(Own::Raise(_)), Some(Want::Reset(..))) => true,
            (Some(Own::Reset(own)), Some(want)) => want == Want::Reset(own, around.me),
            (None, _) | (_, None) => false,
        };
        self.compare_with_order();
        let is_to_come = self.has_reset_to_come() || self.own_raise(around).is_some();
        let highest = mark.map(|mark| mark.token).or(around.floor);
        let is_joined = match self.goal {
            Goal::Away | Goal::Here => return None,
            Goal::Leave if self.view.others.is_empty() && self.handing_over(around).is_some() => return None,
            Goal::Leave => {
                self.goal = Goal::Away;
                // The fence will ask for a reset again, and it must not happen twice.
                self.own = self.own.filter(|own| matches!(own, Own::Reset(_)));
                self.is_wanted &= self.own.is_some();
                return None;
            }
            Goal::Conclude if want.is_some() || is_to_come && !self.is_wanted => return None,
            #[cfg(fence_mistakes)]
            Goal::Join(_) if crate::mistakes::makes("join-records-no-use") => want.is_none(),
            Goal::Join(purpose) if !is_user && want.is_none() && !purpose.is_refused_by(highest) => {
                self.goal = Goal::Insist(purpose);
                return None;
            }
            Goal::Conclude | Goal::Join(_) | Goal::Insist(_) => is_user,
        };
        // The fence is going to ask for the end of its own want, and the seat needs its view for that.
        let wanted = self.offer().filter(|offer| want == Some(Want::Raise(*offer)));
        (self.own, self.is_wanted) = (wanted.map(Own::Raise), wanted.is_some());
        self.goal = if is_joined { Goal::Here } else { Goal::Away };
        Some(Standing {
            is_joined,
            mark,
            want,
        })
    }

    /// What the present join may raise the mark to.
    pub(crate) fn offer(&self) -> Option<Level> {
        match self.goal {
            Goal::Join(purpose) | Goal::Insist(purpose) => purpose.offer,
            Goal::Away | Goal::Here | Goal::Conclude | Goal::Leave => None,
        }
    }
}

/// A transaction has room for few operations.
const CLEARED_MAX: usize = 8;
