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

use super::link::Link;
use super::listing::{complete, contender};
use crate::base::Moment;
use crate::locks::succession::Record;

pub(super) struct Events {
    /// The `opened_at` of the link that they come on.
    pub(super) link: Moment,
    receiver: UnboundedReceiver<Event>,
    marks: UnboundedSender<u64>,
    last_mark: u64,
    task: JoinHandle<Option<()>>,
}

pub(super) enum Event {
    Made(Record),
    Written(Record),
    Gone(String),
    /// The election's own node was deleted. Sequence numbers begin again.
    Emptied,
    /// A node that is no contender has changed. It may have used up a sequence number.
    Other,
    /// See [`Events::mark`].
    Mark(u64),
}

impl Events {
    /// The node need not exist.
    pub(super) async fn watch(link: &Link, path: &str) -> Result<Events, Error> {
        let watcher = link.client.watch(path, AddWatchMode::PersistentRecursive).await?;
        let ((sender, receiver), (marks, marked)) = (unbounded_channel(), unbounded_channel());
        let (client, path) = (link.client.clone(), path.to_owned());
        Ok(Events {
            link: link.opened_at,
            receiver,
            marks,
            last_mark: 0,
            task: tokio::spawn(async move { forward(&client, &path, watcher, marked, &sender).await }),
        })
    }

    /// `None` if the connection has ended, so that events may be lost.
    pub(super) async fn next(&mut self) -> Option<Event> {
        self.receiver.recv().await
    }

    /// Puts a mark behind the events that have arrived. ZooKeeper sends an event before any answer that shows its
    /// change, so all changes that an earlier answer has shown come before the mark.
    pub(super) fn mark(&mut self) -> u64 {
        self.last_mark += 1;
        let _or_the_events_end = self.marks.send(self.last_mark);
        self.last_mark
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Runs until the connection ends.
async fn forward(
    client: &Client,
    path: &str,
    mut watcher: PersistentWatcher,
    mut marks: UnboundedReceiver<u64>,
    sender: &UnboundedSender<Event>,
) -> Option<()> {
    let mut open = FuturesOrdered::new();
    // The deletions of the election's node that are in `open`.
    let mut emptied = 0_usize;
    // A mark waits for one round, so that the watcher is found empty after the mark has come.
    let mut mark = None;
    loop {
        // Each branch keeps its state if another one wins.
        tokio::select! {
            biased;
            event = watcher.changed() => match event.event_type {
                EventType::Session => return None,
                EventType::NodeDeleted if event.path == path => {
                    emptied += 1;
                    open.push_back(ready(Ok(Event::Emptied)).boxed());
                }
                _ => {
                    let other = || ready(Ok(Event::Other)).boxed();
                    open.push_back(of_contender(client, path, &event).unwrap_or_else(other));
                }
            },
            Some(event) = open.next() => {
                let mut event = event.ok()?;
                match &mut event {
                    Event::Emptied => emptied -= 1,
                    // The answer may be about a later node with the same name.
                    Event::Made(record) | Event::Written(record) if emptied > 0 => *record = contender(&record.name)?,
                    _ => {}
                }
                sender.send(event).ok()?;
            }
            Some(number) = marks.recv(), if mark.is_none() => mark = Some(number),
            Some(number) = ready(mark), if mark.is_some() => {
                open.push_back(ready(Ok(Event::Mark(number))).boxed());
                mark = None;
            }
        }
    }
}

/// `None` if the event is about another node.
fn of_contender<'a>(
    client: &'a Client,
    path: &'a str,
    event: &WatchedEvent,
) -> Option<BoxFuture<'a, Result<Event, Error>>> {
    let record = contender(event.path.strip_prefix(path)?.strip_prefix('/')?)?;
    let kind = match event.event_type {
        EventType::NodeCreated => Event::Made,
        EventType::NodeDataChanged => Event::Written,
        EventType::NodeDeleted => return Some(ready(Ok(Event::Gone(record.name))).boxed()),
        EventType::NodeChildrenChanged | EventType::Session => return None,
    };
    Some(
        complete(client, path, record)
            .map(move |record| record.map(kind))
            .boxed(),
    )
}
