//! Follows a leader election in etcd for `fencegate hold --follow`. It works for etcd's Go library, `etcdctl elect`
//! and the election service. They keep a queue of keys `NAME/LEASE`, whose values are the contenders' identities.
//!
//! A read shows the queue as it is now. If its head is unchanged, no other contender has led since the last read.
//! Otherwise a watch replays the events in between, unless etcd has compacted that part of its history.

use etcd_client::{
    EventType, GetOptions, KeyValue, ResponseHeader, Txn, TxnOp, TxnOpResponse, WatchOptions, WatchResponse,
    WatchStream,
};
use tokio::time::{sleep, timeout};

use super::cluster::EtcdLockCluster;
use super::url_error::EtcdUrlError;
use super::{WATCH_RETRY_PAUSE, single_key};
use crate::base::backoff::Backoff;
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::LockUrl;
use crate::locks::election_queue::{ElectionEntry, ElectionQueue};
use crate::locks::hedging::{REQUEST_TIMEOUT, REQUEST_TIMEOUT_MAX, within};
use crate::locks::observer::QUIET_MAX;
use crate::locks::{BoxFuture, Candidacy, ElectionFollower, IdentityPattern, LockError, OBSERVER_TTL};

pub(super) struct EtcdElection {
    etcd: EtcdLockCluster,
    /// `NAME/`.
    prefix: String,
    queue: ElectionQueue,
    cluster_id: u64,
    /// All relevant changes up to this revision have been applied to `queue`.
    revision: i64,
    /// The revision of the last read.
    last_read_revision: i64,
    watch: ElectionWatch,
    /// True until it is known whether the application locks a single key in place of a queue. That needs a warning.
    may_be_one_key: bool,
}

enum ElectionWatch {
    /// A running watch, with the id of its connection.
    Open(Box<WatchStream>, u64),
    /// A new watch may start after `revision`, because a read has shown that the cluster is still the same.
    Due,
    Broken,
    Compacted,
}

/// The queue at one revision.
struct QueueSnapshot {
    cluster_id: u64,
    revision: i64,
    /// The keys, oldest first.
    keys: Vec<KeyValue>,
}

impl ElectionFollower for EtcdElection {
    fn begin(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let now = self.read().await?;
            self.cluster_id = now.cluster_id;
            self.revision = now.revision;
            self.last_read_revision = now.revision;
            self.queue.begin(self.entries_of(&now));
            self.open_watch().await
        })
    }

    fn candidacy(&mut self) -> BoxFuture<'_, Candidacy> {
        Box::pin(async {
            if !matches!(self.queue.candidacy(), Candidacy::Ended(_)) {
                let now = self.read().await?;
                match self.was_rolled_back(&now) {
                    true => self.queue.record_rollback(),
                    false => self.advance_to(&now).await?,
                }
            }
            Ok(self.queue.candidacy().clone())
        })
    }

    fn changed(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let next_event = async {
                if matches!(self.watch, ElectionWatch::Due) && self.open_watch().await.is_err() {
                    self.watch = ElectionWatch::Broken;
                }
                self.receive().await;
                if !matches!(self.watch, ElectionWatch::Open(..)) {
                    sleep(Backoff::jittered(WATCH_RETRY_PAUSE)).await;
                }
            };
            if timeout(QUIET_MAX, next_event).await.is_err() {
                let _only_a_precaution = within(REQUEST_TIMEOUT, self.skip_empty_revisions()).await;
                let _only_a_warning = within(REQUEST_TIMEOUT, self.warn_of_one_key()).await;
            }
            Ok(())
        })
    }
}

impl EtcdElection {
    pub(super) fn new(url: &LockUrl, identity: IdentityPattern) -> Result<EtcdElection, EtcdUrlError> {
        Ok(EtcdElection {
            etcd: EtcdLockCluster::new(url, OBSERVER_TTL)?,
            prefix: format!("{}/", url.name),
            queue: ElectionQueue::new(identity),
            cluster_id: 0,
            revision: 0,
            last_read_revision: 0,
            watch: ElectionWatch::Broken,
            may_be_one_key: true,
        })
    }

    async fn read(&self) -> Result<QueueSnapshot, LockError> {
        let all = Some(GetOptions::new().with_prefix());
        let mut response = self.etcd.get(self.prefix.as_ref(), all).await?;
        let mut keys = response.take_kvs();
        keys.sort_by_key(KeyValue::create_revision);
        Ok(QueueSnapshot {
            cluster_id: response.header().map_or(0, ResponseHeader::cluster_id),
            revision: response.header().map_or(0, ResponseHeader::revision),
            keys,
        })
    }

