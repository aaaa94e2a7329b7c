//! Carries out this gate's transactions, one at a time. All that is due at one moment shares a transaction: the
//! acts of many seats, the records of sessions, and the gate's own record.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use etcd_client::{Txn, TxnOp, TxnOpResponse};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::spawn_local;
use tokio::time::{sleep, sleep_until, timeout};

use super::acts::{self, Subject};
use super::batch::Batch;
use super::entering::Entered;
use super::link::{JoinWaiter, Order};
use super::membership::Membership;
use super::pace::Pace;
use super::record::Record;
use super::seats::{Landing, Seats};
use super::turn::{Answers, Missed, RETIRED, Turn};
use super::unpublished::Unpublished;
use super::values::{ALIVE, GATE, LostValue, State, TURN, delete_below, mark_of, revision_is};
use super::{leaves, lost, outside, pending};
use crate::base::pause::Pause;
use crate::decide::crew::Want;
use crate::decide::owner::Revision;
use crate::decide::proof::{NameId, Session};
use crate::marks::ledger::StoreError;
use crate::marks::ledger::etcd::cluster::keys_read;
use crate::marks::ledger::etcd::failure::Failure;
use crate::marks::ledger::etcd::jobs::{Caller, Job, WriterExit, over, read_aside};
use crate::marks::ledger::etcd::pages::next_audit;
use crate::marks::ledger::etcd::values::{self, NAME_BYTES_MAX, json};

pub(super) struct TransactionWriter {
    member: Rc<Membership>,
    orders: UnboundedReceiver<Order>,
    turn: Turn,
    pace: Pace,
    seats: Seats,
    floors_revision: Revision,
    record: Record,
    /// The sessions to record, by their numbers.
    sessions: BTreeMap<u64, (Session, Caller)>,
    lost: Unpublished,
    /// The keys to delete.
    erased: Vec<String>,
    /// Work that nobody waits for begins no transaction before this moment.
    lazy_at: Instant,
    /// It grows while transactions fail.
    retry: Pause,
    /// How many operations etcd takes side by side. The rest of its limit is for those inside them.
    width: usize,
    on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
}

