//! The thread of `fencegate hold --catch` that handles each system call of the job (the user's command) that the
//! seccomp filter has suspended.
//!
//! A `connect` to an address that `--catch` names is redirected to a local port of `hold`, which adds the lock's token
//! and forwards to a gate. Other connections continue unchanged, unless `--direct` forbids them. A `connect` whose
//! address can't be read fails, because it might go to the store without a token.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use super::direct::{AllowedServers, UnlistedAddressError};
use super::notifications::{SeccompListener, SuspendedCall, SyscallReply};
use super::old_addresses::OldAddressChecker;
use super::peer_name;
use super::sockets::{self, JobSockets};
use super::table::CatchTable;
use crate::base::addresses::canonical;
use crate::hold::say::say;
use crate::hold::via::{CaughtAddress, CaughtPorts};

pub(super) struct SeccompSupervisor {
    table: CatchTable,
    /// The servers of `--direct`. `None` without that option.
    allowed: Option<AllowedServers>,
    sockets: JobSockets,
    ports: CaughtPorts,
    findings: CatchFindings,
    /// The warnings that were printed, so that none is repeated.
    warnings: HashSet<String>,
}

/// The results that this thread shares with the main thread, which reads them after the job.
#[derive(Clone)]
pub(super) struct CatchFindings {
    /// The first connection that `--direct` has refused.
    pub(super) unlisted: Arc<OnceLock<UnlistedAddressError>>,
    pub(super) old_addresses: Arc<OldAddressChecker>,
}

impl SeccompSupervisor {
    pub(super) fn new(
        table: CatchTable,
        allowed: Option<AllowedServers>,
        sockets: JobSockets,
        ports: CaughtPorts,
        findings: CatchFindings,
    ) -> SeccompSupervisor {
        SeccompSupervisor {
            table,
            allowed,
            sockets,
            ports,
            findings,
            warnings: HashSet::new(),
        }
    }

    pub(super) fn serve(mut self, listener: &SeccompListener) {
        while let Ok(call) = listener.next(self.sockets.sweep_if_due()) {
            if let Some(call) = call {
                let reply = self.decide(&call);
                call.reply(reply);
            }
        }
    }

    fn decide(&mut self, call: &SuspendedCall) -> SyscallReply {
        match call.number() {
            Some(libc::SYS_connect) => {
                return self
                    .connect(call)
                    .unwrap_or_else(|error| self.refuse(call, error));
            }
            Some(libc::SYS_socket) => return self.sockets.create(call).unwrap_or_else(SyscallReply::from),
            Some(libc::SYS_getpeername) => {
                return peer_name::emulate(call, &self.ports).unwrap_or(SyscallReply::Continue);
            }
            Some(libc::SYS_bind) => self.sockets.sweep(),
            Some(libc::SYS_listen) => drop(self.sockets.release(call)),
            Some(_) | None => {
                return self.refuse(call, io::Error::other("it is a 32-bit program; use --via for it"));
            }
        }
        SyscallReply::Continue
    }

    fn connect(&mut self, call: &SuspendedCall) -> io::Result<SyscallReply> {
        if let Some(address) = call.address()?.map(canonical)
            && self.table.has_port(address.port())
            && !self.ports.is_own(address)
            && !sockets::is_for_datagrams(call)?
        {
            if let Some(caught) = self.table.find(address) {
                if let Some(used) = self.table.address_to_recheck(address) {
                    self.findings.old_addresses.check_soon(used);
                }
                return self.redirect(call, caught);
            }
            if let Err(unlisted) = self.check_uncaught(address) {
                self.warn(format!("the command may fail: {unlisted}"));
                let _only_the_first = self.findings.unlisted.set(unlisted);
                return Ok(REFUSED);
            }
        }
        self.sockets.release(call);
        Ok(SyscallReply::Continue)
    }

    fn redirect(&mut self, call: &SuspendedCall, caught: CaughtAddress) -> io::Result<SyscallReply> {
        if !sockets::shares_network(call)? {
            return Err(io::Error::other(
                "it is in another network namespace; start hold in that one",
            ));
        }
        let socket = match self.sockets.take(call) {
            Ok(socket) => Arc::new(socket),
            // Some clients call `connect` a second time to learn the result of the first.
            Err(error) => match self.ports.find(sockets::inode(call)?).ok_or(error)?.upgrade() {
                Some(socket) => socket,
                None => return Ok(SyscallReply::Fail(libc::EISCONN)),
            },
        };
        if !call.is_waiting() {
            return Ok(SyscallReply::Fail(libc::EINTR));
        }
        if socket.take_error()?.is_some() {
            return Ok(REFUSED);
        }
        // Connect without blocking, because this thread must not wait for a local port whose accept queue is full.
        let is_blocking = !socket.nonblocking()?;
        socket.set_nonblocking(true)?;
        let connected = self.ports.connect(&socket, caught);
        socket.set_nonblocking(!is_blocking)?;
        match connected.as_ref().map_err(io::Error::raw_os_error) {
            // Never reply with `Continue` here. If the socket had failed by then, the kernel would connect it to the
            // store directly.
            Err(Some(libc::EINPROGRESS | libc::EALREADY)) if is_blocking => {
                let call = call.clone();
                let reply = |has_connected| {
                    call.reply(if has_connected {
                        SyscallReply::Return(0)
                    } else {
                        REFUSED
                    })
                };
                self.ports.on_connect_result(socket, reply);
                Ok(SyscallReply::Later)
            }
            Err(Some(code @ (libc::EINPROGRESS | libc::EALREADY | libc::EISCONN | libc::ECONNREFUSED))) => {
                Ok(SyscallReply::Fail(code))
            }
            _ => connected.map(|()| SyscallReply::Return(0)),
        }
    }

    fn refuse(&mut self, call: &SuspendedCall, error: io::Error) -> SyscallReply {
        let hint = match error.raw_os_error() {
            Some(libc::EPERM | libc::EACCES) => {
                ". If it has changed its user, start hold as that user, or give hold CAP_SYS_PTRACE"
            }
            _ => "",
        };
        if call.is_waiting() {
            let name = std::fs::read(format!("/proc/{}/comm", call.thread())).unwrap_or_default();
            self.warn(format!(
                "--catch can't serve a connection of {:?}, and lets it fail: {error}{hint}",
                String::from_utf8_lossy(name.trim_ascii_end())
            ));
        }
        error.into()
    }

    /// Handles an address that is not caught, but has the port number of a caught one. Without `--direct`, it only
    /// warns.
    fn check_uncaught(&mut self, address: SocketAddr) -> Result<(), UnlistedAddressError> {
        if let Some(allowed) = &mut self.allowed {
            return allowed.check(address);
        }
        self.warn(format!(
            "the command connects to {address}, which has a port of --catch but is not caught; if that is the store, \
            these writes are not protected. With --direct none, such a connection fails"
        ));
        Ok(())
    }

    fn warn(&mut self, text: String) {
        if self.warnings.len() < WARNINGS_MAX && self.warnings.insert(text.clone()) {
            let is_last = self.warnings.len() == WARNINGS_MAX;
            say!(
                "warning: {text}{}",
                if is_last {
                    ". No more such warnings follow"
                } else {
                    ""
                }
            );
        }
    }
}

const REFUSED: SyscallReply = SyscallReply::Fail(libc::ECONNREFUSED);
const WARNINGS_MAX: usize = 1000;
