//! What `cargo install` needs from the repository. `.ci/install` makes the real installations.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// With a second package that has a program, `cargo install --git URL` asks for the name of a package.
#[test]
fn cargo_finds_one_program_in_the_repository() {
    let mut programs = vec![];
    for manifest in manifests(Path::new(ROOT)) {
        let output = cargo(&["metadata", "--no-deps", "--format-version=1"], &manifest);
        assert!(output.status.success(), "{output:?}");
        let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
        let packages = metadata["packages"].as_array().unwrap().iter();
        let own = packages.filter(|package| package["manifest_path"] == manifest.to_str().unwrap());
        let targets = own.flat_map(|package| package["targets"].as_array().unwrap());
        let binaries = targets.filter(|target| target["kind"][0] == "bin");
        programs.extend(binaries.map(|target| target["name"].clone()));
    }
    assert_eq!(programs, ["fencegate"]);
}

/// Cargo only warns of a `[patch]` that doesn't fit, and a machine that has protoc would not notice.
#[test]
fn the_crate_that_starts_protoc_is_replaced() {
    let lock = fs::read_to_string(Path::new(ROOT).join("Cargo.lock")).unwrap();
    let is_generator = |package: &&str| package.contains("name = \"tonic-prost-build\"");
    let generators: Vec<&str> = lock.split("\n\n").filter(is_generator).collect();
    assert!(
        matches!(generators[..], [one] if !one.contains("source =")),
        "{generators:?}"
    );
}

/// The build stops before it needs the other system's standard library, so that need not be installed.
///
/// Cargo first downloads the crates for both systems. FreeBSD needs no others than Linux, but macOS does.
#[test]
fn a_build_for_another_system_stops_before_it_compiles_a_dependency() {
    let folder = tempfile::tempdir().unwrap();
    let folder = format!("--target-dir={}", folder.path().display());
    let arguments = [
        "build",
        "--locked",
        "--color=never",
        "--target=x86_64-unknown-freebsd",
        &folder,
    ];
    let output = cargo(&arguments, &Path::new(ROOT).join("Cargo.toml"));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{said}");
    assert!(said.contains("fencegate runs on Linux only"), "{said}");
    assert!(said.matches("Compiling ").count() <= 1, "{said}");
}

/// Each `Cargo.toml` outside hidden folders, as cargo searches a repository.
fn manifests(folder: &Path) -> Vec<PathBuf> {
    let mut found = vec![];
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_skipped =
            name.starts_with('.') || name == "target" || entry.path().join("CACHEDIR.TAG").exists();
        if name == "Cargo.toml" {
            found.push(entry.path());
        } else if entry.file_type().unwrap().is_dir() && !is_skipped {
            found.extend(manifests(&entry.path()));
        }
    }
    found
}

fn cargo(arguments: &[&str], manifest: &Path) -> Output {
    let mut command = Command::new(env!("CARGO"));
    command.args(arguments).arg("--manifest-path").arg(manifest);
    command.output().unwrap()
}