    /// Whether the cluster was restored or replaced. The keys are compared too, because a restored cluster may have
    /// the old id, and may have reached the old revision again.
    fn was_rolled_back(&self, now: &QueueSnapshot) -> bool {
        let is_known = |key: &KeyValue| {
            self.queue
                .entries()
                .any(|known| known.position == position_of(key))
        };
        let mut old = (now.keys.iter()).filter(|key| key.create_revision() <= self.revision);
        now.cluster_id != self.cluster_id
            || now.revision < self.revision.max(self.last_read_revision)
            || !old.all(is_known)
    }

    async fn advance_to(&mut self, now: &QueueSnapshot) -> Result<(), LockError> {
        self.last_read_revision = now.revision;
        if matches!(self.watch, ElectionWatch::Broken) {
            self.watch = ElectionWatch::Due;
        }
        within(REQUEST_TIMEOUT_MAX, self.replay(now)).await?;
        let is_compacted = matches!(self.watch, ElectionWatch::Compacted);
        // An empty queue doesn't prove that it was empty all the time. So the watch goes on from its own revision.
        let is_open_ended = now.keys.is_empty() && self.is_waiting() && !is_compacted;
        if self.revision < now.revision && !is_open_ended {
            let is_listed = |revision: &i64| now.keys.iter().any(|key| key.create_revision() == *revision);
            let unseen = (self.revision + 1..=now.revision).find(|revision| !is_listed(revision));
            (self.queue).update(self.entries_of(now), unseen.map(i64::unsigned_abs));
            self.revision = now.revision;
        }
        if is_compacted || self.is_watch_on_other_connection() && self.revision >= now.revision {
            self.watch = ElectionWatch::Due;
        }
        Ok(())
    }

    /// Applies events of the watch until the remaining ones can't change the result. etcd can't reliably say that a
    /// watch is up to date, so this waits only for events that must exist according to `now`.
    async fn replay(&mut self, now: &QueueSnapshot) -> Result<(), LockError> {
        let head = now.keys.first().map(position_of);
        let rewritten = now.keys.iter().filter(|key| key.version() > 1);
        let rewritten_at = rewritten.map(KeyValue::mod_revision).max().unwrap_or(0);
        let mut is_new = false;
        while self.is_waiting()
            && self.revision < now.revision
            && (self.revision < rewritten_at || self.queue.entries().next().map(|it| it.position) != head)
        {
            match self.watch {
                ElectionWatch::Compacted => break,
                ElectionWatch::Open(..) => {
                    let limit = if self.is_watch_on_other_connection() {
                        WATCH_RETRY_PAUSE
                    } else {
                        2 * REQUEST_TIMEOUT
                    };
                    if timeout(limit, self.receive()).await.is_err() {
                        self.watch = ElectionWatch::Broken;
                    }
                }
                _ if is_new => {
                    return Err(LockError::Unavailable(
                        "etcd does not send the election's history".into(),
                    ));
                }
                _ => {
                    self.open_watch().await?;
                    is_new = true;
                }
            }
        }
        Ok(())
    }

    async fn open_watch(&mut self) -> Result<(), LockError> {
        // If the queue has entries, start at the known revision and not after it. A compaction can drop a deletion at
        // the compacted revision itself, and a watch that starts there gets no error.
        let start = self.revision + i64::from(self.queue.entries().next().is_none());
        let options = WatchOptions::new()
            .with_prefix()
            .with_progress_notify()
            .with_start_revision(start);
        let stream = self.etcd.watch(self.prefix.as_bytes(), options).await?;
        self.watch = ElectionWatch::Open(Box::new(stream), self.etcd.last_connection());
        Ok(())
    }

    /// Waits for the watch's next message, if there is a watch.
    async fn receive(&mut self) {
        let ElectionWatch::Open(stream, _) = &mut self.watch else {
            return;
        };
        let is_ours = |header: &ResponseHeader| header.cluster_id() == self.cluster_id;
        match stream.message().await {
            Ok(Some(response)) if response.compact_revision() > 0 => self.watch = ElectionWatch::Compacted,
            Ok(Some(response)) if !response.canceled() && response.header().is_some_and(is_ours) => {
                self.apply(&response)
            }
            _ => self.watch = ElectionWatch::Broken,
        }
    }

