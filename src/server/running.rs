//! The main loop of `fencegate serve`. [`RunningServer`] owns all parts of the process. It starts them once the ledger
//! (the durable storage of each resource's highest token) is open, applies each reload to them, and shuts them down.
//! The order of the steps matters in all three, and `mod.rs` gives an overview of the start and the stop.
//!
//! A reload first does everything that can fail. Only then does it replace each listener's *gate*, the object that
//! handles the listener's requests.

use std::panic;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};

use super::certificates::SecretFileWatcher;
use super::core::{CoreMessage, WorkerCores};
use super::discovery::DiscoveryRecord;
use super::files::{self, FileBudget};
use super::ledger::{LedgerCloser, OpenedLedger, metadata_error};
use super::listeners::ListenerSet;
use super::naming::NamingSync;
use super::ownership::OwnershipFollower;
use super::proof::{OwnLoginChecks, ProofCoordinator};
use super::reload::{self, ConfigFileWatcher};
use super::roles::RoleRenewals;
use super::signals::{ProcessSignals, SignalAction};
use super::stop::GracefulStop;
use super::succession::new_renames;
use super::systemd::SystemdNotifier;
use super::{OnPause, ServerError, Source, end_crash_wait, heap, probe};
use crate::base::Secret;
use crate::decide::rules::ForgetPolicy;
use crate::gate::GateConfig;
use crate::gate::upstream::limit_connections;
use crate::marks::keeper::{CurrentKeeper, RenameTracker};
use crate::marks::ledger::SettleAfter;
use crate::marks::watcher::LockWatcher;
use crate::net::limit_splice_pipes;
use crate::observe::log::LogHandle;
use crate::observe::{Metrics, record};
use crate::server::admin::{
    self, AdminState, EffectiveConfig, ListenerGates, ReloadError, ReloadReport, ReloadRequest,
};

/// How many files may be open, if the system doesn't tell its limit.
const FILES_LIMIT_FALLBACK: u64 = 1024;

/// The parts of the running process.
pub(crate) struct RunningServer {
    /// Holds the state of all resources.
    current_keeper: Arc<CurrentKeeper>,
    metrics: Arc<Metrics>,
    log: LogHandle,
    systemd: SystemdNotifier,
    cores: WorkerCores,
    listeners: ListenerSet,
    /// Asks the stores whether old sessions are gone.
    proof: Arc<ProofCoordinator>,
    /// Follows the lock services of the configuration.
    watcher: LockWatcher,
    config: Arc<GateConfig>,
    /// The token that the admin address has started with. No reload changes it.
    admin_token: Option<Secret>,
    source: Source,
    /// How long a lost write of this process may still take effect.
    settle_after: SettleAfter,
    on_pause: OnPause,
    /// The configuration in use, as the admin address shows it.
    effective: Arc<ArcSwap<EffectiveConfig>>,
    gates: Arc<ArcSwap<ListenerGates>>,
    reloads: mpsc::Receiver<ReloadRequest>,
    /// Keeps the names of resources consistent with those of other gates and of earlier runs.
    naming: Arc<Mutex<NamingSync>>,
    ready: Arc<AtomicBool>,
    /// With etcd: the task that reacts when this instance gains or loses its lease. It runs until the very end of the stop.
    ownership_follower: Option<JoinHandle<ServerError>>,
    /// Background tasks that the stop aborts.
    tasks: JoinSet<()>,
    certificates: JoinHandle<()>,
    roles: RoleRenewals,
    probes: JoinSet<()>,
    own_logins: OwnLoginChecks,
    /// The signal that stops the admin address, and its task.
    admin: (oneshot::Sender<()>, JoinHandle<()>),
}

