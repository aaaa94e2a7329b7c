//! Copies of etcd's database, and their restore.

use std::path::Path;
use std::process::{Command, Stdio};

use super::member::Etcd;
use crate::harness::backends::installed;

impl Etcd {
    /// Saves a copy of the database to `file`.
    pub fn snapshot(&self, file: &Path) {
        let done = Command::new(installed("etcdctl"))
            .env("ETCDCTL_API", "3")
            .args(["--endpoints", &self.endpoint(0), "snapshot", "save"])
            .arg(file)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .unwrap();
        assert!(done.success());
    }

    /// Kills the only member and starts it on this copy of its database. A different `token` makes it a
    /// different cluster.
    pub fn restore(&mut self, file: &Path, token: &str) {
        self.restore_by(Path::new(installed("etcdctl")), file, token, &[]);
    }

    /// The same, but the cluster keeps its id, and gets a higher revision than it had. Without an `etcdutl` beside
    /// etcd, writes raise the revision, so clients must be kept away meanwhile.
    pub fn restore_with_higher_revision(&mut self, file: &Path) {
        let etcdutl = self.program().with_file_name("etcdutl");
        if etcdutl.exists() {
            return self.restore_by(
                &etcdutl,
                file,
                FIRST_TOKEN,
                &["--bump-revision=1000000", "--mark-compacted"],
            );
        }
        let before = self.control().revision();
        self.restore(file, FIRST_TOKEN);
        let control = self.control();
        while control.revision() <= before {
            control.put("another program's key", "");
        }
    }

    fn restore_by(&mut self, program: &Path, file: &Path, token: &str, flags: &[&str]) {
        self.kill(0);
        let data = self.data(0);
        std::fs::remove_dir_all(&data).unwrap();
        let peer = format!("http://127.0.0.1:{}", self.members[0].peer_port);
        let done = Command::new(program)
            .env("ETCDCTL_API", "3")
            .args(["snapshot", "restore", "--skip-hash-check"])
            .args(flags)
            .arg(file)
            .args(["--name", "m0", "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &format!("m0={peer}")])
            .args(["--initial-cluster-token", token, "--data-dir"])
            .arg(&data)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .unwrap();
        assert!(done.success());
        self.run(0);
        self.wait_until_ready();
    }
}

/// The default of `--initial-cluster-token`.
const FIRST_TOKEN: &str = "etcd-cluster";
