//! `verify` finds each mistake in front of WebDAV and S3, and passes once it is mended.

use std::fs;
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::{Job, orders};
use crate::harness::backends::{Apache, Nginx, S3, free_port, installed};
use crate::harness::etcd::Etcd;
use crate::harness::gate::{RULE, Setup, ask, fences, rule_with, wait_until};
use crate::harness::poll::wait_for_start;

#[test]
fn the_stores_own_address_is_no_gate_and_nothing_stays_behind() {
    let (job, store) = (Job::new(), Apache::start());
    job.verify(&orders(store.port)).assert_fails("gate", "no gate");
    let gate = Setup::default().start(store.port);
    job.verify(&orders(gate.port))
        .assert_passes("late-write")
        .assert_passes("spellings")
        .assert_passes("cut-upload")
        .assert_check("direct-write", "not checked", "--store");
    assert_eq!(fs::read_dir(store.file("/orders")).unwrap().count(), 0);
    assert_eq!(fences(&gate).len(), 1);
}

#[test]
fn a_typo_in_a_rule_and_an_observing_rule_are_found() {
    let (job, store) = (Job::new(), Apache::start());
    let in_path = RULE.replace("{bucket}", "odrers");
    let in_header = RULE.replace("Fencing-Token", "Fencing-Tokn");
    let mistakes = [
        (Setup::rules(&in_path), "gate", "nearest rule, bucket"),
        (
            Setup::rules(&in_path).listener("unmatched: { writes: pass }"),
            "gate",
            "no rule matches",
        ),
        (
            Setup::rules(&RULE.replace("key}\" }", "key}\", methods: [PUT] }"))
                .listener("unmatched: { writes: pass }"),
            "gate",
            "a removal",
        ),
        (
            Setup::rules(&rule_with(RULE, "mode: observe")),
            "gate",
            "mode: observe",
        ),
        (Setup::rules(&in_header), "late-write", "--header"),
        (
            Setup::rules(&rule_with(&in_header, "missing: pass")),
            "late-write",
            "--header",
        ),
    ];
    for (setup, check, hint) in mistakes {
        job.verify(&orders(setup.start(store.port).port))
            .assert_fails(check, hint);
    }
    let gate = Setup::rules(&rule_with(&in_header, "missing: pass")).start(store.port);
    job.verify(&format!("{} --no-lock-name --header Epoch", orders(gate.port)))
        .assert_fails("late-write", "passed after");
    let gate = Setup::rules(&in_header).start(store.port);
    job.verify(&format!("{} --header Fencing-Tokn", orders(gate.port)))
        .assert_passes("late-write");
    assert_eq!(fs::read_dir(store.file("/orders")).unwrap().count(), 0);
}

#[test]
fn two_gates_must_share_their_marks() {
    let (job, store, etcd) = (Job::new(), Apache::start(), Etcd::one());
    let with = |marks: String| {
        let [one, two] = [(); 2].map(|()| {
            Setup {
                store: marks.clone(),
                ..Setup::default()
            }
            .start(store.port)
        });
        wait_until("both gates", || {
            [&one, &two]
                .iter()
                .all(|gate| ask("GET", "/readyz").send(gate.admin).status == 200)
        });
        job.verify(&format!(
            "{} {}",
            orders(two.port),
            orders(one.port).replace("STORE", "OTHER")
        ))
    };
    with(Setup::default().store).assert_fails("other-gates", "kind: etcd");
    let endpoint = etcd.endpoint(0);
    with(format!(
        "{{ kind: etcd, endpoints: [{endpoint:?}], active: all }}"
    ))
    .assert_passes("other-gates");
}

#[test]
fn a_gate_with_its_own_folder_is_found_behind_a_load_balancer() {
    let store = Apache::start();
    let [one, two] = [(); 2].map(|()| Setup::default().start(store.port));
    let balancer = Nginx::with(&format!(
        "location / {{ proxy_pass http://gates; }} }} upstream gates {{ server 127.0.0.1:{} weight=9; server 127.0.0.1:{};",
        one.port, two.port
    ));
    Job::new()
        .verify(&orders(balancer.port))
        .assert_fails("late-write", "a folder each");
}

#[test]
fn an_open_store_fails_and_an_unknown_address_is_not_checked() {
    let job = Job::new();
    let with = |store: &Nginx, named: u16| {
        let gate = Setup::default()
            .upstream("commit_point: first_byte")
            .start(store.port);
        assert_eq!(ask("MKCOL", "/orders/").send(store.port).status, 201);
        job.verify(&format!("{} --store http://127.0.0.1:{named}", orders(gate.port)))
    };
    let open = Nginx::start();
    with(&open, open.port).assert_fails("direct-write", "Lock it down");
    with(&Nginx::start(), free_port())
        .assert_passes("late-write")
        .assert_check("direct-write", "not checked", "another address");
    // On one host, only this field tells the gate's requests apart. `hosts.py` has real lock-downs.
    let closed = Nginx::with(
        "if ($http_fencing_holder = '') { set $direct $request_method; } if ($direct = PUT) { return 403; }",
    );
    with(&closed, closed.port).assert_passes("direct-write");
    with(&Nginx::start(), closed.port).assert_check("direct-write", "ok", "Make sure");
}

