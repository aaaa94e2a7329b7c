//! Decides which cores run the proxy, and which run the load. A set of cores is a list for `taskset`.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use crate::process::output;

/// The cores that this process could use at its start.
static CORES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let list = status
        .lines()
        .find_map(|line| line.strip_prefix("Cpus_allowed_list:"))
        .unwrap();
    let cores = list.trim().split(',').flat_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        first.parse::<u32>().unwrap()..=last.parse().unwrap()
    });
    cores.map(|core| core.to_string()).collect()
});

pub fn count() -> usize {
    CORES.len()
}

pub fn all() -> String {
    CORES.join(",")
}

pub fn last(cores: usize) -> String {
    CORES[count() - cores..].join(",")
}

pub fn all_but_last() -> String {
    assert!(count() >= 2, "this bench needs two cores");
    CORES[..count() - 1].join(",")
}

/// Moves all threads of this process. The clients and backends that start later inherit these cores.
pub fn move_load_to(cores: &str) {
    output(Command::new("taskset").args(["-acp", cores, &std::process::id().to_string()]));
}

/// A command that runs the program on these cores.
pub fn command(cores: &str, program: &Path) -> Command {
    assert!(
        program.exists(),
        "{} is missing. Use benches/peers/run",
        program.display()
    );
    let mut command = Command::new("taskset");
    command.args(["-c", cores]).arg(program);
    command
}
