//! `health`, `fences` and `reload` with `-c FILE` find the gate that was started with this file, whatever the
//! file says now.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::harness::backends::Namespace;
use crate::harness::gate::{Gate, Pki, Setup, Stub, program, put, start_with, wait_until};
use crate::harness::ports::free_port;

#[test]
fn a_refused_edit_does_not_hide_the_gate() {
    let pki = Pki::new();
    let (_stub, gate) = start_with_token(&pki);
    gate.send(put("/docs/report", 34)).assert_ok();
    let (file, good) = (file_of(&gate), text_of(&gate));
    let edits = [
        format!("{good}\n  broken: ["),
        String::new(),
        good[..good.find("admin").unwrap() + 20].to_owned(),
        good.replace("resource:", "resourse:"),
        good.replace(&pki.show("token"), &pki.show("missing")),
        good.replace("./data", "\"${NOT_SET}\""),
        with_admin_port(&gate, free_port()),
        good.replace("token_file", &format!("{}, token_file", pki.listener("server"))),
    ];
    for edit in edits {
        fs::write(&file, &edit).unwrap();
        assert_found_and_not_reloaded(&file, &edit);
    }
    fs::remove_file(&file).unwrap();
    assert_found_and_not_reloaded(&file, "no file");
    fs::write(&file, good).unwrap();
    fs::remove_file(pki.path("token")).unwrap();
    assert_found_and_not_reloaded(&file, "no token");
}

#[test]
fn the_token_is_the_one_that_the_gate_has_read() {
    let pki = Pki::new();
    let (_stub, gate) = start_with_token(&pki);
    fs::write(pki.path("token"), "another-token-0123456789").unwrap();
    assert_ends(&run(&["fences", "list"], &file_of(&gate)), 0, "");
    let given = ["fences", "list", "--token-file", &pki.show("token")];
    assert_ends(&run(&given, &file_of(&gate)), 1, "unauthorized");
}

#[test]
fn a_gate_with_tls_is_found_after_tls_was_taken_out_of_the_file() {
    let pki = Pki::new();
    let tls = format!(", {}", pki.listener("server"));
    let (_stub, gate) = start_with(Setup {
        admin: tls.clone(),
        ..Setup::default()
    });
    fs::write(file_of(&gate), text_of(&gate).replace(&tls, "")).unwrap();
    let health = ["health", "--ca-file", &pki.show("ca.pem")];
    assert_ends(&run(&health, &file_of(&gate)), 0, "");
}

#[test]
fn any_path_to_the_file_will_do() {
    let (_stub, gate) = start_with(Setup::default());
    let links = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(gate.folder.path(), links.path().join("folder")).unwrap();
    std::os::unix::fs::symlink(file_of(&gate), links.path().join("file")).unwrap();
    fs::write(file_of(&gate), "").unwrap();
    assert_ends(&run(&["health"], &links.path().join("file")), 0, "");
    fs::remove_file(file_of(&gate)).unwrap();
    let mut health = command(&["health"], Path::new("./folder/data/../fencegate.yaml"));
    assert_ends(&health.current_dir(&links).output().unwrap(), 0, "");
}

#[test]
fn a_hung_or_dead_gate_is_not_healthy() {
    let (_stub, mut gate) = start_with(Setup::default());
    let (file, good) = (file_of(&gate), text_of(&gate));
    fs::write(&file, "[").unwrap();
    gate.signal(libc::SIGSTOP);
    let status = format!("/proc/{}/status", gate.pid());
    wait_until("the pause", || {
        fs::read_to_string(&status).unwrap().contains("(stopped)")
    });
    assert_ends(&run(&["health"], &file), 1, "did not answer");
    gate.kill();
    assert_ends(&run(&["health"], &file), 2, "--admin");
    fs::write(&file, good).unwrap();
    assert_ends(&run(&["health"], &file), 1, "");
}

#[test]
fn the_gate_of_a_file_comes_before_the_address_in_it() {
    let (stub, mut gate) = start_with(Setup::default());
    let other = Setup::default().start(stub.port);
    let file = file_of(&gate);
    gate.send(put("/mine/report", 34)).assert_ok();
    fs::write(&file, with_admin_port(&gate, other.admin)).unwrap();
    assert_ends(&run(&["fences", "list"], &file), 0, "mine");
    // Without a gate of its own, a file stands for its address, as a copy of another gate's file does.
    gate.kill();
    assert_ends(&run(&["health"], &file), 0, "");
}

#[test]
fn gates_that_share_a_file_are_told_apart_by_its_variables() {
    let shared = Shared::new();
    let (mut first, second) = (shared.start("first"), shared.start("second"));
    fs::write(shared.file(), "[").unwrap();
    first.kill();
    assert_ends(&shared.health(second.admin), 0, "");
    assert_ends(&shared.health(first.admin), 2, "--admin");
    assert_ends(&run(&["health"], &shared.file()), 2, "--admin");
}

