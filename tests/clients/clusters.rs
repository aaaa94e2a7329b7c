//! Runs the short part of the suite in `tests/clusters`. `.ci/clusters` runs all of it.

use std::process::Command;

use crate::harness::backends::{python, run};
use crate::harness::programs::has_from_conda;
use crate::harness::skips::assert_passed_or_skipped;
use crate::harness::{gate, pages};

#[test]
#[ignore = "repeats a part of .ci/clusters"]
fn stale_holder_writes_to_a_mongodb_replica_set_only_without_catch() {
    // `.ci/setup --long` installs them.
    if !has_from_conda(&["clusters-mongodb/installed", "clusters-mongodb-python/installed"]) {
        return;
    }
    python();
    assert_passed_or_skipped(&run(Command::new(pages::at(".ci/clusters"))
        .arg("--short")
        .env("FENCEGATE_BIN", gate::program())
        .env("CLUSTERS_PROGRAMS", env!("CARGO_TARGET_TMPDIR"))));
}