impl RunningServer {
    /// Starts all parts, from the open ledger up to the point where requests are served.
    pub(crate) async fn start(
        config: GateConfig,
        source: Source,
        opened: OpenedLedger,
        on_pause: OnPause,
        metrics: Arc<Metrics>,
        log: LogHandle,
        systemd: SystemdNotifier,
    ) -> Result<RunningServer, ServerError> {
        let files_max = files::raise_limit().unwrap_or_else(|error| {
            tracing::warn!(%error, "the limit on open files can't be raised");
            FILES_LIMIT_FALLBACK
        });
        let agent = opened.agent();
        let current_keeper = opened.current_keeper;
        let settle_after = opened.settle_after;
        let cores = WorkerCores::start()?;
        let shares = FileBudget::of(files_max, files::count_open_files());
        tracing::debug!(
            files_max,
            ?shares,
            "open files are divided between clients, stores and the admin address"
        );
        limit_connections(shares.backends);
        limit_splice_pipes(shares.pipes);
        let bind = config.admin.bind;
        let admin_socket = tokio::net::TcpListener::bind(bind)
            .await
            .map_err(|source| ServerError::Bind {
                what: "the admin address".into(),
                address: bind,
                source,
            })?;
        let discovery_record = DiscoveryRecord::publish(&source.path, &config.admin).inspect_err(|error| {
            tracing::warn!(%error, "commands with -c FILE will find this gate only while the file is valid");
        });
        // The watcher starts before the listeners open, so that no higher token is accepted before the lock service
        // has confirmed it.
        let watcher = LockWatcher::new(&config.locks, &current_keeper, &metrics)?;
        watcher.start();
        let roles = RoleRenewals::start(&config, &metrics).await;
        let mut listeners = ListenerSet::new(
            Arc::clone(&current_keeper),
            Arc::clone(&metrics),
            cores.clone(),
            shares.clients,
        );
        let proof = ProofCoordinator::start(&current_keeper, &config.listeners)?;
        let new_sockets = listeners.bind_new_addresses(&config.listeners)?;
        listeners.replace(&config.listeners, new_sockets, config.shutdown_timeout, false);
        proof.serve(&config.listeners, listeners.gates(), false);
        current_keeper.forget_by(ForgetPolicy::of(config.fences()));
        metrics.limit_raises(config.log.max_raises_per_second);
        let effective = Arc::new(ArcSwap::from_pointee(EffectiveConfig::of(&config)));
        config.set_reload_keys(&effective.load().json);
        let config = Arc::new(config);
        let naming = NamingSync::start(
            (&config, effective.load_full()),
            &current_keeper,
            &proof,
            agent.as_ref(),
        );
        let naming = naming.map_err(|error| metadata_error(&error))?;
        let ownership_follower = opened.shared.map(|(_, events)| {
            let ownership_follower = OwnershipFollower {
                current_keeper: Arc::clone(&current_keeper),
                proof: Arc::clone(&proof),
                cores: cores.clone(),
                metrics: Arc::clone(&metrics),
                effective: Arc::clone(&effective),
                settle_after: settle_after.clone(),
                on_pause,
                unchecked_ledger: Some(config.store.clone()),
                naming: Arc::clone(&naming),
                crash_wait: JoinSet::new(),
            };
            tokio::spawn(ownership_follower.follow(events))
        });
        let ready = Arc::new(AtomicBool::new(false));
        let (reload_request, reloads) = mpsc::channel(1);
        let gates = Arc::new(ArcSwap::from_pointee(
            listeners.gates().collect::<ListenerGates>(),
        ));
        let admin = AdminState {
            current_keeper: Arc::clone(&current_keeper),
            agent,
            metrics: Arc::clone(&metrics),
            log: log.clone(),
            connections_max: shares.admin,
            ready: Arc::clone(&ready),
            tls: config.admin.tls.clone(),
            token: config.admin.token.clone(),
            has_open_reads: config.admin.has_open_reads,
            effective: Arc::clone(&effective),
            gates: Arc::clone(&gates),
            reloads: reload_request,
        };
        let (admin_stop, admin_stopped) = oneshot::channel::<()>();
        let admin = tokio::spawn(admin::serve(admin_socket, admin, async {
            drop(admin_stopped.await);
            drop(discovery_record);
        }));
        let mut tasks = JoinSet::new();
        tasks.spawn(end_crash_wait(current_keeper.get(), settle_after.clone()));
        tasks.spawn(Arc::clone(&proof).poll_upstreams());
        tasks.spawn(NamingSync::maintain(Arc::clone(&naming)));
        tasks.spawn(log_refusal_summaries(Arc::clone(&metrics)));
        ready.store(true, Ordering::SeqCst);
        let keeper = current_keeper.get();
        let role = if keeper.is_owner() { "active" } else { "standby" };
        tracing::info!(role, fences = keeper.fences(), admin = %bind, "{}", record::READY);
        Ok(RunningServer {
            certificates: tokio::spawn(SecretFileWatcher::of(&config, &metrics).watch()),
            probes: probe::probe(listeners.gates()),
            own_logins: OwnLoginChecks::start(listeners.gates()),
            admin: (admin_stop, admin),
            admin_token: config.admin.token.clone(),
            roles,
            current_keeper,
            metrics,
            log,
            systemd,
            cores,
            listeners,
            proof,
            watcher,
            config,
            source,
            settle_after,
            on_pause,
            effective,
            gates,
            reloads,
            naming,
            ready,
            ownership_follower,
            tasks,
        })
    }

