//! The client for the etcd cluster in which gates keep their marks (each resource's highest token). A request goes to
//! one member after the other, until one answers in time. The `etcd-client` crate could balance the requests itself,
//! but then a member that hangs would keep its share.
//!
//! Responses from another *history* are dropped here: from another cluster, or from a restored copy that may lack
//! marks. A *stamp*, a key that each important write also updates, shows such a restore. One request may reach several
//! members, so each write must compare something that its own success changes.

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
use super::history::{HistoryError, KnownHistory, ResponseOrigin};
use super::member::EtcdMember;
use super::settings::{DEADLINE, EtcdLedgerSettings};
use super::stamps::{Stamp, StampList};
use super::values::PrefixKeys;
use crate::base::backoff::Backoff;
use crate::locks::random_id;

/// The members of the etcd cluster, and the keys that this gate uses there.
pub(super) struct EtcdCluster {
    pub(super) settings: EtcdLedgerSettings,
    pub(super) keys: PrefixKeys,
    members: Vec<EtcdMember>,
    /// The index of the member that is tried first.
    preferred: watch::Sender<usize>,
    pub(super) history: Mutex<KnownHistory>,
    /// This process's key `stamp:ID`.
    stamp_key: Vec<u8>,
    /// Why the last request got no response. `None` if it got one.
    last_error: Mutex<Option<String>>,
    /// The length of the common key prefix in the last page of marks. The next page starts with a range of that width.
    pub(super) common_prefix_len: AtomicUsize,
}

/// The three parts of a transaction, kept apart so that [`EtcdCluster::write`] can append its stamp to each.
#[derive(Clone, Default)]
pub(super) struct TxnParts {
    pub(super) when: Vec<Compare>,
    pub(super) then: Vec<TxnOp>,
    pub(super) otherwise: Vec<TxnOp>,
}

/// A response of etcd. Its header has the cluster's id and revision.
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

/// The result of each read in a transaction, in order: the key, or `None` if it doesn't exist.
pub(super) fn keys_read(response: &TxnResponse) -> impl Iterator<Item = Option<KeyValue>> + use<> {
    ranges_read(response).map(|keys| keys.into_iter().next())
}

/// The keys that each range read in a transaction has found, in the order of the reads.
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
            common_prefix_len: AtomicUsize::new(0),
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

    /// The index of the member that is tried first.
    pub(super) fn preferred(&self) -> usize {
        *self.preferred.borrow()
    }

    /// Makes `to` the preferred member, but only if that is still `from`, so that a late response undoes no change.
    /// Returns true if the preferred member has changed.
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
        // The wait can't fail, because `self` holds the sender.
        let _changed = preferred.wait_for(|preferred| *preferred != at).await.is_ok();
    }

    /// The indexes of the members, in the order in which they are tried.
    pub(super) fn members_in_order(&self) -> impl Iterator<Item = usize> + use<> {
        let first = self.preferred();
        let count = self.members.len();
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

    /// Sends a transaction whose loss in a restore must be noticed. It checks that etcd has the newest known
    /// [stamp](super::stamps), and writes the next one. If a cleanup has deleted the known stamp, the transaction is
    /// refused once, although `when` holds.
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

    /// Sends a transaction that checks the newest known stamp, but writes none. It is for reads and comparisons of marks.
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
                .map_err(|undone| EtcdError::ForeignHistory(undone.into()))?;
            self.history.lock().record_stamp(stamps.newest());
        }
        Ok(response)
    }

    pub(super) async fn grant(&self, seconds: i64) -> Result<LeaseGrantResponse, EtcdError> {
        self.request(async |mut client| client.lease_grant(seconds, None).await)
            .await
    }

    /// Learns etcd's current revision, so that no later response is accepted that is older than this call.
    ///
    /// A member that was paused can answer a linearizable read from its old state (etcd-io/etcd#20418). So this sends
    /// a deletion, which must go through the Raft log of a majority. Its key never exists, so it creates no revision,
    /// and works in a full database.
    pub(super) async fn catch_up(&self) -> Result<(), EtcdError> {
        self.request(async |client| self.delete_nothing(client).await)
            .await
            .map(drop)
    }

    /// Does [`EtcdCluster::catch_up`] at one member.
    pub(super) async fn catch_up_at(&self, at: usize, deadline: Duration) -> Result<(), EtcdError> {
        let request = self.request_at(at, deadline, async |client| self.delete_nothing(client).await);
        Box::pin(request).await.map(drop)
    }

    async fn delete_nothing(&self, mut client: Client) -> Result<DeleteResponse, etcd_client::Error> {
        client.delete(self.keys.at("nothing:"), None).await
    }

    /// Sends a request to one member after the other, and skips responses from another history.
    pub(super) async fn request<T, F>(&self, request: F) -> Result<T, EtcdError>
    where
        T: EtcdResponse,
        F: AsyncFn(Client) -> Result<T, etcd_client::Error>,
    {
        // The future is boxed because it is large. Otherwise each caller's future would be large too.
        Box::pin(self.request_within(DEADLINE, request)).await
    }

    /// Like [`EtcdCluster::request`], but waits up to `deadline` for each member.
    ///
    /// During a leader election all members refuse at once, so they are tried again. But after a request has failed at
    /// all members, later requests don't wait for a leader until etcd answers again.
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
                // A member that didn't answer may have done the write, so no later error may replace its error.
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

    /// Sends a request to one member, and accepts the response only if it is from the known history.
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
        KnownHistory::allows(before, origin).map_err(|why| self.report_foreign(at, why))?;
        self.history.lock().record_response(origin);
        *self.members[at].is_foreign.lock() = false;
        Ok(response)
    }

    /// Sends one request to one member, and doesn't check the history of the response. If the login has expired, it
    /// logs in again and repeats the request, all within the deadline.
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

    /// Records that a member has another history, logs that once, and returns the matching error.
    pub(super) fn report_foreign(&self, at: usize, why: HistoryError) -> EtcdError {
        let member = &self.members[at];
        if !std::mem::replace(&mut *member.is_foreign.lock(), true) {
            tracing::error!(
                endpoint = member.endpoint,
                "this member of etcd has another history than the known one, so its answers are ignored: {why}"
            );
        }
        EtcdError::ForeignHistory(HistoryError::AtMember {
            endpoint: member.endpoint.clone(),
            error: Box::new(why),
        })
    }

    pub(super) fn record_reachable(&self, at: usize) {
        if self.last_error.lock().take().is_some() {
            tracing::info!(endpoint = self.members[at].endpoint, "etcd answers again");
        }
    }

    pub(super) fn record_unreachable(&self, failure: &EtcdError) {
        let mut last_error = self.last_error.lock();
        // Log once per outage, and not for each attempt.
        if last_error.is_none() {
            tracing::warn!(%failure, "no member of etcd gives an answer that can be used");
        }
        *last_error = Some(failure.to_string());
    }
}

/// How long a request waits for a leader. With etcd's default timeouts, it covers a second round after a split vote.
const ELECTION_MAX: Duration = Duration::from_secs(4);
const ELECTION_PAUSE: Duration = Duration::from_millis(200);
