//! A wrapper around seccomp's user-space notifications; see seccomp_unotify(2).
//!
//! Under `fencegate hold --catch`, a seccomp filter suspends some system calls of the job (the user's command), such as
//! `connect`. This file receives those calls, reads their arguments from the job's memory, and tells the kernel how
//! each should end.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use libc::c_long;

use super::error::CatchError;
use super::filter;
use crate::hold::processes::with_owner_fallback;

/// The descriptor that receives the filter's notifications. After it is closed, all intercepted calls fail.
#[derive(Clone)]
pub(super) struct SeccompListener(Arc<OwnedFd>);

/// A system call of the job, whose thread is suspended until it gets a [`SyscallReply`].
#[derive(Clone)]
pub(super) struct SuspendedCall {
    listener: SeccompListener,
    notification: libc::seccomp_notif,
}

pub(super) enum SyscallReply {
    /// The kernel executes the call as usual.
    Continue,
    Return(i32),
    /// The call fails with this `errno`.
    Fail(i32),
    /// No reply is sent now. A clone of the [`SuspendedCall`] sends it later.
    Later,
}

impl SeccompListener {
    pub(super) fn new(listener: OwnedFd) -> Result<SeccompListener, CatchError> {
        const SYNC_WAKE_UP: libc::c_ulong = 1;
        // SAFETY: this request takes a number. With this flag, Linux 6.6 wakes `hold` on the core of the calling
        // thread.
        unsafe {
            libc::ioctl(
                listener.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_SET_FLAGS,
                SYNC_WAKE_UP,
            )
        };
        let calls = SeccompListener(listener.into());
        // Probe for the newest ioctl that `hold` needs. A kernel that supports it fails with "no such call".
        let tried = calls
            .empty_call()
            .add_descriptor(std::os::fd::AsFd::as_fd(&calls.0), true);
        match tried.map_err(|error| error.kind()) {
            Err(io::ErrorKind::NotFound) => Ok(calls),
            _ => Err(CatchError::MissingFeature("it needs Linux 5.9 or newer")),
        }
    }

    /// Waits for the next call. `Ok(None)` after a timeout, or if a signal has interrupted the wait or the call.
    ///
    /// # Errors
    /// No process has the filter any more.
    pub(super) fn next(&self, timeout: Option<Duration>) -> io::Result<Option<SuspendedCall>> {
        let fd = self.0.as_raw_fd();
        let events = libc::POLLIN;
        let revents = 0;
        let mut polled = libc::pollfd { fd, events, revents };
        // SAFETY: the pointer is to one entry.
        unsafe {
            libc::poll(
                &raw mut polled,
                1,
                timeout.map_or(-1, |time| time.as_millis() as i32),
            )
        };
        if polled.revents & libc::POLLHUP != 0 {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let mut call = self.empty_call();
        let has_come = polled.revents & libc::POLLIN != 0
            // SAFETY: the request has this type.
            && unsafe { self.request(libc::SECCOMP_IOCTL_NOTIF_RECV, &mut call.notification) }.is_ok();
        Ok(has_come.then_some(call))
    }

    fn empty_call(&self) -> SuspendedCall {
        // SAFETY: the struct has only integers, so all zeros is valid.
        let report = unsafe { std::mem::zeroed() };
        SuspendedCall {
            listener: self.clone(),
            notification: report,
        }
    }

    /// # Safety
    /// `T` must be the type that the kernel expects for this request.
    unsafe fn request<T>(&self, request: libc::Ioctl, argument: &mut T) -> io::Result<i32> {
        loop {
            // SAFETY: the caller guarantees that `T` fits the request.
            let result = unsafe { libc::ioctl(self.0.as_raw_fd(), request, std::ptr::from_mut(argument)) };
            match (result, io::Error::last_os_error()) {
                (0.., _) => return Ok(result),
                (_, error) if error.kind() == io::ErrorKind::Interrupted => {}
                (_, error) => return Err(error),
            }
        }
    }
}

impl SuspendedCall {
    /// The number of the system call. `None` if a 32-bit program has made it.
    pub(super) fn number(&self) -> Option<c_long> {
        filter::is_native(&self.notification.data).then_some(self.notification.data.nr.into())
    }

    pub(super) fn thread(&self) -> i32 {
        self.notification.pid.cast_signed()
    }

