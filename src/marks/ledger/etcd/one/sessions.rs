//! Records in etcd which sessions the *owner* has open at its stores. With `store.active: one`, the owner is the one
//! gate that admits writes. Each session has a key `session:RUN/NUMBER`. After a crash, the next owner makes new lock
//! holders wait for as long as one of these sessions (the *leftovers*) is alive.
//!
//! The list never counts as complete, because clients keep writing while etcd is unreachable. So it can make the wait
//! after a crash longer, but never shorter. The next owner deletes the keys when its wait is over. A clean stop deletes
//! them all, unless a session was never seen to end.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcd_client::{Compare, CompareOp, DeleteOptions, Txn, TxnOp};
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, sleep_until};

use crate::base::backoff::Backoff;
use crate::decide::proof::{SessionRecord, StoreSession, UncleanRunRecord, UpstreamReach};
use crate::marks::ledger::etcd::cluster::EtcdCluster;
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::jobs::WaitingCaller;
use crate::marks::ledger::etcd::pages::all_with_prefix;
use crate::marks::ledger::etcd::term::OwnerTerm;
use crate::marks::ledger::etcd::values::{prefix_range_end, read_session, write_session};
use crate::marks::ledger::{CommitCallback, LedgerError, SessionRecorder};

/// Implements [`SessionRecorder`] for the ledger, by sending each call to the [`SessionWriter`].
pub(in crate::marks::ledger::etcd) struct OwnerSessions {
    events: UnboundedSender<SessionEvent>,
    /// The sessions of earlier runs. `None` if those runs have left no key.
    leftovers: Mutex<Option<Vec<SessionRecord>>>,
    /// Set by [`SessionRecorder::keep_after_stop`].
    keeps_after_stop: Arc<AtomicBool>,
}

enum SessionEvent {
    Record(u64, StoreSession, WaitingCaller),
    Erase(u64),
    DropLeftovers,
}

impl SessionRecorder for OwnerSessions {
    fn record_reaches(&self, _reaches: &[UpstreamReach]) -> Result<(), LedgerError> {
        Ok(())
    }

    fn record(&self, number: u64, session: StoreSession, done: CommitCallback) {
        // If the term has ended, the event is dropped here, which fails its caller.
        let _refused = self
            .events
            .send(SessionEvent::Record(number, session, WaitingCaller::new(done)));
    }

    fn erase(&self, number: u64) {
        let _refused = self.events.send(SessionEvent::Erase(number));
    }

    fn leftovers(&self) -> Option<UncleanRunRecord> {
        self.leftovers.lock().clone().map(|sessions| UncleanRunRecord {
            sessions,
            ..UncleanRunRecord::default()
        })
    }

    fn keep_after_stop(&self) {
        self.keeps_after_stop.store(true, Ordering::SeqCst);
    }

    fn drop_leftovers(&self) {
        if self.leftovers.lock().take().is_some() {
            let _refused = self.events.send(SessionEvent::DropLeftovers);
        }
    }
}

/// The task that writes the sessions' keys, independently of the writer of the marks. It holds one entry for each
/// session that is open or has a key.
pub(in crate::marks::ledger::etcd) struct SessionWriter<'t> {
    cluster: &'t EtcdCluster,
    term: &'t OwnerTerm,
    events: UnboundedReceiver<SessionEvent>,
    /// The values that etcd is not known to have.
    unstored: BTreeMap<u64, Vec<u8>>,
    /// The open sessions that may have a key.
    sent: BTreeSet<u64>,
    /// The ended sessions that may have a key.
    ended: BTreeSet<u64>,
    drops_leftovers: bool,
    /// The waiting callers, each with its session's number and its deadline.
    waiting: VecDeque<(u64, Instant, WaitingCaller)>,
    /// Whether the latest transaction has failed or was too slow. While this is set, callers don't wait for etcd.
    is_behind: bool,
    operations_max: usize,
}

/// The contents of one transaction.
struct SessionBatch {
    puts: Vec<u64>,
    deletions: Vec<u64>,
    drops_leftovers: bool,
}

/// Reads the sessions that earlier runs have left, with any value of `store.active`. Retries until that succeeds.
pub(in crate::marks::ledger::etcd) async fn begin<'t>(
    cluster: &'t EtcdCluster,
    term: &'t OwnerTerm,
) -> (OwnerSessions, SessionWriter<'t>) {
    let mut pause = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    let keys = loop {
        match all_with_prefix(cluster, &cluster.keys.sessions()).await {
            Ok(keys) => break keys,
            // fencegate never writes a value this large.
            Err(EtcdError::ResponseTooLarge) => break Vec::new(),
            Err(_) => sleep(pause.next()).await,
        }
    };
    // An unreadable value can be skipped. The wait is then still as long as without any record.
    let sessions = keys.iter().filter_map(|key| read_session(key.value()).ok());
    let leftovers = (!keys.is_empty()).then(|| sessions.collect());
    let (sender, events) = unbounded_channel();
    let sessions = OwnerSessions {
        events: sender,
        leftovers: Mutex::new(leftovers),
        keeps_after_stop: Arc::clone(&term.keeps_sessions),
    };
    let writer = SessionWriter {
        cluster,
        term,
        events,
        unstored: BTreeMap::new(),
        sent: BTreeSet::new(),
        ended: BTreeSet::new(),
        drops_leftovers: false,
        waiting: VecDeque::new(),
        is_behind: false,
        operations_max: OPERATIONS_MAX,
    };
    (sessions, writer)
}

