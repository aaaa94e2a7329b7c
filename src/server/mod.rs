//! The process of `fencegate serve` around the gates (one for each listener): start, reload and stop.
//!
//! The start has these steps. The *ledger*, which stores the marks (each resource's highest token), comes first, so
//! that a crash after the first request is always noticed.
//!
//! 1. Open the ledger, flag it as in use, and read the marks.
//! 2. Start the keeper, which holds the state of all resources, and the cores, which are the worker threads.
//! 3. Fetch the temporary keys for the stores (`roles.rs`), open the listeners, and report "ready".
//!
//! The stop has these steps. Those after `drain_delay` take at most `shutdown_timeout` together.
//!
//! 1. Report "not ready", close each connection after its response, and wait for `drain_delay`. If another active
//!    gate serves, take no connection after that.
//! 2. Wait for the clients' sessions (`session_wait.rs`).
//! 3. Go on serving while long writes are in flight, or *in doubt*: their response was lost, and they may still land.
//! 4. Close the listeners and the idle connections, and wait for requests in flight or in doubt.
//! 5. Close the ledger, and record there whether all writes were *settled*: whether none of them can still land.

mod accept;
pub(crate) mod admin;
mod agreement;
mod certificates;
mod core;
mod declaration;
mod discovery;
mod empty_start;
mod files;
mod formats;
mod heap;
mod kill_timer;
mod ledger;
mod listeners;
mod naming;
mod naming_entries;
mod overtime;
mod ownership;
mod probe;
mod proof;
pub(crate) mod reload;
mod roles;
mod rollout;
mod running;
mod session_wait;
mod signals;
mod spellings;
mod stop;
mod succession;
mod summary;
mod systemd;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::discovery::DiscoveryRecord;
pub use self::files::outlive_size_limit;
pub(crate) use self::ledger::{check_folder, settings};
pub(crate) use self::reload::{compare, keys_for_restart};
use self::running::RunningServer;
use self::signals::ProcessSignals;
pub(crate) use self::summary::summary;
use self::systemd::SystemdNotifier;
use crate::config::{self, LedgerConfig};
use crate::decide::owner::KILL_GRACE;
use crate::gate::{GateConfig, LoadedGateConfig};
use crate::marks::keeper::Keeper;
use crate::marks::ledger::{LedgerError, SettleAfter, etcd, file};
use crate::net::task;
use crate::observe::log::LogHandle;
use crate::observe::{Metrics, record};

/// Where the configuration comes from. A reload reads it again.
#[derive(Clone, Debug)]
pub struct Source {
    /// The file.
    pub path: PathBuf,
    /// The function that reads and checks the file.
    pub load: fn(&Path) -> LoadedGateConfig,
}

/// What happens to a process that is paused past its lease in etcd.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OnPause {
    /// The process goes on, and still sends what it was just about to send.
    GoOn,
    /// The kernel kills the process (`kill_timer.rs`). That doesn't work for the process with PID 1.
    Die,
}

impl OnPause {
    /// The behaviour that the configuration selects for `fencegate serve`.
    pub(crate) fn of(config: &GateConfig) -> OnPause {
        match matches!(config.store, LedgerConfig::Etcd(_)) {
            true => OnPause::Die,
            false => OnPause::GoOn,
        }
    }

    /// How long a write of this process may still take effect after the process has lost the right to admit writes.
    fn settle_after(self, config: &GateConfig) -> Duration {
        match self {
            OnPause::GoOn => config.settle_after_max(),
            OnPause::Die => config.settle_after_max().saturating_add(KILL_GRACE),
        }
    }
}

