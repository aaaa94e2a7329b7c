//! Counts a proxy's system calls with perf, and its instructions with valgrind. Neither needs hardware counters.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::options::has_word;
use crate::process::{attempt, output};
use crate::proxy::Proxy;

/// Unlike strace, this hardly slows the proxy down. A slower proxy finds more work with each call.
const PERF: [&str; 4] = ["stat", "-x,", "-e", "raw_syscalls:sys_enter"];

/// Says why, if this machine doesn't allow it.
pub fn can_count_system_calls() -> bool {
    let (succeeded, text) = attempt(Command::new("env").arg("perf").args(PERF).arg("true"));
    if !succeeded {
        eprintln!(
            "System calls are not counted. That needs perf, and usually root: {}",
            text.trim()
        );
    }
    succeeded
}

/// The system calls of all threads for a unit of work. `work` returns the number of its units.
pub fn system_calls(proxy: &Proxy, work: impl Fn(&Proxy) -> usize) -> f64 {
    // perf counts while `cat` runs: from before its echo to the end of its input.
    let mut perf = Command::new("perf")
        .args(PERF)
        .args(["-p", &proxy.process.id.to_string(), "cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    perf.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
    perf.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let units = work(proxy);
    let report = String::from_utf8(perf.wait_with_output().unwrap().stderr).unwrap();
    let calls = report
        .lines()
        .find_map(|line| line.split(',').next()?.parse::<f64>().ok());
    calls.unwrap_or_else(|| panic!("perf has counted nothing: {report}")) / units as f64
}

/// Whether the proxies run under valgrind. Times mean nothing then.
pub fn is_under_valgrind() -> bool {
    has_word("instructions")
}

/// A command that runs the program under valgrind, with valgrind's files in `folder`.
pub fn valgrind(cores: &str, program: &Path, folder: &Path) -> Command {
    let mut command = crate::cores::command(cores, Path::new("/usr/bin/valgrind"));
    command.args([
        "--tool=callgrind",
        "--callgrind-out-file=/dev/null",
        &pipes(folder),
    ]);
    command.arg(program);
    command
}

/// The instructions outside the kernel for a unit of work.
pub fn instructions(proxy: &Proxy, work: impl Fn(&Proxy) -> usize) -> f64 {
    let so_far = || {
        let status = output(Command::new("vgdb").args([&pipes(proxy.folder.path()), "status", "internal"]));
        // `events-THREAD-FRAME` is a part of `events-THREAD`.
        let events = status.lines().filter_map(|line| line.strip_prefix("events-"));
        let threads = events.filter(|line| !line.contains('-'));
        let counts = threads.map(|line| line.split_whitespace().nth(1).unwrap().parse::<f64>().unwrap());
        counts
            .reduce(|sum, count| sum + count)
            .unwrap_or_else(|| panic!("valgrind has counted nothing: {status}"))
    };
    let (before, units) = (so_far(), work(proxy));
    (so_far() - before) / units as f64
}

fn pipes(folder: &Path) -> String {
    format!("--vgdb-prefix={}/vgdb", folder.display())
}
