//! The signals of the process. SIGTERM and SIGINT stop it, SIGHUP reads the configuration again, and SIGUSR1
//! opens the log file again. SIGUSR2 only writes a line into the log, because otherwise the system would kill
//! the process.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::observe::log::LogHandle;

/// All signals that the process listens to.
#[derive(Debug)]
pub(crate) struct ProcessSignals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    user1: Signal,
    user2: Signal,
    log: LogHandle,
}

impl ProcessSignals {
    /// Installs the signal handlers.
    pub(crate) fn new(log: LogHandle) -> io::Result<ProcessSignals> {
        Ok(ProcessSignals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            user1: signal(SignalKind::user_defined1())?,
            user2: signal(SignalKind::user_defined2())?,
            log,
        })
    }

    /// Waits for the next signal that asks for a stop or a reload.
    pub(crate) async fn next(&mut self) -> SignalAction {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return SignalAction::Stop,
                _ = self.interrupt.recv() => return SignalAction::Stop,
                _ = self.hangup.recv() => return SignalAction::Reload,
                _ = self.user1.recv() => {
                    self.log.reopen();
                    tracing::info!("SIGUSR1: the log file is opened again");
                }
                _ = self.user2.recv() => tracing::info!("SIGUSR2 has no effect on fencegate"),
            }
        }
    }

    /// Waits for the next signal that asks for a stop.
    pub(crate) async fn stop(&mut self) {
        while self.next().await == SignalAction::Reload {
            tracing::info!("SIGHUP: fencegate is stopping, and does not read the configuration again");
        }
    }
}

/// The action that a signal asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SignalAction {
    /// Stop.
    Stop,
    /// Read the configuration again.
    Reload,
}
