//! The snapshots in `tests/released/`: what each release showed and stored.

use std::path::{Path, PathBuf};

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

/// The program of 0.6.0, if `FENCEGATE_OLD` names it. Otherwise the test is skipped.
pub fn older_program() -> Option<std::path::PathBuf> {
    let program = std::env::var_os("FENCEGATE_OLD");
    if program.is_none() {
        super::skip("FENCEGATE_OLD doesn't name the program of 0.6.0");
    }
    program.map(Into::into)
}
