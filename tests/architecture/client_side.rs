//! The arrows of the job's side that the layers alone would allow.

use super::paths::{is_within, mentioned, module_of};
use super::{is_test_file, sources};

/// A folder, and the modules that it must not import.
const FORBIDDEN: [(&str, &[&str]); 5] = [
    ("config/", &["hold"]),
    ("gate/", &["hold", "setup"]),
    ("protocols/", &["hold", "setup"]),
    (
        "cli/",
        &[
            "clients::aws",
            "clients::mysql",
            "clients::postgres",
            "clients::redis",
        ],
    ),
    (
        "setup/stores/",
        &["setup::init", "setup::verify", "setup::bypass"],
    ),
];

#[test]
fn the_gate_needs_no_job_and_the_commands_speak_to_no_store() {
    let sources = sources();
    for (folder, forbidden) in FORBIDDEN {
        let inside: Vec<_> = sources
            .iter()
            .filter(|source| source.path.starts_with(folder))
            .collect();
        assert!(!inside.is_empty(), "{folder} has moved");
        for source in inside {
            for path in mentioned(&module_of(&source.path), &source.code) {
                let is_forbidden = forbidden.iter().any(|module| is_within(&path, module));
                assert!(!is_forbidden, "{} imports {path}", source.path);
            }
        }
    }
}

#[test]
fn only_the_table_of_stores_names_a_protocol() {
    assert_eq!(
        files_with("Protocol::", &["setup/", "cli/"]),
        ["setup/stores/mod.rs"]
    );
}

#[test]
fn the_steps_print_nothing() {
    assert_eq!(
        files_with("println!", &["setup/", "clients/", "endpoint/"]),
        [""; 0]
    );
}

#[test]
fn no_store_parses_the_text_of_a_url() {
    for parser in ["Parts::split", "Endpoint::read", "StoreUrl"] {
        assert_eq!(
            files_with(parser, &["setup/stores/", "setup/verify/", "clients/"]),
            [""; 0]
        );
    }
}

#[test]
fn no_error_on_the_side_of_the_job_is_a_text() {
    let folders = ["endpoint/", "clients/", "hold/", "setup/"];
    assert_eq!(files_with("Result<.*, String>", &folders), [""; 0]);
}

fn files_with(pattern: &str, folders: &[&str]) -> Vec<String> {
    let pattern = regex::Regex::new(pattern).unwrap();
    let mut found = sources();
    found.retain(|source| folders.iter().any(|folder| source.path.starts_with(folder)));
    found.retain(|source| !is_test_file(&source.path) && pattern.is_match(&source.code));
    found.into_iter().map(|source| source.path).collect()
}
