//! Keeps this gate's resource names consistent with those of earlier runs and of other gates. Each resource's highest
//! token (its *mark*) is stored under its name. If the names differed, an old lock holder could find no mark, and pass.
//!
//! [`NamingSync`] reads and saves the list `names`, which is stored beside the marks and has the rules that gates have
//! used (`naming_entries.rs`). To *recall* or *take over* stored names means to fence under them too. If all gates are
//! active, [`NamingSync`] also publishes this gate's rules for the others (`rollout.rs`).
//!
//! It runs at the start, in each reload, and when a *term* begins: a period in which this gate holds its lease in etcd
//! and may admit writes. Its methods block on the disk or on etcd.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, OwnedMutexGuard};

use super::agreement::AgreementOccasion;
use super::formats::FormatChangeError;
use super::naming_entries::{NamingEntries, NamingEntry};
use super::proof::ProofCoordinator;
use super::reload::warn_of_old_names;
use super::rollout::{AgreedReload, DeclarationPublisher};
use super::spellings::load_spellings;
use super::succession::{inherit, renames_of};
use crate::base::backoff::Backoff;
use crate::gate::GateConfig;
use crate::marks::keeper::CurrentKeeper;
use crate::marks::ledger::etcd::EtcdAgent;
use crate::marks::ledger::{Ledger, MetadataError, MetadataList};
use crate::server::admin::{EffectiveConfig, ReloadError};

/// The state of the synchronization. It is locked during a reload, and while a term begins. Otherwise a term that
/// began during a reload could serve under rules that were compared neither with the marks nor with the other gates.
pub(super) struct NamingSync {
    /// Holds the keeper: the in-memory state of all resources.
    current_keeper: Arc<CurrentKeeper>,
    /// Stores the names that this gate fences beside the marks, so that other gates know them if this gate crashes.
    proof: Arc<ProofCoordinator>,
    config: Arc<GateConfig>,
    effective: Arc<EffectiveConfig>,
    /// Publishes the rules for the other gates. It exists only with `store.active: all`.
    rollout: Option<DeclarationPublisher>,
    /// The entries of this gate's last successful save.
    saved: Vec<NamingEntry>,
    /// `Some` if a save is still due. The value says whether that save has to forget the old names.
    pending_save: Option<bool>,
    /// Whether [`NamingSync::recall`] has succeeded once, so that the gate could serve.
    has_served: bool,
    /// During a reload: for each listener, the patterns of the names that it has taken from the stored list.
    recalled: Vec<Vec<String>>,
}

/// Why a gate must not begin to serve.
#[derive(Debug, thiserror::Error)]
pub(super) enum RecallError {
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error(transparent)]
    Format(#[from] FormatChangeError),
}

impl NamingSync {
    /// Call this before the first connection is accepted. A gate that doesn't share its marks takes over the stored names
    /// now. A gate with etcd does that when its term begins.
    pub(super) fn start(
        (config, effective): (&Arc<GateConfig>, Arc<EffectiveConfig>),
        current_keeper: &Arc<CurrentKeeper>,
        proof: &Arc<ProofCoordinator>,
        agent: Option<&Arc<EtcdAgent>>,
    ) -> Result<Arc<Mutex<NamingSync>>, RecallError> {
        let of_several = agent.filter(|_| config.are_all_active());
        let mut naming = NamingSync {
            rollout: of_several
                .map(|agent| DeclarationPublisher::new(Arc::clone(agent), config, &effective.json)),
            current_keeper: Arc::clone(current_keeper),
            proof: Arc::clone(proof),
            config: Arc::clone(config),
            effective,
            saved: Vec::new(),
            pending_save: None,
            has_served: false,
            recalled: Vec::new(),
        };
        // This caches the descriptions of the rules, which a later reload needs for the rules that it replaces.
        naming.names();
        if agent.is_none() {
            naming.recall(current_keeper.get().ledger())?;
        }
        Ok(Arc::new(Mutex::new(naming)))
    }

    /// Takes over the stored names, and saves this gate's own names. The gate must not serve before this has succeeded.
    pub(super) fn recall(&mut self, ledger: &dyn Ledger) -> Result<(), RecallError> {
        let stored = self.current_keeper.metadata_lists().read(MetadataList::Names)?;
        match self.names().check_formats(&stored) {
            // A gate that has served before only warns: an operator may be changing the format gate by gate.
            Err(other) if self.has_served => tracing::warn!("{other}"),
            checked => checked?,
        }
        self.take_over(&stored)?;
        let spellings = load_spellings(&self.config, ledger);
        spellings
            .map_err(|error| MetadataError::Unavailable(format!("{SPELLING_SEARCH_FAILED}: {error}")))?;
        self.record_new_names(&self.config);
        self.has_served = true;
        self.declare(AgreementOccasion::Resume);
        if let Some(warning) = self.save(false) {
            tracing::warn!("{warning}");
        }
        let listeners = self.config.listeners.iter();
        let renamed = listeners.filter(|one| one.settings.keeps_old_names());
        let renamed: Vec<_> = renamed.map(|one| one.listener.name.to_string()).collect();
        warn_of_old_names(&renamed);
        Ok(())
    }

