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

/// The last release. `.ci/long-suites` builds its program.
const LAST_VERSION: &str = "0.11.0";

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
