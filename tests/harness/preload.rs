//! Builds the libraries for `LD_PRELOAD`. Each is built once.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// The path of the library that makes system calls fail.
pub fn failing_disk_library() -> &'static Path {
    static BUILT: LazyLock<PathBuf> = LazyLock::new(|| build("failing_disk"));
    &BUILT
}

/// The path of the library that holds a thread just before it sends a write.
pub fn pause_library() -> &'static Path {
    static BUILT: LazyLock<PathBuf> = LazyLock::new(|| build("pause_before_send"));
    &BUILT
}

fn build(name: &str) -> PathBuf {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/harness/{name}.c"));
    // Another run of these tests may build the library at the same time, so it is renamed only when it is
    // complete.
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let unfinished = folder.join(format!("{name}-{}.so", std::process::id()));
    let library = folder.join(format!("{name}.so"));
    let built = Command::new("cc")
        .args(["-std=gnu23", "-shared", "-fPIC", "-O1", "-o"])
        .arg(&unfinished)
        .arg(&source)
        .status();
    assert!(built.expect("the C compiler cc starts").success());
    fs::rename(&unfinished, &library).unwrap();
    library
}
