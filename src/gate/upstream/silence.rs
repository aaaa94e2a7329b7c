//! Resets the connection to a *silent* backend: one whose host acknowledges no TCP packets. Otherwise the kernel could
//! deliver a write after `settle_after`, when the gate assumes that the write can no longer take effect (S6 in
//! `contributing/design.md`). A backend that only pauses reading keeps its connection, because its kernel still answers
//! TCP's window probes.
//!
//! `TCP_USER_TIMEOUT` can't tell the two apart. So one thread periodically reads `TCP_INFO` of each connection that
//! has bytes on their way. The thread runs until the process ends. A write costs no extra system call for this, and
//! the check works whatever the connection's task is waiting for.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use socket2::SockRef;

use crate::net::{NetStream, TcpInfo};
use crate::observe::paced;

/// The shortest timeout. A lost packet is sent again after 200 ms, and its acknowledgement needs some time too.
const TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The shortest timeout for window probes. Linux answers at most one probe in 500 ms, so two responses of a healthy
/// backend can be 1.2 s apart.
const PROBES_TIMEOUT_MIN: Duration = Duration::from_millis(1500);

/// The registration of one connection. It must be dropped before the connection's socket is closed.
#[derive(Debug)]
pub(super) struct SilenceWatch(Arc<SilenceEntry>);

#[derive(Debug)]
struct SilenceEntry {
    /// Bytes were written since the last check, or were still on their way then.
    is_busy: AtomicBool,
    /// `None` once the registration is dropped.
    watched: Mutex<Option<WatchedSocket>>,
}

#[derive(Debug)]
struct WatchedSocket {
    socket: RawFd,
    silence: SilenceTimer,
    /// [`limit_window_probe_interval`] was called for this socket.
    probes_often: bool,
}

/// The new registrations that the thread has not picked up yet.
struct NewSilenceEntries {
    entries: Vec<Arc<SilenceEntry>>,
    /// The time between two checks. `None` until the thread runs.
    period: Option<Duration>,
}

static NEW_ENTRIES: Mutex<NewSilenceEntries> = Mutex::new(NewSilenceEntries {
    entries: Vec::new(),
    period: None,
});
static PERIOD_SHORTENED: Condvar = Condvar::new();

impl SilenceWatch {
    /// Registers a connection. It is reset if its peer leaves bytes unacknowledged for `timeout`. Returns `None` for a
    /// Unix socket.
    pub(super) fn start(stream: &NetStream, timeout: Duration) -> io::Result<Option<SilenceWatch>> {
        let Some(socket) = stream.tcp_socket() else {
            return Ok(None);
        };
        let timeout = timeout.max(TIMEOUT_MIN);
        let entry = Arc::new(SilenceEntry {
            is_busy: AtomicBool::new(false),
            watched: Mutex::new(Some(WatchedSocket {
                socket: socket.as_raw_fd(),
                silence: SilenceTimer { timeout, since: None },
                probes_often: false,
            })),
        });
        // The reset can come up to three periods after the timeout. The sum must stay within `settle_after`.
        let period = (timeout / 12).min(Duration::from_secs(1));
        let mut new_entries = NEW_ENTRIES.lock();
        if new_entries.period.is_none() {
            std::thread::Builder::new().name("silence".into()).spawn(watch)?;
        }
        if new_entries.period.is_none_or(|present| period < present) {
            new_entries.period = Some(period);
            PERIOD_SHORTENED.notify_one();
        }
        new_entries.entries.push(Arc::clone(&entry));
        Ok(Some(SilenceWatch(entry)))
    }

    /// Flags the connection for the next check. Call it after each write.
    #[inline]
    pub(super) fn record_write(&self) {
        // Pairs with the swap in `SilenceEntry::check`, whose query to the kernel then sees this write.
        self.0.is_busy.store(true, Ordering::Release);
    }
}

impl Drop for SilenceWatch {
    fn drop(&mut self) {
        *self.0.watched.lock() = None;
    }
}

fn watch() {
    let mut entries = Vec::new();
    loop {
        let mut new_entries = NEW_ENTRIES.lock();
        let period = new_entries.period.unwrap_or_default();
        PERIOD_SHORTENED.wait_for(&mut new_entries, period);
        entries.append(&mut new_entries.entries);
        drop(new_entries);
        entries.retain(|entry| entry.check());
    }
}

impl SilenceEntry {
    /// Resets the connection if its peer is silent. Returns false if the registration was dropped.
    fn check(&self) -> bool {
        let mut watched = self.watched.lock();
        let Some(watched) = &mut *watched else {
            return false;
        };
        if self.is_busy.swap(false, Ordering::Acquire) && watched.check() {
            self.is_busy.store(true, Ordering::Release);
        }
        true
    }
}

