//! The snapshots in `tests/released/`, which have what each release has stored, and the program of the last release.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::backends::{python, run};
use super::gate::program;
use super::pages;

/// The last release. `.ci/long-suites` builds its program.
const LAST_VERSION: &str = "0.11.0";

/// The snapshot of the last release.
pub fn last_snapshot() -> PathBuf {
    pages::at("tests/released").join(LAST_VERSION)
}

/// The files and folders with this name, in all snapshots. A `*` at its start stands for any text.
pub fn recorded(name: &str) -> Vec<PathBuf> {
    let folders = entries(&pages::at("tests/released")).filter(|path| path.is_dir());
    let has_name = |path: &PathBuf| match name.strip_prefix('*') {
        Some(end) => path.to_str().unwrap().ends_with(end),
        None => path.ends_with(name),
    };
    let mut found = Vec::from_iter(folders.flat_map(|folder| entries(&folder)).filter(has_name));
    found.sort();
    let is_in_last = |path: &PathBuf| path.starts_with(last_snapshot());
    assert!(found.iter().any(is_in_last), "{LAST_VERSION} has no {name}");
    found
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    folder.read_dir().unwrap().map(|entry| entry.unwrap().path())
}

/// Gives each recorded folder with this name to the function of that name in `tests/released/check.py`.
#[track_caller]
pub fn check_each(name: &str) {
    recorded(name).iter().for_each(|folder| check(folder));
}

#[track_caller]
pub fn check(folder: &Path) {
    let script = pages::at("tests/released/check.py");
    run(Command::new(python())
        .arg("-B")
        .arg(script)
        .arg(program())
        .arg(folder))
    .assert_success();
}

/// The program of the last release, which `FENCEGATE_OLD` names. Without that variable, the test is skipped.
pub fn older_program() -> Option<PathBuf> {
    let Some(program) = std::env::var_os("FENCEGATE_OLD") else {
        super::skip("FENCEGATE_OLD doesn't name the program of the last release");
        return None;
    };
    let version = run(Command::new(&program).arg("--version")).out;
    let number = version.split_whitespace().nth(1);
    assert_eq!(number, Some(LAST_VERSION), "FENCEGATE_OLD names {version}");
    Some(program.into())
}
