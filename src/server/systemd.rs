//! Reports the state of the process to systemd, as `sd_notify(3)` describes. Without `NOTIFY_SOCKET` it does nothing.
//!
//! The socket is opened once, so the watchdog is fed even at the limit of open files. It never blocks, so no request
//! is delayed if systemd doesn't read.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::core::WorkerCores;
use crate::marks::keeper::{CurrentKeeper, Keeper};
use crate::observe::paced;

/// The socket and the address of the service manager, if there is one.
#[derive(Clone, Debug)]
pub(crate) struct SystemdNotifier(Option<Arc<(UnixDatagram, SocketAddr)>>);

impl SystemdNotifier {
    pub(crate) fn from_environment() -> SystemdNotifier {
        let name = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty());
        let opened = name.map(|name| open(&name).map(Arc::new)).transpose();
        SystemdNotifier(opened.unwrap_or_else(|error| {
            tracing::warn!(%error, "NOTIFY_SOCKET can't be used: systemd won't learn that fencegate is ready");
            None
        }))
    }

    pub(crate) async fn starting(&self) {
        self.send("STATUS=reading the marks").await;
    }

    /// Reports that the start or a reload is over. A standby reports this too, or its start would time out.
    pub(crate) async fn ready(&self, keeper: &Keeper) {
        self.send(&format!("READY=1\nSTATUS={}", status(keeper))).await;
    }

    pub(crate) async fn reloading(&self) {
        // systemd expects the beginning of a reload on this clock.
        let now = clock_gettime(ClockId::Monotonic);
        let micros = Duration::new(now.tv_sec as u64, now.tv_nsec as u32).as_micros();
        self.send(&format!("RELOADING=1\nMONOTONIC_USEC={micros}")).await;
    }

    /// Asks for the time that the stop may take, whatever `TimeoutStopSec` is.
    pub(crate) async fn stopping(&self, wait_max: Duration) {
        let micros = wait_max.saturating_add(CLOSE_MAX).as_micros();
        let status = "stopping: waiting for requests under way";
        self.send(&format!(
            "STOPPING=1\nEXTEND_TIMEOUT_USEC={micros}\nSTATUS={status}"
        ))
        .await;
    }

    /// Feeds the watchdog and renews the status, but only while every worker thread answers. The storage of the tokens and
    /// the backends aren't checked, because a restart would not bring them back.
    pub(crate) async fn heartbeat(self, cores: WorkerCores, current_keeper: Arc<CurrentKeeper>) {
        if self.0.is_none() {
            return;
        }
        let micros = std::env::var("WATCHDOG_USEC")
            .ok()
            .and_then(|micros| micros.parse::<u64>().ok());
        let period = micros.map_or(PERIOD_MAX, |micros| Duration::from_micros(micros / 3));
        while cores.are_alive().await {
            let status = status(&current_keeper.get());
            self.send(&format!("WATCHDOG=1\nSTATUS={status}")).await;
            tokio::time::sleep(period.clamp(PERIOD_MIN, PERIOD_MAX)).await;
        }
        tracing::error!("a worker thread has ended, so systemd's watchdog is no longer fed; this is a bug");
    }

    /// Sends a message. While systemd's queue is full, it retries for a second. After that the message is lost.
    async fn send(&self, message: &str) {
        let Some((socket, address)) = self.0.as_deref() else {
            return;
        };
        for tries_left in (0..100).rev() {
            let Err(error) = socket.send_to_addr(message.as_bytes(), address) else {
                return;
            };
            if error.kind() != io::ErrorKind::WouldBlock || tries_left == 0 {
                paced!(warn, %error, "a message to systemd is lost; look at NOTIFY_SOCKET");
                return;
            }
            tokio::time::sleep(PERIOD_MIN).await;
        }
    }
}

fn open(name: &OsStr) -> io::Result<(UnixDatagram, SocketAddr)> {
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    Ok((socket, address))
}

/// The line that `systemctl status` shows.
fn status(keeper: &Keeper) -> String {
    if !keeper.is_owner() {
        return "standby: this gate doesn't own the marks".to_owned();
    }
    let mut status = format!("active; fences: {}", keeper.fences());
    if keeper.ledger_is_failing() {
        status += "; marks can't be saved";
    }
    let left = keeper.recovery_wait_left();
    if !left.is_zero() {
        status += &format!("; after a crash, new holders wait {} s more", left.as_secs() + 1);
    }
    status
}

const PERIOD_MIN: Duration = Duration::from_millis(10);
const PERIOD_MAX: Duration = Duration::from_secs(1);
/// The extra time for closing the ledger and the log.
const CLOSE_MAX: Duration = Duration::from_secs(30);
