//! Tells the keeper of the marks that other gates make and forget, while it watches lock services. So every gate can
//! shut a holder out, also after the gate has gone that the holder used. What this misses, a later scan finds.

use std::time::Duration;

use etcd_client::{Client, EventType, WatchOptions};
use tokio::time::{sleep, timeout};

use super::membership::Membership;
use crate::base::pause::Pause;
use crate::marks::ledger::etcd::failure::Failure;
use crate::marks::ledger::etcd::jobs::WriterExit;
use crate::marks::ledger::etcd::settings::DEADLINE;

/// Never returns.
pub(super) async fn run(member: &Membership) -> WriterExit {
    let mut pause = Pause::new(PAUSE, PAUSE_MAX);
    loop {
        if !is_needed(member) {
            sleep(PAUSE).await;
            continue;
        }
        if let Err(failure) = follow(member, &mut pause).await {
            tracing::debug!(%failure, "the watch of the marks begins again");
        }
        sleep(pause.next()).await;
    }
}

fn is_needed(member: &Membership) -> bool {
    member.keeper().is_some_and(|keeper| keeper.follows_marks())
}

/// Returns also when another member of etcd is preferred.
async fn follow(member: &Membership, pause: &mut Pause) -> Result<(), Failure> {
    let (cluster, keys) = (&member.cluster, &member.cluster.keys);
    let next = member.roster.borrow().listed_at.max(member.tenure.revision.0) + 1;
    let options = WatchOptions::new().with_prefix().with_start_revision(next);
    let open = async |mut client: Client| client.watch(keys.mark(""), Some(options.clone())).await;
    let at = cluster.preferred();
    let mut news = cluster.on(at, DEADLINE, open).await?;
    while is_needed(member) && cluster.preferred() == at {
        let Ok(heard) = timeout(10 * PAUSE, news.message()).await else {
            pause.reset();
            continue;
        };
        let heard = heard.map_err(|error| Failure::of(&error));
        let (Ok(Some(heard)), Some(keeper)) = (&heard, member.keeper()) else {
            return heard.map(drop);
        };
        if heard.canceled() {
            return Err(Failure::Compacted);
        }
        for event in heard.events() {
            pause.reset();
            if let Some(name) = event.kv().and_then(|kv| keys.inside("mark/", kv.key())) {
                keeper.hear_of_mark(name, event.event_type() == EventType::Put);
            }
        }
    }
    Ok(())
}

const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
