//! Keeps the names of this gate's resources in step with the memo `names` and, if all gates are active, with the other
//! gates. The methods wait for the disk or for etcd.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, OwnedMutexGuard};

use super::agreement::Occasion;
use super::formats::OtherFormat;
use super::names::{Entry, Names};
use super::proof::Proof;
use super::reload::warn_of_old_names;
use super::rollout::{Agreed, Rollout};
use super::spellings::note_spellings;
use super::succession::{inherit, renames_of};
use crate::base::pause::Pause;
use crate::gate::Config;
use crate::marks::keeper::CurrentKeeper;
use crate::marks::ledger::etcd::Agent;
use crate::marks::ledger::{Ledger, Memo, MemoError};
use crate::server::admin::{Effective, NotReloaded};

/// It is locked during a reload, and while a tenure begins. A tenure that began during a reload could serve under rules
/// that were compared neither with the marks nor with the other gates.
pub(super) struct Naming {
    current_keeper: Arc<CurrentKeeper>,
    proof: Arc<Proof>,
    config: Arc<Config>,
    effective: Arc<Effective>,
    /// With `store.active: all`.
    rollout: Option<Rollout>,
    /// What this gate has saved last.
    saved: Vec<Entry>,
    /// If the last try to save has failed: whether it was to forget the old names.
    unsaved: Option<bool>,
    has_served: bool,
    /// For each listener of a reload, the patterns of the names that it has from the memo.
    recalled: Vec<Vec<String>>,
}

