//! Starts and stops child processes, and reads their processor time and memory.

#[allow(dead_code, reason = "the benches use only a part")]
#[path = "../../tests/harness/poll.rs"]
pub mod poll;
#[allow(dead_code, reason = "the benches use only a part")]
#[path = "../../tests/harness/ports.rs"]
mod ports;

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit, setrlimit};

pub use self::ports::free_port;

pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A process that is killed on drop.
pub struct Process {
    child: Mutex<Child>,
}

impl Process {
    /// Starts a server that writes its standard error to `log`.
    pub fn start(command: &mut Command, log: File) -> Process {
        let child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        let child = child.unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
        Process {
            child: Mutex::new(child),
        }
    }

    /// Starts a server, and waits until it listens at `port`.
    pub fn listening(command: &mut Command, port: u16) -> Process {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut process = Process::start(command, log.reopen().unwrap());
        let describe = || format!("{command:?}\n{}", fs::read_to_string(&log).unwrap());
        poll::wait_until_listening(process.child.get_mut(), port, TIMEOUT, describe);
        process
    }

    /// Asks for a graceful shutdown, and waits for it.
    pub fn stop(self) {
        self.signal(libc::SIGTERM);
        self.wait();
    }

    /// Stops the process, and puts the one from `start` in its place.
    pub fn restart(&self, start: impl FnOnce() -> Process) {
        self.signal(libc::SIGTERM);
        self.wait();
        std::mem::swap(start().child.get_mut(), &mut self.child.lock());
    }

    pub fn id(&self) -> u32 {
        self.child.lock().id()
    }

    pub fn wait(&self) {
        wait_until("the end of a process", || self.has_ended());
    }

    pub fn signal(&self, signal: libc::c_int) {
        // SAFETY: the call gets no pointer.
        unsafe { libc::kill(self.id().cast_signed(), signal) };
    }

    pub fn has_ended(&self) -> bool {
        self.child.lock().try_wait().unwrap().is_some()
    }

    /// The resident memory in KiB.
    pub fn resident_kib(&self) -> f64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.id())).expect("the process runs");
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
            assert_eq!(libc::clock_getcpuclockid(self.id().cast_signed(), &mut clock), 0);
            assert_eq!(libc::clock_gettime(clock, &mut time), 0);
        }
        time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let child = self.child.get_mut();
        child.kill().unwrap();
        child.wait().unwrap();
    }
}

/// Runs a command that must succeed. Returns its standard output and standard error.
pub fn output(command: &mut Command) -> String {
    let (succeeded, text) = attempt(command);
    assert!(succeeded, "{command:?} has failed: {text}");
    text
}

/// Runs a command. Returns whether it succeeded, and its standard output and standard error.
pub fn attempt(command: &mut Command) -> (bool, String) {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into())
}

pub fn wait_until(event: &str, has_happened: impl FnMut() -> bool) {
    let is_in_time = poll::becomes_true(TIMEOUT, Duration::from_millis(10), has_happened);
    assert!(is_in_time, "waited too long for {event}");
}

pub fn is_root() -> bool {
    // SAFETY: the call has no arguments.
    unsafe { libc::geteuid() == 0 }
}

/// Raises the limit of open files as far as it may go, also for the processes that start after this.
pub fn allow_many_files() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();
}
