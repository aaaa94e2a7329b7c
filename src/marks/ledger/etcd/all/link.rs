//! What the other threads see of the crew, and how they give orders to the agent's thread.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedSender, WeakUnboundedSender};

use crate::base::Moment;
use crate::decide::crew::{GateId, Level, OwnChange, Purpose, Want};
use crate::decide::proof::{NameId, Reach, Session};
use crate::decide::rules::Forgetting;
use crate::marks::ledger::etcd::jobs::Caller;
use crate::marks::ledger::etcd::tenure::Tenure;
use crate::marks::ledger::{Audit, Crew, Done, KeeperHandle, Lift, OnReply, RaisedBy, Sessions, StoreError};

/// One gate of the crew, for people.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Member {
    pub(crate) id: GateId,
    /// Host and process.
    pub(crate) who: String,
    pub(crate) version: String,
    pub(crate) since_ms: u64,
    pub(crate) is_this: bool,
    pub(crate) is_stopping: bool,
    pub(crate) state: MemberState,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum MemberState {
    Active,
    /// It has stopped cleanly. Its record goes soon.
    Stopped,
    /// New holders of the resources that it used wait for at most so long, unless a session is seen alive.
    Retired {
        wait_left: Duration,
        why: Option<String>,
    },
}

/// A change of a mark that etcd has as a want.
#[derive(Clone, Debug)]
pub(crate) struct Pending {
    pub(crate) resource: String,
    pub(crate) mark: Option<Level>,
    pub(crate) want: Want,
    /// The gates that it waits for, in words.
    pub(crate) why: Option<String>,
}

/// Why this gate can't serve beside one with these rules, if it can't.
pub(crate) type Objection = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// How this gate names resources.
#[derive(Clone)]
pub(super) struct Declared {
    pub rules: String,
    pub objection: Objection,
}

impl Declared {
    /// Compares on another thread. Many rules take long, and this thread renews the lease.
    pub(super) async fn objection_to(&self, rules: String) -> Option<String> {
        let objection = Arc::clone(&self.objection);
        let compared = tokio::task::spawn_blocking(move || objection(&rules)).await;
        compared.unwrap_or_else(|error| Some(format!("they can't be compared: {error}")))
    }
}

/// What outlasts the memberships.
#[derive(Default)]
pub(in crate::marks::ledger::etcd) struct CrewState {
    pub(in crate::marks::ledger::etcd) members: Mutex<Vec<Member>>,
    /// The rules, and the way to the present membership. A membership begins only with the latest rules.
    pub(super) declared: Mutex<(Option<Declared>, Option<WeakUnboundedSender<Order>>)>,
    /// See [`Sessions::keep`].
    pub(super) keeps_sessions: AtomicBool,
    /// The process was told to stop.
    pub(super) is_stopping: AtomicBool,
    /// See [`Crew::has_unsettled_gate`].
    pub(super) has_unsettled_gate: AtomicBool,
    /// For each resource whose change waits, what it waits for.
    pub(super) waits: Mutex<HashMap<Arc<str>, String>>,
}

impl CrewState {
    /// See [`crate::marks::ledger::etcd::Health::announce_stop`].
    pub(in crate::marks::ledger::etcd) fn announce_stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        if let Some(orders) = self
            .declared
            .lock()
            .1
            .as_ref()
            .and_then(WeakUnboundedSender::upgrade)
        {
            // This wakes the writer.
            let _is_over = orders.send(Order::Reconsider);
        }
    }

    /// See [`crate::marks::ledger::etcd::Agent::pending`].
    pub(in crate::marks::ledger::etcd) fn pending(&self, prefix: &str, limit: usize) -> Option<Vec<Pending>> {
        let orders = self.declared.lock().1.as_ref()?.upgrade()?;
        let (reply, answer) = sync_channel(1);
        orders
            .send(Order::Pending(prefix.to_owned(), limit, reply))
            .ok()?;
        answer.recv_timeout(Duration::from_secs(2)).ok()
    }

    /// See [`crate::marks::ledger::etcd::Agent::declare`].
    pub(in crate::marks::ledger::etcd) fn declare(
        &self,
        rules: String,
        objection: Objection,
    ) -> Result<(), String> {
        let new = Declared { rules, objection };
        let mut declared = self.declared.lock();
        let Some(orders) = declared.1.as_ref().and_then(WeakUnboundedSender::upgrade) else {
            declared.0 = Some(new);
            return Ok(());
        };
        drop(declared);
        let (reply, answer) = sync_channel(1);
        let _refused = orders.send(Order::Declare(new, reply));
        answer
            .recv()
            .unwrap_or_else(|_| Err("this gate is entering the crew again; repeat the reload".to_owned()))
    }
}

/// A request to the writer.
pub(super) enum Order {
    Attach(Weak<dyn KeeperHandle>),
    Join(Arc<str>, Purpose, RaisedBy, JoinWaiter),
    Leave(NameId),
    Announce(Arc<str>, Level, RaisedBy),
    Conclude(Arc<str>, Option<OwnChange>, Option<Audit>, RaisedBy, JoinWaiter),
    Lift(Arc<str>, Lift),
    Reconsider,
    Forget(Arc<Forgetting>),
    Record(u64, Session, Caller),
    Lose(u64, Session, Vec<NameId>),
    Erase(u64),
    Describe(Vec<Reach>, Option<SyncSender<Result<(), StoreError>>>),
    Pending(String, usize, SyncSender<Vec<Pending>>),
    Declare(Declared, SyncSender<Result<(), String>>),
}

