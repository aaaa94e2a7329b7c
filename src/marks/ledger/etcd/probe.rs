//! Finds out whether etcd would take a write of this instance, also while no client needs one. No write is
//! admitted because of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use parking_lot::Mutex;

use super::cluster::{Answer, Cluster};
use super::failure::Failure;
use super::history::History;
use super::route::Route;
use super::settings::DEADLINE;

#[derive(Default, Debug)]
pub(super) struct Probe {
    /// The latest outcome, and when it came.
    latest: Mutex<Option<(Result<(), Failure>, Instant)>>,
    /// The time since any member's last answer. It grows in ticks, so that a pause of this process doesn't count.
    silence: Mutex<Duration>,
    is_silent: AtomicBool,
}

impl Probe {
    /// Why etcd takes no write, if it takes none.
    pub(super) fn trouble(&self) -> Option<String> {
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

    /// Never returns.
    pub(super) async fn run(self: Arc<Self>, cluster: Arc<Cluster>) {
        let mut route = Route::new(&cluster);
        loop {
            let mut outcome = Ok(());
            route.follow();
            for _ in cluster.order() {
                outcome = self.ask(&cluster, route.at()).await;
                match &outcome {
                    Err(failure) if !failure.is_of_the_cluster() => route.skip(),
                    Ok(()) | Err(_) => break,
                }
            }
            if outcome.is_ok() {
                route.keep();
            }
            *self.latest.lock() = Some((outcome, Instant::now()));
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Measures etcd's silence. Never returns.
    ///
    /// An election loses requests, and [`Probe::run`] waits long for each. So while an answer is overdue, this asks
    /// one member after the other, and waits for none.
    pub(super) async fn watch_silence(self: Arc<Self>, cluster: Arc<Cluster>) {
        // After its time for each member, a request fails in any case.
        let all_deadlines: Duration = cluster.order().map(|_| DEADLINE).sum();
        let limit = SILENCE_MAX.min(PAUSE + all_deadlines);
        for at in (0..cluster.settings.endpoints.len()).cycle() {
            tokio::time::sleep(TICK).await;
            let mut silence = self.silence.lock();
            self.is_silent.store(*silence >= limit, Ordering::Relaxed);
            *silence += TICK;
            if *silence > OVERDUE {
                let (probe, cluster) = (Arc::clone(&self), Arc::clone(&cluster));
                // It ends within `DEADLINE`.
                tokio::task::spawn_local(async move { probe.ask(&cluster, at).await });
            }
        }
    }

    async fn ask(&self, cluster: &Cluster, at: usize) -> Result<(), Failure> {
        let outcome = Box::pin(write_nothing(cluster, at)).await;
        if !outcome.as_ref().is_err_and(Failure::is_unanswered) {
            *self.silence.lock() = Duration::ZERO;
            self.is_silent.store(false, Ordering::Relaxed);
        }
        outcome
    }
}

/// A write whose condition never holds. It needs a majority, the rights and room, but makes no revision.
async fn write_nothing(cluster: &Cluster, at: usize) -> Result<(), Failure> {
    let key = cluster.keys.at("nothing:");
    let never = Txn::new().when([Compare::version(&*key, CompareOp::Less, 0)]);
    let write = never.and_then([TxnOp::put(key, "", None)]);
    let before = cluster.history.lock().latest();
    let answer = cluster.on(at, DEADLINE, async |mut client| client.txn(write.clone()).await);
    History::allows(before, answer.await?.origin()?).map_err(Failure::Foreign)
}

const PAUSE: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(250);
const OVERDUE: Duration = Duration::from_secs(2);
/// Long enough for the pause, and to skip one member that hangs.
const SILENCE_MAX: Duration = Duration::from_secs(4);
