//! The printed lock-down of a web server leaves open what the gate counts as reads, and Subversion works behind it.

use std::fs;

use super::{Job, orders};
use crate::harness::backends::{Apache, Nginx, installed, program, run};
use crate::harness::gate::{RawBackend, Setup, ask};

/// The lines that `lock-down` prints for a listener with these keys, whose gate has this address.
fn lock_down(job: &Job, server: &str, keys: &str, gate: &str) -> String {
    let (store, _) = RawBackend::answering(format!(
        "HTTP/1.1 403 Forbidden\r\nServer: {server}\r\nContent-Length: 0\r\n\r\n"
    ));
    let file = format!(
        "listeners:\n- {{ name: files, bind: ':1', upstream: {{ url: 'http://127.0.0.1:{}' }}, {keys} }}",
        store.port
    );
    fs::write(job.locks.folder.path().join("fence.yaml"), file).unwrap();
    let output = run(&mut job.command(&format!("lock-down -c fence.yaml --gate {gate}")));
    let lines = output
        .assert_success()
        .out
        .lines()
        .filter(|line| line.starts_with("    "));
    lines.map(|line| format!("{line}\n")).collect()
}

fn rule(name: &str, path: &str, more: &str) -> String {
    format!(
        "{{ name: {name}, match: {{ path: '{path}' }}, resource: all, token: {{ header: Fencing-Token }}, {more} }}"
    )
}

#[test]
fn the_reads_of_the_gate_stay_open_and_no_others() {
    let job = Job::new();
    let (all, cron) = (
        rule("all", "/orders/{*rest}", ""),
        rule("cron", "/orders/cron", "safe_methods: []"),
    );
    for (keys, open, closed) in [
        (
            format!("rules: [{cron}, {all}]"),
            "GET HEAD OPTIONS PROPFIND REPORT SEARCH",
            "PUT:/orders/a MERGE:/orders/a DELETE:/orders QUERY:/orders/a GET:/orders/cron",
        ),
        (
            format!("safe_methods: [GET, HEAD, QUERY], rules: [{all}]"),
            "GET QUERY",
            "REPORT:/orders/a PROPFIND:/orders/a",
        ),
    ] {
        let apache = Apache::with(&lock_down(&job, "Apache", &keys, FAR));
        let nginx = Nginx::with(&lock_down(&job, "nginx", &keys, FAR));
        for port in [apache.port, nginx.port] {
            for method in open.split(' ') {
                assert_ne!(ask(method, "/orders/a").send(port).status, 403, "{method} {keys}");
            }
            for (method, path) in closed.split(' ').filter_map(|request| request.split_once(':')) {
                assert_eq!(ask(method, path).send(port).status, 403, "{method} {path} {keys}");
            }
        }
    }
}

#[test]
fn subversion_is_read_past_the_lock_down_and_verified_by_claims() {
    let (job, folder) = (Job::new(), tempfile::tempdir().unwrap());
    let module = installed("/usr/lib/apache2/modules/mod_dav_svn.so");
    installed("svn");
    let shell = |script: &str| run(program("/bin/sh", folder.path()).args(["-ec", script]));
    shell("svnadmin create repository; chmod -R a+rwX .").assert_success();
    let rules = rule("all", "/orders/{*rest}", "") + ", " + &rule("top", "/orders", "");
    let [near, far] = ["127.0.0.1", FAR].map(|gate| {
        Apache::with(&format!(
            "LoadModule dav_svn_module {module}\n<Location /orders>\nDAV svn\nSVNPath {}/repository\n</Location>\n{}",
            folder.path().display(),
            lock_down(&job, "Apache", &format!("rules: [{rules}]"), gate)
        ))
    });
    let gate = Setup::rules(&format!("\n      [{rules}]\n")).start(near.port);
    let commit = format!(
        "svn --config-dir {}/own mkdir -m new $STORE/trunk",
        folder.path().display()
    );
    job.hold(&format!("--strict {}", orders(gate.port)), &commit)
        .assert_success();

    let direct = format!("http://127.0.0.1:{}/orders", far.port);
    shell(&format!(
        "svn log {direct} | grep new; svn checkout {direct} copy; test -d copy/trunk"
    ))
    .assert_success();
    shell(&format!("svn mkdir -m past {direct}/other")).assert_failure();

    let verify = |gate: u16, words: &str| job.verify(&format!("--accept-claims {} {words}", orders(gate)));
    verify(gate.port, &format!("--store {direct}"))
        .assert_passes("late-write")
        .assert_check("late-write", "ok", "409")
        .assert_check("direct-write", "ok", "403");
    verify(gate.port, &format!("--store http://127.0.0.1:{}", near.port)).assert_check(
        "direct-write",
        "not checked",
        "409",
    );

    let without_merge = rules.replace(
        "' }, resource",
        "', methods: [PUT, POST, PATCH, DELETE] }, resource",
    );
    let setup = Setup::rules(&format!("\n      [{without_merge}]\n")).listener("unmatched: { writes: pass }");
    verify(setup.start(near.port).port, "").assert_fails("late-write", "MERGE passes without a fence");
}

#[test]
fn a_missing_folder_of_webdav_is_not_hidden_by_claims() {
    let (job, store) = (Job::new(), Apache::start());
    let gate = Setup::default().start(store.port);
    job.verify(&format!("--accept-claims {}/missing", orders(gate.port)))
        .assert_fails("late-write", "409");
}

/// A gate that is not this host.
const FAR: &str = "10.0.0.5";
