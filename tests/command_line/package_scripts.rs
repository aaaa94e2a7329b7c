//! The scripts of the Debian package, in a folder that stands for the machine. `.ci/systemd` tests the whole package.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use fencegate::internals::protocols;
use tempfile::TempDir;

use crate::harness::backends::run;
use crate::harness::pages;

#[test]
fn a_first_installation_has_an_admin_token_of_its_own() {
    let [one, other] = [Machine::new(), Machine::new()];
    for machine in [&one, &other] {
        machine.run("postinst", &["configure", ""]);
    }
    let token = one.read("admin.token").unwrap();
    assert_ne!(Some(&token), other.read("admin.token").as_ref());
    let mode = one.path("admin.token").metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o640);

    let text = one.read("fencegate.yaml").unwrap();
    let text = text.replace("/etc/fencegate/", one.path("").to_str().unwrap());
    let (config, warnings) = protocols::parse("fencegate.yaml", &text, &|_| None).unwrap();
    assert!(warnings.is_empty(), "{warnings:?}");
    assert!(config.admin.token.unwrap().is(token.trim().as_bytes()));
}

#[test]
fn an_upgrade_makes_no_file() {
    let machine = Machine::new();
    machine.run("postinst", &["configure", "0.10.0-1"]);
    assert_eq!(fs::read_dir(machine.path("")).unwrap().count(), 0);
}

#[test]
fn files_that_are_there_stay_until_a_purge() {
    let machine = Machine::new();
    let names = ["fencegate.yaml", "admin.token", "fencegate.admin-token"];
    for name in names {
        fs::write(machine.path(name), "mine").unwrap();
    }
    let are_kept = || names.map(|name| machine.read(name).as_deref() == Some("mine"));
    machine.run("postinst", &["configure", ""]);
    machine.run("postrm", &["upgrade", "0.12.0-1"]);
    machine.run("postrm", &["remove"]);
    assert_eq!(are_kept(), [true; 3]);
    machine.run("postrm", &["purge"]);
    assert_eq!(are_kept(), [false, false, true]);
}

struct Machine(TempDir);

impl Machine {
    fn new() -> Machine {
        let machine = Machine(tempfile::tempdir().unwrap());
        let shared = machine.0.path().join("usr/share/fencegate");
        fs::create_dir_all(machine.path("")).unwrap();
        fs::create_dir_all(&shared).unwrap();
        fs::copy(
            pages::at("packaging/fencegate.yaml"),
            shared.join("fencegate.yaml"),
        )
        .unwrap();
        machine
    }

    fn run(&self, script: &str, arguments: &[&str]) {
        let mut command = Command::new("sh");
        command.arg(pages::at("packaging/debian").join(script));
        run(command.args(arguments).env("DPKG_ROOT", self.0.path())).assert_success();
    }

    fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.path(name)).ok()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("etc/fencegate").join(name)
    }
}
