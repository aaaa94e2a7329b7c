//! Reads the kernel's state of the sending side of a TCP connection (`TCP_INFO` and `TIOCOUTQ` on Linux).

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;

/// Some members of Linux's `struct tcp_info`.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct TcpInfo {
    /// The connection is neither broken nor over.
    pub(crate) is_alive: bool,
    /// Packets that were sent and are not acknowledged.
    pub(crate) unacknowledged: u32,
    /// Bytes that the peer has acknowledged since the connection began.
    pub(crate) acknowledged: u64,
    /// Bytes that the kernel has taken and has not sent.
    pub(crate) unsent: u32,
    /// How many probes in a row have got no response.
    pub(crate) probes: u8,
    /// The time since data was last sent.
    pub(crate) since_sent: Duration,
    /// The time since the last acknowledgement arrived.
    pub(crate) since_acknowledged: Duration,
    /// The peer's receive window, which begins after the acknowledged bytes. `None` before Linux 5.4.
    pub(crate) window: Option<u32>,
}

impl TcpInfo {
    pub(crate) fn of(socket: BorrowedFd<'_>) -> io::Result<TcpInfo> {
        const TCP_CLOSE: u8 = 7;
        // The `libc` crate has only the oldest members. The kernel adds members at the end, and moves none. So the
        // indices below are fixed offsets into `struct tcp_info` of `linux/tcp.h`, in words of four bytes.
        let mut words = [0u32; 58];
        let mut len = size_of_val(&words) as libc::socklen_t;
        let fd = socket.as_raw_fd();
        let room = words.as_mut_ptr().cast();
        // SAFETY: the kernel writes at most `len` bytes, and all bytes are valid in `words`.
        if unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, room, &raw mut len) } != 0 {
            return Err(io::Error::last_os_error());
        }
        let [state, _, _, probes] = words[0].to_ne_bytes();
        let halves = [words[30], words[31]].map(u32::to_ne_bytes);
        Ok(TcpInfo {
            is_alive: state != TCP_CLOSE,
            unacknowledged: words[6],
            acknowledged: u64::from_ne_bytes(std::array::from_fn(|at| halves[at / 4][at % 4])),
            unsent: words[36],
            probes,
            since_sent: Duration::from_millis(words[11].into()),
            since_acknowledged: Duration::from_millis(words[14].into()),
            window: (len as usize == size_of_val(&words)).then_some(words[57]),
        })
    }

    /// Whether the kernel has bytes that the peer has not acknowledged, sent or not.
    pub(crate) fn has_queue(&self) -> bool {
        self.unacknowledged > 0 || self.unsent > 0
    }
}

/// How many bytes the kernel has taken that the peer has not acknowledged, sent or not.
pub(super) fn queued(socket: BorrowedFd<'_>) -> io::Result<usize> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: this request writes one `int`.
    if unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) } != 0 {
        return Err(io::Error::last_os_error());
    }
    usize::try_from(bytes).map_err(io::Error::other)
}
