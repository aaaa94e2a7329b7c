//! The members of etcd, each with a client of its own. A request goes to one member after the other, until
//! one answers in time.
//!
//! The etcd client could balance the requests itself, but then a member that hangs would keep its share of
//! them. Answers from another history are dropped here. As any request may reach several members, a write
//! must compare something that its own success changes.

use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use etcd_client::{
    Client, Compare, DeleteResponse, GetOptions, GetResponse, KeyValue, LeaseGrantResponse, ResponseHeader,
    Txn, TxnOp, TxnOpResponse, TxnResponse,
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::failure::Failure;
use super::history::{History, Origin};
use super::member::Member;
use super::settings::{DEADLINE, Settings};
use super::stamps::{Stamp, Stamps};
use super::values::Keys;
use crate::base::pause::Pause;
use crate::locks::random_id;

/// All members, and the keys that this instance uses there.
pub(super) struct Cluster {
    pub(super) settings: Settings,
    pub(super) keys: Keys,
    members: Vec<Member>,
    /// The member that is asked first.
    preferred: watch::Sender<usize>,
    pub(super) history: Mutex<History>,
    /// The key of this process's stamps.
    stamp_key: Vec<u8>,
    /// Why the last request had no answer, if it had none.
    trouble: Mutex<Option<String>>,
    /// How many bytes the keys of the last page of marks had in common. The next page begins with such a range.
    pub(super) shared_len: AtomicUsize,
}

/// The parts of a transaction for [`Cluster::write`], which adds one operation to each part's end.
#[derive(Clone, Default)]
pub(super) struct Parts {
    pub(super) when: Vec<Compare>,
    pub(super) then: Vec<TxnOp>,
    pub(super) otherwise: Vec<TxnOp>,
}

/// An answer with a header, which says where it comes from.
pub(super) trait Answer {
    fn header(&self) -> Option<&ResponseHeader>;

    fn origin(&self) -> Result<Origin, Failure> {
        let header = self
            .header()
            .ok_or_else(|| Failure::Unreachable("an answer without a header".to_owned()))?;
        Ok(Origin {
            cluster: header.cluster_id(),
            revision: header.revision(),
        })
    }
}

impl Answer for TxnResponse {
    fn header(&self) -> Option<&ResponseHeader> {
        TxnResponse::header(self)
    }
}

impl Answer for GetResponse {
    fn header(&self) -> Option<&ResponseHeader> {
        GetResponse::header(self)
    }
}

impl Answer for DeleteResponse {
    fn header(&self) -> Option<&ResponseHeader> {
        DeleteResponse::header(self)
    }
}

impl Answer for LeaseGrantResponse {
    fn header(&self) -> Option<&ResponseHeader> {
        LeaseGrantResponse::header(self)
    }
}

/// What each read of a transaction has found, in their order: a key, or `None` if that key doesn't exist.
pub(super) fn keys_read(answer: &TxnResponse) -> impl Iterator<Item = Option<KeyValue>> + use<> {
    ranges_read(answer).map(|keys| keys.into_iter().next())
}

/// The same for reads of ranges.
pub(super) fn ranges_read(answer: &TxnResponse) -> impl Iterator<Item = Vec<KeyValue>> + use<> {
    let answers = answer.op_responses().into_iter();
    answers.filter_map(|answer| match answer {
        TxnOpResponse::Get(mut get) => Some(get.take_kvs()),
        TxnOpResponse::Put(_) | TxnOpResponse::Delete(_) | TxnOpResponse::Txn(_) => None,
    })
}

impl Cluster {
    pub(super) fn new(settings: Settings) -> Cluster {
        let members = settings
            .endpoints
            .iter()
            .map(|endpoint| Member::new(endpoint, &settings));
        let keys = Keys::below(&settings.prefix);
        Cluster {
            shared_len: AtomicUsize::new(0),
            stamp_key: keys.stamp(&random_id()).into_bytes(),
            keys,
            members: members.collect(),
            preferred: watch::Sender::new(0),
            history: Mutex::default(),
            trouble: Mutex::new(None),
            settings,
        }
    }

    pub(super) fn trouble(&self) -> Option<String> {
        self.trouble.lock().clone()
    }

    /// The member that is asked first.
    pub(super) fn preferred(&self) -> usize {
        *self.preferred.borrow()
    }

    /// Replaces the preferred member, if that is still `from`. So a late answer undoes no change. True if it has changed.
    pub(super) fn prefer(&self, from: usize, to: usize) -> bool {
        self.preferred.send_if_modified(|preferred| {
            let changes = *preferred == from && from != to;
            if changes {
                *preferred = to;
            }
            changes
        })
    }

    /// Waits until `at` is not the preferred member.
    pub(super) async fn prefers_another_than(&self, at: usize) {
        let mut preferred = self.preferred.subscribe();
        // It can't fail, because `self` has the sender.
        let _changed = preferred.wait_for(|preferred| *preferred != at).await.is_ok();
    }

    /// The members in the order in which they are asked.
    pub(super) fn order(&self) -> impl Iterator<Item = usize> + use<> {
        let (first, count) = (self.preferred(), self.members.len());
        (0..count).map(move |n| (first + n) % count)
    }

    /// Reads a key, or the range of keys that the options name.
    pub(super) async fn get(
        &self,
        key: impl Into<Vec<u8>>,
        options: Option<GetOptions>,
    ) -> Result<GetResponse, Failure> {
        let key = key.into();
        self.ask(async |mut client| client.get(key.clone(), options.clone()).await)
            .await
    }

    pub(super) async fn transact(&self, transaction: &Txn) -> Result<TxnResponse, Failure> {
        self.ask(async |mut client| client.txn(transaction.clone()).await)
            .await
    }

    /// Sends a transaction whose loss must be noticed. It demands the newest known [stamp](super::stamps), and makes the
    /// next one. If that stamp was deleted as surplus, the transaction is refused once, although `when` holds.
    pub(super) async fn write(&self, mut parts: Parts) -> Result<TxnResponse, Failure> {
        let key = self.stamp_key.clone();
        parts.then.push(TxnOp::put(key.clone(), "", None));
        let answer = self.demanding_stamp(parts).await?;
        if answer.succeeded() {
            let revision = answer.origin()?.revision;
            self.history.lock().note_stamp(Some(Stamp { key, revision }));
        }
        Ok(answer)
    }

    /// The same, but it makes no stamp. This is for a transaction that only reads or compares marks.
    pub(super) async fn demanding_stamp(&self, mut parts: Parts) -> Result<TxnResponse, Failure> {
        let known = self.history.lock().stamp().cloned();
        parts.when.extend(known.as_ref().map(Stamp::is_there));
        parts.otherwise.push(Stamps::reading(&self.keys));
        let transaction = Txn::new()
            .when(parts.when)
            .and_then(parts.then)
            .or_else(parts.otherwise);
        let answer = self.transact(&transaction).await?;
        if !answer.succeeded() {
            let stamps = Stamps::read(&ranges_read(&answer).last().unwrap_or_default());
            stamps
                .follow(known.as_ref())
                .map_err(|undone| Failure::Foreign(undone.to_string()))?;
            self.history.lock().note_stamp(stamps.newest());
        }
        Ok(answer)
    }

    pub(super) async fn grant(&self, seconds: i64) -> Result<LeaseGrantResponse, Failure> {
        self.ask(async |mut client| client.lease_grant(seconds, None).await)
            .await
    }

    /// Learns etcd's present revision, so that no later answer counts that is older than this call.
    ///
    /// A member that was paused can answer a linearizable read from its old state (etcd-io/etcd#20418). A deletion
    /// needs a majority's log. That of a key that never exists makes no revision, and works in a full database.
    pub(super) async fn catch_up(&self) -> Result<(), Failure> {
        self.ask(async |client| self.delete_nothing(client).await)
            .await
            .map(drop)
    }

    /// The same at one member.
    pub(super) async fn catch_up_at(&self, at: usize, deadline: Duration) -> Result<(), Failure> {
        let asking = self.ask_at(at, deadline, async |client| self.delete_nothing(client).await);
        Box::pin(asking).await.map(drop)
    }

    async fn delete_nothing(&self, mut client: Client) -> Result<DeleteResponse, etcd_client::Error> {
        client.delete(self.keys.at("nothing:"), None).await
    }

    /// Asks one member after the other, and skips answers of another history.
    pub(super) async fn ask<T, F>(&self, request: F) -> Result<T, Failure>
    where
        T: Answer,
        F: AsyncFn(Client) -> Result<T, etcd_client::Error>,
    {
        // The future is large, and each caller's future would be too.
        Box::pin(self.ask_within(DEADLINE, request)).await
    }

    /// The same, with this time for each member.
    ///
    /// While they vote, all members refuse at once, so they are asked again. Once a request has failed, later ones don't
    /// wait for a leader.
    pub(super) async fn ask_within<T, F>(&self, deadline: Duration, request: F) -> Result<T, Failure>
    where
        T: Answer,
        F: AsyncFn(Client) -> Result<T, etcd_client::Error>,
    {
        let began = Instant::now();
        let mut failure: Option<Failure> = None;
        let mut has_seen_election = false;
        loop {
            let first = self.preferred();
            for at in self.order() {
                let found = match self.ask_at(at, deadline, &request).await {
                    Ok(answer) => {
                        self.prefer(first, at);
                        self.answered(at);
                        return Ok(answer);
                    }
                    Err(found) => found,
                };
                if found.is_of_the_cluster() {
                    // The member has answered, even if with an error.
                    self.prefer(first, at);
                    self.answered(at);
                    return Err(found);
                }
                has_seen_election |= matches!(found, Failure::NoLeader(_));
                // If one member is unreachable, it may have done the write, so that no other failure may hide this one.
                failure = failure.filter(Failure::is_unanswered).or(Some(found));
            }
            if !has_seen_election || self.trouble().is_some() || began.elapsed() >= ELECTION_MAX {
                break;
            }
            sleep(Pause::jittered(ELECTION_PAUSE)).await;
        }
        let failure = failure.expect("there is an endpoint: Settings::check");
        self.unanswered(&failure);
        Err(failure)
    }

    /// Asks one member, and takes its answer only if it is of the known history.
    pub(super) async fn ask_at<T, F>(&self, at: usize, deadline: Duration, request: F) -> Result<T, Failure>
    where
        T: Answer,
        F: AsyncFn(Client) -> Result<T, etcd_client::Error>,
    {
        let before = self.history.lock().latest();
        let answer = self.on(at, deadline, request).await?;
        let origin = answer.origin()?;
        History::allows(before, origin).map_err(|why| self.is_foreign(at, &why))?;
        self.history.lock().note(origin);
        *self.members[at].foreign.lock() = false;
        Ok(answer)
    }

    /// Sends one request to one member. If the login has expired, it logs in again and repeats the request,
    /// all within the deadline. The answer may be of any history.
    pub(super) async fn on<T, F>(&self, at: usize, deadline: Duration, request: F) -> Result<T, Failure>
    where
        F: AsyncFn(Client) -> Result<T, etcd_client::Error>,
    {
        self.members[at].ask(&self.settings, deadline, request).await
    }

    /// Notes that a member has another history, and gives the failure that says so.
    pub(super) fn is_foreign(&self, at: usize, why: &str) -> Failure {
        let member = &self.members[at];
        if !std::mem::replace(&mut *member.foreign.lock(), true) {
            tracing::error!(
                endpoint = member.endpoint,
                "this member of etcd has another history than the known one, so its answers are ignored: {why}"
            );
        }
        Failure::Foreign(format!("{}: {why}", member.endpoint))
    }

    pub(super) fn answered(&self, at: usize) {
        if self.trouble.lock().take().is_some() {
            tracing::info!(endpoint = self.members[at].endpoint, "etcd answers again");
        }
    }

    pub(super) fn unanswered(&self, failure: &Failure) {
        let mut trouble = self.trouble.lock();
        // The log says it once, and not for each attempt.
        if trouble.is_none() {
            tracing::warn!(%failure, "no member of etcd gives an answer that can be used");
        }
        *trouble = Some(failure.to_string());
    }
}

/// With etcd's default timeouts, that is enough for a second round after a split vote.
const ELECTION_MAX: Duration = Duration::from_secs(4);
const ELECTION_PAUSE: Duration = Duration::from_millis(200);