impl SessionWriter<'_> {
    /// Runs until it is dropped at the end of the term. Callers that still wait then get an error.
    pub(in crate::marks::ledger::etcd) async fn run(mut self) -> Infallible {
        let cluster = self.cluster;
        let mut pause = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            self.wait_for_work().await;
            let batch = self.next_batch();
            let transaction = self.transaction(&batch);
            match self.while_handling_events(cluster.transact(&transaction)).await {
                Ok(response) if response.succeeded() => {
                    self.apply_success(&batch);
                    pause.reset();
                }
                Err(EtcdError::TooManyOperations | EtcdError::RequestTooLarge) if self.operations_max > 1 => {
                    self.operations_max /= 2;
                }
                // A refusal means that the term has ended. The renewal of the lease notices that too.
                Ok(_) | Err(_) => {
                    self.stop_waiting_for_etcd();
                    self.while_handling_events(sleep(pause.next())).await;
                }
            }
        }
    }

    /// Returns when a key is to be written, or when deletions have waited for a while.
    async fn wait_for_work(&mut self) {
        let mut due = None;
        while self.unstored.is_empty() && !self.drops_leftovers && self.ended.len() < self.operations_max {
            if !self.ended.is_empty() {
                due.get_or_insert_with(|| Instant::now() + DELETE_AFTER);
            }
            tokio::select! {
                Some(event) = self.events.recv() => self.handle_event(event),
                () = until(due) => return,
            }
        }
        while let Ok(event) = self.events.try_recv() {
            self.handle_event(event);
        }
    }

    /// Awaits `work`. Meanwhile it handles events, and releases the callers that have waited too long.
    async fn while_handling_events<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let first_end = self.waiting.front().map(|(_, end, _)| *end);
            // No branch loses anything if another one wins.
            tokio::select! {
                out = &mut work => return out,
                Some(event) = self.events.recv() => self.handle_event(event),
                () = until(first_end) => self.stop_waiting_for_etcd(),
            }
        }
    }

    fn handle_event(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Record(number, session, mut caller) => {
                self.unstored.insert(number, write_session(&session));
                if self.is_behind || self.cluster.last_error().is_some() {
                    caller.notify(Ok(()));
                } else {
                    self.waiting
                        .push_back((number, Instant::now() + RECORD_TIMEOUT, caller));
                }
            }
            SessionEvent::Erase(number) => {
                self.unstored.remove(&number);
                self.ended.extend(self.sent.take(&number));
                self.notify_stored();
            }
            SessionEvent::DropLeftovers => self.drops_leftovers = true,
        }
    }

    fn stop_waiting_for_etcd(&mut self) {
        self.is_behind = true;
        for (.., mut caller) in self.waiting.drain(..) {
            caller.notify(Ok(()));
        }
    }

    /// Answers the callers at the front of the queue whose keys need no more writing. The front is enough, because
    /// sessions arrive in about the order of their numbers.
    fn notify_stored(&mut self) {
        let unstored = &self.unstored;
        while let Some((.., mut caller)) = self
            .waiting
            .pop_front_if(|(number, ..)| !unstored.contains_key(number))
        {
            caller.notify(Ok(()));
        }
    }

    fn next_batch(&mut self) -> SessionBatch {
        let room = if self.drops_leftovers {
            0
        } else {
            self.operations_max
        };
        // Deletions get up to half the room, so that a stream of new sessions can't starve them.
        let deletions = self.ended.len().min(room / 2);
        let puts: Vec<u64> = self.unstored.keys().copied().take(room - deletions).collect();
        self.sent.extend(&puts);
        SessionBatch {
            deletions: self.ended.iter().copied().take(room - puts.len()).collect(),
            puts,
            drops_leftovers: self.drops_leftovers,
        }
    }

    /// Builds the transaction, which is safe to repeat. If a late put arrives after its key's deletion, the next owner
    /// deletes that key.
    fn transaction(&self, batch: &SessionBatch) -> Txn {
        let keys = &self.cluster.keys;
        let revision = self.term.revision.0;
        let all = keys.sessions();
        let own = format!("{all}{}/", self.term.id);
        let key = |number: &u64| format!("{own}{number}");
        let put = |number| TxnOp::put(key(number), self.unstored[number].clone(), None);
        let mut operations: Vec<TxnOp> = batch.puts.iter().map(put).collect();
        operations.extend(
            batch
                .deletions
                .iter()
                .map(|number| TxnOp::delete(key(number), None)),
        );
        if batch.drops_leftovers {
            let delete =
                |start: Vec<u8>, end| TxnOp::delete(start, Some(DeleteOptions::new().with_range(end)));
            let [after_own, after_all] = [&own, &all].map(|start| prefix_range_end(start.as_bytes()));
            operations.extend([delete(all.into(), own.into_bytes()), delete(after_own, after_all)]);
        }
        let is_owner = Compare::create_revision(keys.owner(), CompareOp::Equal, revision);
        Txn::new().when([is_owner]).and_then(operations)
    }

    fn apply_success(&mut self, batch: &SessionBatch) {
        for number in &batch.puts {
            self.unstored.remove(number);
        }
        for number in &batch.deletions {
            self.ended.remove(number);
        }
        self.drops_leftovers &= !batch.drops_leftovers;
        self.is_behind = false;
        self.notify_stored();
    }
}

async fn until(moment: Option<Instant>) {
    match moment {
        Some(moment) => sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

/// How long a session's first write waits for its key to be stored.
const RECORD_TIMEOUT: Duration = Duration::from_millis(250);
const DELETE_AFTER: Duration = Duration::from_secs(1);
/// etcd's default for `--max-txn-ops`.
const OPERATIONS_MAX: usize = 128;
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(2);
