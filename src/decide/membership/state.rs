//! The state machine of one gate's membership in one resource. It is used where several gates are active, and share the
//! resource's *mark* (its highest token) in a *ledger* (etcd).
//!
//! A gate *joins* a resource by writing a usage record, and *leaves* by deleting it. A new mark, from a higher token (a
//! *raise*) or an operator's reset, is stored as a *pending change* until all other gates have *drained* (finished
//! their older writes) and left. The *fence*, this gate's own state of the resource, sets a goal, such as to join.
//! [`Membership::plan`] then gives the next transaction, and [`Membership::on_view`] takes the ledger's response.
//!
//! A plan is based on the latest [`ResourceView`] of the ledger, which may be outdated. So each write has conditions for all
//! facts that it relies on, and each response brings a new view.

use super::reset_precondition::ResetPrecondition;
use super::{JoinPurpose, MarkLevel, PendingChange, PlanContext, PlannedOp, ResourceView, TxnCondition};
use crate::base::Token;
use crate::decide::owner::Revision;

/// A change that began at this gate.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum LocalChange {
    /// A higher token.
    Raise(MarkLevel),
    /// An operator's reset.
    Reset(MarkLevel),
}

/// A [`LocalChange`] as the fence requests it. A reset also names the mark that it expects.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum RequestedChange {
    Raise(MarkLevel),
    /// An operator's reset. It may only replace the mark `from`.
    Reset {
        from: Option<Token>,
        to: MarkLevel,
    },
}

impl RequestedChange {
    pub(crate) fn level(self) -> MarkLevel {
        let (RequestedChange::Raise(level) | RequestedChange::Reset { to: level, .. }) = self;
        level
    }
}

/// The result of a join or of a change, for the gate's fence.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct JoinResult {
    /// The gate has a usage record, so it may admit requests that fit the mark.
    pub(crate) is_joined: bool,
    /// The mark.
    pub(crate) mark: Option<MarkLevel>,
    /// The pending change that has kept the gate from joining.
    pub(crate) pending: Option<PendingChange>,
}

/// What the gate has to do next for a resource.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum PlannedStep {
    /// Nothing.
    Rest,
    /// Wait for other gates, and read the view from time to time.
    Wait,
    /// Run these operations as one transaction, and read the view after it.
    Do(Vec<PlannedOp>),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum MembershipGoal {
    /// The gate neither uses the resource nor needs it.
    #[default]
    Unjoined,
    /// The first attempt to join. It writes a usage record only if the ledger can see that the request passes.
    Join(JoinPurpose),
    /// The second attempt to join. The ledger couldn't decide the first one, but the view doesn't refuse the request.
    ForceJoin(JoinPurpose),
    /// The gate uses the resource, and may have writes under way.
    Joined,
    /// The gate has drained, and waits until no change is pending any more.
    Conclude,
    /// The gate has drained, and gives up its usage record. The fence expects no response.
    Leave,
}

/// The state of one gate for one resource.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Membership {
    goal: MembershipGoal,
    /// The change that began at this gate, if there is one.
    own: Option<LocalChange>,
    /// A view has shown `own`, or a higher token, as the pending change. Once that pending change is gone, `own` is
    /// done.
    is_pending: bool,
    /// If `own` is a reset: the mark that it may replace.
    reset_precondition: Option<ResetPrecondition>,
    view: ResourceView,
    /// The goal has changed since the view was read.
    is_view_outdated: bool,
}

impl Membership {
    /// Sets the goal to join, unless the mark refuses the request. The fence must be unjoined.
    pub(crate) fn join_for(&mut self, purpose: JoinPurpose) {
        self.own = None;
        self.is_pending = false;
        self.set_goal(MembershipGoal::Join(purpose));
    }

    /// Sets the goal to leave. The fence must already be unjoined, so that it admits nothing more.
    pub(crate) fn leave(&mut self) {
        if self.goal == MembershipGoal::Joined {
            self.own = None;
            self.set_goal(MembershipGoal::Leave);
        }
    }

    /// Tells the other gates of a higher token, while this gate still drains or waits.
    pub(crate) fn announce(&mut self, level: MarkLevel) {
        if matches!(self.goal, MembershipGoal::Joined | MembershipGoal::Conclude) {
            self.adopt(LocalChange::Raise(level));
        }
    }

    /// Sets the goal to finish a change. The fence must have stopped admitting requests, and must have drained. If
    /// `own` is `None`, the change is another gate's.
    pub(crate) fn conclude(&mut self, own: Option<LocalChange>) {
        own.into_iter().for_each(|own| self.adopt(own));
        self.set_goal(MembershipGoal::Conclude);
    }

