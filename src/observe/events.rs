//! The live stream of a gate's events: changes of a resource's highest token, refusals, writes whose response was lost,
//! and changes between active and standby. Clients subscribe at the admin address. The metrics count the same things.
//!
//! Events are only built while there is a subscriber, and for [`LINGER`] after the last one has left, so that a
//! client that reconnects has missed nothing. All subscribers read one ring buffer of [`KEPT_MAX`] events at their own
//! pace. So the code that reports an event never waits, and a slow subscriber costs no memory. It misses the events
//! that the ring has dropped, and learns their number.

mod follow;
mod kinds;

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub(crate) use self::follow::{EventGap, EventSubscriber, SubscriberMessage};
pub use self::kinds::RaiseSource;
pub(crate) use self::kinds::{
    BoundedText, GateEvent, GateEventKind, InDoubtEvent, InstanceRole, LastRaise, RaiseDetails,
    RefusalDetails, RefusedEvent, TEXT_BYTES_MAX, UpstreamChange, UpstreamState,
};
use super::RequestDecision;
use super::rate_limit::RateWindow;
use super::statement::EventRemarks;
use crate::base::clock::wall_ms;

/// How many of the latest events are kept.
pub const KEPT_MAX: usize = 1024;
/// How many refusals become events in a second. Subscribers only learn the number of the others.
pub const REFUSALS_PER_SECOND_MAX: u32 = 100;
/// How many subscribers there may be at once.
pub const FOLLOWERS_MAX: usize = 32;
/// How long events are still kept after the last subscriber has left.
pub(crate) const LINGER: Duration = Duration::from_secs(60);

/// The events of this process. A handle: all clones share the same events.
#[derive(Clone, Debug)]
pub(crate) struct EventBus(Arc<EventBusShared>);

#[derive(Debug)]
struct EventBusShared {
    /// Whether events are built. This needs no memory ordering: a thread that reads an old value only builds one event
    /// too many or too few, around the moment at which a client subscribes.
    wanted: AtomicBool,
    /// Identifies this process, so that its event numbers aren't mistaken for those of an earlier one.
    run: u64,
    state: Mutex<EventRing>,
}

#[derive(Debug)]
struct EventRing {
    /// The number of the next event; the first is 1.
    next: u64,
    /// The latest events, without a gap.
    kept: VecDeque<Arc<GateEvent>>,
    /// From this number on, the numbering has no gaps. Before it, events may have been dropped without a number.
    counted_from: u64,
    subscriber_count: usize,
    last_subscriber_id: u64,
    /// When the last subscriber left.
    last_unsubscribe_at: Instant,
    /// The wakers of the subscribers that wait for the next event.
    waiting: Vec<(u64, Waker)>,
    /// The refusals of the present second.
    refusals: RateWindow,
    /// The latest change between active and standby, with its time, for new subscribers.
    ownership: Option<(u64, GateEventKind)>,
}

impl Default for EventBus {
    fn default() -> Self {
        EventBus(Arc::new(EventBusShared {
            wanted: AtomicBool::new(false),
            run: wall_ms(),
            state: Mutex::new(EventRing {
                next: 1,
                kept: VecDeque::new(),
                counted_from: 1,
                subscriber_count: 0,
                last_subscriber_id: 0,
                last_unsubscribe_at: Instant::now(),
                waiting: Vec::new(),
                refusals: RateWindow::default(),
                ownership: None,
            }),
        }))
    }
}

impl EventBus {
    /// Whether events are wanted. Check this before you build anything that only an event needs.
    #[must_use]
    pub(crate) fn wanted(&self) -> bool {
        self.0.wanted.load(Ordering::Relaxed)
    }

    /// Publishes the event that `kind` builds, if events are wanted.
    pub(crate) fn publish(&self, kind: impl FnOnce() -> GateEventKind) {
        self.publish_with(&EventRemarks::default(), kind);
    }

    pub(super) fn publish_with(&self, remarks: &EventRemarks, kind: impl FnOnce() -> GateEventKind) {
        if self.wanted() {
            let mut wakers = Vec::new();
            self.append(&mut self.0.state.lock(), kind(), remarks, &mut wakers);
            // Wake after the mutex is released, because a waker may run code of its own.
            wakers.into_iter().for_each(Waker::wake);
        }
    }

