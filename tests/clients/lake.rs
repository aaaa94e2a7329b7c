//! Runs the short part of the suite in `tests/lake`. `.ci/lake` runs all of it.

use std::process::Command;

use crate::harness::backends::{python_with, run};
use crate::harness::programs::has_from_conda;
use crate::harness::{gate, pages};

#[test]
#[ignore = "repeats a part of .ci/lake"]
fn tools_work_on_minio_as_without_the_gate_and_only_with_the_lock_of_their_table() {
    run_short_part("tests/lake/run.py", &[]);
}

#[test]
fn uploads_that_are_cut_at_their_last_bytes_never_land_late_in_minio_or_seaweedfs() {
    run_short_part("tests/lake/cuts.py", &["seaweedfs/bin/weed"]);
}

fn run_short_part(script: &str, other_programs: &[&str]) {
    let programs = ["minio-server/bin/minio", "minio-client/bin/mc", "awscli/bin/aws"];
    if !has_from_conda(&programs) || !has_from_conda(other_programs) {
        return;
    }
    let mut suite = Command::new(python_with(&["boto3"]));
    suite
        .arg("-B")
        .arg(pages::at(script))
        .arg("--short")
        .env("FENCEGATE_BIN", gate::program())
        .env("LAKE_PROGRAMS", env!("CARGO_TARGET_TMPDIR"));
    let printed = run(&mut suite);
    assert_eq!(printed.code, Some(0), "{}{}", printed.out, printed.err);
}
