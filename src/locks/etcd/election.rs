//! Follows an election of etcd's Go library, of `etcdctl elect` or of the election service: a queue of keys
//! `NAME/LEASE`, whose values are the identities.
//!
//! A read shows the queue as it is now. If its head is still the same, nobody else has led since the last read.
//! Otherwise the watch tells what has happened in between, unless etcd has compacted that part of its history.

use etcd_client::{
    EventType, GetOptions, KeyValue, ResponseHeader, Txn, TxnOp, TxnOpResponse, WatchOptions, WatchResponse,
    WatchStream,
};
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::url_error::EtcdUrlError;
use super::{PAUSE, one_key};
use crate::base::pause::Pause;
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::LockUrl;
use crate::locks::observer::QUIET_MAX;
use crate::locks::servers::{PATIENCE, PATIENCE_MAX, within};
use crate::locks::succession::{Record, Succession};
use crate::locks::{Candidacy, Doing, Election, Identity, OBSERVER_TTL, Trouble};

pub(super) struct EtcdElection {
    etcd: Cluster,
    /// `NAME/`.
    prefix: String,
    succession: Succession,
    cluster_id: u64,
    /// `succession` knows all that matters up to this revision.
    revision: i64,
    /// The revision of the last read.
    read_at: i64,
    watch: Watch,
    /// The application may turn out to have an election of one key.
    may_be_one_key: bool,
}

enum Watch {
    /// With the number of its connection.
    Open(Box<WatchStream>, u64),
    /// A read has shown that the cluster is still the same, so a watch may go on after `revision`.
    Due,
    Broken,
    Compacted,
}

/// The queue at one revision.
struct Snapshot {
    cluster_id: u64,
    revision: i64,
    /// The oldest key is the first.
    keys: Vec<KeyValue>,
}

impl Election for EtcdElection {
    fn begin(&mut self) -> Doing<'_, ()> {
        Box::pin(async {
            let now = self.read().await?;
            (self.cluster_id, self.revision, self.read_at) = (now.cluster_id, now.revision, now.revision);
            self.succession.begin(self.records_of(&now));
            self.open_watch().await
        })
    }

    fn ask(&mut self) -> Doing<'_, Candidacy> {
        Box::pin(async {
            if !matches!(self.succession.candidacy(), Candidacy::Out(_)) {
                let now = self.read().await?;
                match self.has_gone_back(&now) {
                    true => self.succession.go_back(),
                    false => self.advance_to(&now).await?,
                }
            }
            Ok(self.succession.candidacy().clone())
        })
    }

    fn changed(&mut self) -> Doing<'_, ()> {
        Box::pin(async {
            let news = async {
                if matches!(self.watch, Watch::Due) && self.open_watch().await.is_err() {
                    self.watch = Watch::Broken;
                }
                self.receive().await;
                if !matches!(self.watch, Watch::Open(..)) {
                    sleep(Pause::jittered(PAUSE)).await;
                }
            };
            if timeout(QUIET_MAX, news).await.is_err() {
                let _only_a_precaution = within(PATIENCE, self.pass_empty_revisions()).await;
                let _only_a_warning = within(PATIENCE, self.warn_of_one_key()).await;
            }
            Ok(())
        })
    }
}

impl EtcdElection {
    pub(super) fn new(url: &LockUrl, identity: Identity) -> Result<EtcdElection, EtcdUrlError> {
        Ok(EtcdElection {
            etcd: Cluster::new(url, OBSERVER_TTL)?,
            prefix: format!("{}/", url.name),
            succession: Succession::new(identity),
            cluster_id: 0,
            revision: 0,
            read_at: 0,
            watch: Watch::Broken,
            may_be_one_key: true,
        })
    }

    async fn read(&self) -> Result<Snapshot, Trouble> {
        let all = Some(GetOptions::new().with_prefix());
        let mut answer = self.etcd.get(self.prefix.as_ref(), all).await?;
        let mut keys = answer.take_kvs();
        keys.sort_by_key(KeyValue::create_revision);
        Ok(Snapshot {
            cluster_id: answer.header().map_or(0, ResponseHeader::cluster_id),
            revision: answer.header().map_or(0, ResponseHeader::revision),
            keys,
        })
    }

    /// A restored cluster may have the old id, and may have reached the old revision again.
    fn has_gone_back(&self, now: &Snapshot) -> bool {
        let is_known = |key: &KeyValue| {
            self.succession
                .records()
                .any(|known| known.place == place_of(key))
        };
        let mut old = (now.keys.iter()).filter(|key| key.create_revision() <= self.revision);
        now.cluster_id != self.cluster_id
            || now.revision < self.revision.max(self.read_at)
            || !old.all(is_known)
    }

    async fn advance_to(&mut self, now: &Snapshot) -> Result<(), Trouble> {
        self.read_at = now.revision;
        if matches!(self.watch, Watch::Broken) {
            self.watch = Watch::Due;
        }
        within(PATIENCE_MAX, self.replay(now)).await?;
        let is_compacted = matches!(self.watch, Watch::Compacted);
        // An empty queue doesn't show that it has been empty all the time. The watch goes on from where it is.
        let is_open_ended = now.keys.is_empty() && self.is_waiting() && !is_compacted;
        if self.revision < now.revision && !is_open_ended {
            let is_listed = |revision: &i64| now.keys.iter().any(|key| key.create_revision() == *revision);
            let unseen = (self.revision + 1..=now.revision).find(|revision| !is_listed(revision));
            (self.succession).see(self.records_of(now), unseen.map(i64::unsigned_abs));
            self.revision = now.revision;
        }
        if is_compacted || self.is_watch_elsewhere() && self.revision >= now.revision {
            self.watch = Watch::Due;
        }
        Ok(())
    }

