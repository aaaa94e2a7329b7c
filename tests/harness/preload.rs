//! Builds the libraries for `LD_PRELOAD`. Each is built once.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use super::programs::c_compiler;

/// The path of the library that makes system calls fail.
pub fn failing_disk_library() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| build("failing_disk"))
}

/// The path of the library that holds a thread just before it sends a write.
pub fn pause_library() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| build("pause_before_send"))
}

fn build(name: &str) -> PathBuf {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/harness/{name}.c"));
    // Another run of these tests may build the library at the same time, so it is renamed only when it is
    // complete.
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let unfinished = folder.join(format!("{name}-{}.so", std::process::id()));
    let library = folder.join(format!("{name}.so"));
    let built = c_compiler()
        .args(["-O1", "-o"])
        .arg(&unfinished)
        .arg(&source)
        .status();
    assert!(built.expect("the C compiler cc starts").success());
    fs::rename(&unfinished, &library).unwrap();
    library
}
