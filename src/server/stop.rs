//! The waits of a graceful shutdown, from the signal until all work has ended. Another signal cuts the wait short.
//!
//! The stop waits for `drain_delay`, and for sessions (`session_wait.rs`). It may
//! go on serving while long writes last (the *overtime*, in `overtime.rs`). Then it closes the listeners, and waits
//! until no write is in flight or *in doubt*: a write is in doubt if its response was lost and it may still take
//! effect. If a write is left, the stop is unclean, and the next run treats it as a crash.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::core::WorkerCores;
use super::ledger::LedgerCloser;
use super::listeners::ListenerSet;
use super::overtime::{LONG_WAIT_MIN, StopOvertime};
use super::proof::ProofCoordinator;
use super::session_wait::SessionWait;
use super::signals::ProcessSignals;
use crate::gate::{GateConfig, ListenerPhase};
use crate::marks::keeper::CurrentKeeper;
use crate::observe::paced;

/// The parts of the process that a stop needs. The listeners must be draining already, and the gate not ready.
pub(crate) struct GracefulStop<'a> {
    pub(crate) config: &'a GateConfig,
    pub(crate) current_keeper: &'a CurrentKeeper,
    pub(crate) cores: &'a WorkerCores,
    /// Tells whether a store is about to confirm that an old session is gone. Its writes are then no longer in doubt.
    pub(crate) proof: &'a ProofCoordinator,
    pub(crate) ready: &'a AtomicBool,
    pub(crate) listeners: &'a mut ListenerSet,
    pub(crate) closer: &'a mut LedgerCloser,
    /// A signal has asked for the stop, and nothing has failed.
    pub(crate) is_planned: bool,
}

impl<'a> GracefulStop<'a> {
    pub(crate) async fn run(mut self, signals: &mut ProcessSignals) {
        self.current_keeper.etcd().announce_stop();
        let is_hurried = self.is_planned && !self.wait_for_drain_delay(signals).await;
        let deadline = Instant::now() + self.config.shutdown_timeout;
        let mut sessions = None;
        if self.is_planned {
            sessions = Some(self.wait_for_sessions(is_hurried, signals).await);
        }
        tokio::select! {
            () = self.finish_work(sessions, deadline) => {}
            // The ledger will record that this was not a clean stop.
            () = signals.stop() => tracing::warn!("another signal to stop: no longer waiting for requests under way"),
        }
    }

    /// Waits for `drain_delay`. Returns false if a signal has ended the wait.
    async fn wait_for_drain_delay(&self, signals: &mut ProcessSignals) -> bool {
        let signal = tokio::time::timeout(self.config.drain_delay, signals.stop()).await;
        if signal.is_ok() {
            tracing::info!("second signal to stop: drain_delay ends now");
        }
        signal.is_err()
    }