impl WatchedSocket {
    /// Checks the socket, and resets it if its peer is silent. Returns whether bytes are still on their way.
    fn check(&mut self) -> bool {
        // SAFETY: the socket is open while it is registered, and the caller holds the registration's lock.
        let socket = unsafe { BorrowedFd::borrow_raw(self.socket) };
        let Some(info) = TcpInfo::of(socket).ok().filter(|info| info.is_alive) else {
            return false;
        };
        if self.silence.is_too_long(&info, Instant::now()) {
            reset(socket);
        } else if info.unsent > 0 && !std::mem::replace(&mut self.probes_often, true) {
            limit_window_probe_interval(socket, self.silence.timeout / 6);
        }
        info.has_queue()
    }
}

/// Measures how long a peer has left bytes or window probes unacknowledged.
#[derive(Debug)]
struct SilenceTimer {
    timeout: Duration,
    /// When a check first found an acknowledgement missing, if no acknowledgement has come since.
    since: Option<Instant>,
}

impl SilenceTimer {
    fn is_too_long(&mut self, info: &TcpInfo, now: Instant) -> bool {
        // A peer that is short of memory drops bytes and closes its window. It still answers each retransmission.
        let has_declined = info.window == Some(0) && info.since_acknowledged <= info.since_sent;
        let owes_bytes = info.unacknowledged > 0 && !has_declined;
        // A single probe may be lost.
        let owes_probes = info.unsent > 0 && info.probes >= 2;
        let earlier = self.since.filter(|since| now - *since <= info.since_acknowledged);
        self.since = (owes_bytes || owes_probes).then(|| earlier.unwrap_or(now));
        match earlier {
            Some(since) if owes_bytes => now - since >= self.timeout,
            Some(_) if owes_probes => info.since_acknowledged >= self.timeout.max(PROBES_TIMEOUT_MIN),
            Some(_) | None => false,
        }
    }
}

/// Resets the connection. The kernel drops its unsent bytes, and the connection's task wakes up with an error.
fn reset(socket: BorrowedFd<'_>) {
    let peer = SockRef::from(&socket).peer_addr().ok();
    if rustix::net::connect_unspec(socket).is_ok() {
        let backend = peer
            .and_then(|peer| peer.as_socket())
            .map(tracing::field::display);
        paced!(
            warn,
            backend,
            "the store acknowledges nothing, so its connection is reset; check its host and the network"
        );
    }
}

/// Limits the time between two window probes, which otherwise doubles up to two minutes. It needs Linux 6.15.
fn limit_window_probe_interval(socket: BorrowedFd<'_>, pause: Duration) {
    const TCP_RTO_MAX_MS: libc::c_int = 44;
    let millis = pause.as_millis().clamp(1000, 120_000) as libc::c_int;
    let value = (&raw const millis).cast();
    let len = size_of_val(&millis) as libc::socklen_t;
    // SAFETY: the kernel reads `len` bytes of `millis`.
    let _best_effort =
        unsafe { libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, TCP_RTO_MAX_MS, value, len) };
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{SilenceTimer, TcpInfo};

    /// Checks once a second for a minute, with a timeout of 6 s. Returns the second at which the timer gives up.
    fn gives_up(info_at: impl Fn(u64) -> TcpInfo) -> Option<u64> {
        let timeout = seconds(6);
        let start = Instant::now();
        let mut silence = SilenceTimer { timeout, since: None };
        (0..60).find(|second| silence.is_too_long(&info_at(*second), start + seconds(*second)))
    }

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn sending(since_acknowledged: u64) -> TcpInfo {
        TcpInfo {
            unacknowledged: 1,
            since_acknowledged: seconds(since_acknowledged),
            ..TcpInfo::default()
        }
    }

    fn probing(probes: u64, since_acknowledged: u64) -> TcpInfo {
        TcpInfo {
            unsent: 1,
            probes: probes as u8,
            since_acknowledged: seconds(since_acknowledged),
            ..TcpInfo::default()
        }
    }

    #[test]
    fn idle_time_before_a_write_is_no_silence() {
        assert_eq!(gives_up(|second| sending(1000 + second)), Some(6));
    }

    #[test]
    fn long_stream_is_given_up_only_after_its_last_acknowledgement() {
        assert_eq!(gives_up(|second| sending(second.saturating_sub(30))), Some(36));
    }

    #[test]
    fn closed_window_is_given_up_only_if_several_probes_get_no_response() {
        assert_eq!(gives_up(|second| probing(0, second)), None);
        assert_eq!(gives_up(|second| probing(1, second)), None);
        assert_eq!(gives_up(|second| probing(second, second)), Some(6));
    }

    #[test]
    fn peer_that_drops_bytes_and_says_so_is_not_silent() {
        let declining = |second| TcpInfo {
            window: Some(0),
            since_sent: seconds(second % 20),
            ..sending(second % 20)
        };
        assert_eq!(gives_up(declining), None);
    }
}
