//! Deletes (*forgets*) the marks that no gate has used for their rule's `forget_after`, with `store.active: all`. A
//! mark is a resource's highest token. The oldest gate does this for all gates. A *floor*, the lowest valid token for
//! all resources of a pattern that have no mark, then refuses stale tokens in place of the deleted marks.
//!
//! A gate has a usage record in etcd for each resource that it uses, and deletes it when it *leaves* the resource. To
//! find idle marks, the task watches these deletions, and scans the marks four times in each `forget_after`. Safety
//! doesn't depend on that. A transaction deletes a mark only if it is unchanged and covered by the floors, and has
//! neither a usage record nor a pending change.
//!
//! The floors are raised first, and once for many marks. The reason is that each change of the floors fails the
//! transactions in flight that create a resource's first mark.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{Client, KeyValue, Txn, TxnOp, TxnResponse, WatchFilterType, WatchOptions};
use futures_util::future::join_all;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::idle::IdleTracker;
use super::registration::Registration;
use super::values::{USE, mark_of, nested, none_with_prefix, revision_is};
use crate::base::Token;
use crate::base::backoff::Backoff;
use crate::decide::membership::MarkLevel;
use crate::decide::owner::Revision;
use crate::decide::proof::{RaiseWait, ResourceId};
use crate::decide::rules::{ForgetPolicy, MarkExpiry};
use crate::marks::ledger::etcd::cluster::EtcdResponse;
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::floors::StoredFloors;
use crate::marks::ledger::etcd::jobs::WriterExit;
use crate::marks::ledger::etcd::pages::{EtcdReadError, SmallPages, latest_revision};
use crate::marks::ledger::etcd::settings::DEADLINE;
use crate::marks::ledger::etcd::values::read_mark;
use crate::marks::ledger::{Floor, FloorLimit, Floors};
use crate::observe::paced;

/// Runs one sweeper for each `forget_after` while this gate is the oldest. Never returns.
pub(super) async fn run(registration: &Registration) -> WriterExit {
    let mut pause = Backoff::new(TICK, DEADLINE);
    loop {
        let rules = Arc::clone(&registration.forget_policy.borrow());
        if !should_sweep(registration, &rules) {
            sleep(TICK).await;
            continue;
        }
        let revision = latest_revision(&registration.cluster).await;
        if let Ok(revision) = revision {
            let deleting = Mutex::new(());
            let sweeper = |after| GroupSweeper {
                registration,
                rules: &rules,
                deleting: &deleting,
                idle_tracker: RefCell::new(IdleTracker::new(after)),
            };
            let sweepers: Vec<GroupSweeper<'_>> = rules.durations().into_iter().map(sweeper).collect();
            let responsibility = async {
                while should_sweep(registration, &rules) {
                    sleep(TICK).await;
                }
            };
            tokio::select! {
                () = responsibility => {}
                () = Box::pin(follow(registration, &sweepers, revision)) => {}
            }
        }
        sleep(pause.pause_after(&revision)).await;
    }
}

fn should_sweep(registration: &Registration, rules: &Arc<ForgetPolicy>) -> bool {
    let present = registration.forget_policy.borrow();
    !rules.is_empty()
        && (Arc::ptr_eq(&present, rules) || *present == *rules)
        && registration.rank() == Some(0)
}

