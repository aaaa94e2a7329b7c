//! Sends hedged requests to the members of a cluster, such as etcd or Consul. If one member is slow, the request also
//! goes to the next member while the first attempt stays open. The first response counts. So a failed member costs
//! little time, and a slow member still gets its full timeout.
//!
//! A request may therefore arrive several times, and late. The caller must send only requests for which that is safe.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

use super::super::LockError;
use super::REQUEST_TIMEOUT;
use crate::net::race::AttemptRace;

/// The members of a cluster in which any member can answer any request.
pub(in crate::locks) struct HedgedMembers<M> {
    /// Each member's address, and the client's own state for that member.
    all: Vec<(String, M)>,
    /// The index of the member that is tried first, which is the one that answered last.
    first: Cell<usize>,
    /// How long the last request took. `None` if it got no response.
    last_latency: Cell<Option<Duration>>,
    ttl: Duration,
}

/// Decides which members get the request again, once all have had it and some are still silent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::locks) enum HedgePolicy {
    /// Only the members whose attempt has failed.
    Usual,
    /// All members, because an open request may hang at a leader that has been replaced since.
    Renewal,
}

impl<M> HedgedMembers<M> {
    /// `all` has the members' addresses. `ttl` is the duration of the lock's lease, from which the timeouts are
    /// derived.
    pub(in crate::locks) fn new(all: Vec<(String, M)>, ttl: Duration) -> HedgedMembers<M> {
        HedgedMembers {
            all,
            first: Cell::new(0),
            last_latency: Cell::new(None),
            ttl,
        }
    }

    /// Sends a hedged request, and returns the first response or refusal of any member.
    pub(in crate::locks) async fn call<T>(
        &self,
        policy: HedgePolicy,
        request: impl AsyncFn(&str, &M) -> Result<T, LockError>,
    ) -> Result<T, LockError> {
        let count = self.all.len();
        let limit = self.time_limit(policy);
        let end = Instant::now() + limit;
        let mut order = (self.first.get()..).map(|turn| turn % count);
        let mut open = AttemptRace::<(usize, Instant), _>(Vec::new());
        let mut asked = 0;
        let mut last_error = format!("{}: no answer within {limit:.0?}", self.preferred().0);
        'asking: while Instant::now() < end {
            let is_due =
                |at: &usize| policy == HedgePolicy::Renewal || open.0.iter().all(|((of, _), _)| of != at);
            if let Some(member) = order.by_ref().take(count).find(is_due) {
                let (address, known) = &self.all[member];
                let response = Box::pin(request(address, known));
                open.0.push(((member, Instant::now()), response));
                asked += 1;
            }
            let next = end.min(Instant::now() + self.hedge_delay());
            while let Some(((member, began), response)) = open.next_ended(Some(next)).await {
                let Err(LockError::Unavailable(what)) = response else {
                    self.first.set(member);
                    self.last_latency.set(Some(began.elapsed()));
                    return response;
                };
                last_error = format!("{}: {what}", self.all[member].0);
                if asked < count {
                    break;
                } else if open.0.is_empty() {
                    break 'asking;
                }
            }
        }
        self.last_latency.set(None);
        Err(LockError::Unavailable(last_error))
    }

    /// The member that answered last.
    pub(in crate::locks) fn preferred(&self) -> (&str, &M) {
        let (address, member) = &self.all[self.first.get()];
        (address, member)
    }

    /// How long a member may be silent before the next member is tried too. This is a small part of the ttl, so that a
    /// renewal can try several members. A renewal has more than a quarter of the ttl for all its attempts.
    fn hedge_delay(&self) -> Duration {
        let least = (self.ttl / 30).min(REQUEST_TIMEOUT / 4);
        let most = (self.ttl / 10).min(REQUEST_TIMEOUT);
        (self.last_latency.get().unwrap_or_default() * 2).clamp(least, most)
    }

    /// The timeout for all attempts together. It allows for the round trips of a new connection with TLS and a login.
    fn time_limit(&self, policy: HedgePolicy) -> Duration {
        let wanted = match policy {
            HedgePolicy::Usual => self
                .last_latency
                .get()
                .map_or(REQUEST_TIMEOUT_MAX, |took| took * 8),
            HedgePolicy::Renewal => self.ttl / 2,
        };
        wanted.clamp(REQUEST_TIMEOUT, REQUEST_TIMEOUT_MAX)
    }
}

pub(in crate::locks) const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(8);

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::{HedgePolicy, HedgedMembers, LockError};

    /// The delay in milliseconds after which a member answers or fails.
    type Step = (u64, bool);
    const SILENT: Step = (3_600_000, false);

    /// Each member has one step for each request, and is silent after its last step. Returns the member that has
    /// answered, and the elapsed milliseconds.
    async fn race(policy: HedgePolicy, steps: &[&[Step]]) -> (Option<usize>, u128) {
        let all = steps.iter().enumerate();
        let all = all.map(|(at, steps)| (at.to_string(), RefCell::new(steps.iter().copied())));
        let members = HedgedMembers::new(all.collect(), Duration::from_secs(15));
        let began = Instant::now();
        let response = members.call(policy, async |name, steps| {
            let (delay_ms, responses) = steps.borrow_mut().next().unwrap_or(SILENT);
            sleep(Duration::from_millis(delay_ms)).await;
            let failure = LockError::Unavailable("no leader".into());
            responses.then(|| name.parse().unwrap()).ok_or(failure)
        });
        (response.await.ok(), began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_sick_member_costs_little_time_and_a_slow_one_keeps_its_own() {
        assert_eq!(
            race(HedgePolicy::Usual, &[&[], &[(1, true)]]).await,
            (Some(1), 501)
        );
        assert_eq!(
            race(HedgePolicy::Usual, &[&[(1, false)], &[(1, true)]]).await,
            (Some(1), 2)
        );
        assert_eq!(
            race(HedgePolicy::Usual, &[&[(5000, true)], &[]]).await,
            (Some(0), 5000)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_is_asked_again_after_an_election() {
        let failed: &[&[Step]] = &[&[], &[(1, false), (1, true)]];
        assert_eq!(race(HedgePolicy::Usual, failed).await, (Some(1), 1001));
        let hung: &[&[Step]] = &[&[SILENT, (1, true)]];
        assert_eq!(race(HedgePolicy::Renewal, hung).await, (Some(0), 501));
        assert_eq!(race(HedgePolicy::Usual, hung).await, (None, 8000));
    }

    #[tokio::test(start_paused = true)]
    async fn the_question_ends_when_all_members_have_failed() {
        assert_eq!(
            race(HedgePolicy::Renewal, &[&[(1, false)], &[(1, false)]]).await,
            (None, 2)
        );
    }
}
