//! Gives `fencegate hold --catch` a duplicate descriptor of a socket of the job (the user's command), so that `hold`
//! can connect that socket to a local port. Replacing the socket with a new one would lose its options, and its entry
//! in an epoll set.
//!
//! `pidfd_getfd` makes such a duplicate, but containers and systemd usually forbid it. There `hold` intercepts
//! `socket` and creates the job's TCP sockets itself. It keeps its own descriptor until the socket connects,
//! listens or is closed.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use rustix::process::{self, Pid, PidfdFlags, PidfdGetfdFlags, Signal, WaitOptions};
use rustix::thread::{CapabilitySet, capabilities};
use socket2::Socket;

use super::notifications::{SuspendedCall, SyscallReply, read_memory};
use crate::base::context::ContextError;
use crate::hold::processes::with_owner_fallback;
use crate::hold::system_calls::is_fatal_syscall;

pub(super) struct JobSockets {
    /// `hold` creates the job's TCP sockets, because it can't rely on `pidfd_getfd`.
    are_created_here: bool,
    /// The sockets that `hold` has created for the job, by inode.
    created: HashMap<u64, CreatedSocket>,
    swept_at: Instant,
}

struct CreatedSocket {
    socket: Socket,
    process: i32,
    /// The number of the socket's descriptor in the job's process.
    number: RawFd,
}

impl JobSockets {
    /// Finds out what this system allows, by trying the needed calls on a child process.
    pub(super) fn new() -> io::Result<JobSockets> {
        let may_try_copy =
            !is_fatal_syscall(libc::SYS_pidfd_open)? && !is_fatal_syscall(libc::SYS_pidfd_getfd)?;
        let (reader, writer) = rustix::pipe::pipe()?;
        // SAFETY: the child makes only system calls. It ends with this process at the latest.
        let child = match unsafe { libc::fork() } {
            ..0 => return Err(io::Error::last_os_error()),
            0 => {
                drop(writer);
                while rustix::io::read(&reader, &mut [0_u8]).is_err() {}
                // SAFETY: no memory is involved.
                unsafe { libc::_exit(0) }
            }
            child => child,
        };
        let read = read_memory(child, (&raw const reader).addr(), &mut [0]);
        let can_copy =
            may_try_copy && duplicate_descriptor(child, std::os::fd::AsRawFd::as_raw_fd(&reader)).is_ok();
        let _has_ended = process::kill_process(pid(child)?, Signal::KILL);
        let _is_reaped = process::waitpid(Some(pid(child)?), WaitOptions::empty());
        read.map_err(|error| {
            ContextError::new("hold may not read addresses from the job's memory: ", error)
                .with_hint(". It needs process_vm_readv, and a kernel.yama.ptrace_scope of 0 or 1")
        })?;
        if fs::read_link("/proc/self").ok() != Some(std::process::id().to_string().into()) {
            return Err(io::Error::other(
                "/proc is missing, or belongs to another PID namespace",
            ));
        }
        // A job that changes its user would be out of the reach of `pidfd_getfd`.
        let rights = capabilities(None)?.effective;
        let may_escape =
            rights.contains(CapabilitySet::SETUID) && !rights.contains(CapabilitySet::SYS_PTRACE);
        Ok(JobSockets {
            are_created_here: !can_copy || may_escape,
            created: HashMap::new(),
            swept_at: Instant::now(),
        })
    }

    pub(super) fn are_created_here(&self) -> bool {
        self.are_created_here
    }

    /// Handles a `socket` call for IPv4 or IPv6. A stream socket is created here, and passed to the job.
    pub(super) fn create(&mut self, call: &SuspendedCall) -> io::Result<SyscallReply> {
        let [family, kind, protocol] = [0, 1, 2].map(|at| call.argument(at));
        let is_stream = kind & !(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK) == libc::SOCK_STREAM;
        if !is_stream || !shares_network(call).unwrap_or(false) {
            return Ok(SyscallReply::Continue);
        }
        let socket = Socket::new(family.into(), kind.into(), Some(protocol.into()))?;
        let inode = rustix::fs::fstat(&socket)?.st_ino;
        let process = process_of(call.thread())?;
        let number = call.add_descriptor(socket.as_fd(), kind & libc::SOCK_CLOEXEC != 0)?;
        self.created.insert(
            inode,
            CreatedSocket {
                socket,
                process,
                number,
            },
        );
        if self.created.len().is_multiple_of(SWEEP_AFTER_SOCKETS) {
            self.sweep();
        }
        Ok(SyscallReply::Return(number))
    }