    /// Like [`Membership::conclude`], but drops a reset if the mark is no longer the one that it was ordered for.
    pub(crate) fn conclude_change(&mut self, change: Option<RequestedChange>) {
        let Some(RequestedChange::Reset { from, to }) = change else {
            return self.conclude(change.map(|raise| LocalChange::Raise(raise.level())));
        };
        // The fence repeats its request after a failure. Keep the old precondition then: it may know the revision.
        if self.own != Some(LocalChange::Reset(to)) {
            self.reset_precondition = Some(ResetPrecondition::Token(from));
        }
        self.conclude(Some(LocalChange::Reset(to)));
        if self.view.is_user {
            self.check_reset_precondition();
        }
    }

    /// Whether this gate's reset will never happen, because the mark has changed since the operator ordered it.
    pub(crate) fn has_dropped_reset(&self) -> bool {
        self.reset_precondition == Some(ResetPrecondition::Changed)
    }

    /// Checks the reset's precondition against the view. Once the reset is the pending change, nothing else can change
    /// the mark, so the checks end.
    fn check_reset_precondition(&mut self) {
        if !self.is_pending {
            self.reset_precondition = self
                .reset_precondition
                .map(|precondition| precondition.checked_against(&self.view));
        }
    }

    /// Takes a failure of the ledger. The fence gets an error, and retries a change by itself.
    pub(crate) fn fail(&mut self) {
        if matches!(
            self.goal,
            MembershipGoal::Join(_) | MembershipGoal::ForceJoin(_) | MembershipGoal::Conclude
        ) {
            // The failed transaction may still have written a usage record.
            self.set_goal(MembershipGoal::Leave);
        }
    }

    /// Takes the notification of a pending change. Returns true if the fence has to be notified too.
    pub(crate) fn on_pending_change(&mut self, pending: PendingChange, revision: Revision) -> bool {
        let known = [
            self.view.mark.map(|mark| mark.1),
            self.view.pending.map(|pending| pending.1),
        ];
        let is_newer = known.into_iter().flatten().all(|known| known < revision);
        if is_newer {
            self.view.pending = Some((pending, revision));
        }
        is_newer && matches!(self.goal, MembershipGoal::Joined | MembershipGoal::Conclude)
    }

    /// The latest view.
    #[must_use]
    pub(crate) fn view(&self) -> &ResourceView {
        &self.view
    }

