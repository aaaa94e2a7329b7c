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

use super::error::EtcdError;
use super::history::{KnownHistory, ResponseOrigin};
use super::member::EtcdMember;
use super::settings::{DEADLINE, EtcdLedgerSettings};
use super::stamps::{Stamp, StampList};
use super::values::PrefixKeys;
use crate::base::backoff::Backoff;
use crate::locks::random_id;

/// All members, and the keys that this instance uses there.
pub(super) struct EtcdCluster {
    pub(super) settings: EtcdLedgerSettings,
    pub(super) keys: PrefixKeys,
    members: Vec<EtcdMember>,
    /// The member that is asked first.
    preferred: watch::Sender<usize>,
    pub(super) history: Mutex<KnownHistory>,
    /// The key of this process's stamps.
    stamp_key: Vec<u8>,
    /// Why the last request had no answer, if it had none.
    last_error: Mutex<Option<String>>,
    /// How many bytes the keys of the last page of marks had in common. The next page begins with such a range.
    pub(super) shared_len: AtomicUsize,
}

/// The parts of a transaction for [`EtcdCluster::write`], which adds one operation to each part's end.
#[derive(Clone, Default)]
pub(super) struct TxnParts {
    pub(super) when: Vec<Compare>,
    pub(super) then: Vec<TxnOp>,
    pub(super) otherwise: Vec<TxnOp>,
}

/// An answer with a header, which says where it comes from.
pub(super) trait EtcdResponse {
    fn header(&self) -> Option<&ResponseHeader>;

    fn origin(&self) -> Result<ResponseOrigin, EtcdError> {
        let header = self
            .header()
            .ok_or_else(|| EtcdError::Unreachable("an answer without a header".to_owned()))?;
        Ok(ResponseOrigin {
            cluster: header.cluster_id(),
            revision: header.revision(),
        })
    }
}

impl EtcdResponse for TxnResponse {
    fn header(&self) -> Option<&ResponseHeader> {
        TxnResponse::header(self)
    }
}

impl EtcdResponse for GetResponse {
    fn header(&self) -> Option<&ResponseHeader> {
        GetResponse::header(self)
    }
}

impl EtcdResponse for DeleteResponse {
    fn header(&self) -> Option<&ResponseHeader> {
        DeleteResponse::header(self)
    }
}

impl EtcdResponse for LeaseGrantResponse {
    fn header(&self) -> Option<&ResponseHeader> {
        LeaseGrantResponse::header(self)
    }
}

/// What each read of a transaction has found, in their order: a key, or `None` if that key doesn't exist.
pub(super) fn keys_read(response: &TxnResponse) -> impl Iterator<Item = Option<KeyValue>> + use<> {
    ranges_read(response).map(|keys| keys.into_iter().next())
}

/// The same for reads of ranges.
pub(super) fn ranges_read(response: &TxnResponse) -> impl Iterator<Item = Vec<KeyValue>> + use<> {
    let responses = response.op_responses().into_iter();
    responses.filter_map(|response| match response {
        TxnOpResponse::Get(mut get) => Some(get.take_kvs()),
        TxnOpResponse::Put(_) | TxnOpResponse::Delete(_) | TxnOpResponse::Txn(_) => None,
    })
}

impl EtcdCluster {
    pub(super) fn new(settings: EtcdLedgerSettings) -> EtcdCluster {
        let members = settings
            .endpoints
            .iter()
            .map(|endpoint| EtcdMember::new(endpoint, &settings));
        let keys = PrefixKeys::below(&settings.prefix);
        EtcdCluster {
            shared_len: AtomicUsize::new(0),
            stamp_key: keys.stamp(&random_id()).into_bytes(),
            keys,
            members: members.collect(),
            preferred: watch::Sender::new(0),
            history: Mutex::default(),
            last_error: Mutex::new(None),
            settings,
        }
    }

