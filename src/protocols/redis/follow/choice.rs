//! Decides which Redis server is the primary, from the replies of several Sentinels. It does no I/O.
//!
//! Each failover has a higher epoch, so one Sentinel with a newer epoch is enough to move the gate to a new primary. Two
//! choices need a majority: the first one, and a choice with a lower epoch than the highest that any gate has seen.

use std::time::{Duration, Instant};

use self::UnconfirmedReason::{Disputed, OlderEpoch, Promoting, TooFew};
use crate::config::UpstreamUrl;

/// What one Sentinel says.
#[derive(Clone, Debug)]
pub(super) struct SentinelView {
    /// The Sentinel's id. One Sentinel can have several addresses.
    pub(super) id: String,
    pub(super) primary: UpstreamUrl,
    pub(super) epoch: u64,
    /// How many Sentinels it knows, including itself.
    pub(super) voters: usize,
    /// Its `SENTINEL CKQUORUM` has succeeded: it reaches enough Sentinels for a failover.
    pub(super) reaches_majority: bool,
    /// The Sentinel is about to promote a replica. Writes that the primary accepts from now on will be lost.
    pub(super) is_promoting: bool,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum PrimaryChoice {
    /// The Sentinels name this server.
    Confirmed(UpstreamUrl),
    /// The Sentinels named this server last, and the gate keeps it although they don't confirm it now.
    Unconfirmed(UpstreamUrl, UnconfirmedReason),
    /// No server may be used.
    NoPrimary(UnconfirmedReason),
}

/// Why the Sentinels confirm no server.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum UnconfirmedReason {
    #[error("a Sentinel is promoting a replica")]
    Promoting,
    #[error(
        "too few Sentinels answer, and these may have missed a failover; a majority must run, and be named in upstream.url"
    )]
    TooFew,
    #[error("the Sentinels that answer have an older epoch than a gate has seen")]
    OlderEpoch,
    #[error(
        "the Sentinels name different primaries in one epoch; let all of them monitor the same address under this name"
    )]
    Disputed,
}

#[derive(Default)]
pub(super) struct PrimaryChooser {
    /// The last choice, and its epoch.
    chosen: Option<(UpstreamUrl, u64)>,
    /// Since when a majority has backed a primary with a lower epoch than the highest known one.
    outvoted_since: Option<Instant>,
}

impl PrimaryChooser {
    /// Chooses the primary. `views` are the latest replies of the Sentinels that answer, and `listed` is the number of
    /// Sentinels in the URL. `known` is the epoch of the last choice of any gate.
    pub(super) fn choose(
        &mut self,
        mut views: Vec<&SentinelView>,
        listed: usize,
        known: &mut u64,
        now: Instant,
    ) -> PrimaryChoice {
        let replies = views.len();
        views.sort_by_key(|view| (&view.id, std::cmp::Reverse(view.epoch)));
        views.dedup_by_key(|view| &view.id);
        let listed = listed - (replies - views.len());
        let voters = views.iter().map(|view| view.voters).fold(listed, usize::max);
        // The URL may list only some Sentinels. But a Sentinel that reaches a majority knows of every failover.
        let is_majority = |some: &[&SentinelView]| {
            2 * some.len() > voters
                || 2 * some.len() >= listed && some.iter().any(|view| view.reaches_majority)
        };
        let has_quorum = is_majority(&views);
        let epoch = views.iter().map(|view| view.epoch).max().unwrap_or(0);
        views.retain(|view| view.epoch == epoch);
        let naming = |primary: &UpstreamUrl| -> Vec<&SentinelView> {
            views
                .iter()
                .copied()
                .filter(|view| view.primary == *primary)
                .collect()
        };
        let mut named = views.iter().map(|view| &view.primary);
        let undisputed = named
            .clone()
            .next()
            .filter(|first| naming(first).len() == views.len());
        let backed = match undisputed {
            Some(_) => undisputed.filter(|_| is_majority(&views)),
            None => named.find(|primary| 2 * naming(primary).len() > voters),
        };
        let highest = self.chosen.as_ref().map(|(_, epoch)| *epoch);
        let is_lower = epoch < *known || highest.is_some_and(|highest| epoch < highest);
        self.outvoted_since = (is_lower && backed.is_some()).then(|| self.outvoted_since.unwrap_or(now));
        let choice = match highest {
            _ if is_lower => backed.filter(|_| {
                self.outvoted_since
                    .is_some_and(|since| now - since >= OUTVOTED_MAX)
            }),
            None => backed.or(undisputed.filter(|_| has_quorum)),
            Some(highest) if epoch > highest => backed.or(undisputed),
            Some(_) => backed,
        };
        if let Some(primary) = choice {
            self.chosen = Some((primary.clone(), epoch));
            *known = epoch;
        }
        match self.chosen.clone() {
            _ if !is_lower && views.iter().any(|view| view.is_promoting) => {
                PrimaryChoice::NoPrimary(Promoting)
            }
            None if !has_quorum => PrimaryChoice::NoPrimary(TooFew),
            None if is_lower => PrimaryChoice::NoPrimary(OlderEpoch),
            Some((_, chosen)) if chosen < *known && is_lower => PrimaryChoice::NoPrimary(OlderEpoch),
            Some((primary, chosen)) if chosen >= epoch => {
                match (
                    has_quorum,
                    chosen == epoch && (backed.is_some() || undisputed == Some(&primary)),
                ) {
                    (true, true) => PrimaryChoice::Confirmed(primary),
                    (false, _) => PrimaryChoice::Unconfirmed(primary, TooFew),
                    (true, false) => {
                        PrimaryChoice::Unconfirmed(primary, if is_lower { OlderEpoch } else { Disputed })
                    }
                }
            }
            _ => PrimaryChoice::NoPrimary(Disputed),
        }
    }
}

