//! Decides which unused marks may be deleted (forgotten) if their rule has `max_step`, the limit on a token's jump. A
//! *mark* is a resource's highest token.
//!
//! Deleting a mark raises its *floor*: the lowest token that resources without a mark accept. While there is no floor,
//! a resource's first token can have any size. If such a mark raised the floor, one wrong token would block all new
//! resources. So a floor also rises in steps of at most `max_step`, and a mark beyond that is kept.

use std::cmp::min_by_key;
use std::collections::BTreeSet;

use super::{Floors, Mark};
use crate::base::{Token, TokenFormat};
use crate::decide::rules::{MarkExpiry, NamePattern};
use crate::observe::paced;

/// Computes how far one floor may rise, from the idle marks of its pattern whose rules have `max_step`.
pub(crate) struct FloorLimit {
    pattern: NamePattern,
    format: TokenFormat,
    max_step: u64,
    /// The current floor. A floor that an operator has set to 0 counts as `None`, because it says nothing about the
    /// lock service's tokens.
    floor: Option<Mark>,
    /// The highest idle mark that may have grown from the floor in valid steps.
    highest_plausible: Option<Token>,
    idle: BTreeSet<Token>,
    /// The highest idle token, and its resource.
    highest: (Token, String),
    latest: LatestMarks,
}

impl FloorLimit {
    /// Groups the idle marks by their floor and `max_step`. Marks without a `max_step` are skipped.
    pub(crate) fn all_for<'a>(
        idle: impl Iterator<Item = (&'a str, Token, MarkExpiry<'a>)>,
        floors: &Floors,
    ) -> Vec<FloorLimit> {
        let mut limits: Vec<FloorLimit> = Vec::new();
        for (name, token, expiry) in idle {
            let Some(max_step) = expiry.max_step else { continue };
            let floor = floors.floor_for(name, expiry.format).map(|floor| floor.mark);
            let floor = floor.filter(|floor| floor.token > Token(0));
            match limits.iter_mut().find(|limit| limit.applies_to(&expiry)) {
                Some(limit) => limit.add(name, token, floor),
                None => limits.push(FloorLimit {
                    pattern: expiry.pattern.clone(),
                    format: expiry.format,
                    max_step,
                    floor,
                    highest_plausible: None,
                    idle: BTreeSet::from([token]),
                    highest: (token, name.to_owned()),
                    latest: LatestMarks::default(),
                }),
            }
        }
        limits
    }

    fn add(&mut self, name: &str, token: Token, floor: Option<Mark>) {
        self.floor = min_by_key(self.floor, floor, |floor| floor.map(|floor| floor.token));
        self.idle.insert(token);
        if token > self.highest.0 {
            self.highest = (token, name.to_owned());
        }
    }

    pub(crate) fn applies_to(&self, expiry: &MarkExpiry<'_>) -> bool {
        (expiry.pattern, expiry.format, expiry.max_step) == (&self.pattern, self.format, Some(self.max_step))
    }

    /// The prefix of the marks that the caller must pass to [`FloorLimit::compare_with`]. `None` if the current floor
    /// already allows all idle marks to be deleted.
    pub(crate) fn prefix_to_read(&self) -> Option<String> {
        (self.reached() < Some(self.highest.0)).then(|| self.pattern.prefix().to_owned())
    }

    /// Takes a stored mark into account, whether it is idle or not.
    pub(crate) fn compare_with(&mut self, name: &str, mark: Mark) {
        if !mark.format.same_kind(self.format) || !self.pattern.fits(name) {
            return;
        }
        self.latest.record(mark);
        let may_have_climbed = |floor: Mark| {
            floor.raised_at_ms < mark.raised_at_ms
                && !is_implausibly_far(mark.token, floor.token, self.max_step)
        };
        if self.floor.is_some_and(may_have_climbed) && self.idle.contains(&mark.token) {
            self.highest_plausible = self.highest_plausible.max(Some(mark.token));
        }
    }

    /// The highest token whose marks may be deleted. Logs a warning if a mark has to be kept.
    pub(crate) fn highest_to_forget(&self) -> Option<Token> {
        let reached = self.reached();
        let (token, resource) = &self.highest;
        if reached < Some(*token) {
            paced!(warn, resource, token = %self.format.show(*token), max_step = self.max_step, "{MARK_KEPT_WARNING}");
        }
        reached
    }

    /// The highest idle token that the floor may rise to.
    fn reached(&self) -> Option<Token> {
        match self.floor {
            Some(floor) => next_floor(
                self.highest_plausible.unwrap_or(floor.token).max(floor.token),
                &self.idle,
                self.max_step,
            ),
            None => self.latest.first_floor(&self.idle, self.max_step),
        }
    }
}

/// The most recently raised marks of one floor's pattern. Most of them show where the lock service's tokens are now.
/// One holder can write many resources, so each token counts once.
#[derive(Default, Debug)]
struct LatestMarks(Vec<Mark>);

impl LatestMarks {
    fn record(&mut self, mark: Mark) {
        self.0
            .retain(|other| other.token != mark.token || other.raised_at_ms > mark.raised_at_ms);
        if self.0.iter().any(|other| other.token == mark.token) {
            return;
        }
        let at = self
            .0
            .partition_point(|other| other.raised_at_ms > mark.raised_at_ms);
        if at < LATEST_MARKS_MAX {
            self.0.insert(at, mark);
            self.0.truncate(LATEST_MARKS_MAX);
        }
    }