    pub(super) fn last_error(&self) -> Option<String> {
        self.last_error.lock().clone()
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
    pub(super) async fn preferred_changed_from(&self, at: usize) {
        let mut preferred = self.preferred.subscribe();
        // It can't fail, because `self` has the sender.
        let _changed = preferred.wait_for(|preferred| *preferred != at).await.is_ok();
    }

    /// The members in the order in which they are asked.
    pub(super) fn members_in_order(&self) -> impl Iterator<Item = usize> + use<> {
        let (first, count) = (self.preferred(), self.members.len());
        (0..count).map(move |n| (first + n) % count)
    }

    /// Reads a key, or the range of keys that the options name.
    pub(super) async fn get(
        &self,
        key: impl Into<Vec<u8>>,
        options: Option<GetOptions>,
    ) -> Result<GetResponse, EtcdError> {
        let key = key.into();
        self.request(async |mut client| client.get(key.clone(), options.clone()).await)
            .await
    }

    pub(super) async fn transact(&self, transaction: &Txn) -> Result<TxnResponse, EtcdError> {
        self.request(async |mut client| client.txn(transaction.clone()).await)
            .await
    }

    /// Sends a transaction whose loss must be noticed. It demands the newest known [stamp](super::stamps), and makes the
    /// next one. If that stamp was deleted as surplus, the transaction is refused once, although `when` holds.
    pub(super) async fn write(&self, mut parts: TxnParts) -> Result<TxnResponse, EtcdError> {
        let key = self.stamp_key.clone();
        parts.then.push(TxnOp::put(key.clone(), "", None));
        let response = self.transact_checking_stamp(parts).await?;
        if response.succeeded() {
            let revision = response.origin()?.revision;
            self.history.lock().record_stamp(Some(Stamp { key, revision }));
        }
        Ok(response)
    }

    /// The same, but it makes no stamp. This is for a transaction that only reads or compares marks.
    pub(super) async fn transact_checking_stamp(
        &self,
        mut parts: TxnParts,
    ) -> Result<TxnResponse, EtcdError> {
        let known = self.history.lock().stamp().cloned();
        parts.when.extend(known.as_ref().map(Stamp::exists_comparison));
        parts.otherwise.push(StampList::read_operation(&self.keys));
        let transaction = Txn::new()
            .when(parts.when)
            .and_then(parts.then)
            .or_else(parts.otherwise);
        let response = self.transact(&transaction).await?;
        if !response.succeeded() {
            let stamps = StampList::read(&ranges_read(&response).last().unwrap_or_default());
            stamps
                .check_against(known.as_ref())
                .map_err(|undone| EtcdError::ForeignHistory(undone.to_string()))?;
            self.history.lock().record_stamp(stamps.newest());
        }
        Ok(response)
    }

    pub(super) async fn grant(&self, seconds: i64) -> Result<LeaseGrantResponse, EtcdError> {
        self.request(async |mut client| client.lease_grant(seconds, None).await)
            .await
    }

    /// Learns etcd's present revision, so that no later answer counts that is older than this call.
    ///
    /// A member that was paused can answer a linearizable read from its old state (etcd-io/etcd#20418). A deletion
    /// needs a majority's log. That of a key that never exists makes no revision, and works in a full database.
    pub(super) async fn catch_up(&self) -> Result<(), EtcdError> {
        self.request(async |client| self.delete_nothing(client).await)
            .await
            .map(drop)
    }

    /// The same at one member.
    pub(super) async fn catch_up_at(&self, at: usize, deadline: Duration) -> Result<(), EtcdError> {
        let request = self.request_at(at, deadline, async |client| self.delete_nothing(client).await);
        Box::pin(request).await.map(drop)
    }

    async fn delete_nothing(&self, mut client: Client) -> Result<DeleteResponse, etcd_client::Error> {
        client.delete(self.keys.at("nothing:"), None).await
    }

    /// Asks one member after the other, and skips answers of another history.
    pub(super) async fn request<T, F>(&self, request: F) -> Result<T, EtcdError>
    where
        T: EtcdResponse,
        F: AsyncFn(Client) -> Result<T, etcd_client::Error>,
    {
        // The future is large, and each caller's future would be too.
        Box::pin(self.request_within(DEADLINE, request)).await
    }

    /// The same, with this time for each member.
    ///
    /// While they vote, all members refuse at once, so they are asked again. Once a request has failed, later ones don't
    /// wait for a leader.
    pub(super) async fn request_within<T, F>(&self, deadline: Duration, request: F) -> Result<T, EtcdError>
    where
        T: EtcdResponse,
        F: AsyncFn(Client) -> Result<T, etcd_client::Error>,
    {
        let began = Instant::now();
        let mut failure: Option<EtcdError> = None;
        let mut has_seen_election = false;
        loop {
            let first = self.preferred();
            for at in self.members_in_order() {
                let found = match self.request_at(at, deadline, &request).await {
                    Ok(response) => {
                        self.prefer(first, at);
                        self.record_reachable(at);
                        return Ok(response);
                    }
                    Err(found) => found,
                };
                if found.is_cluster_wide() {
                    // The member has answered, even if with an error.
                    self.prefer(first, at);
                    self.record_reachable(at);
                    return Err(found);
                }
                has_seen_election |= matches!(found, EtcdError::NoLeader(_));
                // If one member is unreachable, it may have done the write, so that no other failure may hide this one.
                failure = failure.filter(EtcdError::is_unanswered).or(Some(found));
            }
            if !has_seen_election || self.last_error().is_some() || began.elapsed() >= ELECTION_MAX {
                break;
            }
            sleep(Backoff::jittered(ELECTION_PAUSE)).await;
        }
        let failure = failure.expect("there is an endpoint: Settings::check");
        self.record_unreachable(&failure);
        Err(failure)
    }

    /// Asks one member, and takes its answer only if it is of the known history.
    pub(super) async fn request_at<T, F>(
        &self,
        at: usize,
        deadline: Duration,
        request: F,
    ) -> Result<T, EtcdError>
    where
        T: EtcdResponse,
        F: AsyncFn(Client) -> Result<T, etcd_client::Error>,
    {
        let before = self.history.lock().latest();
        let response = self.request_unchecked(at, deadline, request).await?;
        let origin = response.origin()?;
        KnownHistory::allows(before, origin).map_err(|why| self.report_foreign(at, &why))?;
        self.history.lock().record_response(origin);
        *self.members[at].foreign.lock() = false;
        Ok(response)
    }

    /// Sends one request to one member. If the login has expired, it logs in again and repeats the request,
    /// all within the deadline. The answer may be of any history.
    pub(super) async fn request_unchecked<T, F>(
        &self,
        at: usize,
        deadline: Duration,
        request: F,
    ) -> Result<T, EtcdError>
    where
        F: AsyncFn(Client) -> Result<T, etcd_client::Error>,
    {
        self.members[at].request(&self.settings, deadline, request).await
    }

    /// Notes that a member has another history, and gives the failure that says so.
    pub(super) fn report_foreign(&self, at: usize, why: &str) -> EtcdError {
        let member = &self.members[at];
        if !std::mem::replace(&mut *member.foreign.lock(), true) {
            tracing::error!(
                endpoint = member.endpoint,
                "this member of etcd has another history than the known one, so its answers are ignored: {why}"
            );
        }
        EtcdError::ForeignHistory(format!("{}: {why}", member.endpoint))
    }

    pub(super) fn record_reachable(&self, at: usize) {
        if self.last_error.lock().take().is_some() {
            tracing::info!(endpoint = self.members[at].endpoint, "etcd answers again");
        }
    }

    pub(super) fn record_unreachable(&self, failure: &EtcdError) {
        let mut last_error = self.last_error.lock();
        // The log says it once, and not for each attempt.
        if last_error.is_none() {
            tracing::warn!(%failure, "no member of etcd gives an answer that can be used");
        }
        *last_error = Some(failure.to_string());
    }
}

/// With etcd's default timeouts, that is enough for a second round after a split vote.
const ELECTION_MAX: Duration = Duration::from_secs(4);
const ELECTION_PAUSE: Duration = Duration::from_millis(200);
