//! Stops a build for another system than Linux, and makes the text of `fencegate --version`.

use std::env::{current_dir, var};
use std::fs;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=FENCEGATE_COMMIT");
    let [system, version, profile, target, rustc] = [
        "CARGO_CFG_TARGET_OS",
        "CARGO_PKG_VERSION",
        "PROFILE",
        "TARGET",
        "RUSTC",
    ]
    .map(|name| var(name).expect("cargo sets it"));
    if system != "linux" {
        println!(
            "cargo::error=fencegate runs on Linux only, so on {system} use a Linux container or virtual machine."
        );
        return;
    }
    let given = var("FENCEGATE_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(|| commit(&profile));
    let commit = commit.as_deref().unwrap_or("unknown");
    let rustc = output(&rustc, &["--version"]).unwrap_or_default();
    let rustc = rustc.split(' ').nth(1).unwrap_or("unknown");
    println!(
        "cargo::rustc-env=FENCEGATE_VERSION={version} (commit {commit}, {profile}, {target}, rustc {rustc})"
    );
}

/// The commit, with `-changed` if the sources differ from it.
fn commit(profile: &str) -> Option<String> {
    // Without this check, git would answer for another project in whose repository an archive was unpacked.
    if !Path::new(".git").exists() {
        return commit_of_package();
    }
    // `cargo install --git` leaves this file. It needs no git, and names the folder after the commit.
    if Path::new(".cargo-ok").exists() {
        // In a target folder that it has used before, cargo would take the build of another commit for this one.
        // A missing file always counts as changed.
        println!("cargo::rerun-if-changed={}/missing", var("OUT_DIR").ok()?);
        return head().or_else(|| Some(current_dir().ok()?.file_name()?.to_str()?.to_owned()));
    }
    // A debug build doesn't ask. Otherwise each commit would compile the program and its tests again.
    (profile == "release").then(commit_of_checkout).flatten()
}

/// The commit that `cargo package` has noted.
fn commit_of_package() -> Option<String> {
    let noted = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let noted: String = noted.split_whitespace().collect();
    let commit = noted.split_once(r#""sha1":""#)?.1.get(..12)?;
    Some(marked(commit, noted.contains(r#""dirty":true"#)))
}

fn commit_of_checkout() -> Option<String> {
    let commit = head()?;
    let reflog = output("git", &["rev-parse", "--git-path", "logs/HEAD"])?;
    let sources = [
        "src",
        "build.rs",
        "Cargo.toml",
        "Cargo.lock",
        "packaging/without-protoc",
    ];
    for path in sources.into_iter().chain([reflog.as_str()]) {
        println!("cargo::rerun-if-changed={path}");
    }
    let status = ["--no-optional-locks", "status", "--porcelain", "--"];
    let changes = output("git", &[&status[..], &sources].concat())?;
    Some(marked(&commit, !changes.is_empty()))
}

fn head() -> Option<String> {
    output("git", &["rev-parse", "--short=12", "HEAD"])
}

fn marked(commit: &str, is_changed: bool) -> String {
    format!("{commit}{}", if is_changed { "-changed" } else { "" })
}

fn output(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