#[test]
fn of_two_gates_from_one_file_the_file_must_name_one() {
    let shared = Shared::new();
    let gates = ["first", "second"].map(|name| shared.start_with(name, |port| port.to_string()));
    assert_ends(&run(&["health"], &shared.file()), 0, "");
    fs::write(shared.file(), "[").unwrap();
    for gate in &gates {
        assert_ends(&run(&["health"], &shared.file()), 2, &gate.admin.to_string());
    }
}

#[test]
fn bare_commands_find_a_gate_at_the_usual_port_of_all_addresses() {
    Namespace::run(|_| {
        let pki = Pki::new();
        let (_stub, mut gate) = start_with_token(&pki);
        gate.stop();
        let (file, text, log) = (file_of(&gate), text_of(&gate), pki.path("log"));
        for bind in [":9901", "0.0.0.0:9901", "[::]:9901"] {
            fs::write(&file, text.replace(&format!("127.0.0.1:{}", gate.admin), bind)).unwrap();
            let mut serve = command(&["serve"], &file);
            serve
                .current_dir(&gate.folder)
                .stderr(fs::File::create(&log).unwrap());
            let child = serve.spawn().unwrap();
            let _gate = Started { child, admin: 9901 };
            wait_until("the start", || {
                fs::read_to_string(&log).unwrap().contains(" ready ")
            });
            for words in [&["reload"][..], &["fences", "list"], &["health", "--ready"]] {
                assert_ends(&Command::new(program()).args(words).output().unwrap(), 0, "");
            }
        }
    });
}

/// A folder with one configuration for several gates.
struct Shared(tempfile::TempDir, Stub);

/// A gate that is killed when it is dropped.
struct Started {
    child: std::process::Child,
    admin: u16,
}

impl Shared {
    fn new() -> Shared {
        Shared(tempfile::tempdir().unwrap(), Stub::start())
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("fencegate.yaml")
    }

    fn start(&self, name: &str) -> Started {
        self.start_with(name, |_| "${ADMIN_PORT:-9}".into())
    }

    /// `written` gives the text for the admin port. It tries again if another process has taken a port.
    fn start_with(&self, name: &str, written: impl Fn(u16) -> String) -> Started {
        let started = (0..20).find_map(|_| {
            let port = free_port();
let admin = free_port();
            let text = format!(
                "store: {{ path: \"{}/{name}\" }}\nadmin: {{ bind: \"127.0.0.1:{}\" }}\nlisteners:\n\
                 - {{ name: store, bind: \"127.0.0.1:{port}\", upstream: {{ url: \"http://127.0.0.1:{}\", settle_after: 2s }}, \
                 rules: [{{ name: all, match: {{ path: /a }}, resource: all, token: {{ header: Fencing-Token }} }}] }}\n",
                self.0.path().display(),
                written(admin),
                self.1.port
            );
            fs::write(self.file(), text).unwrap();
            let log = self.0.path().join(format!("{name}.log"));
            let mut serve = command(&["serve"], &self.file());
            serve.env("ADMIN_PORT", admin.to_string());
            let child = serve.stderr(fs::File::create(&log).unwrap()).spawn().unwrap();
            let mut gate = Started { child, admin };
            let is_ready = || fs::read_to_string(&log).unwrap().contains(" ready ");
            wait_until("the start", || is_ready() || gate.child.try_wait().unwrap().is_some());
            is_ready().then_some(gate)
        });
        started.expect("the gate starts")
    }

    fn health(&self, admin: u16) -> Output {
        let mut health = command(&["health"], &self.file());
        health.env("ADMIN_PORT", admin.to_string()).output().unwrap()
    }
}

impl Started {
    fn kill(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        self.kill();
    }
}

fn start_with_token(pki: &Pki) -> (Stub, Gate) {
    fs::write(pki.path("token"), "0123456789abcdef").unwrap();
    start_with(Setup {
        admin: format!(", token_file: {}", pki.show("token")),
        ..Setup::default()
    })
}

#[track_caller]
fn assert_found_and_not_reloaded(file: &Path, edit: &str) {
    println!("the edit: {edit}");
    assert_ends(&run(&["health"], file), 0, "");
    assert_ends(&run(&["reload"], file), 2, "the gate keeps the old one");
    assert_ends(&run(&["health", "--ready"], file), 0, "");
    assert_ends(&run(&["fences", "list"], file), 0, "docs");
}

#[track_caller]
fn assert_ends(output: &Output, code: i32, words: &str) {
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert!(text.contains(words), "{text}");
}

fn run(words: &[&str], file: &Path) -> Output {
    command(words, file).output().unwrap()
}

fn command(words: &[&str], file: &Path) -> Command {
    let mut command = Command::new(program());
    command.args(words).arg("-c").arg(file).stdin(Stdio::null());
    command
}

fn file_of(gate: &Gate) -> PathBuf {
    gate.folder.path().join("fencegate.yaml")
}

fn text_of(gate: &Gate) -> String {
    fs::read_to_string(file_of(gate)).unwrap()
}

fn with_admin_port(gate: &Gate, port: u16) -> String {
    text_of(gate).replacen(&format!(":{}\"", gate.admin), &format!(":{port}\""), 1)
}
