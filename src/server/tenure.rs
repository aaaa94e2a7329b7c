//! Follows the ownership of a shared store. Each time this instance becomes the owner, a tenure begins, with
//! a new keeper. When the tenure ends, its flights end too. This runs until the end of the process, also
//! while a stop waits for requests in flight.

use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwap;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;

use super::core::{Cores, Message};
use super::empty_start::{self, Predecessor};
use super::kill_timer::KillTimer;
use super::naming::{Naming, NotRecalled, aside, etcd_retry};
use super::proof::Proof;
use super::store::{hold_of, without_memos};
use super::{Failure, OnPause, end_hold};
use crate::config::Store;
use crate::decide::rules::Misfits;
use crate::marks::keeper::{CurrentKeeper, Keeper, Marks};
use crate::marks::ledger::etcd::{EtcdLedger, Event, OpenError};
use crate::marks::ledger::{Found, Ledger, Mark, MemoError, SettleAfter};
use crate::observe::events::Role;
use crate::observe::{Metrics, Turn, record};
use crate::server::admin::Effective;

/// What a tenure needs, and what it changes.
pub struct Tenures {
    pub current_keeper: Arc<CurrentKeeper>,
    pub proof: Arc<Proof>,
    pub cores: Cores,
    pub metrics: Arc<Metrics>,
    /// The present configuration: its rules must be able to read the stored marks.
    pub effective: Arc<ArcSwap<Effective>>,
    /// What a crash has to be waited out for.
    pub settle_after: SettleAfter,
    pub on_pause: OnPause,
    /// The configured store, until a tenure has found out whether its marks are empty.
    pub unexamined: Option<Store>,
    pub naming: Arc<Mutex<Naming>>,
    /// Waits for the end of the wait after a crash. Replacing the set aborts the task.
    pub hold: JoinSet<()>,
}

impl Tenures {
    /// Reacts to the events of the store. Returns when this instance can't go on.
    pub async fn follow(mut self, mut events: UnboundedReceiver<Event>) -> Failure {
        while let Some(event) = events.recv().await {
            match event {
                Event::Elected {
                    ledger,
                    marks,
                    found,
                    answered_at,
                } => {
                    let predecessor = self.note_empty_start(&ledger).await;
                    let _no_reload = match self.recall_names(&ledger).await {
                        Ok(Some(naming)) => naming,
                        Ok(None) => continue,
                        Err(error) => {
                            // This tenure has sent nothing, so the store keeps the note of the owner before.
                            let _only_a_longer_wait = ledger.close(found.clean);
                            return without_memos(&error);
                        }
                    };
                    if let Err(failure) = self.begin(ledger, marks, found, predecessor, answered_at) {
                        return failure;
                    }
                }
                Event::Lapsed => {
                    self.note(Turn::Lapsed, "it could not renew its lease in time");
                    tracing::warn!("{}", record::LAPSED);
                    self.current_keeper.get().lapse();
                    self.cores.tell(|| Message::Disown);
                }
                Event::Regained => {
                    self.note(Turn::Regained, "its lease was renewed after all");
                    tracing::info!("{}", record::REGAINED);
                }
                Event::Ended(why) => self.end(&why),
                Event::Fatal(error) => return Failure::OpenEtcd(error),
            }
        }
        // The sender lives longer than this task, unless its thread has failed.
        Failure::OpenEtcd(OpenError::Failed(
            "the thread for the marks in etcd has ended by itself; this is a bug".to_owned(),
        ))
    }

    /// If etcd doesn't answer, the next tenure asks again.
    async fn note_empty_start(&mut self, ledger: &Arc<EtcdLedger>) -> Predecessor {
        let Some(store) = self.unexamined.take() else {
            return Predecessor::Gate;
        };
        let ledger = Arc::clone(ledger);
        let memos = Arc::clone(self.current_keeper.memos());
        let metrics = Arc::clone(&self.metrics);
        let examine =
            move || empty_start::note(&store, &*ledger, &memos, &metrics).map_err(|_| Box::new(store));
        match tokio::task::spawn_blocking(examine).await {
            Ok(Ok(predecessor)) => return predecessor,
            Ok(Err(store)) => self.unexamined = Some(*store),
            Err(_panic) => {}
        }
        Predecessor::Gate
    }