/// Why a gate could not start, or did not end cleanly.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The marks are damaged, in use by another instance, or inaccessible.
    #[error(transparent)]
    Open(#[from] file::FileOpenError),
    /// The marks in etcd can't be read, or the settings for etcd can't be used.
    #[error(transparent)]
    OpenEtcd(#[from] etcd::EtcdOpenError),
    /// The marks don't fit the configuration. There are four causes: they can't be compared with the tokens of the rules;
    /// their metadata lists can't be read; the marks' folder is empty, but there are marks next to the configuration
    /// file; or they are not the marks of `store.id`.
    #[error("{0}")]
    UnfitMarks(String),
    /// An address can't be listened on.
    #[error("{what} can't listen on {address}: {source}")]
    Bind {
        /// The listener, or the admin address.
        what: String,
        /// The address.
        address: SocketAddr,
        /// The system's error.
        source: std::io::Error,
    },
    /// The system refuses a thread, a runtime or a signal handler.
    #[error("the system refuses something that fencegate needs to start: {0}")]
    System(#[from] std::io::Error),
    /// The ledger could not be closed cleanly.
    #[error("the marks could not be closed: {0}")]
    Close(#[from] LedgerError),
    /// Writes were still in flight or in doubt. The next start treats this as a crash.
    #[error(
        "stopped with {in_flight} writes in flight, {in_doubt} in doubt and {hold_ms} ms of the wait after a crash left: \
         after the next start, raises wait for settle_after"
    )]
    Unclean {
        /// Writes that were in flight.
        in_flight: i64,
        /// Writes whose response was lost.
        in_doubt: usize,
        /// The rest of the wait after a crash, in milliseconds.
        hold_ms: u128,
    },
}

/// Runs the gates of `config` until the process is told to stop. A reload reads `source` again.
/// Unlike `fencegate serve`, this never arms the kill timer. So a paused gate can send a write late.
///
/// # Errors
/// [`ServerError`]: the gate could not start, or its stop was unclean.
pub fn run(config: GateConfig, source: Source, log: LogHandle) -> Result<(), ServerError> {
    run_with(OnPause::GoOn, config, source, log)
}

/// Like [`run`], but `on_pause` decides whether a paused process is killed.
pub(crate) fn run_with(
    on_pause: OnPause,
    config: GateConfig,
    source: Source,
    log: LogHandle,
) -> Result<(), ServerError> {
    if let Some(why) = missed_marks(&config.store, &source.path) {
        return Err(ServerError::UnfitMarks(why));
    }
    task::runtime()?.block_on(serve(on_pause, config, source, log))
}

/// An error text if the configured folder has no marks, but there are marks next to the configuration `file`. The gate
/// must not start then, because it would begin with empty marks.
pub(crate) fn missed_marks(store: &LedgerConfig, file: &Path) -> Option<String> {
    let LedgerConfig::File { path: folder, .. } = store else {
        return None;
    };
    let why = config::missed_marks(folder, file)?;
    Some(format!("{}: store.path: {why}", file.display()))
}

async fn serve(
    on_pause: OnPause,
    config: GateConfig,
    source: Source,
    log: LogHandle,
) -> Result<(), ServerError> {
    let signals = ProcessSignals::new(log.clone())?;
    let systemd = SystemdNotifier::from_environment();
    systemd.starting().await;
    let metrics = Arc::new(Metrics::new());
    let opened = ledger::open(&config, on_pause, &metrics)?;
    let mut closer = opened.closer();
    let outcome = match RunningServer::start(
        config,
        source,
        opened,
        on_pause,
        Arc::clone(&metrics),
        log,
        systemd,
    )
    .await
    {
        Ok(running) => running.serve_until_stop(signals, &mut closer).await,
        Err(failure) => Err(failure),
    };
    metrics.log_repeated_refusals(true);
    let closed = closer.finish();
    outcome?;
    closed?;
    tracing::info!("{}", record::STOPPED);
    Ok(())
}

/// Waits until the writes of a crashed run can no longer take effect. Then it replaces that run's `settle_after` (how
/// long a lost write may still land) in the ledger with this run's.
async fn end_crash_wait(keeper: Arc<Keeper>, settle_after: SettleAfter) {
    if keeper.recovery_wait_left().is_zero() {
        return;
    }
    while !keeper.recovery_wait_left().is_zero() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let recorded = tokio::task::spawn_blocking(move || keeper.record_settle_after(settle_after.get())).await;
    match recorded {
        Ok(Ok(())) => tracing::info!("the wait after the crash is over: raises are possible again"),
        Ok(Err(error)) => {
            tracing::warn!(%error, "the end of the wait after the crash could not be stored: after another crash, the wait may be longer")
        }
        Err(_cancelled) => {}
    }
}
