//! Follows all locks below a prefix with one list and one watch.

use std::collections::HashMap;

use etcd_client::{
    EventType, GetOptions, KeyValue, Txn, TxnOpResponse, WatchOptions, WatchResponse, WatchStream,
};
use tokio::time::timeout;

use super::super::observer::{Changes, LockState, Observer, QUIET_MAX};
use super::super::servers::{PATIENCE, within};
use super::super::{Doing, Number, Trouble};
use super::{EtcdLock, created, oldest};

pub(super) struct EtcdObserver {
    etcd: EtcdLock,
    /// The keys of each lock with their numbers. The holder's is the first.
    queues: HashMap<String, Vec<(i64, Box<str>)>>,
    /// The revision of `queues`; `None` if they have to be listed.
    revision: Option<i64>,
    watch: Option<WatchStream>,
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
            let answer = self
                .etcd
                .ask(async |mut client| client.txn(txn.clone()).await)
                .await?;
            let states = answer.op_responses().into_iter().map(|response| match response {
                TxnOpResponse::Get(get) => LockState::of(created(get.kvs()).map(number), true),
                _ => LockState::Unclear,
            });
            Ok(states.collect())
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
            let answer = self
                .next_answer(prefix, revision)
                .await
                .inspect_err(|_| self.etcd.members.skip())?;
            // The history was compacted, or the cluster was restored from a backup.
            if answer.canceled() || answer.header().is_some_and(|header| header.revision() < revision) {
                (self.revision, self.watch) = (None, None);
                return Err(Trouble::Away(
                    "etcd has ended the watch; the locks are listed again".into(),
                ));
            }
            Ok(Changes::Some(self.apply(&answer)))
        })
    }
}

impl EtcdObserver {
    pub(super) fn new(etcd: EtcdLock) -> EtcdObserver {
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
            let page = self
                .etcd
                .ask(async |mut client| client.get(&*after, Some(options.clone())).await)
                .await?;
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

    /// The watch's next message. A watch that broke is continued after `revision`.
    async fn next_answer(&mut self, prefix: &str, revision: i64) -> Result<WatchResponse, Trouble> {
        let mut watch = match self.watch.take() {
            Some(watch) => watch,
            None => {
                let options = WatchOptions::new()
                    .with_prefix()
                    .with_start_revision(revision + 1);
                self.etcd
                    .ask(async |mut client| client.watch(prefix, Some(options.clone())).await)
                    .await?
            }
        };
        let answer = match timeout(QUIET_MAX, watch.message()).await {
            Ok(answer) => answer?,
            Err(_quiet) => {
                within(PATIENCE, watch.request_progress()).await?;
                within(PATIENCE, watch.message()).await?
            }
        };
        let answer = answer.ok_or_else(|| Trouble::Away("etcd has closed the watch".into()))?;
        self.watch = Some(watch);
        Ok(answer)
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
