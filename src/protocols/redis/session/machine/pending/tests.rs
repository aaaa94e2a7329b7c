//! Tests of the queue of pending replies, which matches each reply of a Redis server to its command.

#![expect(clippy::disallowed_methods, reason = "only the clock can make an `Instant`")]

use super::*;
use crate::marks::keeper::Flight;
use crate::protocols::redis::session::machine::blocked::BlockingCommand;
use crate::wire::resp::ReplyParser;

type TestQueue = PendingReplies<Flight<'static>>;

fn plain(queue: &mut TestQueue, range: Range<u64>) {
    queue.push(ReplyKind::Plain, range);
}

fn frame(reply: &[u8]) -> ReplySummary {
    let mut replies = ReplyParser::default();
    assert_eq!(replies.read(reply), Ok((reply.len(), true)));
    replies.frame().clone()
}

#[test]
fn a_request_that_is_taken_back_moves_those_behind_it() {
    let mut queue = TestQueue::default();
    for range in [0..10, 10..30, 30..45, 45..STILL_COMING] {
        plain(&mut queue, range);
    }
    queue.record_sent(10, Instant::now());
    assert_eq!(queue.refuse_next(b"-no\r\n".to_vec()), Some(10..30));
    let places: Vec<_> = queue.unsent().map(|(_, range)| range).collect();
    assert_eq!(places, [10..25, 25..STILL_COMING]);
    assert_eq!(queue.pop_own_reply(), None, "the first reply comes first");
    assert!(queue.complete_first(&frame(b"+OK\r\n")).is_some());
    assert_eq!(queue.pop_own_reply(), Some((b"-no\r\n".to_vec(), true)));
}

#[test]
fn a_reply_that_comes_before_its_request_has_gone_settles_nothing() {
    let mut queue = TestQueue::default();
    for range in [0..10, 10..20, 20..30] {
        plain(&mut queue, range);
    }
    queue.record_sent(20, Instant::now());
    let settled = queue.settle_short(b"-ERR\r\n+OK\r\n+OK\r\n", 20, |_, _| {});
    assert_eq!(settled, (11, true));
    assert_eq!(queue.next_unsent().map(|reply| reply.range.start), Some(20));
}

#[test]
fn the_gates_own_answers_fill_the_row_until_they_are_given() {
    let mut queue = TestQueue::default();
    queue.push_own(vec![b'x'; OWN_BYTES_MAX], false);
    assert!(queue.is_full());
    assert!(queue.pop_own_reply().is_some());
    assert!(!queue.is_full());
    queue.push_own(vec![b'x'; 5], true);
    assert!(
        matches!(queue.pop_own_reply(), Some((_, false))),
        "the client wants none"
    );
}

#[test]
fn a_shard_subscription_that_fails_takes_two_replies() {
    let mut queue = TestQueue::default();
    let kind = ReplyKind::ShardSubscriptions {
        confirmed: false,
        failed: false,
    };
    queue.push(kind, 0..10);
    assert!(queue.first().unwrap().is_for_client(true));
    assert!(queue.complete_first(&frame(b"-MOVED\r\n")).is_none());
    assert!(!queue.first().unwrap().is_for_client(false), "that is the PING's");
    assert!(queue.complete_first(&frame(b"+PONG\r\n")).is_some());
}

#[test]
fn only_a_blocking_command_that_has_gone_is_ended_and_then_its_error_is_the_gates() {
    let mut queue = TestQueue::default();
    let kind = ReplyKind::Blocking(Box::new(BlockingCommand::new("blpop", None)));
    queue.push(kind, 0..10);
    queue.unblock(Instant::now());
    assert!(queue.unblocking_since().is_none(), "the server does not have it");
    queue.record_sent(10, Instant::now());
    assert!(queue.is_blocked() && queue.ends_with_barrier());
    queue.unblock(Instant::now());
    assert!(queue.unblocking_since().is_some() && !queue.is_blocked());
    assert!(!queue.first().unwrap().is_for_client(true));
    assert!(
        queue.first().unwrap().is_for_client(false),
        "it had its result already"
    );
}
