//! The snapshots in `tests/released/`: what each release showed and stored.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::backends::run;

pub fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released")
}

/// A folder for each release.
pub fn snapshots() -> Vec<PathBuf> {
    let mut found = entries(&folder());
    found.retain(|path| path.join("facts.txt").exists());
    assert!(found.len() >= 2, "a snapshot is missing: {found:?}");
    found
}

/// The files of all snapshots with this extension.
pub fn files(extension: &str) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = snapshots()
        .iter()
        .flat_map(|snapshot| entries(snapshot))
        .collect();
    found.retain(|path| path.extension().is_some_and(|its| its == extension));
    assert!(!found.is_empty(), "no snapshot has a file *.{extension}");
    found
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let entries = folder.read_dir().unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// The releases that the tests run beside. `.ci/long-suites` has a suite for each.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Release {
    V0_6,
    V0_8,
}

/// The program that `FENCEGATE_OLD` names, and its release. Without that variable, the test is skipped.
pub fn older_program() -> Option<(PathBuf, Release)> {
    let Some(program) = std::env::var_os("FENCEGATE_OLD") else {
        super::skip("FENCEGATE_OLD doesn't name the program of 0.6.0 or 0.8.0");
        return None;
    };
    let version = run(Command::new(&program).arg("--version")).out;
    let release = match version.split_whitespace().nth(1) {
        Some("0.6.0") => Release::V0_6,
        Some("0.8.0") => Release::V0_8,
        _ => panic!("FENCEGATE_OLD must name 0.6.0 or 0.8.0, but its version is {version:?}"),
    };
    Some((program.into(), release))
}
