//! Streams the changes of an election's contenders in ZooKeeper, in their order, for as long as one connection lasts.
//! `fencegate hold --follow` needs every change to know whether the process that it runs has been the leader.
//!
//! A watch event has only the node's name, and the contender's identity vanishes with the node. So a background task
//! reads each new node at once, whatever the caller is doing.

use futures_util::future::{BoxFuture, ready};
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use zookeeper_client::{AddWatchMode, Client, Error, EventType, PersistentWatcher, WatchedEvent};

use super::connection::ZookeeperConnection;
use super::listing::{contender, read_entry_data};
use crate::base::Moment;
use crate::locks::election_queue::ElectionEntry;

pub(super) struct ContenderEvents {
    /// The `opened_at` of the connection on which the events come.
    pub(super) connected_at: Moment,
    receiver: UnboundedReceiver<ContenderEvent>,
    markers: UnboundedSender<u64>,
    last_marker: u64,
    task: JoinHandle<Option<()>>,
}

pub(super) enum ContenderEvent {
    Created(ElectionEntry),
    Written(ElectionEntry),
    Deleted(String),
    /// The election's own node was deleted. Sequence numbers begin again.
    ElectionDeleted,
    /// A node that is no contender has changed. It may have used up a sequence number.
    Other,
    /// The marker with this number, from [`ContenderEvents::marker`]. All events from before that call have been
    /// delivered.
    Marker(u64),
}

impl ContenderEvents {
    /// Starts a recursive watch on the election's node, which need not exist yet.
    pub(super) async fn watch(
        connection: &ZookeeperConnection,
        path: &str,
    ) -> Result<ContenderEvents, Error> {
        let watcher = connection
            .client
            .watch(path, AddWatchMode::PersistentRecursive)
            .await?;
        let (sender, receiver) = unbounded_channel();
        let (markers, marked) = unbounded_channel();
        let client = connection.client.clone();
        let path = path.to_owned();
        Ok(ContenderEvents {
            connected_at: connection.opened_at,
            receiver,
            markers,
            last_marker: 0,
            task: tokio::spawn(async move { forward(&client, &path, watcher, marked, &sender).await }),
        })
    }

    /// The next event. `None` if the connection has ended, so that events may be lost.
    pub(super) async fn next(&mut self) -> Option<ContenderEvent> {
        self.receiver.recv().await
    }

    /// Puts a marker behind the events that have arrived, and returns its number. ZooKeeper sends an event before any
    /// response that shows its change. So all changes that an earlier response has shown come before the marker.
    pub(super) fn marker(&mut self) -> u64 {
        self.last_marker += 1;
        let _or_the_events_end = self.markers.send(self.last_marker);
        self.last_marker
    }
}

impl Drop for ContenderEvents {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The background task: completes each watch event with the node's data, and passes it on until the connection ends.
async fn forward(
    client: &Client,
    path: &str,
    mut watcher: PersistentWatcher,
    mut markers: UnboundedReceiver<u64>,
    sender: &UnboundedSender<ContenderEvent>,
) -> Option<()> {
    let mut open = FuturesOrdered::new();
    // How many deletions of the election's node are queued in `open`.
    let mut emptied = 0_usize;
    // A marker waits for one turn of the loop, so that it is queued only after the watcher was found empty.
    let mut marker = None;
    loop {
        // Each branch keeps its state if another one wins.
        tokio::select! {
            biased;
            event = watcher.changed() => match event.event_type {
                EventType::Session => return None,
                EventType::NodeDeleted if event.path == path => {
                    emptied += 1;
                    open.push_back(ready(Ok(ContenderEvent::ElectionDeleted)).boxed());
                }
                _ => {
                    let other = || ready(Ok(ContenderEvent::Other)).boxed();
                    open.push_back(contender_event(client, path, &event).unwrap_or_else(other));
                }
            },
            Some(event) = open.next() => {
                let mut event = event.ok()?;
                match &mut event {
                    ContenderEvent::ElectionDeleted => emptied -= 1,
                    // The election's node was deleted later, so the data may be that of a new node with the
                    // same name.
                    ContenderEvent::Created(record) | ContenderEvent::Written(record) if emptied > 0 => *record = contender(&record.name)?,
                    _ => {}
                }
                sender.send(event).ok()?;
            }
            Some(number) = markers.recv(), if marker.is_none() => marker = Some(number),
            Some(number) = ready(marker), if marker.is_some() => {
                open.push_back(ready(Ok(ContenderEvent::Marker(number))).boxed());
                marker = None;
            }
        }
    }
}

/// Converts a watch event, and reads the node if necessary. `None` if the event is not about a contender.
fn contender_event<'a>(
    client: &'a Client,
    path: &'a str,
    event: &WatchedEvent,
) -> Option<BoxFuture<'a, Result<ContenderEvent, Error>>> {
    let record = contender(event.path.strip_prefix(path)?.strip_prefix('/')?)?;
    let kind = match event.event_type {
        EventType::NodeCreated => ContenderEvent::Created,
        EventType::NodeDataChanged => ContenderEvent::Written,
        EventType::NodeDeleted => return Some(ready(Ok(ContenderEvent::Deleted(record.name))).boxed()),
        EventType::NodeChildrenChanged | EventType::Session => return None,
    };
    Some(
        read_entry_data(client, path, record)
            .map(move |record| record.map(kind))
            .boxed(),
    )
}