    /// Publishes a refusal. Beyond [`REFUSALS_PER_SECOND_MAX`], subscribers only learn how many were left out. A
    /// failure of the backend is no refusal.
    pub(super) fn refusal(&self, refusal: RefusalDetails<'_>, remarks: &EventRemarks) {
        if !self.wanted() || RequestDecision::of(refusal.reason).is_none() {
            return;
        }
        let mut wakers = Vec::new();
        let mut state = self.0.state.lock();
        // Report how many refusals the last second left out, before `try_acquire` begins a new second.
        self.append_left_out(&mut state, &mut wakers);
        if state
            .refusals
            .try_acquire(Instant::now(), REFUSALS_PER_SECOND_MAX)
        {
            let kind = GateEventKind::Refused(Box::new(RefusedEvent::of(refusal)));
            self.append(&mut state, kind, remarks, &mut wakers);
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Publishes this instance's new role, and why it has changed. Later subscribers get the latest such event too.
    pub(crate) fn ownership(&self, role: InstanceRole, why: &str) {
        let kind = GateEventKind::Ownership {
            role,
            why: BoundedText::of(why),
        };
        self.0.state.lock().ownership = Some((wall_ms(), kind.clone()));
        self.publish(|| kind);
    }

    /// Reports the number of refusals that were left out, once their second is over.
    fn append_left_out(&self, state: &mut EventRing, wakers: &mut Vec<Waker>) {
        if state.refusals.left_out > 0 && state.refusals.is_over(Instant::now()) {
            let refusals = std::mem::take(&mut state.refusals.left_out);
            let kind = GateEventKind::LeftOut { refusals };
            self.append(state, kind, &EventRemarks::default(), wakers);
        }
    }

    /// Numbers an event and appends it to the ring. Adds the wakers of the waiting subscribers to `wakers`.
    fn append(
        &self,
        state: &mut EventRing,
        kind: GateEventKind,
        remarks: &EventRemarks,
        wakers: &mut Vec<Waker>,
    ) {
        if state.subscriber_count == 0 && state.last_unsubscribe_at.elapsed() > LINGER {
            self.0.wanted.store(false, Ordering::Relaxed);
            // This event and later ones are not counted. Skipping a number shows that there is a gap.
            state.next += 1;
            state.kept = VecDeque::new();
            return;
        }
        if state.kept.len() == KEPT_MAX {
            state.kept.pop_front();
        }
        let event = GateEvent {
            sequence: state.next,
            at_ms: wall_ms(),
            kind,
            remarks: remarks.clone(),
        };
        state.kept.push_back(Arc::new(event));
        state.next += 1;
        wakers.extend(state.waiting.drain(..).map(|(_, waker)| waker));
    }
}

/// A position in the events of one run of the process. The subscriber has seen everything up to this position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EventPosition {
    /// Identifies the run of the process.
    pub(crate) run: u64,
    /// The number of the last event seen.
    pub(crate) sequence: u64,
}

impl fmt::Display for EventPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{}", self.run, self.sequence)
    }
}

impl FromStr for EventPosition {
    /// The text is not a position that this program has written.
    type Err = ();