    /// The first step of a reload. It gives the new rules the earlier names, and then calls [`DeclarationPublisher::propose`].
    pub(super) fn propose(
        &mut self,
        after: &GateConfig,
        effective: &EffectiveConfig,
        forget_old_names: bool,
    ) -> Result<Option<AgreedReload>, ReloadError> {
        if !forget_old_names {
            inherit(&after.listeners, &self.config.listeners);
        }
        let names = NamingEntries::of(after, &effective.json);
        let stored = match forget_old_names {
            true => Vec::new(),
            false => self.stored_entries_for_reload(&names)?,
        };
        let keeper = self.current_keeper.get();
        let mut ask_other_gates = || {
            // Search the marks for other spellings of ids, such as `007` for `7` (`spellings.rs`). A standby does
            // this when its term begins.
            if keeper.is_owner() {
                let spellings = load_spellings(after, keeper.ledger());
                spellings.map_err(|error| ReloadError(format!("{SPELLING_SEARCH_FAILED}: {error}")))?;
            }
            let rollout = self.rollout.as_mut();
            rollout
                .map(|rollout| rollout.propose(after, &effective.json, forget_old_names))
                .transpose()
        };
        // As at a start, the new rules must agree with the other gates even without the stored names.
        let mut agreed = ask_other_gates()?;
        self.recalled = names.take_over(&stored);
        if self.recalled.iter().any(|patterns| !patterns.is_empty()) {
            agreed = ask_other_gates()?;
        }
        self.record_new_names(after);
        Ok(agreed)
    }

    /// The stored entries that a reload takes over. A gate that has not served yet gets them from [`NamingSync::recall`].
    fn stored_entries_for_reload(&self, after: &NamingEntries<'_>) -> Result<Vec<NamingEntry>, ReloadError> {
        let running = self.names().entries();
        if !self.has_served || after.entries() == running {
            return Ok(Vec::new());
        }
        // If etcd is unreachable, use the list as it was read last. The next term reads it again.
        let metadata_lists = self.current_keeper.metadata_lists();
        let stored: Vec<NamingEntry> = metadata_lists.read(MetadataList::Names).or_else(|error| {
            metadata_lists
                .latest(MetadataList::Names)
                .ok_or_else(|| ReloadError(format!("the earlier names can't be read: {error}")))
        })?;
        let checked = after.check_formats(&[&stored[..], &running].concat());
        checked.map_err(|other| ReloadError(other.to_string()))?;
        Ok(stored)
    }

    fn record_new_names(&self, config: &GateConfig) {
        let names = renames_of(&config.listeners)
            .into_iter()
            .map(|rename| rename.to.pattern);
        self.current_keeper.get().doubts.set_new_names(names.collect());
    }

