//! The case `list`: the peak memory and the time of the commands that go through all marks.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::options::{Candidate, candidates, is_selected, marks};
use crate::process::{Process, free_port};
use crate::proxy::Setup;
use crate::store::imported_store;
use crate::table::{Table, in_turns};
use crate::{configs, http1};

pub fn measure(table: &mut Table) {
    if !is_selected("list") {
        return;
    }
    let marks = marks();
    let (builds, setup) = (candidates(&[]), Setup::http(http1::serve()));
    let (store, port) = (imported_store(setup, &builds[0], marks), free_port());
    let config = store.join("config.yaml");
    fs::write(&config, configs::fencegate(setup, port, &store)).unwrap();
    // Each command with the number of lines that it must print.
    let commands = [
        ("fences list --all", marks + 1),
        ("fences list --all --json", marks.div_ceil(1000)),
        ("store export", marks + 2),
        ("store inspect --json", 1),
    ];
    for (command, lines) in commands {
        let costs = in_turns(&builds, |build| {
            let gate = command.starts_with("fences").then(|| serve(build, &config, port));
            let cost = run(build, command, &config, lines);
            gate.into_iter().for_each(Process::stop);
            cost
        });
        let case = format!("list-{marks}");
        table.add(
            &case,
            &format!("peak MB of `{command}`"),
            &builds,
            &costs,
            |(mb, _)| *mb,
        );
        table.add(
            &case,
            &format!("seconds for `{command}`"),
            &builds,
            &costs,
            |(_, seconds)| *seconds,
        );
    }
}

fn serve(build: &Candidate, config: &Path, port: u16) -> Process {
    Process::listening(
        Command::new(&build.program).args(["serve", "-c"]).arg(config),
        port,
    )
}

/// Returns the peak of the command's resident memory in MB, and its seconds.
fn run(build: &Candidate, command: &str, config: &Path, lines: usize) -> (f64, f64) {
    let started = Instant::now();
    let mut child = Command::new(&build.program)
        .args(command.split(' '))
        .arg("-c")
        .arg(config)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let out = BufReader::new(child.stdout.take().unwrap());
    let counted = thread::spawn(|| out.split(b'\n').count());
    // Not `getrusage`, whose peak includes the memory that this bench had when it started the command.
    let mut peak = 0.0;
    while let Some(kib) = peak_kib(child.id()) {
        peak = kib;
        thread::sleep(Duration::from_millis(2));
    }
    assert!(child.wait().unwrap().success(), "{command} has failed");
    assert_eq!(counted.join().unwrap(), lines, "the lines of {command}");
    (peak * 1024.0 / 1e6, started.elapsed().as_secs_f64())
}

/// `None` if the process has ended.
fn peak_kib(pid: u32) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("VmHWM:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}
