//! Decides each call that the filter has stopped. A `connect` whose address can't be read fails.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use super::calls::{Call, Calls, Reply};
use super::direct::{Allowed, Unlisted};
use super::old_addresses::OldAddresses;
use super::peer_name;
use super::sockets::{self, Sockets};
use super::table::Table;
use crate::base::addresses::canonical;
use crate::hold::say::say;
use crate::hold::via::{Caught, CaughtPorts};

pub(super) struct Supervisor {
    table: Table,
    /// `None` without `--direct`.
    allowed: Option<Allowed>,
    sockets: Sockets,
    ports: CaughtPorts,
    findings: Findings,
    warnings: HashSet<String>,
}

/// What `hold` needs to know after the job.
#[derive(Clone)]
pub(super) struct Findings {
    /// The first connection that `--direct` has refused.
    pub(super) unlisted: Arc<OnceLock<Unlisted>>,
    pub(super) old_addresses: Arc<OldAddresses>,
}

impl Supervisor {
    pub(super) fn new(
        table: Table,
        allowed: Option<Allowed>,
        sockets: Sockets,
        ports: CaughtPorts,
        findings: Findings,
    ) -> Supervisor {
        Supervisor {
            table,
            allowed,
            sockets,
            ports,
            findings,
            warnings: HashSet::new(),
        }
    }

    pub(super) fn serve(mut self, calls: &Calls) {
        while let Ok(call) = calls.next(self.sockets.sweep_if_due()) {
            if let Some(call) = call {
                let reply = self.decide(&call);
                call.reply(reply);
            }
        }
    }

    fn decide(&mut self, call: &Call) -> Reply {
        match call.number() {
            Some(libc::SYS_connect) => {
                return self
                    .connect(call)
                    .unwrap_or_else(|error| self.refuse(call, error));
            }
            Some(libc::SYS_socket) => return self.sockets.make(call).unwrap_or_else(Reply::from),
            Some(libc::SYS_getpeername) => {
                return peer_name::answer(call, &self.ports).unwrap_or(Reply::Continue);
            }
            Some(libc::SYS_bind) => self.sockets.sweep(),
            Some(libc::SYS_listen) => drop(self.sockets.release(call)),
            Some(_) | None => {
                return self.refuse(call, io::Error::other("it is a 32-bit program; use --via for it"));
            }
        }
        Reply::Continue
    }

    fn connect(&mut self, call: &Call) -> io::Result<Reply> {
        if let Some(address) = call.address()?.map(canonical)
            && self.table.has_port(address.port())
            && !self.ports.is_own(address)
            && !sockets::is_for_datagrams(call)?
        {
            if let Some(caught) = self.table.find(address) {
                if let Some(used) = self.table.by_name(address) {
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
        Ok(Reply::Continue)
    }

    fn redirect(&mut self, call: &Call, caught: Caught) -> io::Result<Reply> {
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
                None => return Ok(Reply::Fail(libc::EISCONN)),
            },
        };
        if !call.is_waiting() {
            return Ok(Reply::Fail(libc::EINTR));
        }
        if socket.take_error()?.is_some() {
            return Ok(REFUSED);
        }
        // This thread must not wait for a port whose queue is full.
        let is_blocking = !socket.nonblocking()?;
        socket.set_nonblocking(true)?;
        let connected = self.ports.connect(&socket, caught);
        socket.set_nonblocking(!is_blocking)?;
        match connected.as_ref().map_err(io::Error::raw_os_error) {
            // The kernel must not go on with the call: if the socket has failed by then, it would connect directly.
            Err(Some(libc::EINPROGRESS | libc::EALREADY)) if is_blocking => {
                let call = call.clone();
                let reply =
                    |has_connected| call.reply(if has_connected { Reply::Return(0) } else { REFUSED });
                self.ports.when_decided(socket, reply);
                Ok(Reply::Later)
            }
            Err(Some(code @ (libc::EINPROGRESS | libc::EALREADY | libc::EISCONN | libc::ECONNREFUSED))) => {
                Ok(Reply::Fail(code))
            }
            _ => connected.map(|()| Reply::Return(0)),
        }
    }

    fn refuse(&mut self, call: &Call, error: io::Error) -> Reply {
        let cure = match error.raw_os_error() {
            Some(libc::EPERM | libc::EACCES) => {
                ". If it has changed its user, start hold as that user, or give hold CAP_SYS_PTRACE"
            }
            _ => "",
        };
        if call.is_waiting() {
            let name = std::fs::read(format!("/proc/{}/comm", call.thread())).unwrap_or_default();
            self.warn(format!(
                "--catch can't serve a connection of {:?}, and lets it fail: {error}{cure}",
                String::from_utf8_lossy(name.trim_ascii_end())
            ));
        }
        error.into()
    }

    /// Decides on an address that only shares its port with a caught one.
    fn check_uncaught(&mut self, address: SocketAddr) -> Result<(), Unlisted> {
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

const REFUSED: Reply = Reply::Fail(libc::ECONNREFUSED);
const WARNINGS_MAX: usize = 1000;