impl TransactionWriter {
    pub(super) fn new(
        member: Rc<Membership>,
        entered: &Entered,
        orders: UnboundedReceiver<Order>,
        on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
    ) -> TransactionWriter {
        TransactionWriter {
            turn: Turn::new(
                member.cluster.keys.of_gate(TURN, member.id),
                entered.tenure.revision.0,
            ),
            seats: Seats::new(Rc::clone(&member), entered.floors.clone()),
            floors_revision: entered.floors_revision,
            record: Record::new(entered.gate.clone(), entered.about.clone()),
            pace: Pace::default(),
            member,
            orders,
            sessions: BTreeMap::new(),
            lost: Unpublished::default(),
            erased: Vec::new(),
            lazy_at: Instant::now(),
            retry: Pause::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX),
            width: WIDTH_USUAL,
            on_commit,
        }
    }

    /// Works until the membership is over or the ledger is closed.
    pub(super) async fn run(&mut self, jobs: &mut UnboundedReceiver<Job>) -> WriterExit {
        loop {
            let due = self.due().into_iter().chain(self.seats.leaves.look_at()).min();
            tokio::select! {
                biased;
                job = jobs.recv() => if let Err(written) = self.do_job(job).await {
                    return written;
                },
                Some(order) = self.orders.recv() => self.take(order).await,
                () = std::future::ready(()), if has_come(due) => {}
                () = self.member.wake_writer.notified() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now).into()), if due.is_some() => {}
            }
            self.take_queued().await;
            self.seats.listen();
            if self.member.crew_state.is_stopping.load(Ordering::SeqCst) {
                self.record.note_stop();
            }
            self.record.cover(self.member.cluster.settings.settle_after.get());
            if has_come(self.due()) || has_come(self.seats.leaves.look_at()) {
                let age = self.member.keeper().and_then(|keeper| keeper.leave_early());
                self.seats.leaves.plan_look(age);
                self.take_queued().await;
            }
            if has_come(self.due())
                && let Err(exit) = self.transact().await
            {
                return exit;
            }
        }
    }

    async fn take_queued(&mut self) {
        self.member.tenure.gather();
        for _ in 0..self.orders.len() {
            if let Ok(order) = self.orders.try_recv() {
                self.take(order).await;
            }
        }
    }

    fn due(&self) -> Option<Instant> {
        let now = Instant::now();
        let has_new_floors = self.member.floors_listed.get() > self.floors_revision.0;
        let has_lazy = !self.erased.is_empty() || self.record.is_new() || has_new_floors;
        let is_urgent = !self.sessions.is_empty() || self.record.is_awaited();
        let dues = [
            self.seats.next_due(),
            self.seats.leaves.due(now),
            is_urgent.then_some(now),
            (has_lazy || !self.lost.is_empty()).then_some(self.lazy_at),
        ];
        let paced = self
            .pace
            .waits_until(self.seats.count_due(now) + self.sessions.len());
        Some(dues.into_iter().flatten().min()?).max(paced)
    }

    async fn do_job(&mut self, job: Option<Job>) -> Result<(), WriterExit> {
        match job.map(|job| read_aside(&self.member.cluster, job)) {
            None => return Err(WriterExit::Over("the ledger was dropped".to_owned())),
            Some(Some(Job::Close(clean, reply))) => {
                return Err(WriterExit::Closed(reply, self.resign(clean).await));
            }
            Some(Some(Job::Settle(settle_after, reply))) => {
                self.record.cover(settle_after);
                self.record.tell_when_stored(reply);
            }
            Some(Some(Job::Floors(change, mut caller))) => {
                let member = Rc::clone(&self.member);
                spawn_local(async move { caller.tell(outside::reset_floor(&member, &change).await) });
            }
            // The keeper changes marks by its seats, so this answers a wrong call.
            Some(_) => {}
        }
        Ok(())
    }

    async fn take(&mut self, order: Order) {
        match order {
            Order::Attach(keeper) => *self.member.keeper.borrow_mut() = Some(keeper),
            Order::Join(name, .., waiter) | Order::Conclude(name, .., waiter)
                if name.len() > NAME_BYTES_MAX =>
            {
                refuse_long(&name, waiter);
            }
            Order::Join(name, purpose, by, waiter) => self.seats.join(name, purpose, by, waiter),
            Order::Leave(id) => self.seats.leave(id),
            Order::Announce(name, level, by) => self.seats.announce(&name, level, by),
            Order::Conclude(name, own, audit, by, waiter) => {
                self.seats.conclude(name, own, audit, by, waiter)
            }
            Order::Lift(name, lift) => drop(spawn_local(outside::lift_until_done(
                Rc::clone(&self.member),
                name,
                lift,
            ))),
            Order::Reconsider => self.member.has_to_reconsider.set(true),
            Order::Forget(rules) => *self.member.forgetting.borrow_mut() = rules,
            Order::Record(number, session, caller) => drop(self.sessions.insert(number, (session, caller))),
            Order::Lose(number, session, resources) => {
                let (member, value) = (&self.member, LostValue::new(session, &resources));
                self.lost.add(member.cluster.keys.lost(member.id, number), &value);
                member.own_lost.borrow_mut().insert(number, value);
                self.lazy_at = Instant::now();
            }
            Order::Erase(number) => {
                if self.erased.is_empty() && self.lost.is_empty() {
                    self.lazy_at = Instant::now() + LAZY_PAUSE;
                }
                self.sessions.remove(&number);
                let keys = &self.member.cluster.keys;
                if self.member.own_lost.borrow_mut().remove(&number).is_some() {
                    let key = keys.lost(self.member.id, number);
                    self.lost.remove(&key);
                    self.erased.push(key);
                }
                self.erased.push(keys.session(self.member.id, number));
            }
            Order::Describe(reaches, reply) => {
                self.record.describe(reaches);
                reply
                    .into_iter()
                    .for_each(|reply| self.record.tell_when_stored(reply));
            }
            Order::Pending(prefix, limit, reply) => {
                spawn_local(pending::tell(Rc::clone(&self.member), prefix, limit, reply));
            }
            Order::Declare(declared, reply) => {
                let _gone = reply.send(self.record.declare(&self.member, &mut self.turn, declared).await);
            }
        }
    }

    /// Takes what is due, as far as it fits into one transaction.
    fn gather(&mut self) -> Batch {
        let (mut batch, now) = (Batch::default(), Instant::now());
        batch.lost = self.lost.take(self.width.div_ceil(2));
        batch.lost_at = self.member.roster.borrow().lost_at;
        while batch.len() < self.width.div_ceil(2)
            && let Some(session) = self.sessions.pop_first()
        {
            batch.sessions.push(session);
        }
        let mut bytes = self.record.bytes();
        // No use may go before etcd has all lost sessions.
        while self.lost.is_empty()
            && batch.len() < self.width
            && let Some((id, acts)) = self.seats.next(now)
        {
            let place = self.seats.place(id);
            bytes += acts::bytes(&place.name) + place.raisers.bytes();
            if bytes > BYTES_MAX && !batch.seats.is_empty() {
                self.seats.again(id);
                break;
            }
            batch.seats.push((id, acts));
        }
        let room = (self.width + ERASED_MIN).saturating_sub(batch.len());
        batch.erased = self.erased.split_off(self.erased.len().saturating_sub(room));
        if self.lost.is_empty()
            && (batch.writes() || self.seats.leaves.due(now).is_some_and(|due| due <= now))
        {
            batch.leaves = std::iter::from_fn(|| self.seats.next_leave())
                .take(self.width * 3 / 2)
                .collect();
        }
        batch
    }

    /// Sends one transaction, and passes its answers on. An error ends the membership.
    async fn transact(&mut self) -> Result<(), WriterExit> {
        let (batch, started) = (self.gather(), Instant::now());
        let writes = batch.writes() || self.record.is_new();
        let answers = match self.operations(&batch).await {
            Ok(operations) => self.turn.take(&self.member.cluster, operations, writes).await,
            Err(failure) => Err(Missed::Failure(failure)),
        };
        match answers {
            Ok(answers) => {
                self.retry.reset();
                if writes {
                    (self.on_commit)(started.elapsed());
                    let requests = batch.seats.len() + self.orders.len();
                    self.pace.note(started.elapsed(), requests, Instant::now());
                    self.seats.round_trip = self.pace.round_trip();
                }
                self.seats.leaves.plan_look(Some(Duration::ZERO));
                return self.landed(batch, answers, started);
            }
            Err(Missed::Retired) => {
                self.member.tenure.note_retired();
                return Err(over(RETIRED));
            }
            Err(Missed::Overtaken) => self.put_back(batch),
            Err(Missed::Failure(Failure::Busy)) => {
                self.put_back(batch);
                sleep(self.retry.next()).await;
            }
            Err(Missed::Failure(Failure::TooManyOperations | Failure::RequestTooLarge))
                if batch.len() + batch.leaves.len() > ERASED_MIN + 2 =>
            {
                self.width = (self.width / 2).max(1);
                self.put_back(batch);
            }
            Err(Missed::Failure(failure)) => self.give_up(batch, &failure.told()),
        }
        Ok(())
    }

    fn subject(&self, id: NameId, lost_at: i64) -> Subject<'_> {
        Subject {
            keys: &self.member.cluster.keys,
            name: &self.seats.place(id).name,
            id,
            me: self.member.id,
            floors: self.floors_revision,
            lost_at,
            audit: None,
            raisers: self.seats.place(id).raisers.clone(),
        }
    }

    /// First the floors if they have changed, then one operation for each seat, one for the leaves, the other writes, and
    /// the lost sessions.
    async fn operations(&self, batch: &Batch) -> Result<Vec<TxnOp>, Failure> {
        let (keys, me) = (&self.member.cluster.keys, self.member.id);
        let floors = Txn::new().when([revision_is(keys.floors(), self.floors_revision.0)]);
        let mut operations = vec![TxnOp::txn(floors.or_else([TxnOp::get(keys.floors(), None)]))];
        // A reset that has to wait leaves a gap in the numbers.
        let mut number = match batch.seats.iter().any(|(_, acts)| acts::audits(acts)) {
            true => next_audit(&self.member.cluster).await?,
            false => 0,
        };
        for (id, acts) in &batch.seats {
            let (mut subject, place) = (self.subject(*id, batch.lost_at), self.seats.place(*id));
            if let Some((Want::Reset(level, _), audit)) = place.want().zip(place.audit.as_ref())
                && acts::audits(acts)
            {
                let entry = values::write_reset(&place.name, &mark_of(level), audit);
                subject.audit = Some((number, entry));
                number += 1;
            }
            operations.push(subject.operation(acts));
        }
        operations.extend(leaves::operation(keys, me, &batch.leaves));
        let recorded = batch.sessions.iter();
        operations.extend(recorded.map(|(number, (value, _))| {
            TxnOp::put(keys.session(me, *number), values::write_session(value), None)
        }));
        operations.extend(batch.erased.iter().map(|key| TxnOp::delete(key.as_str(), None)));
        operations.extend(self.record.writes(keys, me));
        operations.extend(batch.lost.writes());
        operations.push(lost::reading(keys, batch.lost_at));
        Ok(operations)
    }

    fn landed(&mut self, batch: Batch, answers: Answers, sent_at: Instant) -> Result<(), WriterExit> {
        let (mut answers, revision) = (answers.0, Revision(answers.1));
        let landing = Landing { sent_at, revision };
        self.record.stored(&Ok(()));
        if let Some(TxnOpResponse::Txn(floors)) = answers.next()
            && !floors.succeeded()
        {
            let kv = keys_read(&floors)
                .next()
                .flatten()
                .ok_or_else(|| over("the floors are gone"))?;
            self.seats.floors = values::read_key(&kv, values::read_floors).map_err(over)?;
            self.floors_revision = Revision(kv.mod_revision());
            if let Some(keeper) = self.member.keeper() {
                keeper.set_floors(self.seats.floors.clone());
            }
        }
        let last = answers.rfind(|answer| matches!(answer, TxnOpResponse::Txn(_)));
        lost::learn(&self.member, last, revision.0).map_err(over)?;
        for (id, acts) in batch.seats {
            match self
                .subject(id, batch.lost_at)
                .read(&acts, answers.next(), revision)
            {
                Ok(seen) => self.seats.see(id, seen, landing),
                Err(error) => self
                    .seats
                    .fail_for_good(id, &StoreError::Failed(error.to_string())),
            }
        }
        let mut wants = leaves::wants(answers.next()).into_iter();
        for id in batch.leaves {
            self.seats
                .see_leave(id, wants.next().unwrap_or_default(), landing);
        }
        for (_, (_, mut caller)) in batch.sessions {
            caller.tell(Ok(()));
        }
        Ok(())
    }

    fn put_back(&mut self, batch: Batch) {
        batch.seats.iter().for_each(|(id, _)| self.seats.again(*id));
        batch.leaves.iter().for_each(|id| self.seats.leaves.add(*id));
        self.sessions.extend(batch.sessions);
        self.lost.put_back(batch.lost);
        self.erased.extend(batch.erased);
    }

    /// Fails the batch, and all that has queued up behind it.
    fn give_up(&mut self, batch: Batch, error: &StoreError) {
        let now = Instant::now();
        let queued: Vec<_> = std::iter::from_fn(|| self.seats.next(now)).collect();
        for id in batch
            .seats
            .iter()
            .chain(&queued)
            .map(|(id, _)| id)
            .chain(&batch.leaves)
        {
            self.seats.fail(*id, error);
        }
        for (_, (_, mut caller)) in batch
            .sessions
            .into_iter()
            .chain(std::mem::take(&mut self.sessions))
        {
            caller.tell(Err(error.clone()));
        }
        self.erased.extend(batch.erased);
        self.lost.put_back(batch.lost);
        self.record.stored(&Err(error.clone()));
        self.lazy_at = now + self.retry.next();
        self.seats.leaves.put_off(self.lazy_at);
    }

    /// Ends the membership, and tells the others. `clean` says that all writes have settled.
    pub(super) async fn resign(&mut self, clean: bool) -> Result<(), StoreError> {
        let member = Rc::clone(&self.member);
        // This comes first, because the others rely on it as soon as the transaction takes effect.
        member.tenure.end("the ledger was closed");
        member.crew_state.declared.lock().1 = None;
        member.crew_state.waits.lock().clear();
        member.crew_state.members.lock().clear();
        let (keys, me) = (&member.cluster.keys, member.id);
        self.record.cover(member.cluster.settings.settle_after.get());
        let is_over = clean && !member.crew_state.keeps_sessions.load(Ordering::SeqCst);
        let mut last = self
            .record
            .gate()
            .with_state(if is_over { State::Stopped } else { State::Ended });
        if clean {
            // At most a session that is seen alive makes the others wait.
            last.settle_after_ms = 0;
        }
        let mut operations = vec![
            TxnOp::put(keys.of_gate(GATE, me), json(&last), None),
            TxnOp::delete(keys.of_gate(ALIVE, me), None),
        ];
        operations.extend(is_over.then(|| delete_below(keys.sessions_of(me))));
        let lift_until_done = async {
            loop {
                match self.turn.end(&member.cluster, operations.clone()).await {
                    Ok(_) | Err(Missed::Retired) => return Ok(()),
                    Err(Missed::Failure(failure))
                        if failure.is_of_the_cluster() || matches!(failure, Failure::Foreign(_)) =>
                    {
                        return Err(failure.told());
                    }
                    Err(Missed::Overtaken) => {}
                    Err(Missed::Failure(_)) => sleep(self.retry.next()).await,
                }
            }
        };
        let late = || StoreError::Away("the stop could not be recorded in time".to_owned());
        timeout(RESIGN_MAX, lift_until_done)
            .await
            .unwrap_or_else(|_| Err(late()))
    }
}

fn has_come(moment: Option<Instant>) -> bool {
    moment.is_some_and(|moment| moment <= Instant::now())
}

fn refuse_long(name: &str, mut waiter: JoinWaiter) {
    let what = format!(
        "the resource's name has {} bytes, and etcd takes {NAME_BYTES_MAX} at most",
        name.len()
    );
    if let Some(on_reply) = waiter.0.take() {
        on_reply(Err(StoreError::Failed(what)));
    }
}

/// By default, etcd takes 128 operations on the longest way into a transaction, and 1.5 MiB.
const WIDTH_USUAL: usize = 84;
const BYTES_MAX: usize = 1024 * 1024;
/// So many records of sessions can go also with a full transaction.
const ERASED_MIN: usize = 4;
const LAZY_PAUSE: Duration = Duration::from_millis(500);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The longest time that a stop waits for an etcd that doesn't answer.
const RESIGN_MAX: Duration = Duration::from_secs(5);
