//! The first step of a start and the last one of a stop: opens the configured store and makes the keeper with
//! its marks, and closes the store.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::empty_start::{self, Predecessor};
use super::{Failure, OnPause};
use crate::config::{EtcdStore, Store};
use crate::decide::owner::take_over;
use crate::decide::rules::{Kinds, Misfits};
use crate::gate::Config;
use crate::marks::keeper::{CurrentKeeper, Keeper, Marks};
use crate::marks::ledger::etcd::{Agent, Event, Health, Login, Settings};
use crate::marks::ledger::file::FileLedger;
use crate::marks::ledger::memory::MemoryLedger;
use crate::marks::ledger::{Found, FoundId, Ledger, MarksId, Memos, SettleAfter};
use crate::observe::events::Role;
use crate::observe::{Metrics, Progress, instance, record};

/// A store that is open.
pub struct Opened {
    /// Has the keeper. With a shared store, it is vacant until this instance is the owner.
    pub current_keeper: Arc<CurrentKeeper>,
    /// With a shared store: the agent that watches the ownership, and its events.
    pub shared: Option<(Arc<Agent>, UnboundedReceiver<Event>)>,
    /// How long the next run has to wait after a crash of this one.
    pub settle_after: SettleAfter,
}

/// Closes the store once: at the end of the process, or earlier to hand a shared store over.
pub struct Closer {
    current_keeper: Arc<CurrentKeeper>,
    agent: Option<Arc<Agent>>,
    outcome: Option<Result<(), Failure>>,
}

impl Closer {
    /// Whether other instances can own the marks.
    pub fn is_shared(&self) -> bool {
        self.agent.is_some()
    }

    /// Closes a shared store, so that another instance takes over while this one still finishes its reads.
    /// The keeper must be sealed. `clean` says that it was settled after that.
    pub fn hand_over(&mut self, clean: bool) {
        if self.is_shared() && self.outcome.is_none() {
            self.outcome = Some(self.close(clean));
        }
    }

    /// Closes the store if that has not happened yet, and notes there whether all was settled.
    ///
    /// # Errors
    /// The store could not be closed, or the stop was unclean.
    pub fn finish(mut self) -> Result<(), Failure> {
        let clean = self.current_keeper.get().is_settled();
        self.outcome.take().unwrap_or_else(|| self.close(clean))
    }

    fn close(&self, clean: bool) -> Result<(), Failure> {
        let keeper = self.current_keeper.get();
        let closed = keeper.close(clean);
        if let Some(agent) = &self.agent {
            agent.stop();
        }
        closed?;
        if clean {
            return Ok(());
        }
        Err(Failure::Unclean {
            in_flight: keeper.in_flight(),
            in_doubt: keeper.in_doubt(),
            hold_ms: keeper.hold_left().as_millis(),
        })
    }
}

impl Opened {
    /// What closes this store.
    pub fn closer(&self) -> Closer {
        Closer {
            current_keeper: Arc::clone(&self.current_keeper),
            agent: self.agent(),
            outcome: None,
        }
    }

    /// The agent that watches the ownership of a shared store.
    pub fn agent(&self) -> Option<Arc<Agent>> {
        self.shared.as_ref().map(|(agent, _)| Arc::clone(agent))
    }
}

/// How long raises have to wait at the start, because the earlier run may have left writes that still take
/// effect (S10).
pub fn hold_of(found: Found, settle_after: Duration) -> Duration {
    take_over(Some(found), settle_after).hold
}

/// Opens the configured store.
///
/// # Errors
/// The store is damaged, another process uses it, or its marks can't be compared with the tokens of the
/// rules. It is no error if etcd can't be reached.
pub fn open(config: &Config, on_pause: OnPause, metrics: &Arc<Metrics>) -> Result<Opened, Failure> {
    check_folder(config)?;
    let longest = SettleAfter::new(on_pause.settle_after(config));
    let settle_after = longest.get();
    let (marks, ledger, found) = match &config.store {
        Store::Etcd(store) => return share(store, config, longest, metrics),
        Store::File { path } => open_file(path, &Kinds::of(config.fences()), settle_after, metrics)?,
        Store::Memory => {
            let (clean, settle_after) = (true, Duration::ZERO);
            let ledger: Arc<dyn Ledger> = Arc::new(MemoryLedger::new());
            (Marks::default(), ledger, Found { clean, settle_after })
        }
    };
    let memos = match &config.store {
        Store::File { path } => Memos::in_folder(path),
        Store::Etcd(_) | Store::Memory => Memos::in_memory(),
    };
    if let Err(error) = memos.all() {
        // This run has sent nothing, so the store keeps the note of the earlier run.
        ledger.close(found.clean)?;
        return Err(without_memos(&error));
    }
    let predecessor = empty_start::note(&config.store, &*ledger, &memos, metrics).unwrap_or_else(|error| {
        tracing::warn!(%error, "it is not known whether the marks are empty");
        Predecessor::Gate
    });
    let hold = hold_of(found, settle_after);
    let keeper = Keeper::new(marks, ledger, Arc::clone(metrics), hold);
    if !hold.is_zero() {
        let waits = !keeper.hold_left().is_zero();
        let hold = if waits { hold } else { Duration::ZERO };
        let why = predecessor.explain_wait(&keeper, record::STARTED_AFTER_CRASH);
        tracing::warn!(?hold, "{why}");
        if !waits {
            // That run used nothing, so its `settle_after` doesn't count any more.
            let _only_a_longer_wait = keeper.note_settle_after(settle_after);
        }
    }
    metrics
        .events
        .ownership(Role::Active, "the marks belong to this gate alone");
    Ok(Opened {
        current_keeper: CurrentKeeper::of_store(keeper, Arc::new(memos), Health::default()),
        shared: None,
        settle_after: longest,
    })
}