    /// Follows the history until the rest of it can't matter. etcd has no reliable way to say that a watch is up to
    /// date, so this only waits for events that `now` proves.
    async fn replay(&mut self, now: &Snapshot) -> Result<(), Trouble> {
        let head = now.keys.first().map(place_of);
        let rewritten = now.keys.iter().filter(|key| key.version() > 1);
        let rewritten_at = rewritten.map(KeyValue::mod_revision).max().unwrap_or(0);
        let mut is_new = false;
        while self.is_waiting()
            && self.revision < now.revision
            && (self.revision < rewritten_at || self.succession.records().next().map(|it| it.place) != head)
        {
            match self.watch {
                Watch::Compacted => break,
                Watch::Open(..) => {
                    let patience = if self.is_watch_elsewhere() {
                        PAUSE
                    } else {
                        2 * PATIENCE
                    };
                    if timeout(patience, self.receive()).await.is_err() {
                        self.watch = Watch::Broken;
                    }
                }
                _ if is_new => return Err(Trouble::Away("etcd does not send the election's history".into())),
                _ => {
                    self.open_watch().await?;
                    is_new = true;
                }
            }
        }
        Ok(())
    }

    async fn open_watch(&mut self) -> Result<(), Trouble> {
        // A compaction can drop a deletion in its own revision, and a watch that starts there gets no error.
        let start = self.revision + i64::from(self.succession.records().next().is_none());
        let options = WatchOptions::new()
            .with_prefix()
            .with_progress_notify()
            .with_start_revision(start);
        let stream = self.etcd.watch(self.prefix.as_bytes(), options).await?;
        self.watch = Watch::Open(Box::new(stream), self.etcd.last_connection());
        Ok(())
    }

    /// Waits for the watch's next message, if there is a watch.
    async fn receive(&mut self) {
        let Watch::Open(stream, _) = &mut self.watch else {
            return;
        };
        let is_ours = |header: &ResponseHeader| header.cluster_id() == self.cluster_id;
        match stream.message().await {
            Ok(Some(answer)) if answer.compact_revision() > 0 => self.watch = Watch::Compacted,
            Ok(Some(answer)) if !answer.canceled() && answer.header().is_some_and(is_ours) => {
                self.apply(&answer)
            }
            _ => self.watch = Watch::Broken,
        }
    }

    fn apply(&mut self, answer: &WatchResponse) {
        let known = self.revision;
        for event in answer.events() {
            let Some(key) = event.kv().filter(|key| key.mod_revision() > known) else {
                continue;
            };
            match event.event_type() {
                EventType::Put => self.succession.put(self.record_of(key)),
                EventType::Delete => self.succession.remove(&name_of(key)),
            }
            self.revision = key.mod_revision();
        }
        // etcd sends this every ten minutes, and only to a watch that has had all events.
        if answer.events().is_empty() && !answer.created() {
            self.revision = known.max(answer.header().map_or(0, ResponseHeader::revision));
        }
    }

    /// Proves that the queue has stayed empty while other keys were written, so that a compaction of these revisions
    /// leaves no gap if the watch breaks.
    async fn pass_empty_revisions(&mut self) -> Result<(), Trouble> {
        let revisions = self.revision + 1..=self.read_at.min(self.revision + GETS_MAX);
        if revisions.is_empty() || self.succession.records().next().is_some() {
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
        let answer = self.etcd.txn(&txn).await?;
        for response in answer.op_responses() {
            match response {
                TxnOpResponse::Get(get) if get.count() == 0 => self.revision += 1,
                _ => break,
            }
        }
        Ok(())
    }

    /// Such a key need not name its holder: Python's etcd3 writes a random value.
    async fn warn_of_one_key(&mut self) -> Result<(), Trouble> {
        self.may_be_one_key &= self.succession.records().next().is_none();
        if !self.may_be_one_key {
            return Ok(());
        }
        let name = &self.prefix[..self.prefix.len() - 1];
        let keys = one_key::read(&self.etcd, &[name]).await?;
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

    /// The watch may hang at a member that no longer answers.
    fn is_watch_elsewhere(&self) -> bool {
        matches!(self.watch, Watch::Open(_, connection) if connection != self.etcd.last_connection())
    }

    fn is_waiting(&self) -> bool {
        matches!(self.succession.candidacy(), Candidacy::Waits { .. })
    }

    fn records_of(&self, now: &Snapshot) -> Vec<Record> {
        now.keys.iter().map(|key| self.record_of(key)).collect()
    }

    /// etcd's contenders also wait for the keys of an election `NAME/OTHER`, but nobody leads `NAME` with such a key.
    fn record_of(&self, key: &KeyValue) -> Record {
        let rest = key.key().get(self.prefix.len()..).unwrap_or_default();
        if rest.starts_with(b"/") {
            warn("the election's keys have two slashes before the lease; add a slash to the end of its name");
        }
        let is_contender = !rest.contains(&b'/');
        let identity = if is_contender { key.value() } else { &[] };
        Record {
            place: place_of(key),
            name: name_of(key),
            recipe: 0,
            number: Some(place_of(key)),
            identity: Some(String::from_utf8_lossy(identity).into_owned()),
            is_rewritten: is_contender && key.version() > 1,
        }
    }
}

fn place_of(key: &KeyValue) -> u64 {
    key.create_revision().unsigned_abs()
}

fn name_of(key: &KeyValue) -> String {
    key.key().escape_ascii().to_string()
}

/// etcd's default limit for a transaction is 128.
const GETS_MAX: i64 = 100;
