//! `fencegate init --add`. `second_job.py` follows what it prints with real stores.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use super::{Job, on_several_hosts, with_programs};
use crate::harness::backends::{ProgramOutput, run};
use crate::harness::gate::{Setup, start_with};

#[test]
#[ignore = "repeats the next scene with slower servers"]
fn two_jobs_share_a_gate_a_database_server_and_a_bucket() {
    with_programs(&["minio-server"], "second_job.py", "postgres_and_bucket");
}

#[test]
fn a_second_job_gets_nothing_that_the_first_one_can_write() {
    on_several_hosts("second_job.py", "mariadb_and_redis");
}

#[test]
fn two_jobs_with_their_own_accounts_share_a_database_of_postgres() {
    on_several_hosts("shared_database.py", "postgres");
}

#[test]
#[ignore = "repeats the last scene with a slower server"]
fn two_jobs_with_their_own_accounts_share_a_database_of_mariadb() {
    on_several_hosts("shared_database.py", "mariadb");
}

const LISTENER: &str = "name: u1, bind: '127.0.0.1:1', upstream: { url: 'http://127.0.0.1:2' }, \
    rules: [{ name: a, match: { path: '/a/{*rest}' }, resource: a, token: { header: T } }]";

#[test]
fn each_spelling_of_a_file_keeps_all_its_text() {
    let (job, (store, _gate)) = (Job::new(), start_with(Setup::default()));
    let one_line = LISTENER;
    let lines = one_line
        .replace(", bind", "\n  bind")
        .replace(", upstream", "\n# aside\n\n  upstream");
    let lines = lines.replace(", rules", " # ü\n  rules");
    let plain = format!("# ü\nlisteners:\n- {lines}\n  # tls: {{}}\n\n# Last.\nlog: {{ level: info }}\n");
    for before in [
        plain.replace('\n', "\r\n"),
        format!("\u{feff}{plain}"),
        format!("---\n{plain}...\n"),
        plain.replace("- name", "- # first\n  name"),
        format!("version: 1\nlisteners:\n      - {{ {one_line} }}"),
        format!("  version: 2\n  listeners: [ # ü\n    {{ {one_line} }}, # ]\n  ]\n"),
        format!("{{\"listeners\": [{{ {one_line} }}]}}"),
        format!(
            "locks: [{{ name: store-1, lock: a, resource: a }}]\nlisteners:\n  - &one {{ {one_line} }}\n"
        ),
        plain.clone(),
    ] {
        let (output, after) = add(&job, &before, store.port);
        output.assert_success();
        let mut rest = after.chars();
        assert!(
            before.chars().all(|sign| rest.any(|kept| kept == sign)),
            "{after}"
        );
        assert_eq!(
            after.matches('\r').count() > 0,
            after.matches('\r').count() >= after.lines().count()
        );
        let checked = run(&mut job.command("check -c fence.yaml"));
        assert!(
            checked.assert_success().out.contains("2 listeners, 4 rules"),
            "{checked:?}"
        );
        assert!(
            after.contains("lock: second") && (before != plain || after.contains("# tls: {}\n- name: files")),
            "{after}"
        );
    }
}

#[test]
fn a_file_that_can_not_take_the_job_stays_as_it_is() {
    let (job, (store, _gate)) = (Job::new(), start_with(Setup::default()));
    let listener = LISTENER;
    let any_name = listener.replace(
        "/a/{*rest}' }, resource: a",
        "/a/{one}/{two}' }, resource: '{one}/{two}'",
    );
    for (before, hint) in [
        (format!("<<: {{ listeners: [{{ {listener} }}] }}"), "plain lists"),
        (format!("listeners: [{{ {any_name} }}]"), "could share a mark"),
        ("listeners: 7".into(), "fence.yaml:1"),
    ] {
        let (output, after) = add(&job, &before, store.port);
        assert!(output.assert_failure().err.contains(hint), "{output:?}");
        assert_eq!(after, before);
    }
    let output = run(&mut job.command("init --add -o typo.yaml http://127.0.0.1:1/a"));
    assert!(
        output.assert_failure().err.contains("leave out --add"),
        "{output:?}"
    );
}

#[test]
fn the_file_keeps_its_mode_and_its_link() {
    let (job, (store, _gate)) = (Job::new(), start_with(Setup::default()));
    let [link, file] = ["fence.yaml", "real.yaml"].map(|name| job.locks.folder.path().join(name));
    fs::write(&file, "").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
    symlink(&file, &link).unwrap();
    let before = format!("listeners: [{{ {} }}]", LISTENER);
    add(&job, &before, store.port).0.assert_success();
    assert!(link.is_symlink() && fs::read_to_string(&file).unwrap().contains("lock: second"));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o640);
}

/// Returns the file's new text too.
fn add(job: &Job, before: &str, store: u16) -> (ProgramOutput, String) {
    let file = job.locks.folder.path().join("fence.yaml");
    fs::write(&file, before).unwrap();
    let output = run(&mut job.command(&format!(
        "init --add --name second http://127.0.0.1:{store}/orders"
    )));
    (output, fs::read_to_string(file).unwrap())
}

#[test]
fn many_jobs_need_few_rules_and_few_connections() {
    on_several_hosts("many_jobs.py", "postgres");
}

#[test]
fn many_listeners_share_their_connections_to_mariadb_and_redis() {
    on_several_hosts("many_jobs.py", "mariadb_and_redis");
}
