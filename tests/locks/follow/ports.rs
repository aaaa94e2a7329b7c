//! Connections that were opened before the term. `hold` is paused while the term begins and the request is sent, so
//! it has the request before it has the news.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::kubernetes::elect;
use super::{Follower, IDLE};
use crate::harness::gate::sessions::{BY_PREFACE, Backend, Manners, assert_reset, tcp};
use crate::harness::gate::{Conn, Front, Gate, RULE, Setup, ask, fences, put, rule_with, start_with};
use crate::harness::locks::{Kubernetes, PASSWORD, Service};
use crate::harness::redis::{self, Client, assert_contains};

/// Makes `B` the leader, and returns its number.
fn elect_unseen(cluster: &Kubernetes, lease: &str, b: &Follower, send: impl FnOnce()) -> u64 {
    b.pause();
    let number = elect(cluster, lease, "B");
    send();
    b.signal(libc::SIGCONT);
    number
}

fn highest(gate: &Gate) -> String {
    fences(gate)[0]["highest"].to_string().replace('"', "")
}

pub fn http_and_tcp(cluster: &Kubernetes) {
    let (_stub, gate) = start_with(Setup::rules(RULE));
    gate.send(put("/orders/1", 1)).assert_ok();
    let b = Follower::start(
        &cluster.url("http"),
        "B",
        &format!("http://127.0.0.1:{}", gate.port),
        IDLE,
    );
    let mut open = Conn::open(b.port);
    open.send(ask("GET", "/orders/1").bytes()).reply().assert_ok();
    put("/orders/1", 99)
        .send(b.port)
        .assert_status(428, "missing-token");
    let number = elect_unseen(cluster, "http", &b, || {
        open.send(ask("GET", "/orders/1").bytes());
    });
    open.reply().assert_ok();
    assert_eq!(highest(&gate), number.to_string());

    let backend = Backend::start(Manners {
        echoes: true,
        ..Manners::default()
    });
    let gate = tcp(&rule_with(BY_PREFACE, "missing: pass")).start(backend.port);
    let b = Follower::start(
        &cluster.url("tcp"),
        "B",
        &format!("tcp://127.0.0.1:{}/a", gate.port),
        IDLE,
    );
    let mut open = TcpStream::connect(("127.0.0.1", b.port)).unwrap();
    open.write_all(b"early").unwrap();
    open.read_exact(&mut [0; 5]).unwrap();
    let number = elect_unseen(cluster, "tcp", &b, || open.write_all(b"unfenced").unwrap());
    assert_reset(&mut open);
    let mut new = TcpStream::connect(("127.0.0.1", b.port)).unwrap();
    new.write_all(b"new").unwrap();
    backend.wait_for(1, b"new");
    backend.wait_for(0, b"early");
    assert_eq!(highest(&gate), number.to_string());
}

pub fn redis(cluster: &Kubernetes) {
    let (server, gate) = redis::start();
    let b = Follower::start(
        &cluster.url("redis"),
        "B",
        &format!("redis://127.0.0.1:{}", gate.port),
        IDLE,
    );
    let [mut open, mut subscriber, mut in_transaction, mut reset] = [b.port; 4].map(Client::of);
    assert_contains(&open.ask("SET orders:1 early"), &["missing token"]);
    assert_contains(&subscriber.ask("SUBSCRIBE news"), &["subscribe"]);
    assert_eq!(
        (in_transaction.ask("MULTI"), reset.ask("PING")),
        ("+OK".into(), "+PONG".into())
    );
    let number = elect_unseen(cluster, "redis", &b, || open.send("SET orders:1 led"));
    assert_eq!((open.reply(), highest(&gate)), ("+OK".into(), number.to_string()));
    assert_contains(&subscriber.ask("PING"), &["pong"]);
    assert_contains(&subscriber.ask("UNSUBSCRIBE"), &["unsubscribe"]);
    assert_eq!(reset.ask("RESET"), "+RESET");
    for client in [&mut subscriber, &mut reset] {
        assert_eq!(client.ask("SET orders:1 again"), "+OK");
    }
    in_transaction.send_all(&["SET free:1 unfenced", "EXEC"]);
    b.assert_says("it is in a transaction");
    assert_eq!(server.client().ask("EXISTS free:1"), ":0");
}

