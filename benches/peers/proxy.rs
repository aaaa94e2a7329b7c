//! Starts the proxies of a case.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::options::{Candidate, Product, cache, candidates};
use crate::process::{Process, free_port, is_root};
use crate::{configs, cores};

/// A running proxy.
pub struct Proxy {
    pub candidate: Candidate,
    pub port: u16,
    pub process: Process,
    folder: TempDir,
    command: Command,
}

impl Proxy {
    /// Starts it again with the same port and the same marks. `runner` is a program that runs it, such as `env`.
    pub fn restart(&self, runner: &mut Command) {
        runner
            .arg(self.command.get_program())
            .args(self.command.get_args());
        self.process.restart(|| Process::listening(runner, self.port));
    }

    /// Its configuration file.
    pub fn config(&self) -> PathBuf {
        self.folder.path().join(CONFIG)
    }
}

/// The microseconds of processor time for a request to each proxy. `send` gives the proxy with this index a batch of
/// so many requests.
pub fn costs_in_turns(proxies: [&Proxy; 2], requests: usize, send: impl Fn(usize)) -> [f64; 2] {
    const BATCHES: usize = 20;
    (0..2).for_each(&send);
    let before = proxies.map(|proxy| proxy.process.cpu());
    // Short batches take turns, because the speed of a virtual machine changes within a second.
    (0..2).cycle().take(2 * BATCHES).for_each(send);
    [0, 1].map(|at| (proxies[at].process.cpu() - before[at]) * 1e6 / (BATCHES * requests) as f64)
}

/// Envoy needs this ending. The others ignore it.
const CONFIG: &str = "config.yaml";

/// The settings that all proxies of a case share.
#[derive(Clone, Copy)]
pub struct Setup<'a> {
    pub backend: u16,
    /// The protocol and the rules of fencegate's listener. `None` means HTTP.
    pub listener: Option<&'a str>,
    /// A folder with `cert.pem` and `cert.pem.key`, if the clients use TLS.
    pub tls: Option<&'a Path>,
    pub http2: bool,
    pub large_bodies: bool,
    /// The resource's id stands in a body of JSON, and each proxy reads it there.
    pub id_in_json: bool,
    /// Thousands of clients connect. pgbouncer then lends them a server only for a transaction.
    pub many_clients: bool,
    pub cores: usize,
    /// The folder of fencegate's marks. `None` means a new folder.
    pub store: Option<&'a Path>,
}

impl<'a> Setup<'a> {
    pub fn http(backend: u16) -> Self {
        Setup {
            backend,
            listener: None,
            tls: None,
            http2: false,
            large_bodies: false,
            id_in_json: false,
            many_clients: false,
            cores: 1,
            store: None,
        }
    }

    pub fn tcp(backend: u16, listener: &'a str) -> Self {
        Setup {
            listener: Some(listener),
            ..Setup::http(backend)
        }
    }

    /// Starts the selected ones of these peers, and all builds of fencegate.
    pub fn start_all(self, peers: &[&str]) -> Vec<Proxy> {
        candidates(peers)
            .iter()
            .map(|candidate| self.start(candidate))
            .collect()
    }

    pub fn start(self, candidate: &Candidate) -> Proxy {
        // Not the system's temporary folder, because that may be in memory, where fdatasync costs nothing.
        let (port, folder) = (free_port(), tempfile::tempdir_in(cache()).unwrap());
        let (options, text) = match candidate.product {
            Product::Fencegate => (
                "serve -c",
                configs::with_mode(candidate, configs::fencegate(self, port, folder.path())),
            ),
            Product::Haproxy => ("-db -f", configs::haproxy(self, port, candidate)),
            Product::Nginx => (
                "-e stderr -c",
                configs::nginx(self, port, candidate, folder.path()),
            ),
            Product::Envoy => (
                "--concurrency 1 --disable-hot-restart -l error -c",
                configs::envoy(self, port, candidate),
            ),
            // pgbouncer refuses to run as root.
            Product::Pgbouncer if is_root() => ("-u nobody", configs::pgbouncer(self, port)),
            Product::Pgbouncer => ("", configs::pgbouncer(self, port)),
        };
        let config = folder.path().join(CONFIG);
        fs::write(&config, text).unwrap();
        let mut command = cores::command(&cores::last(self.cores), &candidate.program);
        let process = Process::listening(command.args(options.split_whitespace()).arg(config), port);
        Proxy {
            candidate: candidate.clone(),
            port,
            process,
            folder,
            command,
        }
    }
}
