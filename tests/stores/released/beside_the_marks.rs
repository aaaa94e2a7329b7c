//! What the releases have stored besides marks. `tests/released/check.py` has the steps.

use std::fs;

use crate::harness::backends::installed;
use crate::harness::locks::postgres_program;
use crate::harness::pages;
use crate::harness::released::{check_each, recorded};

#[test]
fn released_rules_are_saved_unchanged_and_their_names_outlast_a_rename() {
    check_with_servers("rules");
}

#[test]
fn a_released_lease_excludes_and_its_counter_and_its_runs_go_on() {
    check_with_servers("locks");
}

#[test]
fn released_records_of_sessions_and_primaries_are_read() {
    check_with_servers("sessions");
}

#[test]
fn the_way_back_opens_an_account_that_a_release_has_locked() {
    check_with_servers("lock_down");
}

/// `tests/guard/upgrades.py` installs the guards of 0.8.0 and 0.9.0, and lets `verify` compare them. Any other needs a
/// scene there.
#[test]
fn each_released_guard_is_one_that_verify_is_tested_with() {
    for folder in recorded("guard") {
        for file in folder.read_dir().unwrap().map(Result::unwrap) {
            let text = fs::read_to_string(file.path()).unwrap();
            let name = file.file_name().into_string().unwrap();
            let tested =
                ["0.8.0", "0.9.0"].map(|at| pages::page(&format!("tests/released/{at}/guard/{name}")));
            assert!(tested.contains(&text), "{:?}", file.path());
        }
    }
}

fn check_with_servers(name: &str) {
    postgres_program("psql");
    for program in ["curl", "etcd", "mariadb", "/usr/sbin/mariadbd", "redis-server"] {
        installed(program);
    }
    check_each(name);
}
