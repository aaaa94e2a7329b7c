//! The running process: its parts, how it takes a new configuration, and how it stops.

use std::panic;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};

use super::certificates::Certificates;
use super::core::{Cores, Message};
use super::files::{self, Shares};
use super::listeners::Listeners;
use super::naming::Naming;
use super::note::Note;
use super::proof::{OwnLogins, Proof};
use super::reload::{self, Watch};
use super::roles::Roles;
use super::signals::{Intent, Signals};
use super::stop::Stop;
use super::store::{Closer, Opened, without_memos};
use super::succession::new_renames;
use super::systemd::Systemd;
use super::tenure::Tenures;
use super::{Failure, OnPause, Source, end_hold, heap, probe};
use crate::decide::rules::Forgetting;
use crate::gate::Config;
use crate::gate::upstream::limit_connections;
use crate::marks::keeper::{CurrentKeeper, Linking};
use crate::marks::ledger::SettleAfter;
use crate::marks::watcher::Watcher;
use crate::net::limit_splice_pipes;
use crate::observe::log::Lines;
use crate::observe::{Metrics, record};
use crate::server::admin::{self, Admin, Effective, Gates, NotReloaded, Reload, Reloaded};

/// How many files may be open, if the system doesn't tell its limit.
const FILES_MIN: u64 = 1024;

/// The parts of the running process.
pub struct Running {
    current_keeper: Arc<CurrentKeeper>,
    metrics: Arc<Metrics>,
    log: Lines,
    systemd: Systemd,
    cores: Cores,
    listeners: Listeners,
    proof: Arc<Proof>,
    watcher: Watcher,
    config: Arc<Config>,
    source: Source,
    settle_after: SettleAfter,
    on_pause: OnPause,
    effective: Arc<ArcSwap<Effective>>,
    gates: Arc<ArcSwap<Gates>>,
    reloads: mpsc::Receiver<Reload>,
    naming: Arc<Mutex<Naming>>,
    ready: Arc<AtomicBool>,
    /// Ends with the process.
    tenures: Option<JoinHandle<Failure>>,
    /// Ended at the stop.
    tasks: JoinSet<()>,
    certificates: JoinHandle<()>,
    roles: Roles,
    probes: JoinSet<()>,
    own_logins: OwnLogins,
    admin: (oneshot::Sender<()>, JoinHandle<()>),
}

impl Running {
    /// Starts everything between the open store and the first request.
    pub async fn start(
        config: Config,
        source: Source,
        opened: Opened,
        on_pause: OnPause,
        metrics: Arc<Metrics>,
        log: Lines,
        systemd: Systemd,
    ) -> Result<Running, Failure> {
        let files_max = files::raise_limit().unwrap_or_else(|error| {
            tracing::warn!(%error, "the limit on open files can't be raised");
            FILES_MIN
        });
        let agent = opened.agent();
        let current_keeper = opened.current_keeper;
        let settle_after = opened.settle_after;
        let cores = Cores::start()?;
        let shares = Shares::of(files_max, files::open_now());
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
            .map_err(|source| Failure::Bind {
                what: "the admin address".into(),
                address: bind,
                source,
            })?;
        let note = Note::leave(&source.path, &config.admin).inspect_err(|error| {
            tracing::warn!(%error, "commands with -c FILE will find this gate only while the file is valid");
        });
        // Before the listeners open, so that no request raises a mark unconfirmed.
        let watcher = Watcher::new(&config.locks, &current_keeper, &metrics)?;
        watcher.start();
        let roles = Roles::start(&config, &metrics).await;
        let mut listeners = Listeners::new(
            Arc::clone(&current_keeper),
            Arc::clone(&metrics),
            cores.clone(),
            shares.clients,
        );
        let proof = Proof::start(&current_keeper, &config.listeners)?;
        let fresh = listeners.listen_anew(&config.listeners)?;
        listeners.replace(&config.listeners, fresh, config.shutdown_timeout, false);
        proof.serve(&config.listeners, listeners.gates(), false);
        current_keeper.forget_by(Forgetting::of(config.fences()));
        metrics.limit_raises(config.log.max_raises_per_second);
        let effective = Arc::new(ArcSwap::from_pointee(Effective::of(&config)));
        config.set_session_keys(&effective.load().json);
        let config = Arc::new(config);
        let naming = Naming::start(
            (&config, effective.load_full()),
            &current_keeper,
            &proof,
            agent.as_ref(),
        );
        let naming = naming.map_err(|error| without_memos(&error))?;
        let tenures = opened.shared.map(|(_, events)| {
            let tenures = Tenures {
                current_keeper: Arc::clone(&current_keeper),
                proof: Arc::clone(&proof),
                cores: cores.clone(),
                metrics: Arc::clone(&metrics),
                effective: Arc::clone(&effective),
                settle_after: settle_after.clone(),
                on_pause,
                unexamined: Some(config.store.clone()),
                naming: Arc::clone(&naming),
                hold: JoinSet::new(),
            };
            tokio::spawn(tenures.follow(events))
        });
        let ready = Arc::new(AtomicBool::new(false));
        let (order, reloads) = mpsc::channel(1);
        let gates = Arc::new(ArcSwap::from_pointee(listeners.gates().collect::<Gates>()));
        let admin = Admin {
            current_keeper: Arc::clone(&current_keeper),
            agent,
            metrics: Arc::clone(&metrics),
            log: log.clone(),
            connections_max: shares.admin,
            ready: Arc::clone(&ready),
            tls: config.admin.tls.clone(),
            token: config.admin.token.clone(),
            effective: Arc::clone(&effective),
            gates: Arc::clone(&gates),
            reloads: order,
        };
        let (admin_stop, admin_stopped) = oneshot::channel::<()>();
        let admin = tokio::spawn(admin::serve(admin_socket, admin, async {
            drop(admin_stopped.await);
            drop(note);
        }));
        let mut tasks = JoinSet::new();
        tasks.spawn(end_hold(current_keeper.get(), settle_after.clone()));
        tasks.spawn(Arc::clone(&proof).poll_upstreams());
        tasks.spawn(Naming::maintain(Arc::clone(&naming)));
        tasks.spawn(sum_up_refusals(Arc::clone(&metrics)));
        ready.store(true, Ordering::SeqCst);
        let keeper = current_keeper.get();
        let role = if keeper.is_owner() { "active" } else { "standby" };
        tracing::info!(role, fences = keeper.fences(), admin = %bind, "{}", record::READY);
        Ok(Running {
            certificates: tokio::spawn(Certificates::of(&config, &metrics).watch()),
            probes: probe::probe(listeners.gates()),
            own_logins: OwnLogins::start(listeners.gates()),
            admin: (admin_stop, admin),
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
            tenures,
            tasks,
        })
    }

