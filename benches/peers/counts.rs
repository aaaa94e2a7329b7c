//! Counts a proxy's system calls with perf, and its instructions with valgrind. Neither needs hardware counters.

use std::fs;
use std::io::{Read, Write};
use std::process::{Command, Stdio};

use crate::databases::server_folder;
use crate::process::attempt;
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
        .args(["-p", &proxy.process.id().to_string(), "cat"])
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

/// The instructions outside the kernel for a unit of work. One process does the work once, and another twice. So the
/// difference has no start, warm-up or shutdown.
pub fn instructions(proxy: &Proxy, work: impl Fn(&Proxy) -> usize) -> f64 {
    let [once, twice] = [1, 2].map(|rounds| {
        // pgbouncer writes the report as another user.
        let folder = server_folder();
        let file = folder.path().join("report");
        let mut valgrind = Command::new("valgrind");
        valgrind.args([
            "--tool=cachegrind",
            "--cache-sim=no",
            "--trace-children=yes",
            "--vgdb=no",
        ]);
        proxy.restart(valgrind.arg(format!("--cachegrind-out-file={}", file.display())));
        let units: usize = (0..rounds).map(|_| work(proxy)).sum();
        proxy.restart(&mut Command::new("env"));
        let report = fs::read_to_string(file).expect("valgrind writes its report at the end");
        let total = report.lines().find_map(|line| line.strip_prefix("summary:"));
        (total.unwrap().trim().parse::<f64>().unwrap(), units as f64)
    });
    (twice.0 - once.0) / (twice.1 - once.1)
}
