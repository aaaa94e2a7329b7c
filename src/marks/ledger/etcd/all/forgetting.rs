//! Forgets the marks that no gate has used for their `forget_after`. The oldest gate does it for all.
//!
//! It watches the marks and the uses, and counts each mark's time from its latest change on its own clock. Safety
//! doesn't rest on that: one transaction raises the floor and deletes a mark that is unchanged, unused and unwanted.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{Client, EventType, KeyValue, Txn, TxnOp, TxnOpResponse, WatchOptions, WatchStream};
use tokio::time::{sleep, timeout_at};

use super::membership::Membership;
use super::values::{USE, mark_of, none_below, read_level, revision_is};
use crate::decide::crew::Level;
use crate::decide::proof::{NameId, Wait};
use crate::decide::rules::Forgetting;
use crate::marks::ledger::Floor;
use crate::marks::ledger::etcd::cluster::Answer;
use crate::marks::ledger::etcd::failure::Failure;
use crate::marks::ledger::etcd::floors::HeldFloors;
use crate::marks::ledger::etcd::jobs::WriterExit;
use crate::marks::ledger::etcd::pages::{ReadError, all_below};
use crate::marks::ledger::etcd::settings::DEADLINE;
use crate::marks::ledger::etcd::values::after_all_that_start_with;
use crate::observe::paced;

/// Never returns.
pub(super) async fn run(member: &Membership) -> WriterExit {
    let mut idle = Idle::default();
    loop {
        let rules = Arc::clone(&member.forgetting.borrow());
        if rules != idle.rules || member.rank() != Some(0) {
            idle = Idle {
                rules,
                ..Idle::default()
            };
        }
        if idle.is_on_duty(member)
            && let Err(error) = idle.follow(member).await
        {
            paced!(debug, %error, "no mark is forgotten while the store fails");
        }
        sleep(TICK).await;
    }
}

/// The marks that may go.
#[derive(Default)]
struct Idle {
    rules: Arc<Forgetting>,
    marks: HashMap<NameId, Passing>,
    agenda: BTreeSet<(Instant, NameId)>,
    /// The revision up to which all changes are known. Zero before the marks are read.
    known_at: i64,
}

struct Passing {
    name: Arc<str>,
    level: Level,
    revision: i64,
    after: Duration,
    due: Instant,
}

impl Idle {
    fn is_on_duty(&self, member: &Membership) -> bool {
        !self.rules.is_empty() && *member.forgetting.borrow() == self.rules && member.rank() == Some(0)
    }

    async fn follow(&mut self, member: &Membership) -> Result<(), ReadError> {
        let (cluster, keys) = (&member.cluster, &member.cluster.keys);
        if self.known_at == 0 {
            let revision = cluster.get(keys.marker(), None).await?.origin()?.revision;
            for prefix in Arc::clone(&self.rules).prefixes() {
                for part in all_below(cluster, &keys.mark(prefix)).await?.chunks(1000) {
                    part.iter().for_each(|kv| self.note_mark(member, kv));
                    // This thread also renews the membership.
                    tokio::task::yield_now().await;
                }
            }
            self.known_at = revision;
        }
        let mut news = self.watch(member).await?;
        while self.is_on_duty(member) {
            let until = tokio::time::Instant::now() + TICK;
            while let Ok(heard) = timeout_at(until, news.message()).await {
                let heard = heard.map_err(|error| Failure::of(&error))?;
                let Some(heard) = heard.filter(|heard| !heard.canceled()) else {
                    // etcd has compacted what was missed, so all times begin again.
                    self.known_at = 0;
                    return Err(Failure::Compacted.into());
                };
                for event in heard.events() {
                    event.kv().inspect(|kv| self.hear(member, event.event_type(), kv));
                }
            }
            while self.forget(member).await? && until.elapsed() < 4 * TICK {}
        }
        Ok(())
    }

    /// One watch from `mark/` to the end of `use:`, so that its news have one order.
    async fn watch(&self, member: &Membership) -> Result<WatchStream, Failure> {
        let (cluster, keys) = (&member.cluster, &member.cluster.keys);
        let end = after_all_that_start_with(keys.at(USE).as_bytes());
        let options = WatchOptions::new()
            .with_range(end)
            .with_start_revision(self.known_at + 1);
        let open = async |client: Client| {
            let mut watcher = client.watch_client().max_decoding_message_size(NEWS_BYTES_MAX);
            watcher.watch(keys.mark(""), Some(options.clone())).await
        };
        cluster.on(cluster.preferred(), DEADLINE, open).await
    }