    /// Serves until it is told to stop, or can't go on.
    pub async fn operate(mut self, mut signals: Signals, closer: &mut Closer) -> Result<(), Failure> {
        let mut watch = Watch::new(&self.source.path);
        heap::trim();
        self.systemd.ready(&self.current_keeper.get()).await;
        let (cores, current_keeper) = (self.cores.clone(), Arc::clone(&self.current_keeper));
        let heartbeat = self
            .tasks
            .spawn(self.systemd.clone().heartbeat(cores, current_keeper));
        let outcome = loop {
            // No branch loses anything if another one wins.
            let order = tokio::select! {
                intent = signals.next() => match intent {
                    Intent::Stop => break Ok(()),
                    Intent::Reload => None,
                },
                Some(order) = self.reloads.recv() => Some(order),
                () = watch.changed(), if self.config.reload_on_change => None,
                failure = failed(&mut self.tenures) => break Err(failure),
            };
            self = self.reload_aside(order).await;
        };
        // During a stop, systemd uses its timeout in place of the watchdog.
        heartbeat.abort();
        self.stop(&mut signals, outcome, closer).await
    }

    /// Reloads on a thread of its own. That takes long with many rules or marks, and this thread must go on taking
    /// connections and answering at the admin address.
    async fn reload_aside(mut self, order: Option<Reload>) -> Running {
        let runtime = Handle::current();
        let reloading = tokio::task::spawn_blocking(move || {
            let forget_old_names = order.as_ref().is_some_and(|order| order.forget_old_names);
            let outcome = self.reload(&runtime, forget_old_names);
            heap::trim();
            let _nobody_waits = order.map(|order| order.reply.send(outcome));
            self
        });
        let reloaded = reloading.await;
        reloaded.unwrap_or_else(|error| panic::resume_unwind(error.into_panic()))
    }

