//! Compares proxies: haproxy, which compares no tokens, and one or more builds of fencegate. All run on one
//! core and take turns in the same run. The result is the processor time (user and system) of the proxy's
//! process for a unit of work.
//!
//! `FENCEGATE_BINARIES=now=target/release/fencegate,before=/tmp/before` compares several builds with each
//! other. `FENCEGATE_TURNS` is the number of turns.

#![allow(dead_code, reason = "each benchmark uses only a part of this module")]

use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// A running proxy.
pub struct Proxy {
    pub name: String,
    pub port: u16,
    /// Whether clients must send a token.
    pub fences: bool,
    process: Process,
    _folder: TempDir,
}

/// A process that is killed on drop.
pub struct Process(Child);

impl Process {
    pub fn start(command: &mut Command) -> Process {
        let log = || Stdio::null();
        let child = command.stdin(Stdio::null()).stdout(log()).stderr(log()).spawn();
        Process(child.unwrap_or_else(|error| panic!("{command:?} does not start: {error}")))
    }

    /// The resident memory in KiB.
    pub fn resident_kib(&self) -> f64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.0.id())).expect("the process runs");
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }

    /// The processor time so far, in seconds.
    pub fn cpu(&self) -> f64 {
        // This clock counts nanoseconds, also those of threads that have ended. /proc/PID/stat counts 10 ms.
        let (mut clock, mut time) = (
            0,
            libc::timespec {
                tv_sec: 0,
                tv_nsec: 0,
            },
        );
        // SAFETY: each call writes only to the variable that it gets.
        unsafe {
            assert_eq!(
                libc::clock_getcpuclockid(self.0.id().cast_signed(), &mut clock),
                0
            );
            assert_eq!(libc::clock_gettime(clock, &mut time), 0);
        }
        time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl Proxy {
    /// Starts haproxy with these lines in its `defaults` section.
    pub fn haproxy(name: &str, lines: &str, backend: u16) -> Proxy {
        let (port, folder) = (free_port(), tempfile::tempdir().unwrap());
        let config = folder.path().join("haproxy.cfg");
        let text = format!(
            "global\n  nbthread 1\n  maxconn 1000\ndefaults\n  mode tcp\n{lines}\n  timeout connect 5s\n  \
             timeout client 60s\n  timeout server 60s\nlisten l\n  bind 127.0.0.1:{port}\n  server s 127.0.0.1:{backend}\n"
        );
        fs::write(&config, text).unwrap();
        let process = Process::start(pinned("haproxy").arg("-db").arg("-f").arg(&config));
        Proxy::when_listening(name, port, false, process, folder)
    }

    /// Starts each build of fencegate with these lines in its listener.
    pub fn fencegates(listener: &str, backend: u16) -> Vec<Proxy> {
        let builds = std::env::var("FENCEGATE_BINARIES")
            .unwrap_or_else(|_| format!("fencegate={}", env!("CARGO_BIN_EXE_fencegate")));
        let build = |build: &str| {
            let (name, path) = build.split_once('=').expect("name=path");
            Proxy::fencegate(name, path.into(), listener, backend)
        };
        builds.split(',').map(build).collect()
    }

    fn fencegate(name: &str, binary: PathBuf, listener: &str, backend: u16) -> Proxy {
        let (port, folder) = (free_port(), tempfile::tempdir().unwrap());
        let config = folder.path().join("fencegate.yaml");
        let text = format!(
            "version: 1\nstore: {{ kind: file, path: {}/data }}\nadmin: {{ bind: \"127.0.0.1:{}\" }}\nlisteners:\n  \
             - name: l\n    bind: \"127.0.0.1:{port}\"\n    upstream: {{ url: \"tcp://127.0.0.1:{backend}\", settle_after: 5s }}\n{listener}",
            folder.path().display(),
            free_port(),
        );
        fs::write(&config, text).unwrap();
        let process = Process::start(
            pinned(&binary.display().to_string())
                .args(["serve", "-c"])
                .arg(&config),
        );
        Proxy::when_listening(name, port, true, process, folder)
    }

    /// Starts another proxy. It must listen at `port`. `folder` has its files.
    pub fn start(name: &str, port: u16, command: &mut Command, folder: TempDir) -> Proxy {
        Proxy::when_listening(name, port, true, Process::start(command), folder)
    }

    fn when_listening(name: &str, port: u16, fences: bool, process: Process, folder: TempDir) -> Proxy {
        await_port(port);
        Proxy {
            name: name.into(),
            port,
            fences,
            process,
            _folder: folder,
        }
    }

    /// The processor time of the proxy during `work`, in seconds.
    pub fn cpu_during(&self, work: impl FnOnce()) -> f64 {
        let before = self.process.cpu();
        work();
        self.process.cpu() - before
    }
}

/// Measures one case for each proxy, several times in turns. Prints the medians, and their ratio to the first
/// proxy's median.
pub fn compare(case: &str, unit: &str, proxies: &[Proxy], mut cost: impl FnMut(&Proxy) -> f64) {
    let turns = std::env::var("FENCEGATE_TURNS").map_or(5, |turns| turns.parse().expect("a number"));
    let mut costs = vec![Vec::new(); proxies.len()];
    for turn in 0..turns {
        for at in 0..proxies.len() {
            // The order changes with each turn, because a proxy can profit from the caches of the one before.
            let at = (at + turn) % proxies.len();
            costs[at].push(cost(&proxies[at]));
        }
    }
    let medians: Vec<f64> = costs.iter_mut().map(|costs| median(costs)).collect();
    let shown = proxies
        .iter()
        .zip(&medians)
        .map(|(proxy, cost)| format!("{} {cost:.3} {unit} ({:.2})", proxy.name, cost / medians[0]));
    println!("{case}: {}", shown.collect::<Vec<_>>().join(", "));
}

fn median(costs: &mut [f64]) -> f64 {
    costs.sort_by(f64::total_cmp);
    costs[costs.len() / 2]
}

/// Runs the program on the last core of the machine.
pub fn pinned(program: &str) -> Command {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut command = Command::new("taskset");
    command.args(["-c", &(cores - 1).to_string(), program]);
    command
}

pub fn await_port(port: u16) {
    let end = Instant::now() + Duration::from_secs(60);
    while TcpStream::connect(("127.0.0.1", port)).is_err() {
        assert!(Instant::now() < end, "nothing listens at port {port}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

pub fn free_port() -> u16 {
    let socket = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
    socket.local_addr().unwrap().port()
}
