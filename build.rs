//! Makes the text of `fencegate --version`.
//!
//! Only a release build asks git. Otherwise each commit would compile the program and its tests again.

use std::env::var;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=FENCEGATE_COMMIT");
    let [version, profile, target, rustc] =
        ["CARGO_PKG_VERSION", "PROFILE", "TARGET", "RUSTC"].map(|name| var(name).expect("cargo sets it"));
    let given = var("FENCEGATE_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(|| (profile == "release").then(commit).flatten());
    let commit = commit.as_deref().unwrap_or("unknown");
    let rustc = output(&rustc, &["--version"]).unwrap_or_default();
    let rustc = rustc.split(' ').nth(1).unwrap_or("unknown");
    println!(
        "cargo::rustc-env=FENCEGATE_VERSION={version} (commit {commit}, {profile}, {target}, rustc {rustc})"
    );
}

/// The commit, with `-changed` if the sources differ from it.
fn commit() -> Option<String> {
    // An unpacked archive may lie inside the repository of another project.
    if !Path::new(".git").exists() {
        return None;
    }
    let commit = output("git", &["rev-parse", "--short=12", "HEAD"])?;
    let reflog = output("git", &["rev-parse", "--git-path", "logs/HEAD"])?;
    let sources = ["src", "build.rs", "Cargo.toml", "Cargo.lock"];
    for path in sources.into_iter().chain([reflog.as_str()]) {
        println!("cargo::rerun-if-changed={path}");
    }
    let status = ["--no-optional-locks", "status", "--porcelain", "--"];
    let changes = output("git", &[status, sources].concat())?;
    Some(if changes.is_empty() {
        commit
    } else {
        commit + "-changed"
    })
}

fn output(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