    fn apply(&mut self, response: &WatchResponse) {
        let known = self.revision;
        for event in response.events() {
            let Some(key) = event.kv().filter(|key| key.mod_revision() > known) else {
                continue;
            };
            match event.event_type() {
                EventType::Put => self.queue.put(self.entry_of(key)),
                EventType::Delete => self.queue.remove(&name_of(key)),
            }
            self.revision = key.mod_revision();
        }
        // This is a progress notification. etcd sends one every ten minutes, and only to a watch that has had all events.
        if response.events().is_empty() && !response.created() {
            self.revision = known.max(response.header().map_or(0, ResponseHeader::revision));
        }
    }

    /// Advances `revision` by reading past revisions and finding the queue empty in each. If the watch breaks later,
    /// a compaction of these revisions then leaves no gap.
    async fn skip_empty_revisions(&mut self) -> Result<(), LockError> {
        let revisions = self.revision + 1..=self.last_read_revision.min(self.revision + GETS_MAX);
        if revisions.is_empty() || self.queue.entries().next().is_some() {
            return Ok(());
        }
        let count = |revision| {
            GetOptions::new()
                .with_prefix()
                .with_count_only()
                .with_revision(revision)
        };
        let gets = revisions.map(|revision| TxnOp::get(&*self.prefix, Some(count(revision))));
        let txn = Txn::new().and_then(gets.collect::<Vec<_>>());
        let reply = self.etcd.txn(&txn).await?;
        for response in reply.op_responses() {
            match response {
                TxnOpResponse::Get(get) if get.count() == 0 => self.revision += 1,
                _ => break,
            }
        }
        Ok(())
    }

    /// Warns if the application locks the single key `NAME` instead of a queue. Such a lock can't be followed, because
    /// the key need not name its holder: Python's etcd3 writes a random value.
    async fn warn_of_one_key(&mut self) -> Result<(), LockError> {
        self.may_be_one_key &= self.queue.entries().next().is_none();
        if !self.may_be_one_key {
            return Ok(());
        }
        let name = &self.prefix[..self.prefix.len() - 1];
        let keys = single_key::read(&self.etcd, &[name]).await?;
        let has_lease = keys.iter().flatten().flatten().any(|key| key.lease() != 0);
        if has_lease {
            warn(&format!(
                "the election has no keys below its name, but {name:?} itself is a key with a lease. --follow can't \
                 follow such a lock of one key, so the command gets no token; let the command send the key's \
                 create_revision itself, or use etcd's own election"
            ));
        }
        self.may_be_one_key = keys.is_some() && !has_lease;
        Ok(())
    }

    /// Whether the watch uses another connection than the last response. It may then hang at a member that has failed.
    fn is_watch_on_other_connection(&self) -> bool {
        matches!(self.watch, ElectionWatch::Open(_, connection) if connection != self.etcd.last_connection())
    }

    fn is_waiting(&self) -> bool {
        matches!(self.queue.candidacy(), Candidacy::Waiting { .. })
    }

    fn entries_of(&self, now: &QueueSnapshot) -> Vec<ElectionEntry> {
        now.keys.iter().map(|key| self.entry_of(key)).collect()
    }

    /// Converts a key into a queue entry. A key of a nested election `NAME/OTHER` gets an empty identity: etcd's
    /// contenders wait for such a key too, but its owner doesn't lead `NAME`.
    fn entry_of(&self, key: &KeyValue) -> ElectionEntry {
        let rest = key.key().get(self.prefix.len()..).unwrap_or_default();
        if rest.starts_with(b"/") {
            warn("the election's keys have two slashes before the lease; add a slash to the end of its name");
        }
        let is_contender = !rest.contains(&b'/');
        let identity = if is_contender { key.value() } else { &[] };
        ElectionEntry {
            position: position_of(key),
            name: name_of(key),
            recipe: 0,
            token: Some(position_of(key)),
            identity: Some(String::from_utf8_lossy(identity).into_owned()),
            is_rewritten: is_contender && key.version() > 1,
        }
    }
}

fn position_of(key: &KeyValue) -> u64 {
    key.create_revision().unsigned_abs()
}

fn name_of(key: &KeyValue) -> String {
    key.key().escape_ascii().to_string()
}

/// The number of reads in one transaction. etcd's default limit is 128.
const GETS_MAX: i64 = 100;
