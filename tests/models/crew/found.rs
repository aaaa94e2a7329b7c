//! Cases that no rule of the search covers.

use crate::decide::crew::{Act, Around, Own, Plan, Seat, View, Want};
use fencegate::base::Token;
use fencegate::decide::owner::Revision;

use super::world::{id, level};

#[test]
fn a_raise_that_a_reset_has_dropped_does_not_replace_a_later_want() {
    let around = Around {
        me: id(0),
        floor: None,
        is_held: false,
        is_retired: &|_| false,
        is_settled: &|_| false,
    };
    let view = |mark, want, revision| View {
        mark: Some((level(Token(mark)), Revision(revision))),
        want: Some((Want::Raise(level(Token(want))), Revision(revision + 1))),
        ..View::default()
    };
    let mut seat = Seat::default();
    seat.conclude(Some(Own::Raise(level(Token(9)))));
    let waiting = View {
        others: vec![id(1)],
        ..view(5, 9, 1)
    };
    assert_eq!(seat.see(waiting, &around), None);
    assert_eq!(seat.plan(&around), Plan::Wait);

    // An operator has reset the mark to 1, and then a holder has come with 3.
    assert_eq!(seat.see(view(1, 3, 4), &around), None);
    let Plan::Do(acts) = seat.plan(&around) else {
        panic!("no gate uses the resource");
    };
    let finish = [Act::Mark(level(Token(3))), Act::Unwant, Act::Unuse];
    assert!(
        matches!(&acts[..], [Act::If(_, then, _)] if *then == finish),
        "{acts:?}"
    );
}
