//! Finds out whether etcd would take a write of this instance, also while no client needs one. No decision about a
//! fence depends on it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use parking_lot::Mutex;

use super::cluster::{Answer, Cluster};
use super::failure::Failure;
use super::history::History;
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
        let mut order: Vec<usize> = cluster.order().collect();
        loop {
            let mut outcome = Ok(());
            for _ in 0..order.len() {
                outcome = Box::pin(write_nothing(&cluster, order[0])).await;
                match &outcome {
                    Err(failure) if !failure.is_of_the_cluster() => order.rotate_left(1),
                    Ok(()) | Err(_) => break,
                }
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
