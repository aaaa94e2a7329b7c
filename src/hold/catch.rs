//! `hold --catch`: leads the job's connections for certain addresses to local ports, so that the job keeps its own
//! addresses. It guards against mistakes, and not against a job that wants to get past it.
//!
//! A seccomp filter (`filter.rs`) stops each `connect` of the job, and the kernel reports it (`calls.rs`). A thread
//! (`supervisor.rs`) looks the address up (`table.rs`). If it is caught, the thread connects the job's own socket
//! (`sockets.rs`) to a local port. All other calls go on unchanged.

mod calls;
mod filter;
mod sockets;
mod supervisor;
mod table;

use std::io;
use std::process::{Child, Command};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use rustix::process::{Resource, getrlimit, setrlimit};

use self::calls::Calls;
use self::sockets::Sockets;
use self::supervisor::Supervisor;
use self::table::Table;
use super::via::CaughtPorts;
use crate::base::addresses::Addresses;
use crate::endpoint::{Endpoint, Protocol};

/// `ADDRESS[,ADDRESS…]=URL`
pub(super) struct Catch {
    pub(super) addresses: Vec<Addresses>,
    pub(super) gate: Endpoint,
}

/// Starts the command under the filter. A process gets the filter of the thread that starts it, so one thread of
/// `hold` has it. The kernel kills the command when that thread ends, which it does when this is dropped.
pub(super) struct Catcher {
    commands: Sender<Command>,
    children: Receiver<io::Result<Child>>,
    ports: Sender<CaughtPorts>,
}

impl Catch {
    pub(super) fn read(text: &str) -> Result<Catch, String> {
        // No message shows text that could not be read: it may be a part of a login.
        const FORM: &str = "--catch needs ADDRESS[,ADDRESS…]=URL, where each ADDRESS is HOST:PORT, CIDR:PORT or *:PORT, \
            for example kafka-1:9092,kafka-2:9092=tcp://gate:7000/events";
        let (addresses, url) = text
            .split_once('=')
            .filter(|(_, url)| url.contains("://"))
            .ok_or(FORM)?;
        let addresses = addresses
            .trim_end_matches([',', ' '])
            .split(',')
            .map(Addresses::read);
        let addresses: Vec<Addresses> = addresses.collect::<Option<_>>().ok_or(FORM)?;
        let gate =
            Endpoint::read(url.trim()).map_err(|error| format!("--catch {}: {error}", addresses[0]))?;
        let catch = Catch { addresses, gate };
        let wrong = match catch.gate.protocol {
            Protocol::Tcp if catch.gate.resource().is_empty() => {
                "lacks the resource, as tcp://gate:7000/events"
            }
            Protocol::Tcp => return Ok(catch),
            _ if catch.addresses.iter().all(Addresses::is_one_host) => return Ok(catch),
            _ => {
                "would send the traffic of many hosts to one store; name that store as HOST:PORT, or use a tcp:// listener with upstream.destinations"
            }
        };
        Err(format!("{} {wrong}", catch.label()))
    }

    /// Its name in messages.
    pub(super) fn label(&self) -> String {
        let more = if self.addresses.len() > 1 { ",…" } else { "" };
        format!("--catch {}{more}", self.addresses[0])
    }
}

impl Catcher {
    /// Does everything that this system could refuse, so that `hold` fails before it takes a lock.
    pub(super) fn new(catches: &[Catch]) -> Result<Catcher, String> {
        let table = Table::new(catches)?;
        let cannot = |error: io::Error| format!("--catch can't work here: {error}. Use --via in its place");
        Catcher::start(table).map_err(cannot)
    }

    fn start(table: Table) -> io::Result<Catcher> {
        let sockets = Sockets::new()?;
        let program = filter::program(sockets.are_made_here())?;
        let (commands, to_start) = channel::<Command>();
        let ((started, children), (installed, listener), (ports, opened)) = (channel(), channel(), channel());
        thread::Builder::new().spawn(move || {
            let _the_caller_waits = installed.send(filter::install(&program));
            for mut command in to_start {
                let _the_caller_waits = started.send(command.spawn());
            }
        })?;
        let calls = Calls::new(listener.recv().map_err(io::Error::other)??)?;
        // It serves until the process ends, because a job that is being ended still makes other connections.
        thread::Builder::new().spawn(move || {
            if let Ok(ports) = opened.recv() {
                Supervisor::new(table, sockets, ports).serve(&calls);
            }
        })?;
        Ok(Catcher {
            commands,
            children,
            ports,
        })
    }

    /// Starts the command, whose caught connections go to these ports.
    pub(super) fn spawn(&self, command: Command, ports: CaughtPorts) -> io::Result<Child> {
        let ended = || io::Error::other("a thread of --catch has ended");
        self.ports.send(ports).map_err(|_| ended())?;
        self.commands.send(command).map_err(|_| ended())?;
        let child = self.children.recv().map_err(|_| ended())?;
        // Each node needs a port, and each connection two sockets. The command has kept the lower limit.
        let mut limit = getrlimit(Resource::Nofile);
        limit.current = limit.maximum;
        let _best_effort = setrlimit(Resource::Nofile, limit);
        child
    }
}