/// How long a majority must keep a lower epoch before the gate follows it. Sentinels exchange their epochs every two
/// seconds. If a majority stays lower for this long, its Sentinels must have been set up again from scratch.
const OUTVOTED_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{PrimaryChoice, PrimaryChooser, SentinelView, UpstreamUrl};

    /// Each step comes six seconds later, and has the views of those of three Sentinels that answer: a primary and
    /// an epoch, with `!` while it promotes and `+` if it reaches a majority. A capital is a server that is only kept.
    fn chosen(listed: usize, steps: &[&str]) -> String {
        let mut memory = PrimaryChooser::default();
        let mut now = Instant::now();
        let view = |(at, word): (usize, &str)| SentinelView {
            id: at.to_string(),
            primary: UpstreamUrl::of_address(&format!("{}:1", &word[..1])).unwrap(),
            epoch: word[1..2].parse().unwrap(),
            voters: 3,
            reaches_majority: word.contains('+'),
            is_promoting: word.contains('!'),
        };
        let step = |words: &&str| {
            let views: Vec<SentinelView> = words.split_whitespace().enumerate().map(view).collect();
            now += Duration::from_secs(6);
            match memory.choose(views.iter().collect(), listed, &mut 0, now) {
                PrimaryChoice::Confirmed(primary) => primary.host().unwrap().to_owned(),
                PrimaryChoice::Unconfirmed(primary, _) => primary.host().unwrap().to_uppercase(),
                PrimaryChoice::NoPrimary(_) => "-".to_owned(),
            }
        };
        steps.iter().map(step).collect()
    }

    #[test]
    fn first_choice_needs_a_majority() {
        assert_eq!(chosen(3, &["", "a0", "a0+", "a0 b1"]), "---b");
        assert_eq!(chosen(1, &["a0", "a0+"]), "-a");
        assert_eq!(chosen(3, &["a0+ b0+", "a0 b0 b0"]), "-b");
    }

    #[test]
    fn primary_is_left_before_its_replica_is_promoted() {
        assert_eq!(chosen(3, &["a0 a0", "a0! a0", "b1 a0", "b1 a0!"]), "a-bb");
        assert_eq!(chosen(3, &["a0 a0", "a0! a0", "a0 a0"]), "a-a");
    }

    #[test]
    fn one_sentinel_leads_forward_and_never_back() {
        assert_eq!(
            chosen(3, &["a0 a0", "b1", "a0+", "a0+", "a0+", "c1+", ""]),
            "aBBBBBB"
        );
    }

    #[test]
    fn sentinels_that_were_set_up_anew_are_followed_after_a_while() {
        assert_eq!(chosen(3, &["b5 b5", "a0 a0", "a0 a0", "a0 a0", "c1 a0"]), "bBBac");
    }
}