    /// The highest of the `idle` tokens that may become the first floor.
    fn first_floor(&self, idle: &BTreeSet<Token>, max_step: u64) -> Option<Token> {
        let mut tokens: Vec<Token> = self.0.iter().map(|mark| mark.token).collect();
        tokens.sort_unstable();
        let usual = match tokens[..] {
            [] => return None,
            // No other mark can confirm a single mark. It is deleted only if it is as low as a new counter's tokens.
            [only] if is_implausibly_far(only, Token(0), max_step) => return None,
            _ => tokens[(tokens.len() - 1) / 2],
        };
        // A mark above the median may have grown in valid steps. The first tokens of new resources are then that high
        // too. If the floor were more than `max_step` below them, they would be refused.
        let highest_valid = *tokens
            .iter()
            .rfind(|token| !is_implausibly_far(**token, usual, max_step))?;
        next_floor(usual, idle, max_step).filter(|floor| is_within_one_step(highest_valid, *floor, max_step))
    }
}

/// The highest of the `idle` tokens that the floor can reach in steps of `max_step`.
fn next_floor(floor: Token, idle: &BTreeSet<Token>, max_step: u64) -> Option<Token> {
    let mut reached = None;
    for &token in idle {
        if !is_within_one_step(token, reached.unwrap_or(floor).max(floor), max_step) {
            break;
        }
        reached = Some(token);
    }
    reached
}

fn is_within_one_step(token: Token, from: Token, max_step: u64) -> bool {
    token.0.saturating_sub(from.0) <= u128::from(max_step)
}

fn is_implausibly_far(token: Token, from: Token, max_step: u64) -> bool {
    token.0.saturating_sub(from.0) >= FAR_STEPS * u128::from(max_step)
}

const MARK_KEPT_WARNING: &str = "a mark is kept past forget_after, because it is further than max_step from the floor or the other marks, \
    and as a floor it would shut out new resources. If its token is wrong, correct it with `fencegate fences reset`. If \
    all tokens have jumped, use `fencegate fences reset-floor`";
const LATEST_MARKS_MAX: usize = 9;
/// A token that is this many times `max_step` above another token can't have grown from it.
const FAR_STEPS: u128 = 100;

#[cfg(test)]
mod tests {
    use super::{BTreeSet, LatestMarks, Mark, Token, TokenFormat, next_floor};

    const HUGE: u128 = 1 << 60;

    fn tokens(all: &[u128]) -> BTreeSet<Token> {
        all.iter().copied().map(Token).collect()
    }

    /// `marks` are in the order of their raises.
    fn first(marks: &[u128], idle: &[u128]) -> Option<u128> {
        let mut latest = LatestMarks::default();
        for (raised_at_ms, token) in (0..).zip(marks.iter().copied().map(Token)) {
            latest.record(Mark {
                token,
                format: TokenFormat::Integer,
                raised_at_ms,
            });
        }
        latest.first_floor(&tokens(idle), 10).map(|floor| floor.0)
    }

    #[test]
    fn a_floor_rises_in_steps_and_stops_at_a_gap() {
        let next = |idle: &[u128]| next_floor(Token(100), &tokens(idle), 10).map(|floor| floor.0);
        assert_eq!(next(&[120, 5, 110, 131, HUGE]), Some(120));
        assert_eq!(next(&[5]), Some(5));
        assert_eq!(next(&[111, HUGE]), None);
    }

    #[test]
    fn the_first_floor_is_near_most_of_the_latest_marks() {
        assert_eq!(first(&[HUGE, 5000, 5001], &[HUGE]), None);
        assert_eq!(first(&[5000, HUGE], &[5000, HUGE]), Some(5000));
        assert_eq!(
            first(&[5000, 5001, HUGE, HUGE], &[5000, 5001, HUGE, HUGE]),
            Some(5001)
        );
        assert_eq!(first(&[1, 5000, 5001], &[1]), None);
        assert_eq!(first(&[1, 5000, 5001], &[1, 5000]), Some(5000));
    }

    #[test]
    fn one_token_counts_once_also_on_many_resources() {
        assert_eq!(first(&[HUGE, HUGE], &[HUGE]), None);
        assert_eq!(first(&[5000, HUGE, HUGE, HUGE], &[5000, HUGE]), Some(5000));
    }

    #[test]
    fn there_is_no_first_floor_far_below_a_mark_that_may_have_grown_in_steps() {
        assert_eq!(first(&[100, 140], &[100, 140]), None);
        assert_eq!(first(&[100, 140, 145], &[100, 140]), Some(140));
        let marks: Vec<u128> = [140].into_iter().chain(100..109).collect();
        assert_eq!(first(&marks, &marks), Some(108));
    }

    #[test]
    fn gaps_among_old_marks_do_not_stop_the_first_floor() {
        let marks: Vec<u128> = (0..20).map(|n| n * 100).chain(5000..5009).collect();
        assert_eq!(first(&marks, &marks), Some(5008));
    }

    #[test]
    fn the_only_mark_goes_if_it_is_low() {
        assert_eq!(first(&[34], &[34]), Some(34));
        assert_eq!(first(&[HUGE], &[HUGE]), None);
    }
}
