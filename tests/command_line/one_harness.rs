//! The tests, the benches and the training share one harness for each language.

use std::fs;

use regex::Regex;

use crate::harness::pages;

#[test]
fn only_the_harness_creates_a_postgresql() {
    // `.ci/setup` only looks for the program.
    assert_eq!(
        files_with(r"\binitdb\b|pg_createcluster"),
        [
            ".ci/setup",
            ".ci/setup",
            "tests/harness/postgres.rs",
            "tests/harness/python/postgres.py"
        ]
    );
}

#[test]
fn only_the_harness_picks_ports() {
    let name = r"\w*(free|reserve|unused)_ports?";
    assert_eq!(
        files_with(&format!(r"(fn|def) {name}\(|(?m:^){name}\(\) \{{")),
        ["tests/harness/ports.rs", "tests/harness/python/ports.py"]
    );
}

/// A file's name for each match in it.
fn files_with(pattern: &str) -> Vec<String> {
    let pattern = Regex::new(pattern).unwrap();
    let mut paths = Vec::from([".ci", "benches", "tests"].map(String::from));
    let mut found = Vec::new();
    while let Some(path) = paths.pop() {
        for entry in fs::read_dir(pages::at(&path)).into_iter().flatten().flatten() {
            let name = entry.file_name().into_string().unwrap();
            if !entry.path().is_symlink() && !["target", "node_modules"].contains(&name.as_str()) {
                paths.push(format!("{path}/{name}"));
            }
        }
        if path != file!() {
            let text = fs::read_to_string(pages::at(&path)).unwrap_or_default();
            found.extend(pattern.find_iter(&text).map(|_| path.clone()));
        }
    }
    found.sort();
    found
}