/// Runs the sweepers while watching the leaves after the revision `known_at`. Returns if etcd has compacted leaves
/// that the watch missed. All idle times must then start again.
async fn follow(registration: &Registration, sweepers: &[GroupSweeper<'_>], mut known_at: i64) {
    let mut pause = Backoff::new(TICK, DEADLINE);
    loop {
        let began = Instant::now();
        tokio::select! {
            biased;
            watched = watch(registration, sweepers, &mut known_at) => match watched {
                Ok(()) => return,
                Err(error) => paced!(debug, %error, "no mark is forgotten while marks can't be saved"),
            },
            _never = join_all(sweepers.iter().map(GroupSweeper::run)) => {}
        }
        if began.elapsed() > DEADLINE {
            pause.reset();
        }
        sleep(pause.next()).await;
    }
}

async fn watch(
    registration: &Registration,
    sweepers: &[GroupSweeper<'_>],
    known_at: &mut i64,
) -> Result<(), EtcdError> {
    let cluster = &registration.cluster;
    let keys = &registration.cluster.keys;
    let options = WatchOptions::new()
        .with_prefix()
        .with_filters([WatchFilterType::NoPut])
        .with_start_revision(*known_at + 1);
    let open = async |client: Client| {
        let mut watcher = client.watch_client().max_decoding_message_size(EVENTS_BYTES_MAX);
        watcher.watch(keys.at(USE), Some(options.clone())).await
    };
    let mut events = cluster
        .request_unchecked(cluster.preferred(), DEADLINE, open)
        .await?;
    while let Some(response) = events.message().await.map_err(|error| EtcdError::of(&error))?
        && !response.canceled()
    {
        for kv in response.events().iter().filter_map(|event| event.kv()) {
            *known_at = kv.mod_revision().max(*known_at);
            if let Some((id, _)) = keys.parse_usage_key(kv.key()) {
                sweepers
                    .iter()
                    .for_each(|sweeper| sweeper.idle_tracker.borrow_mut().record_use(id));
            }
        }
    }
    Ok(())
}

/// Forgets the marks of all rules with the same `forget_after`.
struct GroupSweeper<'m> {
    registration: &'m Registration,
    rules: &'m Arc<ForgetPolicy>,
    /// Lets only one sweeper at a time raise the floors and delete marks: a deletion fails if the floors change.
    deleting: &'m Mutex<()>,
    idle_tracker: RefCell<IdleTracker>,
}

/// A mark that has been idle for its `forget_after`. It is deleted unless a gate uses it now.
struct IdleMark<'m> {
    name: Arc<str>,
    id: ResourceId,
    token: Token,
    revision: i64,
    expiry: MarkExpiry<'m>,
}

impl<'m> GroupSweeper<'m> {
    async fn run(&self) {
        // After an interruption, the watch needs time to catch up.
        let mut pause = match self.idle_tracker.borrow().has_begun() {
            true => self.period().min(DEADLINE),
            false => Duration::ZERO,
        };
        loop {
            sleep(pause).await;
            pause = self.sweep().await.unwrap_or_else(|error| {
                paced!(debug, %error, "no mark is forgotten while marks can't be saved");
                Backoff::jittered(self.period().min(DEADLINE))
            });
        }
    }

    fn period(&self) -> Duration {
        (self.idle_tracker.borrow().after / 4).max(TICK)
    }

    /// Scans the marks once, and returns the pause before the next scan.
    async fn sweep(&self) -> Result<Duration, EtcdReadError> {
        let cluster = &self.registration.cluster;
        let after = self.idle_tracker.borrow().after;
        let revision = latest_revision(cluster).await?;
        let began = Instant::now();
        if !self.idle_tracker.borrow_mut().begin_period(revision, began) {
            return Ok(self.period());
        }
        let mut due = Vec::new();
        let mut bytes = 0;
        let mut staying = 0_u32;
        for prefix in self.rules.prefixes(Some(after)) {
            let mut pages = SmallPages::below(cluster, cluster.keys.mark(prefix));
            while let Some(page) = pages.next().await? {
                for kv in page
                    .iter()
                    .filter(|kv| self.idle_tracker.borrow().is_old(kv.mod_revision()))
                {
                    match self.as_idle_mark(kv) {
                        Some(mark) => {
                            bytes += size_of::<IdleMark<'_>>() + mark.name.len();
                            due.push(mark);
                        }
                        None => staying += 1,
                    }
                }
                if bytes > DUE_BYTES_MAX {
                    bytes = 0;
                    self.forget(std::mem::take(&mut due), began).await?;
                }
            }
        }
        self.forget(due, began).await?;
        Ok(self
            .period()
            .saturating_sub(began.elapsed())
            .max(PAUSE_PER_MARK * staying))
    }

