//! Go's lib/pq insists on TLS by default.

use std::process::Command;

use super::{assert_ends, hold, run};
use crate::harness::gate::sessions::database;
use crate::harness::locks::{PASSWORD, Service, postgres_program};
use crate::harness::pages;

/// `build` makes the program `$JOB`, and `script` prints the token with it.
fn assert_only_lib_pq_gets_tls(build: &str, script: &str) {
    let (server, folder) = (Service::postgres(), tempfile::tempdir().unwrap());
    let programs = [
        ("JOB", folder.path().join("job")),
        ("PSQL", postgres_program("psql").into()),
    ];
    let mut shell = Command::new("/bin/sh");
    shell.current_dir(pages::at("tests/locks/via/lib_pq"));
    assert_ends(run(shell.args(["-ec", build]).envs(programs.clone())), 0, "");
    let gate = database("postgres").start(server.port);
    let url = format!("postgres://me@127.0.0.1:{}/app", gate.port);
    let job = |token, script| {
        run(hold(token, &url, script)
            .envs(programs.clone())
            .env("PGPASSWORD", PASSWORD))
    };
    assert_eq!(job(34, script), (0, "34\n".into()));
    assert!(job(33, script).1.contains("stale-token"));
    assert_ends(job(34, "$PSQL $V?sslmode=require"), 2, "--catch");
    let checks = "! $JOB \"$V?sslmode=verify-full&sslrootcert=/etc/ssl/certs/ca-certificates.crt\"";
    assert_ends(job(34, checks), 0, "--catch");
}

#[test]
fn a_psql_that_looks_like_lib_pq_gets_tls() {
    assert_only_lib_pq_gets_tls(
        "cp $PSQL $JOB; echo 'pq: SSL is not enabled on the server' >> $JOB",
        "$JOB $V?sslmode=require -XAtc 'SHOW fencegate.token'",
    );
}

#[test]
#[ignore = "needs Go, and downloads the driver"]
fn lib_pq_works_with_its_default() {
    assert_only_lib_pq_gets_tls("go build -o $JOB", "$JOB $V");
}
