//! The changes of an election's contenders, in their order, for as long as one connection lasts.
//!
//! An event has only the node's name, and the identity vanishes with the node. So a task reads each new node at once,
//! whatever its caller is doing.

use futures_util::future::{BoxFuture, ready};
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use zookeeper_client::{AddWatchMode, Client, Error, EventType, PersistentWatcher, WatchedEvent};

use super::connection::ZookeeperConnection;
use super::listing::{complete, contender};
use crate::base::Moment;
use crate::locks::election_queue::ElectionEntry;

pub(super) struct ContenderEvents {
    /// The `opened_at` of the link that they come on.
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
    Emptied,
    /// A node that is no contender has changed. It may have used up a sequence number.
    Other,
    /// See [`ContenderEvents::marker`].
    Marker(u64),
}

impl ContenderEvents {
    /// The node need not exist.
    pub(super) async fn watch(
        connection: &ZookeeperConnection,
        path: &str,
    ) -> Result<ContenderEvents, Error> {
        let watcher = connection
            .client
            .watch(path, AddWatchMode::PersistentRecursive)
            .await?;
        let ((sender, receiver), (markers, marked)) = (unbounded_channel(), unbounded_channel());
        let (client, path) = (connection.client.clone(), path.to_owned());
        Ok(ContenderEvents {
            connected_at: connection.opened_at,
            receiver,
            markers,
            last_marker: 0,
            task: tokio::spawn(async move { forward(&client, &path, watcher, marked, &sender).await }),
        })
    }

    /// `None` if the connection has ended, so that events may be lost.
    pub(super) async fn next(&mut self) -> Option<ContenderEvent> {
        self.receiver.recv().await
    }

    /// Puts a mark behind the events that have arrived. ZooKeeper sends an event before any answer that shows its
    /// change, so all changes that an earlier answer has shown come before the mark.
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

/// Runs until the connection ends.
async fn forward(
    client: &Client,
    path: &str,
    mut watcher: PersistentWatcher,
    mut markers: UnboundedReceiver<u64>,
    sender: &UnboundedSender<ContenderEvent>,
) -> Option<()> {
    let mut open = FuturesOrdered::new();
    // The deletions of the election's node that are in `open`.
    let mut emptied = 0_usize;
    // A mark waits for one round, so that the watcher is found empty after the mark has come.
    let mut marker = None;
    loop {
        // Each branch keeps its state if another one wins.
        tokio::select! {
            biased;
            event = watcher.changed() => match event.event_type {
                EventType::Session => return None,
                EventType::NodeDeleted if event.path == path => {
                    emptied += 1;
                    open.push_back(ready(Ok(ContenderEvent::Emptied)).boxed());
                }
                _ => {
                    let other = || ready(Ok(ContenderEvent::Other)).boxed();
                    open.push_back(of_contender(client, path, &event).unwrap_or_else(other));
                }
            },
            Some(event) = open.next() => {
                let mut event = event.ok()?;
                match &mut event {
                    ContenderEvent::Emptied => emptied -= 1,
                    // The answer may be about a later node with the same name.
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

/// `None` if the event is about another node.
fn of_contender<'a>(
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
        complete(client, path, record)
            .map(move |record| record.map(kind))
            .boxed(),
    )
}
