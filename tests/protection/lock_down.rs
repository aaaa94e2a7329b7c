//! `fencegate lock-down` with files that people have written. `changes.rs` applies its steps to real stores.

use std::fs;

use super::Job;
use crate::harness::backends::{ProgramOutput, free_port, run};
use crate::harness::gate::RawBackend;

const RULES: &str = "rules: [{ name: a, match: { path: '/lake/{table}/{*key}' }, resource: 'a/{table}', token: { header: T } }]";
const CLIENTS: &str = "clients: [{ name: job, s3: { access_key_file: id, secret_key_file: key } }]";

fn server(name: &str) -> RawBackend {
    RawBackend::answering(format!(
        "HTTP/1.1 403 Forbidden\r\nServer: {name}\r\nContent-Length: 0\r\n\r\n"
    ))
    .0
}

fn lock_down(job: &Job, file: &str, words: &str) -> ProgramOutput {
    for (name, text) in [
        ("fence.yaml", file),
        ("id", "job"),
        ("key", "the-key-of-the-job"),
        ("short", "abc"),
    ] {
        fs::write(job.locks.folder.path().join(name), text).unwrap();
    }
    run(&mut job.command(&format!("lock-down {words}")))
}

#[test]
fn minio_gets_its_script_only_when_the_listener_has_a_secret() {
    let (job, store) = (Job::new(), server("MinIO"));
    let file = format!(
        "listeners:\n- name: lake\n  bind: ':1'\n  s3: {{}}\n  {CLIENTS}\n  {RULES}\n  upstream: {{ url: 'http://127.0.0.1:{}' }}",
        store.port
    );
    let refused = lock_down(&job, &file, "");
    assert!(
        refused.assert_failure().err.contains("openssl rand"),
        "{refused:?}"
    );
    fs::write(job.locks.folder.path().join("referer"), "0123456789".repeat(4)).unwrap();
    let script = lock_down(
        &job,
        &file.replace("url:", "referer_file: referer, url:"),
        "--script lake",
    );
    assert!(
        script.assert_success().out.contains("\"arn:aws:s3:::lake/*/*\""),
        "{script:?}"
    );
}

#[test]
fn what_has_no_step_gets_its_hint_and_hides_no_other_step() {
    let (job, store) = (Job::new(), server("nginx/1.22"));
    let files = format!(
        "- {{ name: files, bind: ':1', upstream: {{ url: 'http://127.0.0.1:{}' }}, {RULES} }}",
        store.port
    );
    let file = |more: &str| format!("listeners:\n{files}\n{more}");
    let down = format!(
        "- {{ name: down, bind: ':2', upstream: {{ url: 'http://127.0.0.1:{}' }}, {RULES} }}",
        free_port()
    );
    let each_account = "- { name: sql, bind: ':2', protocol: postgres, upstream: { url: 'tcp://127.0.0.1:1' }, \
        rules: [{ name: all, resource: b, token: { startup_option: fencegate.token } }] }";
    for (more, hint) in [(&*down, "listener down"), (each_account, "`user: NAME`")] {
        let output = lock_down(&job, &file(more), "");
        assert!(
            output.assert_failure().err.contains(hint) && output.out.contains(r"\Q/lake/\E"),
            "{output:?}"
        );
    }
    let by_network = each_account.replace("protocol", "lock_down: network, protocol");
    let output = lock_down(&job, &file(&by_network), "sql --gate 10.0.0.5,10.1.0.0/16");
    assert!(
        output.assert_success().out.contains("saddr 10.1.0.0/16 accept") && !output.out.contains("nginx")
    );
    let in_etcd = "store: { kind: etcd, endpoints: ['http://127.0.0.1:1'] }";
    let weak_secret = file("").replace("url:", "referer_file: short, url:");
    for (text, words, hint) in [
        (file(""), "typo", "only files"),
        (file(""), "--run files", "no script"),
        (file(""), "--gate 10.0.0.0/8", "single addresses"),
        (file(in_etcd), "", "--gate"),
        (weak_secret.clone(), "", "openssl rand"),
        (
            weak_secret.replace("short", "fence.long"),
            "",
            "only for a listener with the key s3",
        ),
    ] {
        fs::write(job.locks.folder.path().join("fence.long"), "0123456789abcdef").unwrap();
        let output = lock_down(&job, &text, words);
        assert!(output.assert_failure().err.contains(hint), "{output:?}");
    }
}
