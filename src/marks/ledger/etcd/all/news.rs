//! Tells the keeper of the marks that other gates make and forget, while it watches lock services. So every gate can
//! shut a holder out, also after the gate has gone that the holder used. What this misses, a later scan finds.

use std::time::Duration;

use etcd_client::{Client, EventType, WatchOptions};
use tokio::time::{sleep, timeout};

use super::membership::Membership;
use crate::marks::ledger::etcd::failure::Failure;
use crate::marks::ledger::etcd::jobs::WriterExit;
use crate::marks::ledger::etcd::settings::DEADLINE;

/// Never returns.
pub(super) async fn run(member: &Membership) -> WriterExit {
    loop {
        if is_needed(member)
            && let Err(failure) = follow(member).await
        {
            tracing::debug!(%failure, "the watch of the marks begins again");
        }
        sleep(PAUSE).await;
    }
}

fn is_needed(member: &Membership) -> bool {
    member.keeper().is_some_and(|keeper| keeper.follows_marks())
}

async fn follow(member: &Membership) -> Result<(), Failure> {
    let (cluster, keys) = (&member.cluster, &member.cluster.keys);
    let next = member.roster.borrow().listed_at.max(member.tenure.revision.0) + 1;
    let options = WatchOptions::new().with_prefix().with_start_revision(next);
    let open = async |mut client: Client| client.watch(keys.mark(""), Some(options.clone())).await;
    let mut news = cluster.on(cluster.preferred(), DEADLINE, open).await?;
    while is_needed(member) {
        let Ok(heard) = timeout(10 * PAUSE, news.message()).await else {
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
            if let Some(name) = event.kv().and_then(|kv| keys.inside("mark/", kv.key())) {
                keeper.hear_of_mark(name, event.event_type() == EventType::Put);
            }
        }
    }
    Ok(())
}

const PAUSE: Duration = Duration::from_millis(100);