    fn hear(&mut self, member: &Membership, event: EventType, kv: &KeyValue) {
        self.known_at = self.known_at.max(kv.mod_revision());
        let keys = &member.cluster.keys;
        match (keys.inside("mark/", kv.key()), event) {
            (Some(_), EventType::Put) => self.note_mark(member, kv),
            (Some(name), EventType::Delete) => drop(self.remove(NameId::of(name))),
            (None, _) => keys
                .read_use(kv.key())
                .into_iter()
                .for_each(|(id, _)| self.begin_again(id)),
        }
    }

    fn note_mark(&mut self, member: &Membership, kv: &KeyValue) {
        let Some(name) = member.cluster.keys.inside("mark/", kv.key()) else {
            return;
        };
        let id = NameId::of(name);
        self.remove(id);
        if let Ok(level) = read_level(kv)
            && let Some(fate) = self.rules.fate(name, level.format)
        {
            let passing = Passing {
                name: name.into(),
                level,
                revision: kv.mod_revision(),
                after: fate.after,
                due: Instant::now() + fate.after,
            };
            self.add(id, passing);
        }
    }

    fn add(&mut self, id: NameId, passing: Passing) {
        self.agenda.insert((passing.due, id));
        self.marks.insert(id, passing);
    }

    fn remove(&mut self, id: NameId) -> Option<Passing> {
        let passing = self.marks.remove(&id)?;
        self.agenda.remove(&(passing.due, id));
        Some(passing)
    }

    fn begin_again(&mut self, id: NameId) {
        if let Some(passing) = self.remove(id) {
            let due = Instant::now() + passing.after;
            self.add(id, Passing { due, ..passing });
        }
    }

    /// Deletes some marks whose time is over. False if there are none.
    async fn forget(&mut self, member: &Membership) -> Result<bool, ReadError> {
        let (cluster, keys, now) = (&member.cluster, &member.cluster.keys, Instant::now());
        let mut bytes = 0;
        let due = self.agenda.iter().take_while(|(due, id)| {
            bytes += 2 * self.marks[id].name.len();
            *due <= now && bytes < BATCH_BYTES_MAX
        });
        let due: Vec<NameId> = due.take(BATCH_MAX).map(|(_, id)| *id).collect();
        if due.is_empty() || member.is_held(None, Wait::Unchecked) {
            return Ok(false);
        }
        // A mark that is in use must not lift the floor. So the same tests run twice, first without a write.
        let tests = |id: &NameId| {
            Txn::new().when([
                revision_is(keys.mark(&self.marks[id].name), self.marks[id].revision),
                revision_is(keys.want(*id), 0),
                none_below(keys.uses(*id)),
            ])
        };
        let trial: Vec<TxnOp> = due.iter().map(|id| TxnOp::txn(tests(id))).collect();
        let unused = passed(
            &due,
            cluster
                .transact(&Txn::new().and_then(trial))
                .await?
                .op_responses(),
        );
        let mut gone = Vec::new();
        if !unused.is_empty() {
            let held = HeldFloors::read(cluster, 0).await?;
            let (mut floors, mut writes) = (held.floors.clone(), Vec::new());
            for id in &unused {
                let Passing { name, level, .. } = &self.marks[id];
                let fate = self
                    .rules
                    .fate(name, level.format)
                    .expect("only passing marks are kept");
                let mark = mark_of(Level {
                    format: fate.format,
                    ..*level
                });
                floors.raise(&Floor {
                    pattern: fate.pattern.clone(),
                    mark,
                });
                writes.push(TxnOp::txn(
                    tests(id).and_then([TxnOp::delete(keys.mark(name), None)]),
                ));
            }
            writes.extend(held.writes(keys, &floors));
            let unchanged = Txn::new().when([revision_is(keys.floors(), held.revision.0)]);
            gone = passed(
                &unused,
                cluster
                    .transact(&unchanged.and_then(writes))
                    .await?
                    .op_responses(),
            );
        }
        let names: Vec<Arc<str>> = gone
            .into_iter()
            .filter_map(|id| Some(self.remove(id)?.name))
            .collect();
        due.into_iter().for_each(|id| self.begin_again(id));
        member.keeper().inspect(|keeper| keeper.forgotten(&names));
        Ok(true)
    }
}

/// The resources whose tests have held.
fn passed(ids: &[NameId], answers: Vec<TxnOpResponse>) -> Vec<NameId> {
    let has_passed =
        |answer: &TxnOpResponse| matches!(answer, TxnOpResponse::Txn(tested) if tested.succeeded());
    let both = ids.iter().zip(answers);
    both.filter(|(_, answer)| has_passed(answer))
        .map(|(id, _)| *id)
        .collect()
}

const TICK: Duration = Duration::from_millis(100);
const BATCH_MAX: usize = 120;
const BATCH_BYTES_MAX: usize = 512 * 1024;
const NEWS_BYTES_MAX: usize = 256 * 1024 * 1024;
