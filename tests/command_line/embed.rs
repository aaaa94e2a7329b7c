//! `examples/embed.rs`, which `cargo test` builds.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::gate::{Setup, put, start_with};
use crate::harness::{pages, skip};

#[test]
fn an_embedded_gate_refuses_a_stale_write_also_after_a_restart() {
    let Some(example) = example() else { return };
    let (_stub, mut gate) = start_with(Setup {
        program: pages::at("tests/command_line/embed.sh"),
        environment: vec![("EMBED", example.display().to_string())],
        ..Setup::default()
    });
    gate.send(put("/b/k", 34)).assert_ok();
    gate.send(put("/b/k", 33)).assert_status(412, "stale-token");
    assert_eq!(gate.stop(), Some(0));
    gate.start();
    gate.send(put("/b/k", 33)).assert_status(412, "stale-token");
}

#[test]
fn an_embedded_gate_begins_no_new_store_while_marks_lie_beside_its_configuration() {
    let Some(example) = example() else { return };
    let folder = tempfile::tempdir().unwrap();
    let (beside, elsewhere) = (folder.path().join("data"), folder.path().join("elsewhere"));
    fs::create_dir(&beside).unwrap();
    fs::create_dir(&elsewhere).unwrap();
    fs::write(beside.join("marks"), "").unwrap();
    let file = folder.path().join("fence.yaml");
    fs::write(&file, RELATIVE_PATH).unwrap();

    let mut embed = Command::new("timeout");
    let ended = embed
        .arg("20")
        .args([example, file])
        .current_dir(&elsewhere)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(1), "{said}");
    assert!(said.contains("marks beside the configuration"), "{said}");
    assert!(!elsewhere.join("data").exists());
}

fn example() -> Option<PathBuf> {
    let example = Path::new(env!("CARGO_BIN_EXE_fencegate")).with_file_name("examples/embed");
    if !example.exists() {
        skip("the example is not built. Run: cargo build --examples");
        return None;
    }
    Some(example)
}

const RELATIVE_PATH: &str = r#"
store: { kind: file, path: data }
listeners:
  - name: files
    bind: "127.0.0.1:0"
    upstream: { url: "http://127.0.0.1:1", settle_after: 1s }
    rules:
      - { name: all, match: { path: "/{*rest}" }, resource: all, token: { header: Fencing-Token } }
"#;
