//! `fencegate hold` runs the user's command (the job) under a lock. With `--catch`, it redirects the job's connections
//! for certain addresses to local ports of `hold`, which add the lock's token and forward to a gate. So the job can
//! keep the store's own addresses. This guards against mistakes, and not against a job that tries to get past it.
//!
//! A seccomp filter (`filter.rs`) suspends each `connect` of the job, and the kernel reports it (`notifications.rs`). A
//! thread (`supervisor.rs`) looks the address up (`table.rs`). If the address is caught, the thread connects the job's
//! own socket (`sockets.rs`) to a local port. All other calls continue unchanged, unless `--direct` refuses them
//! (`direct.rs`). For a redirected socket, `getpeername` returns the caught address (`peer_name.rs`).

mod direct;
mod error;
mod filter;
mod notifications;
mod old_addresses;
mod peer_name;
mod servers;
mod sockets;
mod supervisor;
mod table;

use std::io;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use rustix::process::{Resource, getrlimit, setrlimit};

pub(super) use self::direct::DirectAddresses;
use self::error::CatchError;
use self::filter::InterceptedCalls;
use self::notifications::SeccompListener;
use self::old_addresses::OldAddressChecker;
use self::sockets::JobSockets;
use self::supervisor::{CatchFindings, SeccompSupervisor};
use self::table::CatchTable;
use super::system_calls::is_fatal_syscall;
use super::via::CaughtPorts;
use crate::base::addresses::AddressSet;
use crate::endpoint::{Endpoint, UrlProtocol};

/// One parsed `--catch ADDRESS[,ADDRESS…]=URL`: the addresses to intercept, and the gate that gets their traffic.
pub(super) struct CatchSpec {
    pub(super) addresses: Vec<AddressSet>,
    pub(super) gate: Endpoint,
}

/// Starts the command under the seccomp filter.
///
/// A process inherits the filter of the thread that starts it, so one dedicated thread of `hold` has the filter. That
/// thread ends when this value is dropped, and the kernel then kills the command.
pub(super) struct CatchRuntime {
    /// Passes the command to the thread that has the filter. `children` returns the started process.
    commands: Sender<Command>,
    children: Receiver<io::Result<Child>>,
    /// Passes the local ports to the thread that serves the intercepted calls.
    ports: Sender<CaughtPorts>,
    findings: CatchFindings,
}

impl CatchSpec {
    pub(super) fn read(text: &str) -> Result<CatchSpec, CatchError> {
        let (list, url) = text
            .split_once('=')
            .filter(|(_, url)| url.contains("://"))
            .ok_or(CatchError::Form)?;
        let addresses: Option<Vec<_>> = split_addresses(list).map(AddressSet::read).collect();
        let addresses = addresses.ok_or(CatchError::Form)?;
        let first = || addresses[0].clone();
        let gate = Endpoint::read(url.trim()).map_err(|error| CatchError::Gate(first(), error))?;
        let many = addresses.iter().find(|one| !one.is_one_server());
        match (gate.protocol, many) {
            (UrlProtocol::Tcp, _) if gate.resource().is_empty() => Err(CatchError::NoResource(first())),
            (UrlProtocol::Tcp, _) | (_, None) => Ok(CatchSpec { addresses, gate }),
            (_, Some(many)) => Err(CatchError::ManyHosts(many.clone())),
        }
    }

    /// The name of this `--catch` in messages.
    pub(super) fn label(&self) -> String {
        let more = if self.addresses.len() > 1 { ",…" } else { "" };
        format!("--catch {}{more}", self.addresses[0])
    }
}

impl CatchRuntime {
    /// Installs the filter and starts the threads. Every step that the system could refuse runs here, before any lock
    /// is acquired.
    pub(super) fn new(
        catches: &[CatchSpec],
        direct: Option<&DirectAddresses>,
    ) -> Result<CatchRuntime, CatchError> {
        let table = CatchTable::new(catches)?;
        let allowed = direct.map(|direct| direct.resolve(&table)).transpose()?;
        for (call, name) in [
            (libc::SYS_seccomp, "seccomp"),
            (libc::SYS_process_vm_readv, "process_vm_readv"),
        ] {
            if is_fatal_syscall(call)? {
                return Err(CatchError::Forbidden(name));
            }
        }
        let sockets = JobSockets::new()?;
        let reports = InterceptedCalls {
            new_sockets: sockets.are_created_here(),
            // Only plain TCP needs `getpeername`. The clients of the other protocols don't depend on it.
            peer_names: catches
                .iter()
                .any(|catch| catch.gate.protocol == UrlProtocol::Tcp),
        };
        let (commands, to_start) = channel::<Command>();
        let (started, children) = channel();
        let (installed, listener) = channel();
        let (ports, opened) = channel();
        thread::Builder::new().spawn(move || {
            let _the_caller_waits = installed.send(filter::install(reports));
            for mut command in to_start {
                let _the_caller_waits = started.send(command.spawn());
            }
        })?;
        let calls = SeccompListener::new(listener.recv().map_err(io::Error::other)??)?;
        let findings = CatchFindings {
            unlisted: Arc::default(),
            old_addresses: OldAddressChecker::start()?,
        };
        let shared = findings.clone();
        // This thread serves until `hold` exits, because a job that is being terminated may still open connections.
        thread::Builder::new().spawn(move || {
            if let Ok(ports) = opened.recv() {
                SeccompSupervisor::new(table, allowed, sockets, ports, shared).serve(&calls);
            }
        })?;
        Ok(CatchRuntime {
            commands,
            children,
            ports,
            findings,
        })
    }

    /// Starts the command, whose caught connections go to these ports.
    pub(super) fn spawn(&self, command: Command, ports: CaughtPorts) -> io::Result<Child> {
        let ended = || io::Error::other("a thread of --catch has ended");
        self.ports.send(ports).map_err(|_| ended())?;
        self.commands.send(command).map_err(|_| ended())?;
        let child = self.children.recv().map_err(|_| ended())?;
        // Raise the limit of open files: each caught server needs a port, and each connection two sockets. This
        // comes after the start, so that the command inherits the lower limit.
        let mut limit = getrlimit(Resource::Nofile);
        limit.current = limit.maximum;
        let _best_effort = setrlimit(Resource::Nofile, limit);
        child
    }

    /// The message about the first connection that `--direct` has refused, if there is one.
    pub(super) fn refused_connection(&self) -> Option<String> {
        self.findings.unlisted.get().map(ToString::to_string)
    }

    /// Finishes the checks for outdated addresses. This may block on DNS, so call it only when no lease needs renewing.
    pub(super) fn after_job(&self) {
        self.findings.old_addresses.finish();
    }
}

/// Splits `ADDRESS[,ADDRESS…]`.
fn split_addresses(list: &str) -> impl Iterator<Item = &str> {
    list.trim_end_matches([',', ' ']).split(',').map(str::trim)
}
