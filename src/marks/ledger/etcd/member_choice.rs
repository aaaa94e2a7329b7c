//! Chooses the member of the etcd cluster that a long-running task talks to. All tasks of a gate use one *preferred*
//! member. The preference changes when that member fails and another one answers, or when another one is much faster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::sleep;

use super::cluster::EtcdCluster;
use super::settings::DEADLINE;
use crate::base::backoff::Backoff;

/// One task's position among the members of etcd. It starts at the preferred member, and moves on after a failure.
pub(super) struct MemberCursor<'c> {
    cluster: &'c EtcdCluster,
    /// The member that was preferred when this task last checked.
    from: usize,
    at: usize,
}

impl<'c> MemberCursor<'c> {
    pub(super) fn new(cluster: &'c EtcdCluster) -> MemberCursor<'c> {
        let from = cluster.preferred();
        MemberCursor {
            cluster,
            from,
            at: from,
        }
    }

    /// The index of the member to use.
    pub(super) fn at(&self) -> usize {
        self.at
    }

    /// Switches to the preferred member, if the preference has changed. Returns true if this task now uses another member.
    pub(super) fn follow_preferred(&mut self) -> bool {
        let before = self.at;
        if self.cluster.preferred() != self.from {
            *self = MemberCursor::new(self.cluster);
        }
        self.at != before
    }

    /// Waits until the preferred member changes.
    pub(super) async fn preferred_changed(&self) {
        self.cluster.preferred_changed_from(self.from).await;
    }

    /// Moves to the next member, because the current one has failed.
    pub(super) fn skip(&mut self) {
        self.at = (self.at + 1) % self.cluster.settings.endpoints.len();
    }

    /// Call this when the current member has answered. If members were skipped, it becomes the preferred one.
    pub(super) fn prefer_current(&mut self) {
        if self.cluster.prefer(self.from, self.at) {
            self.from = self.at;
        }
    }
}

/// Changes the preferred member if it answers in time, but much slower than another one. Never returns.
pub(super) async fn prefer_quick_members(cluster: Arc<EtcdCluster>) {
    let mut leads = FasterStreaks::default();
    loop {
        sleep(Backoff::jittered(ROUND_PAUSE)).await;
        let present = cluster.preferred();
        let Some(own) = measure_latency(&cluster, present)
            .await
            .filter(|own| *own > LATENCY_GAIN_MIN)
        else {
            leads = FasterStreaks::default();
            continue;
        };
        let timed = async |at| match at == present {
            true => Some(own),
            false => measure_latency(&cluster, at).await,
        };
        let times = join_all((0..cluster.settings.endpoints.len()).map(timed)).await;
        if let Some((quick, took)) = leads.record_round(present, own, &times)
            && cluster.prefer(present, quick)
        {
            let endpoints = &cluster.settings.endpoints;
            tracing::info!(
                endpoint = endpoints[quick],
                ?took,
                slow_endpoint = endpoints[present],
                slow_took = ?own,
                "another member of etcd is used, because it answers much quicker"
            );
        }
    }
}

/// How long a request through etcd's Raft log takes at this member. `None` if it fails.
async fn measure_latency(cluster: &EtcdCluster, at: usize) -> Option<Duration> {
    let began = Instant::now();
    cluster.catch_up_at(at, DEADLINE).await.ok()?;
    Some(began.elapsed())
}

/// For how many rounds in a row each member was much faster than the one in use.
#[derive(Default)]
struct FasterStreaks {
    compared_with: usize,
    rounds: Vec<u8>,
}

impl FasterStreaks {
    /// Records the latencies of one round. Returns the member to switch to, if any, and its latency.
    fn record_round(
        &mut self,
        present: usize,
        own: Duration,
        times: &[Option<Duration>],
    ) -> Option<(usize, Duration)> {
        if std::mem::replace(&mut self.compared_with, present) != present {
            self.rounds.clear();
        }
        self.rounds.resize(times.len(), 0);
        for (rounds, time) in self.rounds.iter_mut().zip(times) {
            let leads = time.is_some_and(|time| 2 * time < own && time + LATENCY_GAIN_MIN < own);
            *rounds = if leads { rounds.saturating_add(1) } else { 0 };
        }
        let leaders = (0..times.len()).filter(|at| self.rounds[*at] >= FASTER_ROUNDS_MIN);
        let timed = leaders.filter_map(|at| Some((at, times[at]?)));
        timed.min_by_key(|(_, time)| *time)
    }
}

const ROUND_PAUSE: Duration = Duration::from_secs(2);
/// How many rounds in a row a member must be faster. One slow response, as during an election, is no reason to switch.
const FASTER_ROUNDS_MIN: u8 = 4;
const LATENCY_GAIN_MIN: Duration = Duration::from_millis(25);

#[cfg(test)]
mod tests {
    use super::{Duration, FasterStreaks};

    /// The round and the member of the first change away from member 0. A time of 0 stands for a failure.
    fn change(rounds: &[[u64; 3]]) -> Option<(usize, usize)> {
        let mut leads = FasterStreaks::default();
        rounds.iter().enumerate().find_map(|(round, ms)| {
            let times = ms.map(|ms| (ms > 0).then_some(Duration::from_millis(ms)));
            Some((round, leads.record_round(0, times[0]?, &times)?.0))
        })
    }

    #[test]
    fn only_a_large_and_lasting_lead_changes_the_member() {
        assert_eq!(change(&[[800, 9, 3]; 9]), Some((3, 2)));
        assert_eq!(change(&[[800, 9, 0]; 9]), Some((3, 1)));
        assert_eq!(change(&[[800, 500, 700]; 9]), None);
        assert_eq!(change(&[[26, 2, 2]; 9]), None);
        assert_eq!(change(&[[800, 9, 800], [800, 800, 9]].repeat(9)), None);
    }
}