    /// Reads the configuration again, and takes it if it is valid. Otherwise nothing changes.
    fn reload(&mut self, runtime: &Handle, forget_old_names: bool) -> Result<Reloaded, NotReloaded> {
        runtime.block_on(self.systemd.reloading());
        let outcome = match panic::catch_unwind(|| (self.source.load)(&self.source.path)) {
            Ok(Ok((config, warnings))) => {
                let warnings = warnings.iter().map(ToString::to_string);
                let warnings = warnings.chain(reload::warnings(&self.config, &config)).collect();
                self.take(runtime, config, warnings, forget_old_names)
            }
            Ok(Err(problems)) => Err(NotReloaded(problems.to_string())),
            Err(_panic) => Err(NotReloaded(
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

    fn take(
        &mut self,
        runtime: &Handle,
        config: Config,
        mut warnings: Vec<String>,
        forget_old_names: bool,
    ) -> Result<Reloaded, NotReloaded> {
        let changed = reload::changed(&self.config.shown, &config.shown);
        reload::check_fixed(&changed, &config.store)?;
        let effective = Effective::of(&config);
        config.set_session_keys(&effective.json);
        reload::check_kinds(&self.config, &effective.kinds)?;
        // Before the lock is taken, because a source can be slow.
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
            .then(|| Watcher::new(&config.locks, &self.current_keeper, &self.metrics));
        let watcher = watcher
            .transpose()
            .map_err(|error| NotReloaded(error.to_string()))?;
        self.proof
            .prepare(&config.listeners, forget_old_names)
            .map_err(|error| NotReloaded(format!("the new stores can't be recorded: {error}")))?;
        let fresh = self.listeners.listen_anew(&config.listeners);
        let fresh = fresh.map_err(|failure| NotReloaded(failure.to_string()))?;
        // The last step that can fail, because from now on other gates count with the new rules.
        let agreed = naming.propose(&config, &effective, forget_old_names)?;
        let renames = new_renames(&config.listeners, &self.config.listeners);
        if !renames.is_empty() && self.current_keeper.get().doubts.has_unsettled_run() {
            warnings.push(reload::WRITES_OF_A_CRASH.to_owned());
        }
        let linking = Linking::begin(self.current_keeper.get(), renames);
        let old_names = self.listeners.replace(
            &config.listeners,
            fresh,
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
        self.current_keeper.forget_by(Forgetting::of(config.fences()));
        self.metrics.limit_raises(config.log.max_raises_per_second);
        self.log.set_level(config.log.level);
        self.certificates.abort();
        self.certificates = tokio::spawn(Certificates::of(&config, &self.metrics).watch());
        self.roles.replace(&config, &self.metrics);
        self.effective.store(Arc::new(effective));
        self.gates.store(Arc::new(self.listeners.gates().collect()));
        // This keeps the old rules until the cores have let go of them, so that no core has to free them.
        let _before = std::mem::replace(&mut self.config, Arc::new(config));
        runtime.block_on(async {
            // A core answers after it has taken its new gates. A core that hangs must not hang this thread too.
            let _late = tokio::time::timeout(Duration::from_secs(2), self.cores.are_alive()).await;
        });
        linking.link(self.listeners.overruled_work());
        warnings.extend(runtime.block_on(self.listeners.wait_for_loose_sessions(Duration::from_secs(2))));
        warnings.extend(naming.conclude(
            (&self.config, self.effective.load_full()),
            agreed,
            forget_old_names,
        ));
        drop(naming);
        self.own_logins = OwnLogins::start(self.listeners.gates());
        warnings.extend(runtime.block_on(self.own_logins.warnings()));
        Ok(Reloaded {
            file: self.source.path.display().to_string(),
            changed,
            old_names,
            ended_sessions,
            warnings,
        })
    }

    async fn stop(
        mut self,
        signals: &mut Signals,
        outcome: Result<(), Failure>,
        closer: &mut Closer,
    ) -> Result<(), Failure> {
        let (drain_delay, shutdown_timeout) = (self.config.drain_delay, self.config.shutdown_timeout);
        tracing::info!(
            ?drain_delay,
            ?shutdown_timeout,
            "stopping: new connections are taken until drain_delay is over; then requests under way may finish"
        );
        self.ready.store(false, Ordering::SeqCst);
        self.listeners.drain();
        self.probes.abort_all();
        drop(self.own_logins);
        // An order to reload must not wait for the end of a long stop.
        drop(self.reloads);
        self.systemd.stopping(drain_delay + shutdown_timeout).await;
        let stop = Stop {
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
        self.cores.tell(|| Message::Abort);
        self.cores.join().await;
        self.tasks.abort_all();
        self.certificates.abort();
        drop(self.roles);
        let (stop_admin, admin) = self.admin;
        drop(stop_admin);
        // A client that keeps its connection to the admin address must not delay the end of the process.
        let _late = tokio::time::timeout(Duration::from_millis(200), admin).await;
        if let Some(tenures) = self.tenures {
            tenures.abort();
        }
        outcome
    }
}

/// Once a second, logs a summary of the refusals and raises that were only counted.
async fn sum_up_refusals(metrics: Arc<Metrics>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        metrics.log_repeated_refusals(false);
    }
}

/// Waits until this instance can't follow the ownership of a shared store any more. Without a shared store it
/// waits forever.
async fn failed(tenures: &mut Option<JoinHandle<Failure>>) -> Failure {
    match tenures {
        Some(tenures) => match tenures.await {
            Ok(failure) => failure,
            Err(error) => Failure::System(std::io::Error::other(error)),
        },
        None => std::future::pending().await,
    }
}