    /// An argument of the type `int`.
    pub(super) fn argument(&self, at: usize) -> i32 {
        self.notification.data.args[at] as i32
    }

    /// An argument that is an address in the thread's memory.
    pub(super) fn pointer(&self, at: usize) -> u64 {
        self.notification.data.args[at]
    }

    /// The destination of a `connect`, read from the thread's memory. `None` if it is not an IP address.
    pub(super) fn address(&self) -> io::Result<Option<SocketAddr>> {
        let mut bytes = [0_u8; 24];
        let len = usize::try_from(self.argument(2)).unwrap_or(0).min(bytes.len());
        let thread = self.thread();
        let at = self.pointer(1);
        let given = &mut bytes[..len];
        read_memory(thread, at as usize, given).or_else(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => {
                with_owner_fallback(thread, || File::open(format!("/proc/{thread}/mem")))?
                    .read_exact_at(given, at)
            }
            _ => Err(error),
        })?;
        let [f0, f1, p0, p1, a, b, c, d, v6 @ ..] = bytes;
        let ip = match (i32::from(u16::from_ne_bytes([f0, f1])), len) {
            (libc::AF_INET, 16..) => IpAddr::from([a, b, c, d]),
            (libc::AF_INET6, 24) => IpAddr::from(v6),
            _ => return Ok(None),
        };
        Ok(Some((ip, u16::from_be_bytes([p0, p1])).into()))
    }

    /// Whether the thread is still suspended. If so, its id has not been reused since the call was made.
    pub(super) fn is_waiting(&self) -> bool {
        let mut id = self.notification.id;
        // SAFETY: the request has this type.
        unsafe { self.listener.request(libc::SECCOMP_IOCTL_NOTIF_ID_VALID, &mut id) }.is_ok()
    }

    /// Installs a copy of this descriptor in the calling process, and returns its number there.
    pub(super) fn add_descriptor(
        &self,
        descriptor: BorrowedFd<'_>,
        closes_on_exec: bool,
    ) -> io::Result<RawFd> {
        let mut order = libc::seccomp_notif_addfd {
            id: self.notification.id,
            flags: 0,
            srcfd: descriptor.as_raw_fd().cast_unsigned(),
            newfd: 0,
            newfd_flags: if closes_on_exec {
                libc::O_CLOEXEC.cast_unsigned()
            } else {
                0
            },
        };
        // SAFETY: the request has this type.
        unsafe { self.listener.request(libc::SECCOMP_IOCTL_NOTIF_ADDFD, &mut order) }
    }

    pub(super) fn reply(self, reply: SyscallReply) {
        let (val, error, flags) = match reply {
            SyscallReply::Continue => (0, 0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32),
            SyscallReply::Return(value) => (value.into(), 0, 0),
            SyscallReply::Fail(code) => (0, -code, 0),
            SyscallReply::Later => return,
        };
        let id = self.notification.id;
        let mut reply = libc::seccomp_notif_resp {
            id,
            val,
            error,
            flags,
        };
        // SAFETY: the request has this type.
        let _thread_has_left = unsafe { self.listener.request(libc::SECCOMP_IOCTL_NOTIF_SEND, &mut reply) };
    }
}

impl From<io::Error> for SyscallReply {
    fn from(error: io::Error) -> SyscallReply {
        SyscallReply::Fail(error.raw_os_error().unwrap_or(libc::EPERM))
    }
}

/// Fills `bytes` from this address of another process.
pub(super) fn read_memory(thread: i32, address: usize, bytes: &mut [u8]) -> io::Result<()> {
    let iov_len = bytes.len();
    let [local, remote] = [
        bytes.as_mut_ptr().cast(),
        std::ptr::without_provenance_mut(address),
    ]
    .map(|iov_base| libc::iovec { iov_base, iov_len });
    // SAFETY: the kernel writes only to `bytes`.
    let read = unsafe { libc::process_vm_readv(thread, &raw const local, 1, &raw const remote, 1, 0) };
    match usize::try_from(read) {
        Ok(len) if len == iov_len => Ok(()),
        Ok(_) => Err(io::Error::from_raw_os_error(libc::EFAULT)),
        Err(_) => Err(io::Error::last_os_error()),
    }
}