    fn from_str(text: &str) -> Result<EventPosition, ()> {
        let (run, sequence) = text.split_once('-').ok_or(())?;
        let position = EventPosition {
            run: u64::from_str_radix(run, 16).map_err(drop)?,
            sequence: sequence.parse().map_err(drop)?,
        };
        // Other spellings of the same numbers are refused.
        (position.to_string() == text).then_some(position).ok_or(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::task::{Context, Poll, Waker};
    use std::time::{Duration, Instant};

    use super::{
        BoundedText, EventBus, EventGap, EventPosition, EventRemarks, GateEventKind, InstanceRole, KEPT_MAX,
        LINGER, REFUSALS_PER_SECOND_MAX, RaiseSource, RefusalDetails, SubscriberMessage,
    };
    use crate::base::Reason;

    fn raise(events: &EventBus, token: u128) {
        events.publish(|| GateEventKind::Raised {
            resource: BoundedText::of("a"),
            token: BoundedText::of(token),
            highest: None,
            drained: Duration::ZERO,
            by: RaiseSource::Operator,
        });
    }

    fn refuse(events: &EventBus) {
        events.refusal(
            RefusalDetails::new(Reason::StaleToken, IpAddr::V4(Ipv4Addr::LOCALHOST)),
            &EventRemarks::default(),
        );
    }

    /// All that a subscriber can receive now: numbers of events, and gaps.
    fn received(follower: &mut super::EventSubscriber) -> Vec<Result<u64, EventGap>> {
        let mut cx = Context::from_waker(Waker::noop());
        let mut told = Vec::new();
        while let Poll::Ready(record) = follower.poll_next(&mut cx) {
            match record {
                SubscriberMessage::Event(event) => told.push(Ok(event.sequence)),
                SubscriberMessage::Missed(gap) => told.push(Err(gap)),
                SubscriberMessage::Ownership { .. } => {}
            }
        }
        told
    }

    fn nobody_for_long(events: &EventBus) {
        let long_ago = Instant::now().checked_sub(LINGER + Duration::from_secs(1));
        events.0.state.lock().last_unsubscribe_at = long_ago.expect("this machine runs for longer than that");
    }

    #[test]
    fn no_event_is_kept_while_no_client_listens() {
        let events = EventBus::default();
        raise(&events, 1);
        events.ownership(InstanceRole::Active, "why");
        assert!(!events.wanted() && events.0.state.lock().kept.is_empty());
        let mut follower = events.follow(None).unwrap();
        assert_eq!(received(&mut follower), []);
        raise(&events, 2);
        assert_eq!(received(&mut follower), [Ok(1)]);
        drop(follower);
        raise(&events, 3);
        assert!(events.wanted(), "it may come back");
        nobody_for_long(&events);
        raise(&events, 4);
        assert!(!events.wanted() && events.0.state.lock().kept.is_empty());
    }

    #[test]
    fn events_that_were_not_counted_are_a_gap_of_unknown_size() {
        let events = EventBus::default();
        let mut follower = events.follow(None).unwrap();
        raise(&events, 1);
        assert_eq!(received(&mut follower), [Ok(1)]);
        let seen = follower.position();
        drop(follower);
        nobody_for_long(&events);
        raise(&events, 2);
        let mut follower = events.follow(Some(Some(seen))).unwrap();
        assert_eq!(received(&mut follower), [Err(EventGap::Unknown)]);
        let again = follower.position();
        raise(&events, 3);
        assert_eq!(received(&mut follower), [Ok(again.sequence + 1)]);
        // No event happened while the client was disconnected, so it has missed nothing.
        let seen = follower.position();
        drop(follower);
        nobody_for_long(&events);
        assert_eq!(received(&mut events.follow(Some(Some(seen))).unwrap()), []);
        let of_another_run = EventPosition { run: 1, ..seen };
        let mut follower = events.follow(Some(Some(of_another_run))).unwrap();
        assert_eq!(
            received(&mut follower),
            [Err(EventGap::Unknown), Ok(again.sequence + 1)]
        );
    }

    #[test]
    fn a_slow_follower_costs_no_memory_and_learns_what_it_missed() {
        let events = EventBus::default();
        let mut follower = events.follow(None).unwrap();
        for token in 0..KEPT_MAX as u128 + 7 {
            raise(&events, token);
        }
        assert_eq!(events.0.state.lock().kept.len(), KEPT_MAX);
        let told = received(&mut follower);
        assert_eq!((told[0], told[1]), (Err(EventGap::TooSlow(7)), Ok(8)));
        assert_eq!(told.len(), KEPT_MAX + 1);
    }

    #[test]
    fn the_number_of_surplus_refusals_is_reported_once_their_second_is_over() {
        let events = EventBus::default();
        let mut follower = events.follow(None).unwrap();
        // A second that begins far in the future doesn't end during the test.
        let begin = |at: Option<Instant>| events.0.state.lock().refusals.since = at;
        refuse(&events);
        begin(Some(Instant::now() + Duration::from_secs(3600)));
        for _ in 1..REFUSALS_PER_SECOND_MAX + 5 {
            refuse(&events);
        }
        assert_eq!(received(&mut follower).len() as u32, REFUSALS_PER_SECOND_MAX);
        begin(None);
        assert_eq!(received(&mut follower).len(), 1);
        let last = events.0.state.lock().kept.back().unwrap().kind.clone();
        assert_eq!(last, GateEventKind::LeftOut { refusals: 5 });
        refuse(&events);
        assert_eq!(received(&mut follower).len(), 1, "the next second has room");
    }

    #[test]
    fn a_position_is_only_read_in_the_spelling_that_was_written() {
        let place = EventPosition {
            run: 0xabc,
            sequence: 7,
        };
        assert_eq!("abc-7".parse(), Ok(place));
        for bad in [
            "",
            "-",
            "abc",
            "abc-",
            "-7",
            "ABC-7",
            "abc-07",
            "+abc-7",
            "abc-7 ",
            "abc-99999999999999999999",
        ] {
            assert!(bad.parse::<EventPosition>().is_err(), "{bad}");
        }
    }
}