    async fn wait_for_sessions(&mut self, is_hurried: bool, signals: &mut ProcessSignals) -> SessionWait<'a> {
        if self.does_another_gate_serve() {
            self.listeners.stop_accepting().await;
        }
        let mut wait = SessionWait::begin(self.listeners, self.current_keeper, self.config.shutdown_timeout);
        if is_hurried {
            wait.give_up();
        }
        // Neither branch loses anything.
        tokio::select! {
            () = self.serve_during_session_wait(&mut wait) => {}
            () = signals.stop() => {
                tracing::info!("another signal to stop: no longer waiting for sessions");
                wait.give_up();
            }
        }
        self.set_ready(false);
        wait
    }

    /// Runs the wait for sessions. That can take hours, during which other gates come and go. So this gate accepts new
    /// clients whenever no other gate serves them.
    async fn serve_during_session_wait(&mut self, wait: &mut SessionWait<'_>) {
        let begun = Instant::now();
        let mut accepts_until = begun;
        let mut log_at = begun;
        while wait.goes_on(self.listeners, POLL_INTERVAL).await {
            let now = Instant::now();
            if now < begun + LONG_WAIT_MIN {
                continue;
            }
            let is_needed = !self.does_another_gate_serve() && self.accept_again();
            self.set_ready(is_needed);
            if is_needed {
                accepts_until = now + self.config.drain_delay;
            } else if accepts_until <= now {
                self.listeners.stop_accepting().await;
                wait.close_when_idle();
            }
            if log_at <= now {
                wait.log_awaited();
                log_at = now + LOG_EVERY;
            }
        }
    }

    fn does_another_gate_serve(&self) -> bool {
        self.current_keeper.etcd().does_another_gate_serve()
    }

    /// Opens the listening sockets again if they are closed. Returns false if that has failed.
    fn accept_again(&mut self) -> bool {
        let accepts = self.listeners.resume_accepting(&self.config.listeners);
        if let Err(error) = &accepts {
            paced!(warn, %error, "no other gate serves, but this one can't take new connections again");
        }
        accepts.is_ok()
    }

    fn set_ready(&self, is_ready: bool) {
        self.ready.store(is_ready, Ordering::SeqCst);
        self.listeners.set_draining(!is_ready);
    }

    /// Closes the listeners, and waits until all work has ended, or until the deadline.
    async fn finish_work(&mut self, sessions: Option<SessionWait<'_>>, deadline: Instant) {
        // There is no overtime if another gate serves, because then no client has to wait for the next instance. There
        // is also none for a gate that shares no state through etcd and has no `drain_delay`.
        let has_overtime = self.is_planned
            && !self.does_another_gate_serve()
            && (self.closer.is_shared() || !self.config.drain_delay.is_zero())
            && self.accept_again();
        if has_overtime {
            self.serve_overtime(deadline).await;
            self.listeners.shorten_grace();
        }
        if let Some(earlier) = sessions {
            self.listeners.stop_accepting().await;
            let mut wait = earlier.for_new_sessions(self.listeners);
            while wait.goes_on(self.listeners, POLL_INTERVAL).await {}
            wait.log_unfinished();
            self.listeners.shorten_grace();
        }
        self.listeners.close().await;
        self.wait_until_settled(has_overtime, deadline).await;
    }

    /// Waits until no connection is open and no write can still take effect, or until the deadline. Before the deadline,
    /// it *seals* the keeper (the state of all resources), so that no further write sends its last byte to the store.
    async fn wait_until_settled(&mut self, has_overtime: bool, deadline: Instant) {
        let seal_at = has_overtime.then(|| Instant::now() + LAST_WRITES_GRACE);
        // The backend needs a moment to finish with an upload that the gate aborts.
        let cut_at = deadline - LAST_WRITES_GRACE.min(self.config.shutdown_timeout / 4);
        while Instant::now() < deadline {
            let keeper = self.current_keeper.get();
            let now = Instant::now();
            let is_sealed = seal_at.is_some_and(|at| at <= now);
            if is_sealed || cut_at <= now {
                keeper.seal();
            }
            // Count connections before checking the keeper, because one that ends may leave a write in doubt.
            let is_unused = self.cores.connections() == 0;
            let is_settled = keeper.is_settled();
            // A write that stays in doubt beyond the deadline makes the stop unclean in any case.
            let is_hopeless = keeper.in_flight() == 0
                && now + keeper.doubts.settles_in() > deadline
                && !self.proof.expects_early_proof();
            if is_settled || is_hopeless {
                if is_unused {
                    return;
                }
                if is_sealed {
                    self.closer.hand_over(is_settled);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Goes on serving while long work is under way. The gate then reports "ready" to load balancers again, because no
    /// other instance can be ready meanwhile.
    async fn serve_overtime(&self, deadline: Instant) {
        let is_shared = self.closer.is_shared();
        let begun = Instant::now();
        let mut overtime = StopOvertime::begin(&self.current_keeper.get(), is_shared, begun..deadline);
        while overtime.should_continue(&self.current_keeper.get(), Instant::now()) {
            if begun.elapsed() > LONG_WAIT_MIN && !self.ready.swap(true, Ordering::SeqCst) {
                let keeper = self.current_keeper.get();
                tracing::info!(
                    in_flight = keeper.in_flight(),
                    in_doubt = keeper.in_doubt(),
                    hold_ms = keeper.recovery_wait_left().as_millis(),
                    "the stop waits for long requests, lost answers or the wait after a crash: this gate goes on serving meanwhile"
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.ready.store(false, Ordering::SeqCst);
    }
}

/// How often a stop checks the work under way.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long writes may take to send their last byte after the overtime. Sessions end before that.
const LAST_WRITES_GRACE: Duration = ListenerPhase::SHORT_GRACE.saturating_add(Duration::from_millis(250));
/// How often the log lists the sessions that a stop waits for.
const LOG_EVERY: Duration = Duration::from_secs(60);
