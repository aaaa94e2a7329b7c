//! The names of locks through the local ports of Redis, PostgreSQL, MySQL and plain TCP.

use std::process::Command;

use super::{assert_ends, run};
use crate::harness::gate::sessions::{BY_PREFACE, Backend, Manners, tcp};
use crate::harness::gate::{Front, Gate, Setup, fences, program};
use crate::harness::locks::{PASSWORD, Service, postgres_program};
use crate::harness::programs::with_clients;
use crate::harness::redis;

const LOCKS: &str = r#"locks: [{ name: tables, lock: "tables/{table}", resource: "table/{table}" }]"#;

/// Runs a script under the locks of these tables, with `$V` and `$PORT` for the gate.
fn hold(locks: &[(&str, u64)], url: &str, script: &str) -> (i32, String) {
    let mut command = Command::new(program());
    command.args(["hold", "--ttl", "10m"]);
    for (table, token) in locks {
        command.args([
            "--lock",
            &format!("exec:echo {token}"),
            "--lock-name",
            &format!("tables/{table}"),
        ]);
    }
    let script = format!("PORT=${{V##*:}}; PORT=${{PORT%%/*}}; {script}");
    command.args([
        "--via",
        &format!("V={url}"),
        "--",
        "sh",
        "-c",
        with_clients(&script),
    ]);
    run(command.env_clear().envs([
        ("PATH", "/usr/bin:/bin"),
        ("PGPASSWORD", PASSWORD),
        ("MYSQL_PWD", PASSWORD),
    ]))
}

/// `write` writes the resource `table/a`. `refusal` is what `hold` says when the gate refuses that.
#[track_caller]
fn assert_only_its_lock_writes(gate: &Gate, url: &str, write: &str, refusal: &str) {
    let url = url.replace("GATE", &format!("127.0.0.1:{}", gate.port));
    assert_ends(hold(&[("a", 3)], &url, write), 0, "");
    assert_ends(hold(&[("b", 20), ("a", 4)], &url, write), 0, "");
    for locks in [&[("b", 20)][..], &[("b", 20), ("c", 30)]] {
        assert_ends(hold(locks, &url, &format!("{write}; true")), 76, refusal);
    }
    assert_eq!(fences(gate)[0]["highest"], "4");
    for part in ["wrong-lock", "program=sh"] {
        gate.wait_for_log(part);
    }
}

fn database(protocol: &str, token: &str) -> Setup {
    Setup::rules(&format!(
        " [{{ name: all, resource: table/a, token: {{ {token} }} }}]\n"
    ))
    .listener(&format!("protocol: {protocol}"))
    .url("tcp://{host}:{port}")
    .front(Front::Http1)
    .top(LOCKS)
}

#[test]
fn redis_gets_the_names_also_after_a_reset() {
    let rules =
        r#" [{ name: all, match: { keys: "{t}:*" }, resource: "table/{t}", token: { connection: true } }]"#;
    let (_server, gate) = redis::start_with(redis::setup(rules).top(LOCKS));
    let write = r"printf 'GET z:1\nRESET\nSET a:1 x\n' | redis-cli -p $PORT";
    assert_only_its_lock_writes(&gate, "redis://GATE", write, "SET a:1 at $V: wrong lock");
    assert_eq!(fences(&gate).len(), 1);
}

#[test]
fn postgres_gets_the_names_in_place_of_the_clients_own() {
    let server = Service::postgres();
    let gate = database("postgres", "startup_option: fencegate.token").start(server.port);
    let own = "PGOPTIONS='-c fencegate.token=99 -c fencegate.lock=tables/a -c fencegate.tokens=tables/a=99'";
    let write = format!("{own} {} \"$V\" -Xc 'SELECT 1'", postgres_program("psql"));
    assert_only_its_lock_writes(&gate, "postgres://me@GATE/app", &write, "at $V: wrong-lock");
}

#[test]
fn the_lock_of_another_fences_token_stays_in_the_login() {
    let server = Service::postgres();
    let mut setup = database("postgres", "");
    setup.rules =
        " [{ name: all, fences: [{ resource: table/a, token: { startup_option: fencegate.token } }, \
                   { resource: table/b, token: { startup_option: app.epoch } }] }]\n"
            .into();
    let gate = setup.start(server.port);
    let own = "PGOPTIONS='-c app.epoch=7 -c fencegate.lock=tables/b'";
    let write = format!("{own} {} \"$V\" -Xc 'SELECT 1'", postgres_program("psql"));
    let url = format!("postgres://me@127.0.0.1:{}/app", gate.port);
    assert_ends(hold(&[("a", 3)], &url, &write), 0, "");
    let marks: Vec<_> = fences(&gate)
        .iter()
        .map(|fence| fence["highest"].clone())
        .collect();
    assert_eq!(marks, ["3", "7"]);
}

#[test]
fn mysql_gets_the_names() {
    let server = Service::mariadb();
    let gate = database("mysql", "connection_attribute: fencing_token").start(server.port);
    let write = "mariadb --no-defaults -h 127.0.0.1 -P $PORT -u me -e 'SELECT 1'";
    assert_only_its_lock_writes(&gate, "mysql://me@GATE/app", write, "at $V: wrong-lock");
}

#[test]
fn plain_tcp_gets_the_names() {
    let backend = Backend::start(Manners::default());
    let gate = tcp(BY_PREFACE).top(LOCKS).start(backend.port);
    let write = r#"python3 -c "
import socket
session = socket.create_connection(('127.0.0.1', $PORT))
session.sendall(b'hello')
session.shutdown(socket.SHUT_WR)
session.recv(1)""#;
    assert_only_its_lock_writes(
        &gate,
        "tcp://GATE/table/a",
        write,
        "the gate reset the connection",
    );
}
