//! `init` finds the job's keys for S3 as botocore does, or stops. `profiles.py` has the table.

use std::process::Command;

use crate::harness::backends::{Namespace, python_with, run};
use crate::harness::{gate, pages};

#[test]
fn init_takes_the_keys_of_botocore_or_stops() {
    let python = python_with(&["botocore"]);
    Namespace::run(|_| {
        let script = pages::at("tests/protection/profiles.py");
        run(Command::new(python).arg("-B").arg(script).arg(gate::program())).assert_success();
    });
}
