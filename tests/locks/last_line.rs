//! The last line of a failed run has the time, the lock, the token, the cause and the other holder.

use std::process::{Command, Stdio};

use super::hold::{SHORT_TTL, hold, run, signal, text_of};
use super::status::process;
use crate::harness::etcd::Etcd;
use crate::harness::gate::{self, Setup, start_with};
use crate::harness::locks::{PASSWORD, Service};

#[test]
fn a_paused_holder_in_etcd_names_its_successor() {
    let etcd = Etcd::one();
    assert_successor_is_named(&etcd.endpoint(0).replace("http://", "etcd://"));
}

#[test]
fn a_paused_holder_in_a_database_names_its_successor() {
    // SCRAM needs much processor time without optimisation, and `hold` has only a second for the login.
    let folder = tempfile::tempdir().unwrap();
    let without_passwords = folder.path().join("pg_hba.conf");
    std::fs::write(&without_passwords, "host all all 127.0.0.1/32 trust\n").unwrap();
    let server = Service::postgres_with(&[], &[without_passwords]);
    assert_successor_is_named(&format!("postgres://me:{PASSWORD}@127.0.0.1:{}/app", server.port));
}

/// `hold` waits only a second for the other holder's token. On a busy machine, a login to a database can take longer.
fn assert_successor_is_named(lock: &str) {
    let mut lines = Vec::new();
    for _ in 0..8 {
        match take_over(lock) {
            Ok(()) => return,
            Err(said) => lines.push(said),
        }
    }
    panic!("no run has named the successor: {lines:?}");
}

/// The error has what `hold` has said, if a last line lacks the successor's token.
fn take_over(lock: &str) -> Result<(), String> {
    let folder = tempfile::tempdir().unwrap();
    let [old_token, new_token] = ["old", "new"].map(|name| folder.path().join(name));
    let start = |token: &std::path::Path| {
        let script = format!("echo $FENCING_TOKEN > {}; exec sleep 60", token.display());
        hold(lock, &["--name", "nightly", "--ttl", SHORT_TTL], &script)
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    };
    let old = start(&old_token);
    let old_token = text_of(&old_token);
    signal(&old, libc::SIGSTOP);
    let mut new = start(&new_token);
    let new_token = text_of(&new_token);

    let busy = run(hold(lock, &["--name", "nightly", "--try"], "true"));
    let cause = "lock \"nightly\", no token: another process has the lock";
    assert!(busy.0 == 75 && after_time(&busy.1).starts_with(cause), "{busy:?}");

    signal(&old, libc::SIGCONT);
    let output = old.wait_with_output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    let start = format!(
        "lock \"nightly\", token {old_token}: the command does not run any more, because the lock is lost: "
    );
    let end = format!("; another process has the lock now, and its token is {new_token}");
    assert!(after_time(&said).starts_with(&start), "{said}");
    assert_eq!(output.status.code(), Some(76));
    signal(&new, libc::SIGTERM);
    new.wait().unwrap();
    let busy_names_it = after_time(&busy.1).starts_with(&format!("{cause} ({}, ", process(new.id())))
        && busy.1.ends_with(&format!("); its token is {new_token}\n"));
    match busy_names_it && after_time(&said).ends_with(&end) {
        true => Ok(()),
        false => Err(busy.1 + &said),
    }
}

#[test]
fn a_refused_write_is_named_whatever_the_jobs_exit_code_is() {
    let (_stub, gate) = start_with(Setup::default());
    gate.raise("bucket/orders", 9);
    let via = format!("STORE=http://127.0.0.1:{}", gate.port);
    let refusal = "the gate refused PUT /orders/1 at $STORE: stale-token: token 7 is lower than 9";
    for (flag, code, end) in [
        ("", 76, "has reported success, but"),
        ("-f", 22, "has exited with 22, and"),
    ] {
        let script = format!("curl -s {flag} -o /dev/null -X PUT -d a $STORE/orders/1");
        let (got, said) = run(hold(
            "exec:echo 7",
            &["--name", "nightly", "--via", &via],
            &script,
        ));
        let wanted = format!("lock \"nightly\", token 7: the command {end} {refusal}");
        assert_eq!((got, after_time(&said)), (code, &*wanted));
    }
}

#[test]
fn a_job_that_fails_for_its_own_reasons_gets_no_line() {
    assert_eq!(run(hold("exec:echo 7", &[], "exit 3")), (3, String::new()));
}

#[test]
fn a_job_that_finds_no_gate_gets_a_line_also_without_strict() {
    let (code, said) = run(hold(
        "exec:echo 7",
        &["--via", "STORE=http://127.0.0.1:1"],
        "curl -sf $STORE/a",
    ));
    let start = "lock (exec), token 7: the command has exited with 22, and its last request at $STORE has failed: the gate";
    assert!(code == 22 && after_time(&said).starts_with(start), "{said}");
}

#[test]
fn a_password_in_the_place_of_a_name_or_a_program_is_not_shown() {
    for (name, program) in [
        ("redis://:hush@host", "/missing"),
        ("a", "PGPASSWORD=hush"),
        ("a", "psql postgres://job:hush@host"),
    ] {
        let mut command = Command::new(gate::program());
        command.args([
            "hold",
            "--lock",
            "exec:echo 7",
            "--no-via",
            "--name",
            name,
            "--",
            program,
        ]);
        let (code, said) = run(command);
        assert!(
            code == 127 && after_time(&said).contains("token 7") && !said.contains("hush"),
            "{said}"
        );
    }
}

#[test]
fn several_locks_are_all_named() {
    let etcd = Etcd::one();
    let lock = etcd.endpoint(0).replace("http://", "etcd://");
    let options = ["--name", "a", "--name", "b", "--claim", "http://127.0.0.1:1/a"];
    let (code, said) = run(hold(&lock, &options, "true"));
    let wanted =
        regex::Regex::new(r#"^locks "a" "b", tokens a=\d+,b=\d+: http://127.0.0.1:1/a can't be claimed"#)
            .unwrap();
    assert!(code == 125 && wanted.is_match(after_time(&said)), "{said}");
}

#[test]
fn a_lock_without_a_name_shows_nothing_that_may_be_secret() {
    for (lock, shown) in [
        ("exec:false hush", "(exec)"),
        ("redis://job:hush/hush@127.0.0.1:1", "(redis)"),
        ("hush", "(unknown)"),
    ] {
        let (code, said) = run(hold(lock, &["--try"], "true"));
        let start = format!("lock {shown}, no token: ");
        assert!(code != 0 && after_time(&said).starts_with(&start), "{said}");
    }
}

/// The last line without its start, which must have the present time.
#[track_caller]
fn after_time(said: &str) -> &str {
    let last = said
        .lines()
        .last()
        .unwrap()
        .strip_prefix("fencegate hold: ")
        .unwrap();
    let (time, rest) = last.split_once(", ").unwrap();
    let time: jiff::Timestamp = time.parse().unwrap();
    assert!(
        (jiff::Timestamp::now().as_second() - time.as_second()).abs() < 600,
        "{last}"
    );
    rest
}
