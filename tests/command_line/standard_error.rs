//! A command's result doesn't depend on whether its messages can be written.

use std::fs::{self, File};
use std::process::Command;

use crate::harness::gate::program;

#[test]
fn a_full_disk_under_standard_error_changes_no_exit_code() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("warns.yaml"), WARNS).unwrap();
    for (line, code) in [
        ("check -c missing.yaml", 2),
        ("check -c warns.yaml", 0),
        ("hold -f missing.yaml", 125),
        ("check redis://job:secret@store", 2),
    ] {
        let mut command = Command::new(program());
        command.args(line.split(' ')).current_dir(&folder);
        let usual = command.output().unwrap();
        assert!(!usual.stderr.is_empty(), "{line}");
        let full = command
            .stderr(File::create("/dev/full").unwrap())
            .output()
            .unwrap();
        assert_eq!(
            [usual.status.code(), full.status.code()],
            [Some(code); 2],
            "{line}"
        );
    }
}

const WARNS: &str = "store: { kind: memory }
listeners:
  - name: files
    bind: '127.0.0.1:8080'
    upstream: { url: 'http://127.0.0.1:9000' }
    rules:
      - { name: all, match: { path: '/{*rest}' }, resource: all, token: { header: Fencing-Token } }
";
