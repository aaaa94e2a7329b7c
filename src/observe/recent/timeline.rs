//! The latest *hand-overs* of one resource: the changes of its mark, which is its highest stored token. The timeline
//! also detects two clients that take the resource in quick turns, so that the admin address can point this out.

use std::net::IpAddr;
use std::time::Duration;

use crate::observe::events::{BoundedText, RaiseSource};
use crate::observe::statement::RaiserInfo;

/// How many hand-overs of one resource are kept.
const HAND_OVERS_MAX: usize = 32;
/// Four turns within this time are flagged. Jobs that alternate more slowly are most likely meant to.
const TURNS_WINDOW_MS: u64 = 10 * 60 * 1000;

/// The latest hand-overs of a resource.
#[derive(Clone, Debug)]
pub(crate) struct MarkTimeline {
    /// The resource.
    pub(crate) resource: BoundedText,
    /// The hand-overs, oldest first.
    pub(crate) hand_overs: Vec<HandOver>,
}

/// A change of a mark that has become durable.
#[derive(Clone, Debug)]
pub(crate) struct HandOver {
    /// When, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    /// The new mark.
    pub(crate) token: BoundedText,
    /// The mark before, if there was one.
    pub(crate) before: Option<BoundedText>,
    /// Why the mark has changed.
    pub(crate) cause: HandOverCause,
}

/// Why a mark has changed.
#[derive(Clone, Debug)]
pub(crate) enum HandOverCause {
    /// A higher token came.
    Raise {
        /// Where the token came from.
        by: RaiseSource,
        /// How long the raise waited for older writes, and for the new mark to be stored.
        drained: Duration,
        /// More about the request that has brought the token.
        raiser: RaiserInfo,
    },
    /// An operator has set the mark.
    Reset {
        /// The operator's address.
        by: BoundedText,
        /// The reason that the operator has given.
        reason: BoundedText,
    },
}

impl HandOverCause {
    /// The new holder, if a client has raised the mark.
    pub(super) fn client(&self) -> Option<IpAddr> {
        match self {
            HandOverCause::Raise {
                by: RaiseSource::Client(client),
                ..
            } => Some(*client),
            HandOverCause::Raise { .. } | HandOverCause::Reset { .. } => None,
        }
    }
}

impl MarkTimeline {
    pub(super) fn new(resource: &str) -> MarkTimeline {
        MarkTimeline {
            resource: BoundedText::of(resource),
            hand_overs: Vec::with_capacity(1),
        }
    }

    pub(super) fn push(&mut self, hand_over: HandOver) {
        if self.hand_overs.len() == HAND_OVERS_MAX {
            self.hand_overs.remove(0);
        }
        self.hand_overs.push(hand_over);
    }

    /// The two clients, if the latest holders were A, B, A, B within a short time.
    #[must_use]
    pub(crate) fn in_turns(&self) -> Option<[IpAddr; 2]> {
        let from_ms = self.hand_overs.last()?.at_ms.saturating_sub(TURNS_WINDOW_MS);
        let lately = self.hand_overs.iter().filter(|one| one.at_ms >= from_ms);
        let mut holders: Vec<IpAddr> = lately.filter_map(|one| one.cause.client()).collect();
        holders.dedup();
        let [a, b, c, d] = *holders.last_chunk::<4>()?;
        (a == c && b == d).then_some([a.min(b), a.max(b)])
    }
}

#[cfg(test)]
mod tests {
    use super::{BoundedText, Duration, HandOver, HandOverCause, MarkTimeline, RaiseSource, TURNS_WINDOW_MS};

    /// Holder 0 stands for a raise by `watch`.
    fn is_marked(holders: &[u8], step_ms: u64) -> bool {
        let mut timeline = MarkTimeline::new("a");
        for (n, holder) in (0..).zip(holders) {
            let by = match holder {
                0 => RaiseSource::Watch,
                _ => RaiseSource::Client([10, 0, 0, *holder].into()),
            };
            let cause = HandOverCause::Raise {
                by,
                drained: Duration::ZERO,
                raiser: Default::default(),
            };
            timeline.push(HandOver {
                at_ms: n * step_ms,
                token: BoundedText::of(n),
                before: None,
                cause,
            });
        }
        timeline.in_turns().is_some()
    }

    #[test]
    fn only_two_holders_in_quick_turns_are_marked() {
        assert!(is_marked(&[1, 2, 1, 2], 1));
        assert!(is_marked(&[3, 1, 0, 2, 2, 0, 1, 0, 2], 1));
        assert!(!is_marked(&[1, 2, 1], 1));
        assert!(!is_marked(&[1, 1, 1, 1], 1));
        assert!(!is_marked(&[1, 2, 1, 2, 3], 1));
        assert!(!is_marked(&[1, 2, 1, 2], TURNS_WINDOW_MS));
    }
}