/// For each line `NAME SQL`, it runs the statement on the connection of that name, and prints a value or an error.
fn client(connect: &str) -> String {
    format!(
        r#"exec /usr/bin/python3 -uc '
import os, sys
url, connections = os.environ["V"], {{}}
for line in sys.stdin:
    name, sql = line.split(" ", 1)
    try:
        if name not in connections:
            connections[name] = {connect}
        cursor = connections[name].cursor()
        cursor.execute(sql)
        print(cursor.fetchone()[0] if cursor.description else "done")
    except Exception as error:
        print("failed", repr(error))
'"#
    )
}

fn database(protocol: &str, token: &str, more: &str) -> Setup {
    Setup::rules(&format!(
        " [{{ name: all, resource: db, token: {{ {token} }}, {more} }}]\n"
    ))
    .listener(&format!("protocol: {protocol}"))
    .url("tcp://{host}:{port}")
    .front(Front::Http1)
}

pub fn postgres(cluster: &Kubernetes) {
    let server = Service::postgres();
    let script = client(&format!(
        r#"__import__("psycopg").connect(url, password="{PASSWORD}", autocommit=True)"#
    ));
    let start = |lease, more| {
        let gate = database("postgres", "startup_option: fencegate.token", more).start(server.port);
        let url = format!("postgres://me@127.0.0.1:{}/app", gate.port);
        (Follower::start(&cluster.url(lease), "B", &url, &script), gate)
    };
    let (mut b, gate) = start("pg-pass", "missing: pass");
    assert_eq!([b.tell("open SELECT 1"), b.tell("begun BEGIN")], ["1", "done"]);
    let number = elect(cluster, "pg-pass", "B").to_string();
    assert_eq!(b.tell("open SHOW fencegate.token"), number);
    assert_eq!(
        [b.tell("open CREATE TABLE t (v int)"), highest(&gate)],
        ["done", &number]
    );
    assert!(b.tell("begun INSERT INTO t VALUES (1)").starts_with("failed"));
    assert_eq!(
        [
            b.tell("new SELECT count(*) FROM t"),
            b.tell("new SHOW fencegate.token")
        ],
        ["0", &number]
    );

    let (mut b, _gate) = start("pg-read-only", "read_only_without_token: true");
    assert_eq!(b.tell("open SELECT count(*) FROM t"), "0");
    elect(cluster, "pg-read-only", "B");
    assert!(b.tell("open INSERT INTO t VALUES (1)").contains("connect again"));
    assert_eq!(b.tell("new INSERT INTO t VALUES (1)"), "done");
}

pub fn mysql(cluster: &Kubernetes) {
    let server = Service::mariadb();
    let gate = database("mysql", "connection_attribute: fencing_token", "missing: pass").start(server.port);
    let script = client(&format!(
        r#"__import__("pymysql").connect(host="127.0.0.1", port=int(url.split(":")[-1][:-4]), user="me", password="{PASSWORD}", db="app")"#
    ));
    let url = format!("mysql://me@127.0.0.1:{}/app", gate.port);
    let mut b = Follower::start(&cluster.url("mysql"), "B", &url, &script);
    assert_eq!(b.tell("open SELECT 1"), "1");
    let number = elect(cluster, "mysql", "B");
    assert!(b.tell("open CREATE TABLE t (v int)").starts_with("failed"));
    assert_eq!(b.tell("new CREATE TABLE t (v int)"), "done");
    assert_eq!(highest(&gate), number.to_string());
}
