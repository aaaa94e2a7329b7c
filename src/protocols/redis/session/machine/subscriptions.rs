//! Counts the Pub/Sub subscriptions of a Redis connection. An `UNSUBSCRIBE` without names gets one confirmation for each
//! subscription, so the gate needs this count to know where the reply to that command ends.

use crate::protocols::redis::command::SubscriptionKind;

/// The subscriptions of a connection, as the server has confirmed them.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct SubscriptionCounts {
    channels: i64,
    patterns: i64,
    shards: i64,
}

impl SubscriptionCounts {
    /// Whether there are any, so that messages may come.
    pub(crate) fn is_any(&self) -> bool {
        *self != SubscriptionCounts::default()
    }

    /// Notes a confirmation. `count` is the number in it: of channels and patterns together, or of shard
    /// channels.
    pub(crate) fn record(&mut self, kind: SubscriptionKind, count: i64) {
        let grown = count.saturating_sub(self.channels + self.patterns);
        match kind {
            SubscriptionKind::Subscribe | SubscriptionKind::Unsubscribe => self.channels += grown,
            SubscriptionKind::PatternSubscribe | SubscriptionKind::PatternUnsubscribe => {
                self.patterns += grown
            }
            SubscriptionKind::Shard => self.shards = count,
        }
    }

    /// How many confirmations a command with so many names gets: one for each name. Without names it is one
    /// for each subscription, and at least one. `None` if the number can't be known.
    pub(crate) fn confirmations(&self, kind: SubscriptionKind, names: usize) -> Option<u64> {
        let all = match kind {
            SubscriptionKind::Unsubscribe => self.channels,
            SubscriptionKind::PatternUnsubscribe => self.patterns,
            // Without a name, these commands are errors.
            SubscriptionKind::Subscribe | SubscriptionKind::PatternSubscribe => 1,
            SubscriptionKind::Shard => return None,
        };
        let count = match names {
            0 => u64::try_from(all).unwrap_or_default(),
            names => names as u64,
        };
        Some(count.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_unsubscribed_from_without_names_is_what_the_confirmations_told() {
        let mut subscriptions = SubscriptionCounts::default();
        assert_eq!(
            subscriptions.confirmations(SubscriptionKind::Unsubscribe, 0),
            Some(1)
        );
        // SUBSCRIBE a a b, PSUBSCRIBE c*, SUBSCRIBE b
        for count in [1, 1, 2] {
            subscriptions.record(SubscriptionKind::Subscribe, count);
        }
        subscriptions.record(SubscriptionKind::PatternSubscribe, 3);
        subscriptions.record(SubscriptionKind::Subscribe, 3);
        assert_eq!(
            subscriptions.confirmations(SubscriptionKind::Unsubscribe, 0),
            Some(2)
        );
        assert_eq!(
            subscriptions.confirmations(SubscriptionKind::Unsubscribe, 5),
            Some(5)
        );
        assert_eq!(
            subscriptions.confirmations(SubscriptionKind::PatternUnsubscribe, 0),
            Some(1)
        );
        for count in [2, 1] {
            subscriptions.record(SubscriptionKind::Unsubscribe, count);
        }
        assert!(subscriptions.is_any());
        subscriptions.record(SubscriptionKind::PatternUnsubscribe, 0);
        assert!(!subscriptions.is_any());
    }
}