    /// A duplicate of the socket that is this call's first argument.
    pub(super) fn take(&mut self, call: &SuspendedCall) -> io::Result<Socket> {
        if !self.are_created_here {
            return Ok(duplicate_descriptor(process_of(call.thread())?, call.argument(0))?.into());
        }
        self.release(call).ok_or_else(|| {
            io::Error::other(
                "its socket was inherited or has been used before, and the system allows no pidfd_getfd",
            )
        })
    }

    /// Removes `hold`'s own descriptor of this call's socket. That descriptor would keep the connection open after the
    /// job has closed its socket.
    pub(super) fn release(&mut self, call: &SuspendedCall) -> Option<Socket> {
        if self.created.is_empty() {
            return None;
        }
        Some(self.created.remove(&inode(call).ok()?)?.socket)
    }

    /// Closes `hold`'s descriptors of the sockets that the job has closed. Until then, their ports stay bound.
    pub(super) fn sweep(&mut self) {
        self.created
            .retain(|inode, made| inode_of(made.process, made.number).ok() == Some(*inode));
        self.swept_at = Instant::now();
    }

    /// Calls [`JobSockets::sweep`] if it is due. Returns the time until the next call, or `None` if no socket is kept.
    pub(super) fn sweep_if_due(&mut self) -> Option<Duration> {
        if self.swept_at.elapsed() >= SWEEP_AFTER {
            self.sweep();
        }
        (!self.created.is_empty()).then_some(SWEEP_AFTER)
    }
}

/// Whether the call's socket is UDP, raw or ping. Resolvers `connect` such sockets only to sort a name's addresses.
pub(super) fn is_for_datagrams(call: &SuspendedCall) -> io::Result<bool> {
    let name = protocol_of(call)?;
    Ok(["UDP", "RAW", "PING"].iter().any(|kind| name.starts_with(kind)))
}

pub(super) fn is_ipv6(call: &SuspendedCall) -> io::Result<bool> {
    Ok(protocol_of(call)?.contains("v6"))
}

/// The kernel's name for the protocol of the call's socket, such as `TCP` or `UDPv6`.
fn protocol_of(call: &SuspendedCall) -> io::Result<String> {
    let mut name = [0_u8; 32];
    let socket = path(call.thread(), call.argument(0));
    let len = with_owner_fallback(call.thread(), || {
        Ok(rustix::fs::getxattr(&socket, "system.sockprotoname", &mut name)?)
    })?;
    Ok(String::from_utf8_lossy(&name[..len]).into_owned())
}

/// Whether the calling thread is in the network namespace of `hold`, and so can reach the local ports.
pub(super) fn shares_network(call: &SuspendedCall) -> io::Result<bool> {
    let network = with_owner_fallback(call.thread(), || {
        fs::read_link(format!("/proc/{}/ns/net", call.thread()))
    })?;
    Ok(network == fs::read_link("/proc/self/ns/net")?)
}

/// The inode of the call's socket.
pub(super) fn inode(call: &SuspendedCall) -> io::Result<u64> {
    inode_of(call.thread(), call.argument(0))
}

fn inode_of(thread: i32, descriptor: RawFd) -> io::Result<u64> {
    Ok(with_owner_fallback(thread, || fs::metadata(path(thread, descriptor)))?.ino())
}

fn path(thread: i32, descriptor: RawFd) -> String {
    format!("/proc/{thread}/fd/{descriptor}")
}

fn duplicate_descriptor(process: i32, descriptor: RawFd) -> io::Result<OwnedFd> {
    let process = process::pidfd_open(pid(process)?, PidfdFlags::empty())?;
    Ok(process::pidfd_getfd(
        process,
        descriptor,
        PidfdGetfdFlags::empty(),
    )?)
}

fn process_of(thread: i32) -> io::Result<i32> {
    // The thread's name is in this file, and need not be UTF-8.
    let status = fs::read(format!("/proc/{thread}/status"))?;
    let status = String::from_utf8_lossy(&status);
    let id = status
        .lines()
        .find_map(|line| line.strip_prefix("Tgid:")?.trim().parse().ok());
    id.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn pid(id: i32) -> io::Result<Pid> {
    Pid::from_raw(id).ok_or_else(|| io::ErrorKind::NotFound.into())
}

const SWEEP_AFTER: Duration = Duration::from_millis(100);
/// A sweep also runs whenever the number of kept sockets reaches a multiple of this.
const SWEEP_AFTER_SOCKETS: usize = 128;