    /// Serves and reloads until a signal stops the process, or until it can't go on. Then it runs the stop.
    pub(crate) async fn serve_until_stop(
        mut self,
        mut signals: ProcessSignals,
        closer: &mut LedgerCloser,
    ) -> Result<(), ServerError> {
        let mut watch = ConfigFileWatcher::new(&self.source.path);
        heap::trim();
        self.systemd.ready(&self.current_keeper.get()).await;
        let cores = self.cores.clone();
        let current_keeper = Arc::clone(&self.current_keeper);
        let heartbeat = self
            .tasks
            .spawn(self.systemd.clone().heartbeat(cores, current_keeper));
        let outcome = loop {
            // No branch loses anything if another one wins.
            let reload_request = tokio::select! {
                intent = signals.next() => match intent {
                    SignalAction::Stop => break Ok(()),
                    SignalAction::Reload => None,
                },
                Some(reload_request) = self.reloads.recv() => Some(reload_request),
                () = watch.changed(), if self.config.reload_on_change => None,
                failure = wait_for_failure(&mut self.ownership_follower) => break Err(failure),
            };
            self = self.reload_on_thread(reload_request).await;
        };
        // During a stop, systemd uses its timeout in place of the watchdog.
        heartbeat.abort();
        self.stop(&mut signals, outcome, closer).await
    }

    /// Reloads on a blocking thread. A reload takes long with many rules or marks, and the current thread must go on
    /// accepting connections and answering at the admin address.
    async fn reload_on_thread(mut self, reload_request: Option<ReloadRequest>) -> RunningServer {
        let runtime = Handle::current();
        let reloading = tokio::task::spawn_blocking(move || {
            let forget_old_names = reload_request
                .as_ref()
                .is_some_and(|reload_request| reload_request.forget_old_names);
            let outcome = self.reload(&runtime, forget_old_names);
            heap::trim();
            let _nobody_waits = reload_request.map(|reload_request| reload_request.reply.send(outcome));
            self
        });
        let reloaded = reloading.await;
        reloaded.unwrap_or_else(|error| panic::resume_unwind(error.into_panic()))
    }

    /// Reads the configuration again, and applies it if it is valid. Otherwise nothing changes.
    fn reload(&mut self, runtime: &Handle, forget_old_names: bool) -> Result<ReloadReport, ReloadError> {
        runtime.block_on(self.systemd.reloading());
        let outcome = match panic::catch_unwind(|| (self.source.load)(&self.source.path)) {
            Ok(Ok((config, warnings))) => {
                let warnings = warnings.iter().map(ToString::to_string);
                let warnings = warnings.chain(reload::warnings(&self.config, &config)).collect();
                self.apply_config(runtime, config, warnings, forget_old_names)
            }
            Ok(Err(problems)) => Err(ReloadError(problems.to_string())),
            Err(_panic) => Err(ReloadError(
                "fencegate has failed while it read the file; its log says where".into(),
            )),
        };
        self.metrics.reloaded(outcome.is_ok());
        match &outcome {
            Ok(reloaded) => reload::log(reloaded),
            Err(why) => {
                tracing::error!(file = %self.source.path.display(), %why, "{}", record::NOT_RELOADED);
            }
        }
        runtime.block_on(self.systemd.ready(&self.current_keeper.get()));
        outcome
    }

