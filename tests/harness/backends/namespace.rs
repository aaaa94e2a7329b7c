//! Runs a test in a network of its own, where it may drop packets and give names to addresses.

use std::process::Command;

use super::{installed, run};
use crate::harness::skips::assert_passed_in_child;

const INSIDE: &str = "FENCEGATE_TEST_NAMESPACE";

/// A network with only the loopback device, and a view of the files that no other process shares.
pub struct Namespace(());

impl Namespace {
    /// Starts the calling test again in a new namespace, and runs `test` there. The test is skipped where
    /// namespaces are forbidden, as in many containers.
    pub fn run(test: impl FnOnce(&Namespace)) {
        if std::env::var_os(INSIDE).is_some() {
            run(Command::new(installed("/usr/sbin/ip")).args(["link", "set", "lo", "up"])).assert_success();
            return test(&Namespace(()));
        }
        let unshare = || {
            let mut command = Command::new(installed("/usr/bin/unshare"));
            command.arg("-rnm");
            command
        };
        let allowed = run(unshare().args([installed("/usr/sbin/nft"), "add table inet empty"]));
        if allowed.code != Some(0) {
            return crate::harness::skips::skip_without_namespaces("unshare -rn nft add table inet empty");
        }
        let thread = std::thread::current();
        let name = thread.name().expect("a test's thread has the name of the test");
        let again = [name, "--exact", "--nocapture", "--include-ignored"];
        let child = run(unshare()
            .arg(std::env::current_exe().unwrap())
            .args(again)
            .env(INSIDE, "1"));
        assert_passed_in_child(&child);
    }

    /// Drops all packets that fit this condition of nftables, on their arrival.
    pub fn drop_packets(&self, condition: &str) {
        self.nft(&format!(
            "add table inet test; add chain inet test in {{ type filter hook input priority 0; }}; \
             add rule inet test in {condition} drop"
        ));
    }

    pub fn pass_packets(&self) {
        self.nft("delete table inet test");
    }

    fn nft(&self, commands: &str) {
        run(Command::new("/usr/sbin/nft").arg(commands)).assert_success();
    }

    /// Puts these lines in the place of `/etc/hosts`.
    pub fn name(&self, lines: &str) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, lines).unwrap();
        run(Command::new("mount")
            .arg("--bind")
            .arg(file.path())
            .arg("/etc/hosts"))
        .assert_success();
    }
}
