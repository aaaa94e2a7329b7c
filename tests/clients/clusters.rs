//! Runs the short part of the suite in `tests/clusters`. `.ci/clusters` runs all of it.

use std::path::Path;
use std::process::Command;

use crate::harness::{gate, pages, skip};

#[test]
fn stale_holder_writes_to_a_mongodb_replica_set_only_without_catch() {
    let programs = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let is_installed = |folder: &str| programs.join(folder).join("installed").exists();
    if !is_installed("clusters-mongodb") || !is_installed("clusters-mongodb-python") {
        return skip("MongoDB or pymongo is missing. `.ci/setup` installs them with micromamba");
    }
    let output = Command::new(pages::at(".ci/clusters"))
        .arg("--short")
        .env("FENCEGATE_BIN", gate::program())
        .env("CLUSTERS_PROGRAMS", programs)
        .output()
        .unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    if output.status.code() == Some(NO_SANDBOX) {
        return skip(out.trim());
    }
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{out}{err}");
}

/// The suite's exit code if this machine can't do a run.
const NO_SANDBOX: i32 = 77;
