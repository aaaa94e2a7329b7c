//! `.ci/apt/install` with the real apt and dpkg, and small packages, in a system that is only a folder.
//! `.ci/bare` tests it with Debian's packages.

use std::fs;

use tempfile::TempDir;

use crate::harness::backends::{ProgramOutput, installed, program, run};
use crate::harness::pages;

#[test]
fn a_package_that_is_gone_leaves_the_others_to_be_installed() {
    let system = System::with("package one 1; package two 1; package three 1");
    let said = system.install("one 'gone two' three");
    assert!(said.starts_with("gone two: apt can't install it"), "{said}");
    assert_eq!(system.packages(), "one=1 three=1 ");
}

#[test]
fn a_later_run_needs_no_sudo_for_what_was_left_out() {
    let system = System::with("package bash 1");
    let first = system.install("gone");
    system.sh("ln -sf /bin/false bin/sudo");
    assert_eq!(system.install("gone"), first);
}

#[test]
fn no_package_is_removed() {
    let system = System::with("package own 1; have own 1; package rival 1 'Conflicts: own'; package one 1");
    assert_eq!(system.install("rival one"), "rival: apt would remove your own\n");
    assert_eq!(system.packages(), "one=1 own=1 ");
}

#[test]
fn a_library_is_upgraded_but_a_service_is_not() {
    let system = System::with(
        "service own 1; have own 1; service own 2; package tool 1 'Depends: own (>= 2)'
         package lib 1; have lib 1; package lib 2; package one 1 'Depends: lib (>= 2)'",
    );
    let said = system.install("tool one");
    assert!(
        said.starts_with("tool: apt would upgrade your service own"),
        "{said}"
    );
    assert_eq!(system.packages(), "lib=2 one=1 own=1 ");
}

#[test]
fn a_new_service_is_neither_started_nor_enabled_also_after_its_upgrade() {
    let system = System::with("service own 1; have own 1; service new 1");
    let enabled = "ls root/etc/systemd/system/*.wants";
    assert_eq!(system.install("new"), "");
    assert_eq!(system.sh(enabled).out, "own.service\n");
    let starter = system.sh("cat root/starter").out;
    assert!(
        starter.ends_with("/no-services/deb-systemd-invoke\n"),
        "{starter}"
    );
    system.sh("service new 2; have new 2");
    assert_eq!(system.packages(), "new=2 own=1 ");
    assert_eq!(system.sh(enabled).out, "own.service\n");
}

#[test]
fn the_printed_repair_of_an_interrupted_installation_enables_no_service() {
    let system = System::with("package one 1; service new 1; dpkg --unpack mirror/new_1.deb");
    let said = system.install("one");
    assert_eq!(system.packages(), "new=1 ");
    system.sh(said.split_once("without services: ").unwrap().1);
    system.sh("test -e root/starter; test ! -e root/etc/systemd/system/multi-user.target.wants");
    assert_eq!(system.install("one"), "");
}

#[test]
fn ctrl_c_ends_the_script_although_apt_hides_it() {
    let system = System::with("printf '#!/bin/sh\\nkill -INT $PPID' >bin/apt-get; chmod +x bin/apt-get");
    let ended = system.sh("env --default-signal=INT \"$INSTALL\" one || echo $?");
    assert_eq!(ended.out, "130\n");
}

#[test]
fn the_settings_of_the_users_own_programs_stay() {
    for (package, own) in [
        ("mariadb-common", "usr/sbin/mysqld"),
        ("openjdk-21-jre-headless", "usr/bin/java"),
        ("libnginx-mod-http-dav-ext", "run/nginx.pid"),
    ] {
        let system = System::with(&format!(
            "package {package} 1; package tool 1 'Depends: {package}'; install -D apt.conf root/{own}"
        ));
        assert!(system.install("tool").contains(package));
        assert_eq!(system.packages(), "");
        system.sh(&format!("rm root/{own}"));
        assert_eq!(system.install("tool"), "");
    }
}

#[test]
fn without_sudo_or_apt_the_packages_are_only_named() {
    let system = System::with("package one 1; ln -sf /bin/false bin/sudo");
    assert!(system.install("one").starts_with("one: this needs root or sudo"));
    let without_apt = system.sh("ln -s $(type -P bash dirname realpath) bin; PATH=$PWD/bin \"$INSTALL\" one");
    assert!(without_apt.out.starts_with("one: this system has no apt"));
    assert_eq!(system.packages(), "");
}

struct System(TempDir);

impl System {
    /// The script calls the functions of `setup.sh`.
    fn with(script: &str) -> System {
        installed("/usr/bin/apt-get");
        installed("/usr/bin/deb-systemd-helper");
        // The packages' scripts run from here, and /tmp may forbid that.
        fs::create_dir_all(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let system = System(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
        system.sh(&format!("make_system; {script}"));
        system
    }

    /// Returns what was left out.
    fn install(&self, packages: &str) -> String {
        self.sh(&format!("\"$INSTALL\" {packages}")).out
    }

    fn packages(&self) -> String {
        self.sh("dpkg-query --show --showformat '${Package}=${Version} '")
            .out
    }

    fn sh(&self, script: &str) -> ProgramOutput {
        let output = run(program("bash", self.0.path())
            .args(["-ec", &format!(". \"$0\"; {script}")])
            .arg(pages::at("tests/command_line/setup.sh"))
            .env("INSTALL", pages::at(".ci/apt/install")));
        println!("{}", output.assert_success().err);
        output
    }
}
