//! The subscriber's side of the event stream. An [`EventSubscriber`] has a position in the shared ring buffer of
//! events. If the ring has dropped events that the subscriber hasn't read, it gets an [`EventGap`] in their place.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use super::{EventBus, EventPosition, EventRing, FOLLOWERS_MAX, GateEvent, GateEventKind};

/// A subscription to the events. Dropping it unsubscribes.
#[derive(Debug)]
pub(crate) struct EventSubscriber {
    events: EventBus,
    id: u64,
    /// The last event that was seen, or missed.
    seen: u64,
    /// The events that the client missed before it subscribed.
    missed: Option<EventGap>,
    /// Whether the subscriber was told if this instance is active or on standby. That message follows the replayed
    /// events, so that the latest state comes last.
    was_told_role: bool,
}

/// One item that a subscriber receives.
#[derive(Clone, Debug)]
pub(crate) enum SubscriberMessage {
    /// An event.
    Event(Arc<GateEvent>),
    /// The present role of this instance, for a new subscriber. `at_ms` is when the instance got that role.
    Ownership {
        /// In milliseconds since 1970.
        at_ms: u64,
        /// A [`GateEventKind::Ownership`].
        what: GateEventKind,
    },
    /// Events that the subscriber will not see.
    Missed(EventGap),
}

/// A gap in the events that a subscriber receives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EventGap {
    /// The subscriber reconnected too late for this number of events.
    NotKept(u64),
    /// The subscriber reconnected after a time in which no events were kept, or its position is from another run. The
    /// number of events is unknown.
    Unknown,
    /// The subscriber reads too slowly, and has missed this number of events.
    TooSlow(u64),
}

impl EventBus {
    /// Subscribes to new events, or to those after `since` as far as they are kept. `since` is `Some(None)` for a position
    /// that can't be parsed. Returns `None` if there are [`FOLLOWERS_MAX`] subscribers already.
    #[must_use]
    pub(crate) fn follow(&self, since: Option<Option<EventPosition>>) -> Option<EventSubscriber> {
        let mut state = self.0.state.lock();
        if state.subscriber_count >= FOLLOWERS_MAX {
            return None;
        }
        if !self.wanted() {
            state.counted_from = state.next;
            self.0.wanted.store(true, Ordering::Relaxed);
        }
        state.subscriber_count += 1;
        state.last_subscriber_id += 1;
        let (seen, missed) = match since {
            None => (state.next - 1, None),
            Some(position) => state.resume(position.filter(|position| position.run == self.0.run)),
        };
        Some(EventSubscriber {
            events: self.clone(),
            id: state.last_subscriber_id,
            seen,
            missed,
            was_told_role: false,
        })
    }
}

impl EventRing {
    /// The number of the oldest event that is kept.
    fn oldest(&self) -> u64 {
        self.next - self.kept.len() as u64
    }

    /// Finds where to resume for a subscriber that has seen everything up to `position`. Returns the number of the last
    /// event that counts as seen, and the gap if some events after `position` are lost.
    fn resume(&self, position: Option<EventPosition>) -> (u64, Option<EventGap>) {
        let oldest = self.oldest();
        match position.map(|position| position.sequence) {
            Some(seen) if seen >= self.next => (oldest - 1, Some(EventGap::Unknown)),
            Some(seen) if seen + 1 >= oldest && seen + 1 >= self.counted_from => (seen, None),
            Some(seen) if seen + 1 >= self.counted_from => {
                (oldest - 1, Some(EventGap::NotKept(oldest - 1 - seen)))
            }
            Some(_) | None => (oldest - 1, Some(EventGap::Unknown)),
        }
    }

    fn after(&self, seen: u64) -> Option<&Arc<GateEvent>> {
        let at = usize::try_from(seen + 1 - self.oldest()).ok()?;
        self.kept.get(at)
    }
}

impl EventSubscriber {
    /// The position up to which the subscriber has got every event, or a [`SubscriberMessage::Missed`] for it.
    #[must_use]
    pub(crate) fn position(&self) -> EventPosition {
        EventPosition {
            run: self.events.0.run,
            sequence: self.seen,
        }
    }

    /// The next item for this subscriber. With `Pending`, its waker is registered.
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<SubscriberMessage> {
        let mut wakers = Vec::new();
        let events = self.events.clone();
        let mut state = events.0.state.lock();
        // Report the number of left-out refusals here too, because there may be no further refusal to trigger that.
        events.append_left_out(&mut state, &mut wakers);
        let next = self.next(&state);
        if next.is_none() {
            state.waiting.retain(|(id, _)| *id != self.id);
            state.waiting.push((self.id, cx.waker().clone()));
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        next.map_or(Poll::Pending, Poll::Ready)
    }

    fn next(&mut self, state: &EventRing) -> Option<SubscriberMessage> {
        if let Some(gap) = self.missed.take() {
            return Some(SubscriberMessage::Missed(gap));
        }
        let oldest = state.oldest();
        if self.seen + 1 < oldest {
            let gap = EventGap::TooSlow(oldest - 1 - self.seen);
            self.seen = oldest - 1;
            return Some(SubscriberMessage::Missed(gap));
        }
        if let Some(event) = state.after(self.seen) {
            self.seen = event.sequence;
            return Some(SubscriberMessage::Event(Arc::clone(event)));
        }
        if !std::mem::replace(&mut self.was_told_role, true)
            && let Some((at_ms, what)) = state.ownership.clone()
        {
            return Some(SubscriberMessage::Ownership { at_ms, what });
        }
        None
    }
}

impl Drop for EventSubscriber {
    fn drop(&mut self) {
        let mut state = self.events.0.state.lock();
        state.waiting.retain(|(id, _)| *id != self.id);
        state.subscriber_count -= 1;
        state.last_unsubscribe_at = Instant::now();
    }
}
