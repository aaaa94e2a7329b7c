//! Finds out whether etcd would take a write of this instance, also while no client needs one. No decision about a
//! fence depends on it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use parking_lot::Mutex;

use super::cluster::{Answer, Cluster};
use super::failure::Failure;
use super::history::History;
use super::route::Route;
use super::settings::DEADLINE;

/// The latest outcome, and when it came.
#[derive(Default)]
pub(super) struct Probe(Mutex<Option<(Result<(), Failure>, Instant)>>);

impl Probe {
    /// Why etcd takes no write, if it takes none.
    pub(super) fn trouble(&self) -> Option<String> {
        match &*self.0.lock() {
            None => Some("etcd has not answered yet".to_owned()),
            Some((Err(failure), _)) => Some(failure.to_string()),
            Some((Ok(()), at)) => {
                (at.elapsed() > SILENCE_MAX).then(|| format!("etcd has not answered for {SILENCE_MAX:?}"))
            }
        }
    }

    /// Never returns.
    pub(super) async fn run(self: Arc<Self>, cluster: Arc<Cluster>) {
        let mut route = Route::new(&cluster);
        loop {
            let mut outcome = Ok(());
            route.follow();
            for _ in cluster.order() {
                outcome = Box::pin(write_nothing(&cluster, route.at())).await;
                match &outcome {
                    Err(failure) if !failure.is_of_the_cluster() => route.skip(),
                    Ok(()) | Err(_) => break,
                }
            }
            if outcome.is_ok() {
                route.keep();
            }
            *self.0.lock() = Some((outcome, Instant::now()));
            tokio::time::sleep(PAUSE).await;
        }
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
/// Long enough for the pause, and to skip one member that hangs.
const SILENCE_MAX: Duration = Duration::from_secs(4);
