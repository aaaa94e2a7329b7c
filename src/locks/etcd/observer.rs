//! Follows all locks below a prefix with one list and one watch.

use std::collections::HashMap;

use etcd_client::{
    EventType, GetOptions, KeyValue, Txn, TxnOp, TxnOpResponse, WatchOptions, WatchResponse, WatchStream,
};
use tokio::time::{sleep, timeout};

use super::super::observer::{Changes, LockState, Observer, QUIET_MAX};
use super::super::{Doing, Number, Trouble};
use super::cluster::Cluster;
use super::{PAUSE, created, oldest};
use crate::base::Token;
use crate::base::pause::Pause;

pub(super) struct EtcdObserver {
    etcd: Cluster,
    /// The keys of each lock with their numbers. The holder's is the first.
    queues: HashMap<String, Vec<(i64, Box<str>)>>,
    /// The revision of `queues`; `None` if they have to be listed.
    revision: Option<i64>,
    /// The watch, and the number of its connection.
    watch: Option<(WatchStream, u64)>,
}

impl Observer for EtcdObserver {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> Doing<'a, Vec<LockState>> {
        Box::pin(async {
            let txn = Txn::new().and_then(
                locks
                    .iter()
                    .map(|lock| oldest(&format!("{lock}/")))
                    .collect::<Vec<_>>(),
            );
            let answer = self.etcd.txn(&txn).await?;
            let states = answer.op_responses().into_iter().map(|response| match response {
                TxnOpResponse::Get(get) => LockState::of(created(get.kvs()).map(number), true),
                _ => LockState::Unclear,
            });
            Ok(states.collect())
        })
    }

    /// The end of a holder takes a revision too, so the watch's mark is not above it.
    fn ceiling<'a>(&'a mut self, prefix: &'a str) -> Doing<'a, Option<Token>> {
        Box::pin(async move {
            let (revision, [_]) = self.etcd.read([TxnOp::get(format!("{prefix}\0"), None)]).await?;
            Ok(Some(Token(revision.unsigned_abs().into())))
        })
    }

    /// etcd's default limit for a transaction is 128.
    fn batch_max(&self) -> usize {
        100
    }

    fn changes<'a>(&'a mut self, prefix: &'a str) -> Doing<'a, Changes> {
        Box::pin(async {
            let Some(revision) = self.revision else {
                return self.list(prefix).await;
            };
            match self.next_news(prefix, revision).await? {
                News::Answer(answer) => Ok(Changes::Some(self.apply(&answer))),
                News::Nothing => Ok(Changes::Some(Vec::new())),
                News::Gap => {
                    (self.revision, self.watch) = (None, None);
                    sleep(Pause::jittered(PAUSE)).await;
                    self.list(prefix).await
                }
            }
        })
    }
}

/// What a watch has brought.
enum News {
    Answer(WatchResponse),
    Nothing,
    /// The history was compacted, or the cluster was restored from a backup.
    Gap,
}

impl EtcdObserver {
    pub(super) fn new(etcd: Cluster) -> EtcdObserver {
        EtcdObserver {
            etcd,
            queues: HashMap::new(),
            revision: None,
            watch: None,
        }
    }

    /// Reads all queues in pages, as they are at one revision.
    async fn list(&mut self, prefix: &str) -> Result<Changes, Trouble> {
        self.queues.clear();
        // No UTF-8 text has the byte 0xFF.
        let end = [prefix.as_bytes(), &[0xFF]].concat();
        let (mut after, mut revision) = (prefix.as_bytes().to_vec(), 0);
        loop {
            after.push(0);
            let options = GetOptions::new()
                .with_range(&*end)
                .with_keys_only()
                .with_limit(PAGE)
                .with_revision(revision);
            let page = self.etcd.get(&after, Some(options)).await?;
            if revision == 0 {
                revision = page.header().map_or(0, |header| header.revision());
            }
            page.kvs().iter().for_each(|key| self.enqueue(key));
            match page.kvs().last() {
                Some(last) if page.more() => after = last.key().to_vec(),
                _ => break,
            }
        }
        self.revision = Some(revision);
        let held = self
            .queues
            .iter()
            .map(|(lock, queue)| (lock.clone(), LockState::Held(number(queue[0].0))));
        Ok(Changes::All(held.collect()))
    }

    /// Waits for the watch's next message. A watch that broke is continued after `revision`.
    async fn next_news(&mut self, prefix: &str, revision: i64) -> Result<News, Trouble> {
        let mut quiet = None;
        if let Some((mut watch, connection)) = self.watch.take() {
            match timeout(QUIET_MAX, watch.message()).await {
                Ok(Ok(Some(answer))) if answer.canceled() => return Ok(News::Gap),
                Ok(Ok(Some(answer))) => {
                    self.watch = Some((watch, connection));
                    return Ok(News::Answer(answer));
                }
                Ok(_broken) => sleep(Pause::jittered(PAUSE)).await,
                Err(_quiet) => quiet = Some((watch, connection)),
            }
        }
        // A read shows that the watch's member still has a quorum, and renews the login for a new watch. etcd
        // doesn't answer a request for progress while nothing was written since the watch began.
        let (present, [_]) = self.etcd.read([TxnOp::get(format!("{prefix}\0"), None)]).await?;
        if present < revision {
            return Ok(News::Gap);
        }
        self.watch = quiet.filter(|(_, connection)| *connection == self.etcd.last_connection());
        if self.watch.is_none() {
            let options = WatchOptions::new()
                .with_prefix()
                .with_start_revision(revision + 1);
            let watch = self.etcd.watch(prefix.as_bytes(), options).await?;
            self.watch = Some((watch, self.etcd.last_connection()));
        }
        Ok(News::Nothing)
    }

    fn apply(&mut self, answer: &WatchResponse) -> Vec<(String, LockState)> {
        let mut changes = Vec::new();
        for (kind, key) in answer
            .events()
            .iter()
            .filter_map(|event| Some((event.event_type(), event.kv()?)))
        {
            self.revision = Some(key.mod_revision());
            let Some((lock, place)) = split(key) else { continue };
            let before = self.holder(lock);
            match kind {
                EventType::Put => self.enqueue(key),
                EventType::Delete => self.dequeue(lock, place),
            }
            let holder = self.holder(lock);
            if holder != before {
                changes.push((lock.to_owned(), LockState::of(holder, true)));
            }
        }
        changes
    }

    fn holder(&self, lock: &str) -> Option<Number> {
        self.queues.get(lock).map(|queue| number(queue[0].0))
    }

    fn enqueue(&mut self, key: &KeyValue) {
        let Some((lock, place)) = split(key) else { return };
        let queue = self
            .queues
            .entry(lock.to_owned())
            .or_insert_with(|| Vec::with_capacity(1));
        let entry = (key.create_revision(), place.into());
        if let Err(at) = queue.binary_search(&entry) {
            queue.insert(at, entry);
        }
    }

    fn dequeue(&mut self, lock: &str, place: &str) {
        let Some(queue) = self.queues.get_mut(lock) else {
            return;
        };
        queue.retain(|(_, other)| **other != *place);
        if queue.is_empty() {
            self.queues.remove(lock);
        }
    }
}

/// The lock of a key, and the rest of its name.
fn split(key: &KeyValue) -> Option<(&str, &str)> {
    key.key_str().ok()?.rsplit_once('/')
}

fn number(revision: i64) -> Number {
    Number::of(revision.unsigned_abs())
}

const PAGE: i64 = 5000;