    /// Takes over the names that other gates have used. `None` if the tenure ends before etcd answers.
    async fn recall_names(
        &self,
        ledger: &Arc<EtcdLedger>,
    ) -> Result<Option<OwnedMutexGuard<Naming>>, NotRecalled> {
        let mut retry = etcd_retry();
        while ledger.over().is_none() {
            let marks = Arc::clone(ledger);
            let recall = move |naming: &mut Naming| naming.recall(&*marks);
            match aside(Arc::clone(&self.naming).lock_owned().await, recall).await {
                (naming, Ok(())) => return Ok(Some(naming)),
                (_, Err(NotRecalled::Memo(MemoError::Unavailable(why)))) => {
                    tracing::debug!(why, "the earlier names can't be read yet")
                }
                (_, Err(lasting)) => return Err(lasting),
            }
            tokio::time::sleep(retry.next()).await;
        }
        Ok(None)
    }

    fn begin(
        &mut self,
        ledger: Arc<EtcdLedger>,
        stored: Vec<(String, Mark)>,
        found: Found,
        predecessor: Predecessor,
        answered_at: Instant,
    ) -> Result<(), Failure> {
        let mut marks = Marks::default();
        let (effective, mut misfits) = (self.effective.load(), Misfits::default());
        for (name, mark) in &stored {
            misfits.look(&effective.kinds, name, mark.format);
            marks.load(name, mark.token);
        }
        let fitting = misfits.complaint().map(Failure::OtherKinds).map_or(Ok(()), Err);
        if let Err(failure) = fitting.and_then(|()| self.start_kill_timer(&ledger)) {
            // This tenure has sent nothing, so the store keeps the note of the owner before.
            ledger.close(found.clean)?;
            return Err(failure);
        }
        let hold = ledger.overlap() + hold_of(found, self.settle_after.get());
        let keeper = Keeper::since(answered_at, marks, ledger, Arc::clone(&self.metrics), hold);
        if keeper.fences.is_one_of_several {
            tracing::info!(active = "all", "{}", record::ELECTED);
        } else if hold.is_zero() {
            tracing::info!(fences = keeper.fences(), "{}", record::ELECTED);
        } else {
            if predecessor == Predecessor::Nobody {
                tracing::info!(fences = 0, "{}", record::ELECTED);
            }
            let why = predecessor.explain_wait(&keeper, record::ELECTED_AFTER_CRASH);
            tracing::warn!(fences = keeper.fences(), ?hold, "{why}");
        }
        self.note(Turn::Elected, "it owns the marks");
        self.hold = JoinSet::new();
        let ending = end_hold(Arc::clone(&keeper), self.settle_after.clone());
        self.hold.spawn(ending);
        self.proof.replace_keeper(keeper)
    }

    fn start_kill_timer(&self, ledger: &EtcdLedger) -> Result<(), Failure> {
        if self.on_pause == OnPause::Die {
            ledger.set_watchdog(Box::new(KillTimer::new(self.cores.clone())?));
            tracing::info!(
                "if this process is paused past store.owner_ttl, the kernel kills it; let a service manager restart it"
            );
        }
        Ok(())
    }

    fn end(&mut self, why: &str) {
        tracing::warn!(why, "{}", record::STANDBY);
        self.note(Turn::Ended, why);
        self.hold = JoinSet::new();
        self.current_keeper
            .replace(Keeper::vacant(Arc::clone(&self.metrics)));
        self.cores.tell(|| Message::Disown);
    }

    /// Counts the change of ownership, and reports it as an event.
    fn note(&self, turn: Turn, why: &str) {
        let role = match turn {
            Turn::Elected | Turn::Regained => Role::Active,
            Turn::Lapsed | Turn::Ended => Role::Standby,
        };
        self.metrics.owner.count(turn);
        self.metrics.events.ownership(role, why);
    }
}