    /// Whether the membership has no state left, so that it can be dropped.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.goal == MembershipGoal::Unjoined && self.own.is_none()
    }

    /// Whether the gate uses the resource, and has not drained.
    #[must_use]
    pub(crate) fn is_joined(&self) -> bool {
        self.goal == MembershipGoal::Joined
    }

    /// Whether a change has begun at this gate.
    #[must_use]
    pub(crate) fn has_own(&self) -> bool {
        self.own.is_some()
    }

    fn set_goal(&mut self, goal: MembershipGoal) {
        if !matches!(self.own, Some(LocalChange::Reset(_))) {
            self.reset_precondition = None;
        }
        self.goal = goal;
        self.is_view_outdated = true;
    }

    /// Makes `own` this gate's change. It is ignored if the gate already has the same change. A raise is also ignored
    /// if the gate has a reset, or a raise that is at least as high.
    fn adopt(&mut self, own: LocalChange) {
        let is_newer = match (self.own, own) {
            (Some(LocalChange::Raise(old)), LocalChange::Raise(new)) => old.token < new.token,
            (Some(LocalChange::Reset(_)), LocalChange::Raise(_)) => false,
            (old, new) => old != Some(new),
        };
        if is_newer {
            self.own = Some(own);
            self.is_pending = false;
        }
    }

    /// The next step. The goal must not change between this call and [`Membership::on_view`].
    #[must_use]
    pub(crate) fn plan(&self, context: &PlanContext<'_>) -> PlannedStep {
        match self.goal {
            MembershipGoal::Unjoined => PlannedStep::Rest,
            MembershipGoal::Join(purpose) => PlannedStep::Do(purpose.txn_ops(false, context)),
            MembershipGoal::ForceJoin(purpose) => PlannedStep::Do(purpose.txn_ops(true, context)),
            MembershipGoal::Leave => {
                PlannedStep::Do(vec![self.hand_over_op(context).unwrap_or(PlannedOp::DeleteUsage)])
            }
            MembershipGoal::Joined => self
                .publish_op(context)
                .map_or(PlannedStep::Rest, |op| PlannedStep::Do(vec![op])),
            MembershipGoal::Conclude => self.plan_conclusion(context),
        }
    }

    /// The operation that finishes another gate's raise while this gate leaves. No gate watches usage records, so the
    /// other gate would not notice if this gate only deleted its record.
    fn hand_over_op(&self, context: &PlanContext<'_>) -> Option<PlannedOp> {
        let is_awaited =
            self.own.is_none() && matches!(self.view.pending, Some((PendingChange::Raise(_), _)));
        let finish = self.finish_ops(context).filter(|_| is_awaited)?;
        let tests = [self.view_unchanged(), vec![TxnCondition::NoOthers]].concat();
        Some(PlannedOp::If(tests, finish, vec![PlannedOp::DeleteUsage]))
    }

    /// The operation that deletes the usage record, or writes it again if another gate has finished this gate's raise.
    fn wait_op(&self) -> PlannedOp {
        let Some(LocalChange::Raise(own)) = self.own.filter(|_| self.is_pending) else {
            return PlannedOp::DeleteUsage;
        };
        let is_mark = TxnCondition::MarkBetween(own.format, own.token, Token(own.token.0.saturating_add(1)));
        PlannedOp::If(
            vec![TxnCondition::PendingChangeIs(Revision(0)), is_mark],
            vec![PlannedOp::PutUsage],
            vec![PlannedOp::DeleteUsage],
        )
    }

    fn plan_conclusion(&self, context: &PlanContext<'_>) -> PlannedStep {
        let ResourceView { pending, others, .. } = &self.view;
        if let Some((PendingChange::Reset(_, by), revision)) = *pending
            && (context.is_retired)(by)
        {
            return PlannedStep::Do(vec![PlannedOp::If(
                vec![TxnCondition::PendingChangeIs(revision)],
                vec![PlannedOp::DeletePendingChange],
                Vec::new(),
            )]);
        }
        let settled = others.iter().copied().filter(|gate| (context.is_settled)(*gate));
        let cleared: Vec<PlannedOp> = settled
            .take(RECORDS_DELETED_PER_TXN_MAX)
            .map(PlannedOp::Clear)
            .collect();
        let publish = self.publish_op(context);
        let has_to_write = publish.is_some() || self.is_view_outdated || self.view.is_user;
        let otherwise: Vec<PlannedOp> = [self.wait_op()].into_iter().chain(publish).collect();
        match self.finish_ops(context) {
            _ if !cleared.is_empty() => PlannedStep::Do(cleared),
            Some(finish) if has_to_write || others.is_empty() => {
                let tests = [self.view_unchanged(), vec![TxnCondition::NoOthers]].concat();
                PlannedStep::Do(vec![PlannedOp::If(tests, finish, otherwise)])
            }
            _ if has_to_write => PlannedStep::Do(otherwise),
            _ => PlannedStep::Wait,
        }
    }

    /// The operations that finish the change. They may only run if the view still holds and no other gate uses the resource.
    fn finish_ops(&self, context: &PlanContext<'_>) -> Option<Vec<PlannedOp>> {
        let own = self.own_raise(context);
        match self.view.pending.map(|pending| pending.0) {
            _ if context.is_held => None,
            Some(PendingChange::Reset(level, by)) => (by == context.own_id && self.is_pending).then(|| {
                vec![
                    PlannedOp::Mark(level),
                    PlannedOp::Audit,
                    PlannedOp::DeletePendingChange,
                    PlannedOp::DeleteUsage,
                ]
            }),
            _ if self.has_undropped_reset() && !self.is_pending => None,
            Some(PendingChange::Raise(level)) => {
                // If this gate's higher token was pending before and is not now, a reset has dropped it.
                let leads =
                    |own: &MarkLevel| own.token == level.token || own.token > level.token && !self.is_pending;
                Some(match own.filter(leads) {
                    Some(own) => vec![
                        PlannedOp::Mark(own),
                        PlannedOp::DeletePendingChange,
                        PlannedOp::PutUsage,
                    ],
                    None => vec![
                        PlannedOp::Mark(level),
                        PlannedOp::DeletePendingChange,
                        PlannedOp::DeleteUsage,
                    ],
                })
            }
            None => (!self.is_pending).then_some(vec![PlannedOp::Mark(own?), PlannedOp::PutUsage]),
        }
    }

    /// The operation that stores this gate's change as the pending change, if it is not stored yet.
    fn publish_op(&self, context: &PlanContext<'_>) -> Option<PlannedOp> {
        let pending = match (
            self.own.filter(|_| !self.is_pending)?,
            self.view.pending.map(|pending| pending.0),
        ) {
            (_, Some(PendingChange::Reset(..))) => return None,
            (LocalChange::Reset(_), _)
                if self
                    .reset_precondition
                    .is_some_and(|mark| !mark.has_expected_mark()) =>
            {
                return None;
            }
            (LocalChange::Reset(level), _) => PendingChange::Reset(level, context.own_id),
            (LocalChange::Raise(own), Some(PendingChange::Raise(level))) if own.token <= level.token => {
                return None;
            }
            (LocalChange::Raise(_), _) => PendingChange::Raise(self.own_raise(context)?),
        };
        Some(PlannedOp::If(
            self.view_unchanged(),
            vec![PlannedOp::PutPendingChange(pending)],
            Vec::new(),
        ))
    }

    /// Whether this gate has a reset of its own that was not dropped.
    fn has_undropped_reset(&self) -> bool {
        matches!(self.own, Some(LocalChange::Reset(_))) && !self.has_dropped_reset()
    }

    /// This gate's token, if it would raise the mark of the view. A missing mark may have been forgotten, so the token
    /// must then reach the floor, which is the lowest valid token of resources without a mark.
    fn own_raise(&self, context: &PlanContext<'_>) -> Option<MarkLevel> {
        let Some(LocalChange::Raise(own)) = self.own else {
            return None;
        };
        let raises = match self.view.mark {
            Some((mark, _)) => mark.token < own.token,
            None => context.floor.is_none_or(|floor| floor <= own.token),
        };
        raises.then_some(own)
    }

    /// The conditions under which the ledger still has the mark and the pending change of the view.
    fn view_unchanged(&self) -> Vec<TxnCondition> {
        let ResourceView { mark, pending, .. } = self.view;
        let mut tests = vec![
            TxnCondition::MarkIs(mark.map_or(Revision(0), |mark| mark.1)),
            TxnCondition::PendingChangeIs(pending.map_or(Revision(0), |pending| pending.1)),
        ];
        tests.extend(mark.is_none().then_some(TxnCondition::FloorsAreKnown));
        tests
    }

    /// Takes the view after the planned transaction, or a later view if the plan was to wait. Returns the result for
    /// the fence, if there is one now.
    pub(crate) fn on_view(&mut self, view: ResourceView, context: &PlanContext<'_>) -> Option<JoinResult> {
        self.view = view;
        self.is_view_outdated = false;
        let ResourceView {
            mark,
            pending,
            is_user,
            ..
        } = self.view;
        let mark = mark.map(|mark| mark.0);
        let pending = pending.map(|pending| pending.0);
        self.is_pending |= match (self.own, pending) {
            (Some(LocalChange::Raise(own)), Some(PendingChange::Raise(level))) => own.token <= level.token,
            // A reset drops the raises that it finds.
            (Some(LocalChange::Raise(_)), Some(PendingChange::Reset(..))) => true,
            (Some(LocalChange::Reset(own)), Some(pending)) => {
                pending == PendingChange::Reset(own, context.own_id)
            }
            (None, _) | (_, None) => false,
        };
        self.check_reset_precondition();
        let is_to_come = self.has_undropped_reset() || self.own_raise(context).is_some();
        let highest = mark.map(|mark| mark.token).or(context.floor);
        let is_joined = match self.goal {
            MembershipGoal::Unjoined | MembershipGoal::Joined => return None,
            MembershipGoal::Leave if self.view.others.is_empty() && self.hand_over_op(context).is_some() => {
                return None;
            }
            MembershipGoal::Leave => {
                self.goal = MembershipGoal::Unjoined;
                // The fence will request its reset again. Remember the reset, so that it doesn't happen twice.
                self.own = self.own.filter(|own| matches!(own, LocalChange::Reset(_)));
                self.is_pending &= self.own.is_some();
                return None;
            }
            MembershipGoal::Conclude if pending.is_some() || is_to_come && !self.is_pending => return None,
            #[cfg(fence_mistakes)]
            MembershipGoal::Join(_) if crate::mistakes::makes("join-records-no-use") => pending.is_none(),
            MembershipGoal::Join(purpose)
                if !is_user && pending.is_none() && !purpose.is_refused_by(highest) =>
            {
                self.goal = MembershipGoal::ForceJoin(purpose);
                return None;
            }
            MembershipGoal::Conclude | MembershipGoal::Join(_) | MembershipGoal::ForceJoin(_) => is_user,
        };
        // The proposed token may have become the pending change. The fence will then ask to finish that change, so
        // the membership must stay, with its view.
        let own_pending = self
            .proposed_token()
            .filter(|proposed| pending == Some(PendingChange::Raise(*proposed)));
        self.own = own_pending.map(LocalChange::Raise);
        self.is_pending = own_pending.is_some();
        self.goal = if is_joined {
            MembershipGoal::Joined
        } else {
            MembershipGoal::Unjoined
        };
        Some(JoinResult {
            is_joined,
            mark,
            pending,
        })
    }

    /// The token that the present join may raise the mark to.
    pub(crate) fn proposed_token(&self) -> Option<MarkLevel> {
        match self.goal {
            MembershipGoal::Join(purpose) | MembershipGoal::ForceJoin(purpose) => purpose.proposed_token,
            MembershipGoal::Unjoined
            | MembershipGoal::Joined
            | MembershipGoal::Conclude
            | MembershipGoal::Leave => None,
        }
    }
}

/// How many usage records of ended gates one plan deletes at most. A transaction has room for few operations.
const RECORDS_DELETED_PER_TXN_MAX: usize = 8;
