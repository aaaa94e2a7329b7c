//! Go's lib/pq insists on TLS by default. pgx prefers it, and connects again if it doesn't work.

use std::io::Write;
use std::net::TcpStream;
use std::process::Command;

use tempfile::TempDir;

use super::{Held, assert_ends, hold, hold_with, run};
use crate::harness::gate::sessions::database;
use crate::harness::gate::{Gate, Pki};
use crate::harness::locks::{PASSWORD, Service, postgres_program};
use crate::harness::pages;
use crate::harness::processes::send_signal;
use crate::harness::programs::python_with;
use crate::locks::databases::turn_tls_on;

/// A gate in front of PostgreSQL, and the programs of a job.
struct Scene {
    gate: Gate,
    folder: TempDir,
    _server: Service,
}

impl Scene {
    /// `build` makes the program `$BOTH`, which has lib/pq, and `$PGX`, which hasn't.
    fn new(build: &str, has_tls: bool) -> Scene {
        let (server, pki) = (Service::postgres(), Pki::new());
        let mut gate = database("postgres");
        if has_tls {
            turn_tls_on(&server, &pki);
            gate = gate.upstream(&pki.upstream());
        }
        let scene = Scene {
            gate: gate.start(server.port),
            folder: tempfile::tempdir().unwrap(),
            _server: server,
        };
        assert_ends(scene.run(Command::new("/bin/sh").args(["-ec", build])), 0, "");
        scene
    }

    fn url(&self) -> String {
        format!("postgres://me@127.0.0.1:{}/app", self.gate.port)
    }

    fn run(&self, command: &mut Command) -> (i32, String) {
        let programs = ["BOTH", "PGX"].map(|name| (name, self.folder.path().join(name)));
        run(command
            .current_dir(pages::at("tests/locks/via/go_drivers"))
            .envs(programs)
            .env("PSQL", postgres_program("psql"))
            .env("PGPASSWORD", PASSWORD))
    }

    /// `script` prints the token with `$BOTH`, and `checks` demands a certificate that it can check.
    fn assert_only_lib_pq_gets_tls(&self, script: &str, checks: &str) {
        let job = |token, script: &str| self.run(&mut hold(token, &self.url(), script));
        assert_eq!(job(34, script), (0, "34\n".into()));
        assert!(job(33, script).1.contains("stale-token"));
        assert_ends(job(34, "$PSQL $V?sslmode=require"), 2, "--catch");
        let query = "sslmode=verify-full&sslrootcert=/etc/ssl/certs/ca-certificates.crt";
        assert_ends(job(34, &format!("! {checks} \"$V?{query}\"")), 0, "--catch");
    }

    /// Both take the arguments for `$PGX` or `$BOTH`.
    fn assert_a_fallback_is_no_failure(&self, prefers: &str, requires: &str) {
        let job = |flags: &[&str], script: String| self.run(&mut hold_with(flags, 34, &self.url(), &script));
        for flags in [&[][..], &["--strict"], &["--strict", "--exact"]] {
            for program in ["$PGX", "$BOTH"] {
                let ended = job(flags, format!("{program} {prefers}"));
                assert_eq!(ended, (0, "34\n".into()), "{flags:?} {program}");
            }
        }
        // Another process's fallback excuses nothing.
        let script = |program| format!("{program} {requires}; {program} {prefers}");
        assert_ends(
            job(&[], script("$PGX")),
            0,
            "a client has asked for TLS, and has left",
        );
        assert_ends(job(&["--strict"], script("$BOTH")), 76, "channel binding");
        assert_ends(job(&["--strict", "--exact"], script("$PGX")), 76, "the login");
    }
}

const LOOK_OF_LIB_PQ: &str = "echo 'pq: SSL is not enabled on the server' >> $BOTH";
const WITH_GO: &str = "go build -o $PGX; go build -tags lib_pq -o $BOTH";

#[test]
fn a_psql_that_looks_like_lib_pq_gets_tls() {
    let scene = Scene::new(&format!("cp $PSQL $BOTH; {LOOK_OF_LIB_PQ}"), false);
    scene.assert_only_lib_pq_gets_tls("$BOTH $V?sslmode=require -XAtc 'SHOW fencegate.token'", "$BOTH");
}

#[test]
fn the_fallback_of_a_client_like_pgx_is_no_failure() {
    let python = python_with(&["psycopg2"]);
    let build = format!("cp {python} $PGX; cp {python} $BOTH; {LOOK_OF_LIB_PQ}");
    Scene::new(&build, true)
        .assert_a_fallback_is_no_failure("pgx_like.py $V prefer", "pgx_like.py $V require");
}

#[test]
#[ignore = "needs Go, and downloads the drivers"]
fn lib_pq_and_pgx_work_with_their_defaults() {
    let scene = Scene::new(WITH_GO, true);
    scene.assert_only_lib_pq_gets_tls("$BOTH postgres $V", "$BOTH postgres");
    scene.assert_a_fallback_is_no_failure("pgx $V", "pgx $V?sslmode=require");
}

/// A pool that closes while it still connects.
#[test]
fn a_login_that_is_given_up_before_hold_has_seen_it_gets_no_message() {
    let held = Held::start(34, "postgres://me@127.0.0.1:1/app");
    send_signal(held.child.id().cast_signed(), libc::SIGSTOP);
    let mut client = TcpStream::connect(("127.0.0.1", held.port)).unwrap();
    client.write_all(&[0, 0, 0, 8, 4, 210, 22, 47]).unwrap();
    drop(client);
    send_signal(held.child.id().cast_signed(), libc::SIGCONT);
    let (code, printed) = held.end();
    assert!(code == 0 && !printed.contains("was refused"), "{code}: {printed}");
}
