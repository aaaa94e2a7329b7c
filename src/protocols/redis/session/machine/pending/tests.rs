//! Tests of the row of pending replies.

#![expect(clippy::disallowed_methods, reason = "only the clock can make an `Instant`")]

use super::*;
use crate::marks::keeper::Flight;
use crate::protocols::redis::session::machine::blocked::Blocked;
use crate::wire::resp::Replies;

type Row = PendingReplies<Flight<'static>>;

fn plain(row: &mut Row, place: Range<u64>) {
    row.push(ReplyKind::Plain, place);
}

fn frame(reply: &[u8]) -> Frame {
    let mut replies = Replies::default();
    assert_eq!(replies.read(reply), Ok((reply.len(), true)));
    replies.frame().clone()
}

#[test]
fn a_request_that_is_taken_back_moves_those_behind_it() {
    let mut row = Row::default();
    for place in [0..10, 10..30, 30..45, 45..STILL_COMING] {
        plain(&mut row, place);
    }
    row.note_sent(10, Instant::now());
    assert_eq!(row.refuse_next(b"-no\r\n".to_vec()), Some(10..30));
    let places: Vec<_> = row.unsent().map(|(_, place)| place).collect();
    assert_eq!(places, [10..25, 25..STILL_COMING]);
    assert_eq!(row.next_own(), None, "the first reply comes first");
    assert!(row.complete_first(&frame(b"+OK\r\n")).is_some());
    assert_eq!(row.next_own(), Some((b"-no\r\n".to_vec(), true)));
}

#[test]
fn a_reply_that_comes_before_its_request_has_gone_settles_nothing() {
    let mut row = Row::default();
    for place in [0..10, 10..20, 20..30] {
        plain(&mut row, place);
    }
    row.note_sent(20, Instant::now());
    let settled = row.settle_short(b"-ERR\r\n+OK\r\n+OK\r\n", 20, |_, _| {});
    assert_eq!(settled, (11, true));
    assert_eq!(row.next_unsent().map(|reply| reply.place.start), Some(20));
}

#[test]
fn the_gates_own_answers_fill_the_row_until_they_are_given() {
    let mut row = Row::default();
    row.push_own(vec![b'x'; OWN_BYTES_MAX], false);
    assert!(row.is_full());
    assert!(row.next_own().is_some());
    assert!(!row.is_full());
    row.push_own(vec![b'x'; 5], true);
    assert!(
        matches!(row.next_own(), Some((_, false))),
        "the client wants none"
    );
}

#[test]
fn a_shard_subscription_that_fails_takes_two_replies() {
    let mut row = Row::default();
    let kind = ReplyKind::ShardSubscriptions {
        confirmed: false,
        failed: false,
    };
    row.push(kind, 0..10);
    assert!(row.first().unwrap().is_for_client(true));
    assert!(row.complete_first(&frame(b"-MOVED\r\n")).is_none());
    assert!(!row.first().unwrap().is_for_client(false), "that is the PING's");
    assert!(row.complete_first(&frame(b"+PONG\r\n")).is_some());
}

#[test]
fn only_a_blocking_command_that_has_gone_is_ended_and_then_its_error_is_the_gates() {
    let mut row = Row::default();
    let kind = ReplyKind::Blocking(Box::new(Blocked::new("blpop", None)));
    row.push(kind, 0..10);
    row.unblock(Instant::now());
    assert!(row.unblocking_since().is_none(), "the server does not have it");
    row.note_sent(10, Instant::now());
    assert!(row.is_blocked() && row.ends_with_barrier());
    row.unblock(Instant::now());
    assert!(row.unblocking_since().is_some() && !row.is_blocked());
    assert!(!row.first().unwrap().is_for_client(true));
    assert!(
        row.first().unwrap().is_for_client(false),
        "it had its result already"
    );
}
