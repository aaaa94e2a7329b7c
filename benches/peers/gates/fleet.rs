//! Starts the gates that stand in front of one store. Their logs stay in `target/tmp/peers/logs` until the next run.

use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tempfile::TempDir;

use super::etcd::{Etcd, sum_of};
use super::holder::{Holder, get};
use super::is_trial;
use super::stores::{Protocol, Store};
use crate::configs::PASSWORD;
use crate::cores;
use crate::options::{cache, candidates};
use crate::process::poll::retry;
use crate::process::{Process, TIMEOUT, free_port};

/// After this time without a write, a gate has left a resource.
pub const UNTIL_LEFT: Duration = Duration::from_secs(10);

/// Where the marks are, and how many gates are active.
#[derive(Clone, Copy, PartialEq)]
pub enum Mode {
    All,
    One,
    File,
}

impl Mode {
    pub fn name(self) -> &'static str {
        match self {
            Mode::All => "all",
            Mode::One => "one",
            Mode::File => "file",
        }
    }
}

/// The settings that the gates of a fleet share.
#[derive(Clone)]
pub struct Plan {
    pub mode: Mode,
    /// The port at which the gates reach etcd.
    pub etcd: u16,
    pub prefix: String,
    pub store: Store,
    /// The protocol and the rules.
    pub listener: String,
    pub program: PathBuf,
    pub cores: String,
}

impl Plan {
    /// The present build on all cores, with a new prefix.
    pub fn new(mode: Mode, etcd: &Etcd, store: Store) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        Plan {
            mode,
            etcd: etcd.port,
            prefix: format!("/{number}-{}-{:?}/", mode.name(), store.protocol),
            store,
            listener: store.protocol.listener(),
            program: program(false),
            cores: cores::all(),
        }
    }

    /// Starts the gates one after the other. So with `active: one` the first gate is the active one.
    pub fn start(&self, count: usize) -> Vec<Gate> {
        let start = |at| {
            let gate = self.launch(at);
            let takes_writes = at == 0 || self.mode == Mode::All;
            gate.wait_for(if takes_writes { "/readyz" } else { "/healthz" });
            gate
        };
        (0..count).map(start).collect()
    }

    /// Starts one gate, and doesn't wait for it.
    pub fn launch(&self, number: usize) -> Gate {
        let (port, admin, folder) = (free_port(), free_port(), tempfile::tempdir_in(cache()).unwrap());
        fs::write(folder.path().join("config.yaml"), self.config(port, admin)).unwrap();
        fs::write(folder.path().join("password"), PASSWORD).unwrap();
        let site = Site {
            program: fs::canonicalize(&self.program).expect("each build in FENCEGATE_BINARIES exists"),
            cores: self.cores.clone(),
            log: LOGS.join(format!("{}-{number}.log", self.prefix.trim_matches('/'))),
            folder,
        };
        Gate {
            port,
            admin,
            protocol: self.store.protocol,
            process: site.run(),
            site,
        }
    }

    fn config(&self, port: u16, admin: u16) -> String {
        let (owner_ttl, settle_after) = match is_trial() {
            true => (", owner_ttl: 6s", ", settle_after: 12s"),
            false => ("", ""),
        };
        let (url, prefix) = (format!("http://127.0.0.1:{}", self.etcd), &self.prefix);
        let etcd = format!("kind: etcd, endpoints: ['{url}'], prefix: '{prefix}'{owner_ttl}");
        let marks = match self.mode {
            Mode::All => format!("{etcd}, active: all"),
            Mode::One => etcd,
            Mode::File => "kind: file".into(),
        };
        format!(
            "version: 2
store: {{ {marks} }}
admin: {{ bind: '127.0.0.1:{admin}' }}
listeners:
  - name: l
    bind: '127.0.0.1:{port}'
    upstream: {{ {}{settle_after} }}
    {}
",
            self.store.upstream(),
            self.listener,
        )
    }
}

/// The build named `before`, or the first one with another name. Without such a build, it is the first one.
pub fn program(is_before: bool) -> PathBuf {
    let builds = candidates(&[]);
    let build = builds.iter().find(|build| (build.name == "before") == is_before);
    build.unwrap_or(&builds[0]).program.clone()
}

pub struct Gate {
    pub port: u16,
    pub admin: u16,
    pub process: Process,
    protocol: Protocol,
    site: Site,
}

impl Gate {
    /// A client that knows only this gate.
    pub fn holder(&self, resource: &str, token: usize) -> Holder {
        Holder::new(self.protocol, vec![self.port], resource, token)
    }

    pub fn metric(&self, name: &str) -> f64 {
        sum_of(&get(self.admin, "/metrics").unwrap(), name)
    }

    pub fn megabytes(&self) -> f64 {
        self.process.resident_kib() * 1024.0 / 1e6
    }

    /// Waits until the process has ended, and starts it again with the same addresses and the same folder.
    pub fn start_again(&mut self) {
        self.process.wait();
        self.process = self.site.run();
    }

    /// Waits until the admin address answers with 200.
    pub fn wait_for(&self, path: &str) {
        let response = retry(TIMEOUT, Duration::from_millis(5), || {
            match get(self.admin, path) {
                Err(why) if !self.process.has_ended() => Err(why),
                last => Ok(last),
            }
        });
        if let Err(why) = response.flatten() {
            let log = &self.site.log;
            let text = fs::read_to_string(log).unwrap();
            let last = text.lines().last().unwrap_or_default();
            panic!("no 200 at {path}: {why}. {} ends with: {last}", log.display());
        }
    }
}

/// What a gate's process needs for each start.
struct Site {
    program: PathBuf,
    cores: String,
    log: PathBuf,
    folder: TempDir,
}

impl Site {
    fn run(&self) -> Process {
        let log = File::options().create(true).append(true).open(&self.log);
        let mut command = cores::command(&self.cores, &self.program);
        command.args(["serve", "-c", "config.yaml"]);
        Process::start(command.current_dir(&self.folder), log.unwrap())
    }
}

static LOGS: LazyLock<PathBuf> = LazyLock::new(|| {
    let folder = cache().join("logs");
    if folder.exists() {
        fs::remove_dir_all(&folder).unwrap();
    }
    fs::create_dir(&folder).unwrap();
    folder
});