    fn apply_config(
        &mut self,
        runtime: &Handle,
        config: GateConfig,
        mut warnings: Vec<String>,
        forget_old_names: bool,
    ) -> Result<ReloadReport, ReloadError> {
        let changed = reload::changed(&self.config.shown, &config.shown);
        reload::check_restart_only_keys(&changed)?;
        if config.admin.token != self.admin_token {
            warnings.push(reload::ADMIN_TOKEN_WARNING.to_owned());
        }
        let effective = EffectiveConfig::of(&config);
        config.set_reload_keys(&effective.json);
        reload::check_token_kinds(&self.config, &effective.kinds)?;
        // Fetch the roles' keys before taking the mutex below, because their source can be slow.
        runtime.block_on(self.roles.prepare(&config))?;
        let mut naming = Arc::clone(&self.naming).blocking_lock_owned();
        if reload::has_new_fences(&self.config, &config) {
            reload::check_marks(&self.current_keeper.get(), &effective.kinds)?;
        }
        reload::grow_settle_after(
            &self.current_keeper.get(),
            &self.settle_after,
            self.on_pause.settle_after(&config),
        )?;
        let watcher = (config.locks != self.config.locks)
            .then(|| LockWatcher::new(&config.locks, &self.current_keeper, &self.metrics));
        let watcher = watcher
            .transpose()
            .map_err(|error| ReloadError(error.to_string()))?;
        self.proof
            .prepare(&config.listeners, forget_old_names)
            .map_err(|error| ReloadError(format!("the new stores can't be recorded: {error}")))?;
        let new_sockets = self.listeners.bind_new_addresses(&config.listeners);
        let new_sockets = new_sockets.map_err(|failure| ReloadError(failure.to_string()))?;
        // This must be the last step that can fail, because from now on other gates rely on the new rules.
        let agreed = naming.propose(&config, &effective, forget_old_names)?;
        let renames = new_renames(&config.listeners, &self.config.listeners);
        if !renames.is_empty() && self.current_keeper.get().doubts.has_unsettled_run() {
            warnings.push(reload::CRASH_WRITES_WARNING.to_owned());
        }
        let barriers = RenameTracker::begin(self.current_keeper.get(), renames);
        let old_names = self.listeners.replace(
            &config.listeners,
            new_sockets,
            config.shutdown_timeout,
            forget_old_names,
        );
        self.proof
            .serve(&config.listeners, self.listeners.gates(), forget_old_names);
        let ended_sessions = self.listeners.end_outdated_sessions(&config.listeners);
        if let Some(watcher) = watcher {
            watcher.start();
            self.watcher = watcher;
            self.metrics.locks.clear();
        }
        self.current_keeper.forget_by(ForgetPolicy::of(config.fences()));
        self.metrics.limit_raises(config.log.max_raises_per_second);
        self.log.set_level(config.log.level);
        self.certificates.abort();
        self.certificates = tokio::spawn(SecretFileWatcher::of(&config, &self.metrics).watch());
        self.roles.replace(&config, &self.metrics);
        self.effective.store(Arc::new(effective));
        self.gates.store(Arc::new(self.listeners.gates().collect()));
        // Keep the old rules alive until the cores have dropped their references, so that no core has to free them.
        let _before = std::mem::replace(&mut self.config, Arc::new(config));
        runtime.block_on(async {
            // A core answers after it has taken its new gates. A core that hangs must not hang this thread too.
            let _late = tokio::time::timeout(Duration::from_secs(2), self.cores.are_alive()).await;
        });
        barriers.install_barriers(self.listeners.outdated_writes_check());
        warnings.extend(runtime.block_on(self.listeners.wait_for_loose_sessions(Duration::from_secs(2))));
        warnings.extend(naming.conclude(
            (&self.config, self.effective.load_full()),
            agreed,
            forget_old_names,
        ));
        drop(naming);
        self.own_logins = OwnLoginChecks::start(self.listeners.gates());
        warnings.extend(runtime.block_on(self.own_logins.warnings()));
        Ok(ReloadReport {
            file: self.source.path.display().to_string(),
            changed,
            old_names,
            ended_sessions,
            warnings,
        })
    }

    async fn stop(
        mut self,
        signals: &mut ProcessSignals,
        outcome: Result<(), ServerError>,
        closer: &mut LedgerCloser,
    ) -> Result<(), ServerError> {
        let drain_delay = self.config.drain_delay;
        let shutdown_timeout = self.config.shutdown_timeout;
        tracing::info!(
            ?drain_delay,
            ?shutdown_timeout,
            "stopping: new connections are taken until drain_delay is over; then requests under way may finish"
        );
        self.ready.store(false, Ordering::SeqCst);
        self.listeners.drain();
        self.probes.abort_all();
        drop(self.own_logins);
        // Refuse further reloads now, so that such a request doesn't wait for the end of a long stop.
        drop(self.reloads);
        self.systemd.stopping(drain_delay + shutdown_timeout).await;
        let stop = GracefulStop {
            config: &self.config,
            current_keeper: &self.current_keeper,
            cores: &self.cores,
            proof: &self.proof,
            ready: &self.ready,
            listeners: &mut self.listeners,
            closer,
            is_planned: outcome.is_ok(),
        };
        stop.run(signals).await;
        let cut = self.cores.connections();
        if cut > 0 {
            tracing::warn!(
                connections = cut,
                ?shutdown_timeout,
                "connections that had not ended are closed now"
            );
        }
        self.cores.broadcast(|| CoreMessage::Abort);
        self.cores.join().await;
        self.tasks.abort_all();
        self.certificates.abort();
        drop(self.roles);
        let (stop_admin, admin) = self.admin;
        drop(stop_admin);
        // A client that keeps its connection to the admin address must not delay the end of the process.
        let _late = tokio::time::timeout(Duration::from_millis(200), admin).await;
        if let Some(ownership_follower) = self.ownership_follower {
            ownership_follower.abort();
        }
        outcome
    }
}

/// Once a second, logs a summary of the refusals and the token increases that were counted but not logged singly.
async fn log_refusal_summaries(metrics: Arc<Metrics>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        metrics.log_repeated_refusals(false);
    }
}

/// Waits until the task that follows the ownership has failed. Without that task, it waits forever.
async fn wait_for_failure(ownership_follower: &mut Option<JoinHandle<ServerError>>) -> ServerError {
    match ownership_follower {
        Some(ownership_follower) => match ownership_follower.await {
            Ok(failure) => failure,
            Err(error) => ServerError::System(std::io::Error::other(error)),
        },
        None => std::future::pending().await,
    }
}