/// A fence that waits for its standing. If this is dropped, the fence hears that the membership is over.
pub(super) struct JoinWaiter(pub Option<OnReply>);

impl Drop for JoinWaiter {
    fn drop(&mut self) {
        if let Some(on_reply) = self.0.take() {
            on_reply(Err(StoreError::NotOwner));
        }
    }
}

/// The calls of [`Sessions::settle`] that etcd doesn't have yet.
pub(super) type Notes = Arc<Mutex<BTreeMap<u64, bool>>>;

/// The way from a keeper to its membership.
pub(in crate::marks::ledger::etcd) struct Link {
    crew_state: Arc<CrewState>,
    tenure: Arc<Tenure>,
    orders: UnboundedSender<Order>,
    /// Whether the keeper may have got a resource.
    has_joined: AtomicBool,
    pub(super) settled: Notes,
}

impl Link {
    pub(super) fn new(
        crew_state: &Arc<CrewState>,
        tenure: &Arc<Tenure>,
        orders: UnboundedSender<Order>,
    ) -> Link {
        crew_state.declared.lock().1 = Some(orders.downgrade());
        Link {
            crew_state: Arc::clone(crew_state),
            tenure: Arc::clone(tenure),
            orders,
            has_joined: AtomicBool::new(false),
            settled: Notes::default(),
        }
    }

    /// If the membership is over, the order is dropped here, which answers it.
    fn send(&self, order: Order) {
        let _refused = self.orders.send(order);
    }
}

impl Crew for Link {
    fn attach(&self, keeper: Weak<dyn KeeperHandle>) {
        self.send(Order::Attach(keeper));
    }

    fn join(&self, name: Arc<str>, purpose: Purpose, raised_by: RaisedBy, on_reply: OnReply) {
        self.has_joined.store(true, Ordering::SeqCst);
        self.send(Order::Join(name, purpose, raised_by, JoinWaiter(Some(on_reply))));
    }

    fn leave(&self, id: NameId) {
        self.send(Order::Leave(id));
    }

    fn announce(&self, name: Arc<str>, level: Level, raised_by: RaisedBy) {
        self.send(Order::Announce(name, level, raised_by));
    }

    fn conclude(
        &self,
        name: Arc<str>,
        own: Option<OwnChange>,
        audit: Option<Audit>,
        raised_by: RaisedBy,
        on_reply: OnReply,
    ) {
        self.send(Order::Conclude(
            name,
            own,
            audit,
            raised_by,
            JoinWaiter(Some(on_reply)),
        ));
    }

    fn lift(&self, name: Arc<str>, lift: Lift) {
        self.send(Order::Lift(name, lift));
    }

    fn forget_by(&self, rules: Arc<Forgetting>) {
        self.send(Order::Forget(rules));
    }

    fn lose(&self, number: u64, session: Session, resources: Vec<NameId>) {
        self.send(Order::Lose(number, session, resources));
    }

    fn reconsider(&self) {
        self.send(Order::Reconsider);
    }

    fn connections_end(&self) -> Moment {
        self.tenure.connections_end()
    }

    fn has_unsettled_gate(&self) -> bool {
        self.crew_state.has_unsettled_gate.load(Ordering::Relaxed)
    }

    fn waits_for(&self, name: &str) -> Option<String> {
        self.crew_state.waits.lock().get(name).cloned()
    }
}

impl Sessions for Link {
    fn describe(&self, reaches: &[Reach]) -> Result<(), StoreError> {
        // The writer stores a description with the next join at the latest. So only a gate that has joined must wait.
        self.send(Order::Describe(reaches.to_vec(), None));
        if !self.has_joined.load(Ordering::SeqCst) {
            return Ok(());
        }
        let (reply, answer) = sync_channel(1);
        self.send(Order::Describe(Vec::new(), Some(reply)));
        answer.recv().unwrap_or(Err(StoreError::NotOwner))
    }

    fn record(&self, number: u64, session: Session, done: Done) {
        self.send(Order::Record(number, session, Caller::new(done)));
    }

    fn settle(&self, number: u64, has_settled: bool) {
        self.settled.lock().insert(number, has_settled);
    }

    fn keep(&self) {
        self.crew_state.keeps_sessions.store(true, Ordering::SeqCst);
    }

    fn erase(&self, number: u64) {
        self.send(Order::Erase(number));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_lease_can_be_renewed_while_rules_are_compared() {
        let (renew, renewed) = sync_channel(1);
        let renewed = Mutex::new(renewed);
        let declared = Declared {
            rules: String::new(),
            objection: Arc::new(move |_| renewed.lock().recv_timeout(Duration::from_secs(20)).ok()),
        };
        tokio::spawn(async move { renew.send("renewed".to_owned()) });
        assert_eq!(declared.objection_to(String::new()).await.unwrap(), "renewed");
    }
}