    /// The last step of a reload: publishes and saves the new names. Returns warnings.
    pub(super) fn conclude(
        &mut self,
        (config, effective): (&Arc<GateConfig>, Arc<EffectiveConfig>),
        agreed: Option<AgreedReload>,
        forget_old_names: bool,
    ) -> Vec<String> {
        self.config = Arc::clone(config);
        self.effective = effective;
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
                // Only gates that serve are in the list, so a standby saves later.
                false => self.pending_save = Some(false),
            }
        }
        warnings
    }

    /// The background task. It makes this gate's first declaration to the other active gates, and then retries any save
    /// that has failed. It runs until it is aborted.
    pub(super) async fn maintain(naming: Arc<Mutex<NamingSync>>) {
        let mut retry = etcd_retry();
        while !run_blocking(Arc::clone(&naming).lock_owned().await, NamingSync::declare_first)
            .await
            .1
        {
            tokio::time::sleep(retry.next()).await;
        }
        let mut pause = Backoff::new(MAINTENANCE_INTERVAL, SAVE_RETRY_PAUSE_MAX);
        let mut wait = MAINTENANCE_INTERVAL;
        let mut next_search = Instant::now();
        loop {
            tokio::time::sleep(wait).await;
            let mut naming = Arc::clone(&naming).lock_owned().await;
            if naming.rollout.is_some() && next_search <= Instant::now() {
                (naming, next_search) = run_blocking(naming, NamingSync::reload_spellings).await;
            }
            let Some(forget) = naming
                .pending_save
                .filter(|_| naming.current_keeper.get().is_owner())
            else {
                continue;
            };
            let (_, failure) = run_blocking(naming, move |naming| naming.save(forget)).await;
            if failure.is_some() {
                wait = pause.next();
            } else {
                pause.reset();
                wait = MAINTENANCE_INTERVAL;
                tracing::info!("the names of the resources are saved now");
            }
        }
    }

    /// Searches the marks again for other spellings of typed ids, such as `007` for 7 (`spellings.rs`). Another active
    /// gate may still create such marks, if the id has no type in its rules. Returns the time of the next search,
    /// which is chosen so that searching takes only a small share of etcd's time.
    fn reload_spellings(&mut self) -> Instant {
        let keeper = self.current_keeper.get();
        let start = Instant::now();
        if keeper.is_owner()
            && let Err(error) = load_spellings(&self.config, keeper.ledger())
        {
            tracing::debug!(%error, "{SPELLING_SEARCH_FAILED}");
        }
        Instant::now() + start.elapsed() * SEARCH_PAUSE_FACTOR
    }

    /// Publishes this gate's rules for the first time. If a gate has served with these rules before, this gate first
    /// takes over the stored names, and so continues a rename. Rules that have never served may be a mistake, so they
    /// must agree with the running gates without the stored names. Returns false if etcd doesn't answer.
    fn declare_first(&mut self) -> bool {
        if self.rollout.is_none() {
            return true;
        }
        let occasion = match self.current_keeper.metadata_lists().read(MetadataList::Names) {
            Err(MetadataError::Unavailable(_)) => return false,
            Ok(stored) if self.names().have_served(&stored) && self.take_over(&stored).is_ok() => {
                AgreementOccasion::Resume
            }
            // An unreadable list needs no handling here: it ends the process when the term begins.
            Ok(_) | Err(MetadataError::Unreadable { .. }) => AgreementOccasion::Start,
        };
        self.declare(occasion);
        true
    }

    fn declare(&mut self, occasion: AgreementOccasion) {
        if let Some(rollout) = &mut self.rollout {
            rollout.declare(&self.config, &self.effective.json, occasion);
        }
    }

    fn take_over(&self, stored: &[NamingEntry]) -> Result<(), MetadataError> {
        let described = self.proof.add_names(self.names().take_over(stored));
        described.map_err(|error| {
            MetadataError::Unavailable(format!("the earlier names can't be recorded: {error}"))
        })
    }

    /// Saves this gate's entries in the list. Returns a warning if that fails.
    fn save(&mut self, forget_old_names: bool) -> Option<String> {
        let names = self.names();
        let metadata_lists = self.current_keeper.metadata_lists();
        let saved = metadata_lists.change(MetadataList::Names, |stored| {
            names.record(stored, forget_old_names)
        });
        self.saved = saved.as_ref().map(|_| names.entries()).unwrap_or_default();
        self.pending_save = saved.is_err().then_some(forget_old_names);
        saved.err().map(|error| {
            format!(
                "the names of the resources are not saved yet: {error}. The gate tries again; until then, don't \
                 restart a gate during a rename"
            )
        })
    }

    fn names(&self) -> NamingEntries<'_> {
        NamingEntries::of(&self.config, &self.effective.json)
    }
}

/// Runs `work` on a blocking thread, because the current thread accepts the clients' connections.
pub(super) async fn run_blocking<T: Send + 'static>(
    mut naming: OwnedMutexGuard<NamingSync>,
    work: impl FnOnce(&mut NamingSync) -> T + Send + 'static,
) -> (OwnedMutexGuard<NamingSync>, T) {
    let working = tokio::task::spawn_blocking(move || {
        let outcome = work(&mut naming);
        (naming, outcome)
    });
    working
        .await
        .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// The pauses between attempts to read the names from etcd. The gate doesn't serve meanwhile, so they stay short.
pub(super) fn etcd_retry() -> Backoff {
    Backoff::new(Duration::from_millis(100), Duration::from_secs(1))
}

const SPELLING_SEARCH_FAILED: &str =
    "the marks can't be searched for other spellings of the ids that have a type now";
/// The pause after a search for spellings is this many times as long as the search was.
const SEARCH_PAUSE_FACTOR: u32 = 20;
/// How often [`NamingSync::maintain`] looks for work.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(2);
/// The longest pause between two attempts to save the names.
const SAVE_RETRY_PAUSE_MAX: Duration = Duration::from_secs(20);
