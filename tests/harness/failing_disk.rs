//! Builds `failing_disk.c`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// The path of the library that makes system calls fail. It is built once.
pub fn failing_disk_library() -> &'static Path {
    static BUILT: LazyLock<PathBuf> = LazyLock::new(|| {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/harness/failing_disk.c");
        // Another run of these tests may build the library at the same time, so it is renamed only when it is
        // complete.
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let (unfinished, library) = (
            folder.join(format!("{}.so", std::process::id())),
            folder.join("ledger-shim.so"),
        );
        let built = Command::new("cc")
            .args(["-shared", "-fPIC", "-O1", "-o"])
            .arg(&unfinished)
            .arg(&source)
            .status();
        assert!(built.expect("the C compiler cc starts").success());
        fs::rename(&unfinished, &library).unwrap();
        library
    });
    &BUILT
}