    /// Decodes an old mark. Returns `None` if its rule doesn't have this sweeper's `forget_after`.
    fn as_idle_mark(&self, kv: &KeyValue) -> Option<IdleMark<'m>> {
        let name = self.registration.cluster.keys.strip_folder("mark/", kv.key())?;
        let mark = read_mark(kv.value()).ok()?;
        let expiry = self.rules.expiry_of(name, mark.format)?;
        (expiry.after == self.idle_tracker.borrow().after).then(|| IdleMark {
            name: name.into(),
            id: ResourceId::of(name),
            token: mark.token,
            revision: kv.mod_revision(),
            expiry,
        })
    }

    async fn forget(&self, mut due: Vec<IdleMark<'_>>, began: Instant) -> Result<(), EtcdReadError> {
        due.retain(|mark| !self.idle_tracker.borrow_mut().was_used(mark.id));
        if due.is_empty() {
            return Ok(());
        }
        let _deleting = self.deleting.lock().await;
        let floors = self.raise_floors(&mut due).await?;
        let mut batches = due.chunks(count_fitting(&due, DELETIONS_MAX)).peekable();
        while batches.peek().is_some() {
            // Deletions delay requests, so few run at once. But they must outpace the new marks of any number of
            // gates, so more run at once when the sweep is late.
            let lateness = 2 * began.elapsed().as_millis() / self.period().as_millis();
            let at_once = batches.by_ref().take(1 << lateness.min(4));
            let deleted = join_all(at_once.map(|batch| self.delete(batch, floors))).await;
            deleted.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Raises the floors until they cover these marks, and returns the floors' revision. A mark that is in use must not
    /// raise its floor, so the highest marks are checked in etcd first. Marks that fail the check are removed from `due`.
    async fn raise_floors(&self, due: &mut Vec<IdleMark<'_>>) -> Result<Revision, EtcdReadError> {
        let cluster = &self.registration.cluster;
        let keys = &self.registration.cluster.keys;
        let mut held = StoredFloors::read(cluster, 0).await?;
        self.exclude_beyond_max_step(due, &held.floors).await?;
        let before = held.floors.clone();
        let width = count_fitting(due, DELETIONS_PER_GROUP);
        due.sort_by_key(|mark| mark.token);
        let mut untested = std::mem::take(due);
        while !untested.is_empty() {
            let highest = untested.split_off(untested.len().saturating_sub(width));
            if highest
                .iter()
                .all(|mark| held.covers(&mark.name, mark.token, mark.expiry.format))
            {
                due.extend(highest);
                continue;
            }
            let trial: Vec<TxnOp> = highest
                .iter()
                .map(|mark| TxnOp::txn(self.deletion_conditions(mark)))
                .collect();
            let response = cluster.transact(&Txn::new().and_then(trial)).await?;
            for (mark, tested) in highest.into_iter().zip(nested(&response)) {
                if self.has_passed(&mark, &tested) {
                    held.floors.raise(&mark.floor());
                    due.push(mark);
                }
            }
        }
        if held.floors == before {
            return Ok(held.revision);
        }
        let response = self.write(held.revision, held.writes(keys, &held.floors)).await?;
        Ok(Revision(response.origin()?.revision))
    }

    /// Removes from `due` the marks that would raise their floor by more than `max_step`.
    async fn exclude_beyond_max_step(
        &self,
        due: &mut Vec<IdleMark<'_>>,
        floors: &Floors,
    ) -> Result<(), EtcdReadError> {
        let marks = due.iter().map(|mark| (&*mark.name, mark.token, mark.expiry));
        for mut limit in FloorLimit::all_for(marks, floors) {
            if let Some(prefix) = limit.prefix_to_read() {
                self.compare_with_all(&mut limit, &prefix).await?;
            }
            let highest = limit.highest_to_forget();
            due.retain(|mark| Some(mark.token) <= highest || !limit.applies_to(&mark.expiry));
        }
        Ok(())
    }

    async fn compare_with_all(&self, limit: &mut FloorLimit, prefix: &str) -> Result<(), EtcdReadError> {
        let cluster = &self.registration.cluster;
        let mut pages = SmallPages::below(cluster, cluster.keys.mark(prefix));
        while let Some(page) = pages.next().await? {
            for kv in &page {
                if let Some((name, mark)) = cluster
                    .keys
                    .strip_folder("mark/", kv.key())
                    .zip(read_mark(kv.value()).ok())
                {
                    limit.compare_with(name, mark);
                }
            }
        }
        Ok(())
    }

    /// Deletes these marks. `floors` is the revision of the floors that cover them.
    async fn delete(&self, batch: &[IdleMark<'_>], floors: Revision) -> Result<(), EtcdError> {
        let keys = &self.registration.cluster.keys;
        let idle: Vec<&IdleMark<'_>> = batch
            .iter()
            .filter(|mark| !self.idle_tracker.borrow_mut().was_used(mark.id))
            .collect();
        let deletion = |mark: &&IdleMark<'_>| {
            TxnOp::txn(
                self.deletion_conditions(mark)
                    .and_then([TxnOp::delete(keys.mark(&mark.name), None)]),
            )
        };
        let group = |marks: &[&IdleMark<'_>]| {
            TxnOp::txn(Txn::new().and_then(marks.iter().map(deletion).collect::<Vec<_>>()))
        };
        let response = self
            .write(floors, idle.chunks(DELETIONS_PER_GROUP).map(group).collect())
            .await?;
        let tested = idle
            .iter()
            .zip(nested(&response).flat_map(|group| nested(&group)));
        let gone = tested.filter(|(mark, tested)| self.has_passed(mark, tested));
        let names: Vec<Arc<str>> = gone.map(|(mark, _)| Arc::clone(&mark.name)).collect();
        self.registration
            .keeper()
            .inspect(|keeper| keeper.on_marks_forgotten(&names));
        Ok(())
    }

    /// Sends `writes` unless the floors have changed since the revision `floors`. An operator may have lowered them.
    async fn write(&self, floors: Revision, writes: Vec<TxnOp>) -> Result<TxnResponse, EtcdError> {
        let registration = self.registration;
        let cluster = &self.registration.cluster;
        if !should_sweep(registration, self.rules) || registration.is_blocked(None, RaiseWait::Unchecked) {
            return Err(EtcdError::Busy);
        }
        let unchanged = Txn::new().when([revision_is(cluster.keys.floors(), floors.0)]);
        let response = cluster.transact(&unchanged.and_then(writes)).await?;
        response.succeeded().then_some(response).ok_or(EtcdError::Busy)
    }

    /// The conditions for deleting a mark: it is unchanged, no change of it is pending, and no gate uses its resource.
    fn deletion_conditions(&self, mark: &IdleMark<'_>) -> Txn {
        let keys = &self.registration.cluster.keys;
        Txn::new().when([
            revision_is(keys.mark(&mark.name), mark.revision),
            revision_is(keys.pending_change(mark.id), 0),
            none_with_prefix(keys.usage_prefix(mark.id)),
        ])
    }

    /// Whether the mark has passed the comparisons of [`GroupSweeper::deletion_conditions`]. If not, its idle time starts again.
    fn has_passed(&self, mark: &IdleMark<'_>, tested: &TxnResponse) -> bool {
        if !tested.succeeded() {
            self.idle_tracker.borrow_mut().record_use(mark.id);
        }
        tested.succeeded()
    }
}

impl IdleMark<'_> {
    fn floor(&self) -> Floor {
        let token = self.token;
        let format = self.expiry.format;
        let is_vacant = false;
        Floor {
            pattern: self.expiry.pattern.clone(),
            mark: mark_of(MarkLevel {
                token,
                format,
                is_vacant,
            }),
        }
    }
}

/// How many marks fit into one request, even if all have the longest name in `due`.
fn count_fitting(due: &[IdleMark<'_>], at_most: usize) -> usize {
    let longest = due.iter().map(|mark| mark.name.len()).max().unwrap_or(0);
    (NAMES_BYTES_MAX / (2 * longest + 1)).clamp(1, at_most)
}

const TICK: Duration = Duration::from_millis(100);
/// Deletions per nested transaction. etcd limits the operations along each path from the outermost transaction to an
/// innermost one, so nested groups allow more operations in total.
const DELETIONS_PER_GROUP: usize = 32;
const DELETIONS_MAX: usize = 16 * DELETIONS_PER_GROUP;
/// The limit for the bytes of the names in one request.
const NAMES_BYTES_MAX: usize = 512 * 1024;
/// A scan deletes the idle marks that it has collected once they take this much memory.
const DUE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The least pause after a scan, for each old mark of another rule below the same prefix. With many such marks the
/// scans become rarer, so that they don't keep etcd busy.
const PAUSE_PER_MARK: Duration = Duration::from_micros(100);
const EVENTS_BYTES_MAX: usize = 256 * 1024 * 1024;