#[test]
fn a_closed_server_is_no_evidence_about_another_one() {
    let job = Job::new();
    let open = Apache::start();
    let closed = Nginx::with("return 403;");
    let gate = Setup::default().start(open.port);
    let strict = format!("--strict {}", orders(gate.port));
    job.verify(&strict).assert_passes("late-write");
    for port in [closed.port, free_port()] {
        let verified = job.verify(&format!("{strict} --store http://127.0.0.1:{port}"));
        verified.assert_check("direct-write", "not checked", "upstream.url");
        assert_eq!(verified.output.code, Some(1));
    }
}

#[test]
fn a_failed_read_is_no_evidence_that_a_file_is_missing() {
    let store = Nginx::with("error_page 404 =503 /down; location = /down { return 503; }");
    assert_eq!(ask("MKCOL", "/orders/").send(store.port).status, 201);
    let gate = Setup::default().start(store.port);
    Job::new()
        .verify(&orders(gate.port))
        .assert_check("cut-upload", "not checked", "503")
        .assert_check("spellings", "not checked", "503");
}

#[test]
fn s3_needs_the_key_s3() {
    let (job, store) = (Job::new(), S3::start());
    job.verify(&orders(Setup::default().start(store.port).port))
        .assert_fails("spellings", "s3: {}");
    let gate = Setup::default().listener("s3: {}").start(store.port);
    job.verify(&orders(gate.port))
        .assert_passes("spellings")
        .assert_check("cut-upload", "ok", "signed chunks");
    assert_eq!(fs::read_dir(store.file("")).unwrap().count(), 0);
}

#[test]
fn a_store_that_keeps_half_an_upload_needs_another_commit_point() {
    let (job, store) = (Job::new(), Rclone::start(&[]));
    job.verify(&orders(Setup::default().start(store.port).port))
        .assert_fails("cut-upload", "commit_point: first_byte");
    let gate = Setup::default()
        .upstream("commit_point: first_byte")
        .start(store.port);
    job.verify(&orders(gate.port)).assert_passes("cut-upload");
    assert_eq!(
        fs::read_dir(store.folder.path().join("orders")).unwrap().count(),
        0
    );
}

#[test]
fn a_store_that_ignores_case_needs_fold_case() {
    let (job, store) = (Job::new(), Rclone::start(&["--vfs-case-insensitive"]));
    let with = |rule: &str| {
        let gate = Setup::rules(rule)
            .upstream("commit_point: first_byte")
            .start(store.port);
        let verified = job.verify(&orders(gate.port));
        assert_eq!(fences(&gate).len(), 1);
        verified
    };
    with(RULE).assert_fails("spellings", "fold_case");
    with(&rule_with(RULE, "fold_case: true")).assert_passes("spellings");
}

#[test]
fn a_file_that_cannot_be_removed_is_named() {
    let store = Nginx::with("if ($request_method = DELETE) { return 403; }");
    let gate = Setup::default().start(store.port);
    assert_eq!(ask("MKCOL", "/orders/").send(store.port).status, 201);
    let verified = Job::new().verify(&orders(gate.port));
    verified.assert_check("cut-upload", "not checked", "no larger one");
    let left = verified.place["left"][0].as_str().unwrap();
    assert!(
        verified.output.err.contains(&format!("{left} may be left")),
        "{verified:?}"
    );
    assert_eq!(
        ask("GET", left.strip_prefix("the file ").unwrap())
            .send(store.port)
            .status,
        200
    );
}

/// `rclone serve webdav` with the folder `orders`.
struct Rclone {
    folder: TempDir,
    port: u16,
    child: Child,
}

impl Rclone {
    fn start(options: &[&str]) -> Rclone {
        let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
        fs::create_dir(folder.path().join("orders")).unwrap();
        let mut command = Command::new(installed("/usr/bin/rclone"));
        command
            .args([
                "serve",
                "webdav",
                "--config=",
                &format!("--addr=127.0.0.1:{port}"),
            ])
            .arg(folder.path())
            .args(options);
        let store = Rclone {
            folder,
            port,
            child: command.stderr(Stdio::null()).spawn().unwrap(),
        };
        wait_for_start("rclone", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        store
    }
}

impl Drop for Rclone {
    fn drop(&mut self) {
        let _has_ended_already = self.child.kill();
        self.child.wait().unwrap();
    }
}