/// Why a gate must not begin to serve.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotRecalled {
    #[error(transparent)]
    Memo(#[from] MemoError),
    #[error(transparent)]
    Format(#[from] OtherFormat),
}

impl Naming {
    /// Must come before the first connection is accepted. A gate with its own marks takes the stored names over now.
    pub(super) fn start(
        (config, effective): (&Arc<Config>, Arc<Effective>),
        current_keeper: &Arc<CurrentKeeper>,
        proof: &Arc<Proof>,
        agent: Option<&Arc<Agent>>,
    ) -> Result<Arc<Mutex<Naming>>, NotRecalled> {
        let of_several = agent.filter(|_| config.are_all_active());
        let mut naming = Naming {
            rollout: of_several.map(|agent| Rollout::new(Arc::clone(agent), config, &effective.json)),
            current_keeper: Arc::clone(current_keeper),
            proof: Arc::clone(proof),
            config: Arc::clone(config),
            effective,
            saved: Vec::new(),
            unsaved: None,
            has_served: false,
            recalled: Vec::new(),
        };
        // A reload needs the descriptions of the rules that it replaces.
        naming.names();
        if agent.is_none() {
            naming.recall(current_keeper.get().ledger())?;
        }
        Ok(Arc::new(Mutex::new(naming)))
    }

    /// Takes over the stored names, and saves the own ones. The gate must not serve before this has succeeded.
    pub(super) fn recall(&mut self, ledger: &dyn Ledger) -> Result<(), NotRecalled> {
        let stored = self.current_keeper.memos().read(Memo::Names)?;
        match self.names().check_formats(&stored) {
            // An operator is changing the format at one gate after the other.
            Err(other) if self.has_served => tracing::warn!("{other}"),
            checked => checked?,
        }
        self.take_over(&stored)?;
        let spellings = note_spellings(&self.config, ledger);
        spellings.map_err(|error| MemoError::Unavailable(format!("{UNSEARCHED}: {error}")))?;
        self.note_new_names(&self.config);
        self.has_served = true;
        self.declare(Occasion::Resume);
        if let Some(warning) = self.save(false) {
            tracing::warn!("{warning}");
        }
        let listeners = self.config.listeners.iter();
        let renamed = listeners.filter(|one| one.settings.keeps_old_names());
        let renamed: Vec<_> = renamed.map(|one| one.listener.name.to_string()).collect();
        warn_of_old_names(&renamed);
        Ok(())
    }

    /// Gives the rules of a reload the earlier names, and then does [`Rollout::propose`].
    pub(super) fn propose(
        &mut self,
        after: &Config,
        effective: &Effective,
        forget_old_names: bool,
    ) -> Result<Option<Agreed>, NotReloaded> {
        if !forget_old_names {
            inherit(&after.listeners, &self.config.listeners);
        }
        let names = Names::of(after, &effective.json);
        let stored = match forget_old_names {
            true => Vec::new(),
            false => self.stored_for(&names)?,
        };
        let keeper = self.current_keeper.get();
        let mut ask_other_gates = || {
            // A gate that stands by searches when its tenure begins.
            if keeper.is_owner() {
                let spellings = note_spellings(after, keeper.ledger());
                spellings.map_err(|error| NotReloaded(format!("{UNSEARCHED}: {error}")))?;
            }
            let rollout = self.rollout.as_mut();
            rollout
                .map(|rollout| rollout.propose(after, &effective.json, forget_old_names))
                .transpose()
        };
        // As at a start, new rules must agree with the other gates by themselves.
        let mut agreed = ask_other_gates()?;
        self.recalled = names.take_over(&stored);
        if self.recalled.iter().any(|patterns| !patterns.is_empty()) {
            agreed = ask_other_gates()?;
        }
        self.note_new_names(after);
        Ok(agreed)
    }

    /// The entries that a reload takes over. A gate that has not served yet gets them from [`Naming::recall`].
    fn stored_for(&self, after: &Names<'_>) -> Result<Vec<Entry>, NotReloaded> {
        let running = self.names().entries();
        if !self.has_served || after.entries() == running {
            return Ok(Vec::new());
        }
        // Without etcd, the gate goes by what it has read last. Its next tenure reads the memo again.
        let memos = self.current_keeper.memos();
        let stored: Vec<Entry> = memos.read(Memo::Names).or_else(|error| {
            memos
                .latest(Memo::Names)
                .ok_or_else(|| NotReloaded(format!("the earlier names can't be read: {error}")))
        })?;
        let checked = after.check_formats(&[&stored[..], &running].concat());
        checked.map_err(|other| NotReloaded(other.to_string()))?;
        Ok(stored)
    }

    fn note_new_names(&self, config: &Config) {
        let names = renames_of(&config.listeners)
            .into_iter()
            .map(|rename| rename.to.pattern);
        self.current_keeper.get().doubts.set_new_names(names.collect());
    }

    /// The last step of a reload. It gives warnings.
    pub(super) fn conclude(
        &mut self,
        (config, effective): (&Arc<Config>, Arc<Effective>),
        agreed: Option<Agreed>,
        forget_old_names: bool,
    ) -> Vec<String> {
        (self.config, self.effective) = (Arc::clone(config), effective);
        let rollout = self.rollout.as_mut().zip(agreed);
        let mut warnings = rollout.map_or_else(Vec::new, |(rollout, agreed)| rollout.conclude(agreed));
        if let Err(error) = self.proof.add_names(std::mem::take(&mut self.recalled)) {
            warnings.push(format!(
                "the earlier names can't be recorded: {error}; reload again"
            ));
        }
        if self.names().entries() != self.saved || forget_old_names {
            match self.current_keeper.get().is_owner() {
                true => warnings.extend(self.save(forget_old_names)),
                // The memo is about the gates that serve.
                false => self.unsaved = Some(false),
            }
        }
        warnings
    }

    /// Lets this gate join the other active ones, and repeats a save that has failed, until the task is aborted.
    pub(super) async fn maintain(naming: Arc<Mutex<Naming>>) {
        let mut retry = etcd_retry();
        while !aside(Arc::clone(&naming).lock_owned().await, Naming::introduce)
            .await
            .1
        {
            tokio::time::sleep(retry.next()).await;
        }
        let mut pause = Pause::new(PERIOD, PAUSE_MAX);
        let mut wait = PERIOD;
        let mut next_search = Instant::now();
        loop {
            tokio::time::sleep(wait).await;
            let mut naming = Arc::clone(&naming).lock_owned().await;
            naming.rollout.iter_mut().for_each(Rollout::warn_of_older_gates);
            if naming.rollout.is_some() && next_search <= Instant::now() {
                (naming, next_search) = aside(naming, Naming::search_again).await;
            }
            let Some(forget) = naming.unsaved.filter(|_| naming.current_keeper.get().is_owner()) else {
                continue;
            };
            let (_, failure) = aside(naming, move |naming| naming.save(forget)).await;
            if failure.is_some() {
                wait = pause.next();
            } else {
                pause.reset();
                wait = PERIOD;
                tracing::info!("the names of the resources are saved now");
            }
        }
    }

    /// Another active gate may still have the rules without a type, and make marks of other spellings. Returns the time
    /// of the next search, so that searching takes only a small share of etcd's time.
    fn search_again(&mut self) -> Instant {
        let keeper = self.current_keeper.get();
        let start = Instant::now();
        if keeper.is_owner()
            && let Err(error) = note_spellings(&self.config, keeper.ledger())
        {
            tracing::debug!(%error, "{UNSEARCHED}");
        }
        Instant::now() + start.elapsed() * SEARCH_PAUSE_FACTOR
    }

    /// Makes the first declaration. Rules that have served go on with their rename. Other rules may be a mistake, so they
    /// must agree with the running gates by themselves. False if etcd doesn't answer.
    fn introduce(&mut self) -> bool {
        if self.rollout.is_none() {
            return true;
        }
        let occasion = match self.current_keeper.memos().read(Memo::Names) {
            Err(MemoError::Unavailable(_)) => return false,
            Ok(stored) if self.names().have_served(&stored) && self.take_over(&stored).is_ok() => {
                Occasion::Resume
            }
            // An unreadable memo ends the process when its tenure begins.
            Ok(_) | Err(MemoError::Unreadable { .. }) => Occasion::Start,
        };
        self.declare(occasion);
        true
    }

    fn declare(&mut self, occasion: Occasion) {
        if let Some(rollout) = &mut self.rollout {
            rollout.declare(&self.config, &self.effective.json, occasion);
        }
    }

    fn take_over(&self, stored: &[Entry]) -> Result<(), MemoError> {
        let described = self.proof.add_names(self.names().take_over(stored));
        described
            .map_err(|error| MemoError::Unavailable(format!("the earlier names can't be recorded: {error}")))
    }

    /// Gives a warning if it fails.
    fn save(&mut self, forget_old_names: bool) -> Option<String> {
        let (names, memos) = (self.names(), self.current_keeper.memos());
        let saved = memos.change(Memo::Names, |stored| names.record(stored, forget_old_names));
        self.saved = saved.as_ref().map(|_| names.entries()).unwrap_or_default();
        self.unsaved = saved.is_err().then_some(forget_old_names);
        saved.err().map(|error| {
            format!(
                "the names of the resources are not saved yet: {error}. The gate tries again; until then, don't \
                 restart a gate during a rename"
            )
        })
    }

    fn names(&self) -> Names<'_> {
        Names::of(&self.config, &self.effective.json)
    }
}

/// Does the work on another thread, because this one accepts the clients' connections.
pub(super) async fn aside<T: Send + 'static>(
    mut naming: OwnedMutexGuard<Naming>,
    work: impl FnOnce(&mut Naming) -> T + Send + 'static,
) -> (OwnedMutexGuard<Naming>, T) {
    let working = tokio::task::spawn_blocking(move || {
        let outcome = work(&mut naming);
        (naming, outcome)
    });
    working
        .await
        .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// The pauses between attempts to read the names from etcd. The gate doesn't serve meanwhile, so they stay short.
pub(super) fn etcd_retry() -> Pause {
    Pause::new(Duration::from_millis(100), Duration::from_secs(1))
}

const UNSEARCHED: &str = "the marks can't be searched for other spellings of the ids that have a type now";
const SEARCH_PAUSE_FACTOR: u32 = 20;
const PERIOD: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(20);
