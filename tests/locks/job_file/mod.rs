//! The job's file of `hold -f` and `verify -f`.

mod keys;
mod problems;
mod saved;
mod with_gate;

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use crate::harness::gate::program;
use crate::locks::hold::run;

/// A lock that needs no server.
const LOCK: &str = "lock: exec:echo 7\n";

/// A folder with the file `job.yaml`.
struct Folder(TempDir);

impl Folder {
    fn with(job: impl AsRef<[u8]>) -> Folder {
        Folder(tempfile::tempdir().unwrap()).and("job.yaml", job)
    }

    fn and(self, name: &str, bytes: impl AsRef<[u8]>) -> Folder {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
        self
    }

    /// With as few variables as under cron.
    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(program());
        command.args(words.split_whitespace()).current_dir(self.0.path());
        command.env_clear().env("PATH", "/usr/bin:/bin");
        command
    }

    fn hold(&self, flags: &str) -> (i32, String) {
        run(self.command(&format!("hold -f job.yaml {flags}")))
    }
}

#[track_caller]
fn assert_prints(ended: (i32, String), wanted: &str) {
    assert_eq!(ended, (0, wanted.to_owned()));
}

#[track_caller]
fn assert_ends((code, printed): (i32, String), wanted: i32, words: &str) {
    assert!(
        code == wanted && printed.contains(words),
        "{words}\n{code}: {printed}"
    );
    assert!(!printed.contains("s3cret"), "{printed}");
}
