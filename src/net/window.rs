//! Limits each write to the free space in the peer's TCP receive window, so that no stale bytes wait in the kernel.
//!
//! The kernel keeps sending queued bytes while this process is paused, so a write could reach the store after a new
//! lock holder has begun. Only `TCP_USER_TIMEOUT` bounds that delay. But that timeout also ends a healthy connection
//! whose peer keeps its receive window closed. If no byte ever waits for the window, the timeout ends only a connection
//! whose peer acknowledges nothing.

use std::io;
use std::os::fd::AsFd;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use super::DeadlineTimer;
use super::tcp_info::{TcpInfo, queued};

/// The kernel has no event for a window that opens, so a waiting writer polls. The pause between two polls grows with
/// the wait.
const PAUSE_MIN: Duration = Duration::from_micros(100);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// After this wait the kernel begins to probe the peer.
const PROBES_AFTER: Duration = Duration::from_millis(100);

/// The peer's receive window, as far as it is known. Only one task uses it, so the lock is always free.
#[derive(Debug)]
pub(super) struct ReceiveWindow(Mutex<WindowState>);

#[derive(Debug)]
struct WindowState {
    /// The value for `TCP_USER_TIMEOUT`.
    timeout: Duration,
    has_timeout: bool,
    has_keepalive: bool,
    /// The peer has room for at least this many more bytes. It may not shrink its window (RFC 9293, 3.8.6), so most
    /// writes need no query to the kernel.
    room: usize,
    /// When the writer began to wait for room.
    waits_since: Option<Instant>,
    alarm: Option<DeadlineTimer>,
}

impl ReceiveWindow {
    /// The kernel will end the connection if a byte is not acknowledged within `timeout`.
    pub(super) fn new(timeout: Duration) -> ReceiveWindow {
        ReceiveWindow(Mutex::new(WindowState {
            timeout,
            has_timeout: false,
            has_keepalive: false,
            room: 0,
            waits_since: None,
            alarm: None,
        }))
    }

    /// Calls `send` with the number of bytes that it may send, at most `len`. `WouldBlock` if there is no room.
    pub(super) fn send(
        window: Option<&ReceiveWindow>,
        socket: &TcpStream,
        len: usize,
        send: impl FnOnce(usize) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let Some(window) = window else {
            return send(len);
        };
        let mut state = window.0.lock();
        match state.room_for(socket, len)? {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            room => send(room).inspect(|taken| state.room -= taken),
        }
    }

    /// Whether the peer has no room now.
    pub(super) fn is_full(&self, socket: &TcpStream) -> bool {
        matches!(self.0.lock().room_for(socket, 1), Ok(0))
    }

    /// Ready if the peer has room, or if a write would give an error.
    pub(super) fn poll_room(&self, socket: &TcpStream, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        while let Ok(0) = state.room_for(socket, 1) {
            let now = Instant::now();
            let waited = now - *state.waits_since.get_or_insert(now);
            if waited >= PROBES_AFTER {
                state.start_probes(socket);
            }
            let again_at = now + (waited / 4).clamp(PAUSE_MIN, PAUSE_MAX);
            ready!(state.alarm.get_or_insert_default().poll(cx, again_at));
        }
        Poll::Ready(())
    }
}

impl WindowState {
    /// For how many of `len` bytes the peer has room.
    fn room_for(&mut self, socket: &TcpStream, len: usize) -> io::Result<usize> {
        if self.room < len {
            self.room = room(socket)?;
        }
        if self.room > 0 {
            self.waits_since = None;
            // Set the timeout only once there is room. Until then, bytes that were written before this `ReceiveWindow`
            // existed may still wait for the window, and the timeout would end a healthy connection.
            if !self.has_timeout {
                SockRef::from(socket).set_tcp_user_timeout(Some(self.timeout))?;
                self.has_timeout = true;
            }
        }
        Ok(self.room.min(len))
    }

    /// Turns TCP keepalive on. The kernel has nothing to send, so it would not probe the peer by itself. It would
    /// then notice neither a vanished peer nor a lost window update.
    fn start_probes(&mut self, socket: &TcpStream) {
        if !std::mem::replace(&mut self.has_keepalive, true) {
            let pause = (self.timeout / 6).clamp(Duration::from_secs(1), Duration::from_secs(15));
            let often = TcpKeepalive::new().with_time(pause).with_interval(pause);
            let _best_effort = SockRef::from(socket).set_tcp_keepalive(&often);
        }
    }
}

/// For how many more bytes the peer has room.
fn room(socket: &TcpStream) -> io::Result<usize> {
    // Read the queue before the window. An acknowledgement between the two calls then only makes the result smaller.
    let queued = queued(socket.as_fd())?;
    let info = TcpInfo::of(socket.as_fd())?;
    Ok(match info.window {
        Some(window) if info.is_alive => (window as usize).saturating_sub(queued),
        // On a broken connection, let the write fail. If the kernel is too old to report the window, only the timeout
        // applies, and it also ends a connection whose peer merely pauses.
        Some(_) | None => usize::MAX,
    })
}
