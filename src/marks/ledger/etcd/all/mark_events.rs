//! Watches the marks (each resource's highest token) in etcd, with `store.active: all`. It tells this gate's keeper
//! which marks any of the active gates writes or deletes. This runs only while the gate also watches lock services.
//!
//! So every gate learns of every resource, and can raise its mark when the lock's holder is gone, even if the gate that
//! the holder used has ended. If this watch misses a mark, a later scan finds it.

use std::time::Duration;

use etcd_client::{Client, EventType, WatchOptions};
use tokio::time::{sleep, timeout};

use super::registration::Registration;
use crate::base::backoff::Backoff;
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::jobs::WriterExit;
use crate::marks::ledger::etcd::settings::DEADLINE;

/// Runs the watch whenever the keeper needs it. Never returns.
pub(super) async fn run(registration: &Registration) -> WriterExit {
    let mut pause = Backoff::new(PAUSE, PAUSE_MAX);
    loop {
        if !is_needed(registration) {
            sleep(PAUSE).await;
            continue;
        }
        if let Err(failure) = follow(registration, &mut pause).await {
            tracing::debug!(%failure, "the watch of the marks begins again");
        }
        sleep(pause.next()).await;
    }
}

fn is_needed(registration: &Registration) -> bool {
    registration.keeper().is_some_and(|keeper| keeper.follows_marks())
}

/// Forwards events until the watch fails or is no longer needed, or until another member of etcd is preferred.
async fn follow(registration: &Registration, pause: &mut Backoff) -> Result<(), EtcdError> {
    let cluster = &registration.cluster;
    let keys = &registration.cluster.keys;
    let next = registration
        .roster
        .borrow()
        .listed_at
        .max(registration.term.revision.0)
        + 1;
    let options = WatchOptions::new().with_prefix().with_start_revision(next);
    let open = async |mut client: Client| client.watch(keys.mark(""), Some(options.clone())).await;
    let at = cluster.preferred();
    let mut events = cluster.request_unchecked(at, DEADLINE, open).await?;
    while is_needed(registration) && cluster.preferred() == at {
        let Ok(response) = timeout(10 * PAUSE, events.message()).await else {
            pause.reset();
            continue;
        };
        let response = response.map_err(|error| EtcdError::of(&error));
        let (Ok(Some(response)), Some(keeper)) = (&response, registration.keeper()) else {
            return response.map(drop);
        };
        if response.canceled() {
            return Err(EtcdError::Compacted);
        }
        for event in response.events() {
            pause.reset();
            if let Some(name) = event.kv().and_then(|kv| keys.strip_folder("mark/", kv.key())) {
                keeper.on_mark_event(name, event.event_type() == EventType::Put);
            }
        }
    }
    Ok(())
}

const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
