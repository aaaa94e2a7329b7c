//! Cases that no rule of the search covers.

use crate::decide::membership::state::LocalChange;
use crate::decide::membership::{
    Membership, PendingChange, PlanContext, PlannedOp, PlannedStep, ResourceView,
};
use fencegate::internals::base::Token;
use fencegate::internals::decide::owner::Revision;

use super::world::{id, level};

#[test]
fn a_raise_that_a_reset_has_dropped_does_not_replace_a_later_pending_change() {
    let around = PlanContext {
        own_id: id(0),
        floor: None,
        is_held: false,
        is_retired: &|_| false,
        is_settled: &|_| false,
    };
    let view = |mark, pending, revision| ResourceView {
        mark: Some((level(Token(mark)), Revision(revision))),
        pending: Some((
            PendingChange::Raise(level(Token(pending))),
            Revision(revision + 1),
        )),
        ..ResourceView::default()
    };
    let mut membership = Membership::default();
    membership.conclude(Some(LocalChange::Raise(level(Token(9)))));
    let waiting = ResourceView {
        others: vec![id(1)],
        ..view(5, 9, 1)
    };
    assert_eq!(membership.on_view(waiting, &around), None);
    assert_eq!(membership.plan(&around), PlannedStep::Wait);

    // An operator has reset the mark to 1, and then a holder has come with 3.
    assert_eq!(membership.on_view(view(1, 3, 4), &around), None);
    let PlannedStep::Do(acts) = membership.plan(&around) else {
        panic!("no gate uses the resource");
    };
    let finish = [
        PlannedOp::Mark(level(Token(3))),
        PlannedOp::DeletePendingChange,
        PlannedOp::DeleteUsage,
    ];
    assert!(
        matches!(&acts[..], [PlannedOp::If(_, then, _)] if *then == finish),
        "{acts:?}"
    );
}