/// Refuses a folder without the marks of `store.id`, and changes nothing in it.
pub(crate) fn check_folder(config: &Config) -> Result<(), Failure> {
    let (Store::File { path }, Some(id)) = (&config.store, config.marks_id()) else {
        return Ok(());
    };
    let folder = std::path::absolute(path).unwrap_or_else(|_| path.clone());
    let found = FoundId::in_folder(path).map_err(|error| without_memos(&error))?;
    let checked = MarksId::new(id).check(found);
    checked.map_err(|wrong| Failure::OtherKinds(format!("{}: {wrong}", folder.display())))
}

/// A gate that can't read its memos, or whose rules don't fit them, doesn't serve (S14).
pub(super) fn without_memos(error: &impl std::error::Error) -> Failure {
    Failure::OtherKinds(error.to_string())
}

fn open_file(
    path: &Path,
    kinds: &Kinds,
    settle_after: Duration,
    metrics: &Arc<Metrics>,
) -> Result<(Marks, Arc<dyn Ledger>, Found), Failure> {
    let is_new = !path.join("marks").exists();
    let metrics = Arc::clone(metrics);
    let on_commit = Arc::new(move |took| metrics.commit_seconds.observe(took));
    let (mut marks, mut misfits) = (Marks::default(), Misfits::default());
    let progress = Progress::start("checking and reading the marks", None);
    let (ledger, found) = FileLedger::open_as(true, path, settle_after, on_commit, &mut |name, mark| {
        progress.advance();
        misfits.look(kinds, name, mark.format);
        marks.load(name, mark.token)
    })?;
    drop(progress);
    if let Some(complaint) = misfits.complaint() {
        // This run has sent nothing, so the store keeps the note of the earlier run.
        ledger.close(found.clean)?;
        return Err(Failure::OtherKinds(complaint));
    }
    let folder = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    if !is_new {
        tracing::info!(folder = %folder.display(), "the marks were read");
    }
    Ok((marks, Arc::new(ledger), found))
}

fn share(
    store: &EtcdStore,
    config: &Config,
    settle_after: SettleAfter,
    metrics: &Arc<Metrics>,
) -> Result<Opened, Failure> {
    let of_commits = Arc::clone(metrics);
    let on_commit = Arc::new(move |took| of_commits.commit_seconds.observe(took));
    let (tell, events) = unbounded_channel();
    metrics
        .events
        .ownership(Role::Standby, "it has not owned the marks yet");
    metrics.owner.show();
    let agent = Agent::start_as(
        config.are_all_active(),
        config.marks_id().map(MarksId::new),
        settings(store, settle_after.clone()),
        on_commit,
        tell,
    )?;
    Ok(Opened {
        current_keeper: CurrentKeeper::of_store(
            Keeper::vacant(Arc::clone(metrics)),
            agent.memos(),
            agent.health(),
        ),
        shared: Some((Arc::new(agent), events)),
        settle_after,
    })
}

/// The settings of the ledger in etcd.
pub fn settings(store: &EtcdStore, settle_after: SettleAfter) -> Settings {
    let secure = store.endpoints.iter().any(|url| url.starts_with("https://"));
    Settings {
        endpoints: store.endpoints.clone(),
        prefix: store.prefix.clone(),
        owner_ttl: store.owner_ttl,
        login: store.user.as_ref().map(|user| Login {
            username: user.name.clone(),
            password: user.password.clone(),
        }),
        tls: secure.then(|| store.tls.clone()),
        settle_after,
        instance: instance(),
    }
}
