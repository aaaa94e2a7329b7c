//! Probes once a second whether etcd would accept a write from this gate, even while no client needs one. The
//! readiness check uses the result. It is only a hint: no fenced write is admitted because of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use parking_lot::Mutex;

use super::cluster::{EtcdCluster, EtcdResponse};
use super::error::EtcdError;
use super::history::KnownHistory;
use super::member_choice::MemberCursor;
use super::settings::DEADLINE;

#[derive(Default, Debug)]
pub(super) struct WriteProbe {
    /// The outcome of the latest probe, and when it arrived.
    latest: Mutex<Option<(Result<(), EtcdError>, Instant)>>,
    /// The time since any member's last response. It is counted in ticks, so that a pause of this process doesn't count.
    silence: Mutex<Duration>,
    is_silent: AtomicBool,
}

impl WriteProbe {
    /// Why etcd accepts no write. `None` if it does.
    pub(super) fn last_error(&self) -> Option<String> {
        match &*self.latest.lock() {
            None => Some("etcd has not answered yet".to_owned()),
            Some((Err(failure), _)) => Some(failure.to_string()),
            Some((Ok(()), at)) => {
                (at.elapsed() > SILENCE_MAX).then(|| format!("etcd has not answered for {SILENCE_MAX:?}"))
            }
        }
    }

    /// Whether no member has answered for longer than an election takes.
    pub(super) fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }

    /// Sends a probe after each [`PAUSE`], to one member after the other until one answers. Never returns.
    pub(super) async fn run(self: Arc<Self>, cluster: Arc<EtcdCluster>) {
        let mut cursor = MemberCursor::new(&cluster);
        loop {
            let mut outcome = Ok(());
            cursor.follow_preferred();
            for _ in cluster.members_in_order() {
                outcome = self.probe_member(&cluster, cursor.at()).await;
                match &outcome {
                    Err(failure) if !failure.is_cluster_wide() => cursor.skip(),
                    Ok(()) | Err(_) => break,
                }
            }
            if outcome.is_ok() {
                cursor.prefer_current();
            }
            *self.latest.lock() = Some((outcome, Instant::now()));
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Measures how long etcd has been silent. Never returns.
    ///
    /// Requests get lost in a leader election, and [`WriteProbe::run`] waits long for each. So while a response is overdue,
    /// this task probes another member in each tick, without waiting for the earlier probes.
    pub(super) async fn watch_silence(self: Arc<Self>, cluster: Arc<EtcdCluster>) {
        // A request fails anyway once it has waited `DEADLINE` for each member.
        let all_deadlines: Duration = cluster.members_in_order().map(|_| DEADLINE).sum();
        let limit = SILENCE_MAX.min(PAUSE + all_deadlines);
        for at in (0..cluster.settings.endpoints.len()).cycle() {
            tokio::time::sleep(TICK).await;
            let mut silence = self.silence.lock();
            self.is_silent.store(*silence >= limit, Ordering::Relaxed);
            *silence += TICK;
            if *silence > OVERDUE_AFTER {
                let probe = Arc::clone(&self);
                let cluster = Arc::clone(&cluster);
                // The task ends within `DEADLINE`.
                tokio::task::spawn_local(async move { probe.probe_member(&cluster, at).await });
            }
        }
    }

    async fn probe_member(&self, cluster: &EtcdCluster, at: usize) -> Result<(), EtcdError> {
        let outcome = Box::pin(write_nothing(cluster, at)).await;
        if !outcome.as_ref().is_err_and(EtcdError::is_unanswered) {
            *self.silence.lock() = Duration::ZERO;
            self.is_silent.store(false, Ordering::Relaxed);
        }
        outcome
    }
}

/// Sends a write whose condition never holds. It needs a majority, permission and free space, but creates no revision.
async fn write_nothing(cluster: &EtcdCluster, at: usize) -> Result<(), EtcdError> {
    let key = cluster.keys.at("nothing:");
    let never = Txn::new().when([Compare::version(&*key, CompareOp::Less, 0)]);
    let write = never.and_then([TxnOp::put(key, "", None)]);
    let before = cluster.history.lock().latest();
    let response =
        cluster.request_unchecked(at, DEADLINE, async |mut client| client.txn(write.clone()).await);
    KnownHistory::allows(before, response.await?.origin()?).map_err(EtcdError::ForeignHistory)
}

const PAUSE: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(250);
const OVERDUE_AFTER: Duration = Duration::from_secs(2);
/// Long enough for one [`PAUSE`], and for the timeout of one member that hangs.
const SILENCE_MAX: Duration = Duration::from_secs(4);
