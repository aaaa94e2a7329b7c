//! `examples/embed.rs`, which `cargo test` builds.

use std::path::Path;

use crate::harness::gate::{Setup, put, start_with};
use crate::harness::{pages, skip};

#[test]
fn an_embedded_gate_refuses_a_stale_write_also_after_a_restart() {
    let example = Path::new(env!("CARGO_BIN_EXE_fencegate")).with_file_name("examples/embed");
    if !example.exists() {
        return skip("the example is not built. Run: cargo build --examples");
    }
    let (_stub, mut gate) = start_with(Setup {
        program: pages::at("tests/command_line/embed.sh"),
        environment: vec![("EMBED", example.display().to_string())],
        ..Setup::default()
    });
    gate.send(put("/b/k", 34)).is_ok();
    gate.send(put("/b/k", 33)).is(412, "stale-token");
    assert_eq!(gate.stop(), Some(0));
    gate.start();
    gate.send(put("/b/k", 33)).is(412, "stale-token");
}
