//! What new holders wait for after `kill -9`. A needless wait is longer than the test.

use fencegate::internals::protocols;

use super::{LATCH, lose_answer};
use crate::databases::client::Protocol;
use crate::databases::database::{Database, PKI, insert, raise};
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, Setup, wait_until};
use crate::harness::locks::{PASSWORD, Service};
use crate::harness::ports::free_port;
use crate::harness::{pages, redis};
use crate::http::standby::wait_active;

const SETTLED: &str = r#""settled":true"#;

pub(super) fn active(setup: Setup, port: u16, etcd: &Etcd, owner_ttl: &str) -> Gate {
    let endpoints = etcd.endpoints();
    let store = format!(
        "{{ kind: etcd, endpoints: {endpoints:?}, prefix: /p/, active: all, owner_ttl: {owner_ttl} }}"
    );
    let gate = Setup { store, ..setup }.start(port);
    wait_active(&gate);
    gate
}

fn has_settled(etcd: &Etcd, folder: &str) -> bool {
    let all = || Some(etcd_client::GetOptions::new().with_prefix());
    let found = etcd
        .control()
        .must(async |mut client| client.get(folder, all()).await);
    found
        .kvs()
        .iter()
        .any(|kv| kv.value_str().unwrap().contains(SETTLED))
}

/// Waits until the folder has a settled session. The run after the crash would wait for a long time.
fn crash_when_settled(gate: &mut Gate) {
    wait_until("a settled session in the journal", || {
        let bytes = std::fs::read(gate.folder.path().join("data/marks")).unwrap();
        String::from_utf8_lossy(&bytes).contains(SETTLED)
    });
    // This completes the commit, and keeps the resource in use.
    raise(gate, 34);
    gate.setup.settle_after = "10m".into();
    gate.start();
}

#[test]
fn a_restart_of_the_database_costs_its_wait_only_once() {
    let (mut server, etcd) = (Service::mariadb(), Etcd::one());
    let db = Database {
        name: "app".into(),
        port: server.port,
        protocol: Protocol::Mysql,
        is_oracle: false,
    };
    let login = |port| db.login(port).user("me");
    let setup = db.setup("").settle_after("1s");
    let [mut dying, other] = [(); 2].map(|()| active(setup.clone(), db.port, &etcd, "10m"));
    let [mut alone, mut twice] = [(); 2].map(|()| setup.clone().start(db.port));
    wait_until("the server", || login(db.port).try_open().is_ok());
    let _old = [&dying, &alone, &twice].map(|gate| {
        let mut old = login(gate.port).token(33).open();
        old.send("DO SLEEP(600)");
        old
    });
    let sleeping = "SELECT count(*) FROM information_schema.processlist WHERE state = 'User sleep'";
    wait_until("the statements", || login(db.port).open().run(sleeping) == ["3"]);
    twice.kill();
    server.restart();
    twice.start();
    wait_until("the server", || login(db.port).try_open().is_ok());

    wait_until("the settled session", || has_settled(&etcd, "/p/session:"));
    let mut present = login(dying.port).token(33).open();
    present.run("DO 1");
    dying.kill();
    crash_when_settled(&mut alone);
    crash_when_settled(&mut twice);
    for gate in [&alone, &twice, &other] {
        login(gate.port).token(35).open().run("DO 1");
    }
}

#[test]
fn a_settled_session_is_still_ended_and_other_sessions_keep_their_wait() {
    let db = Database::mysql();
    let relay = db.relay();
    let mut gate = db.setup("").settle_after("1s").start(relay.port);
    let lock = lose_answer(&db, &gate, &relay, db.holder(&gate, 33));
    crash_when_settled(&mut gate);
    raise(&gate, 35);
    db.wait_until_blocked();
    let mut new = db.holder(&gate, 36);
    drop(lock);
    assert_eq!(new.run(LATCH), ["0"]);
    for _ in 0..2 {
        gate.start();
        assert_eq!(gate.try_raise("db", 37, "1500ms").status, 503);
    }
}

#[test]
fn a_session_that_is_seen_alive_is_not_settled_any_more() {
    let (db, etcd) = (Database::mysql(), Etcd::one());
    let (relay, watcher) = (db.relay(), super::add_user(&db, "late_watcher", "PROCESS ON *.*"));
    let gate = active(
        db.setup("drain_timeout: 1m").settle_after("1s"),
        relay.port,
        &etcd,
        "10m",
    );
    let lock = lose_answer(&db, &gate, &relay, db.holder(&gate, 33));
    wait_until("the settled session", || has_settled(&etcd, "/p/session:"));
    let new = db.login(gate.port).user(watcher).token(34).spawn();
    wait_until("the end of the note", || !has_settled(&etcd, "/p/session:"));
    assert!(!new.is_finished());
    drop(lock);
    new.join().unwrap();
}

#[test]
fn a_gate_that_starts_later_does_not_wait_again_for_a_killed_one() {
    let (db, etcd) = (Database::postgres(), Etcd::one());
    let mut gate = active(db.setup("").settle_after("1s"), db.port, &etcd, "4s");
    let mut old = db.holder(&gate, 33);
    old.run(&insert(33));
    gate.start();
    gate.wait_for_log("wait=7s");
    wait_until("the settled gate", || has_settled(&etcd, "/p/about:"));
    let later = active(db.setup(""), db.port, &etcd, "10m");
    later.wait_for_log("wait=0ns");
    raise(&later, 34);
}

/// A configuration for pools, with a listener for each store.
fn recipe() -> String {
    pages::page("examples/recipes/fence.yaml").replace("gate.password", &PKI.show("password"))
}

#[test]
fn with_the_recipe_for_pools_idle_connections_to_other_stores_cost_no_wait() {
    let (etcd, redis) = (Etcd::one(), redis::Server::start());
    let databases = [Database::postgres(), Database::mysql()];
    let users = &pages::blocks(&pages::page("docs/pools.md"))[1].text;
    for (db, statements) in databases
        .iter()
        .zip(users.lines().filter(|line| line.starts_with("CREATE")))
    {
        // As the guide's comment says.
        let statements = match db.is_oracle {
            true => statements.replace("CONNECTION ADMIN", "CONNECTION_ADMIN"),
            false => statements.to_owned(),
        };
        db.direct()
            .run(&statements.replace("gate", "pools").replace("SECRET", PASSWORD));
    }
    let [(mut dying, ports), (other, _)] = [(); 2].map(|()| {
        let ports = (free_port(), free_port());
        let text = recipe();
        let mut listeners = text
            [text.find("  - name: postgres").unwrap()..text.find("  - name: redis").unwrap()]
            .replace("username: gate", "username: pools")
            .replace("user: app", "user: job");
        for (usual, port) in [
            (5433, ports.0),
            (3307, ports.1),
            (5432, databases[0].port),
            (3306, databases[1].port),
        ] {
            listeners = listeners.replace(&format!(":{usual}\""), &format!(":{port}\""));
        }
        let rules = format!("{}\n{listeners}", text.rsplit("rules:").next().unwrap());
        (active(redis::setup(&rules), redis.port, &etcd, "10m"), ports)
    });
    let _idle = [(&databases[0], ports.0), (&databases[1], ports.1)].map(|(db, port)| {
        let mut client = db.login(port).open();
        client.run(&format!("BEGIN; {}", db.present("orders/7", 33)));
        client.run(&format!("{}; COMMIT", insert(33)));
        client
    });
    dying.kill();
    other.wait_for_log("another gate has not stopped cleanly");
    other.raise("orders/7", 34);
}

#[test]
fn check_warns_of_a_database_that_the_holders_of_another_store_can_not_ask() {
    let warned = |text: &str| {
        let (_, warnings) = protocols::parse("f", text, &|_| None).unwrap();
        let listeners = warnings
            .iter()
            .filter_map(|warning| warning.message.split_once(" has no upstream.username"));
        listeners
            .map(|(listener, _)| listener.to_owned())
            .collect::<Vec<_>>()
    };
    let login = format!("username: gate, password_file: {}", PKI.show("password"));
    let without = recipe().replace(&login, "proof: true");
    let with_etcd = |active| {
        format!("{without}\nstore: {{ kind: etcd, endpoints: [\"http://127.0.0.1:1\"], active: {active} }}")
    };
    for text in [&without, &with_etcd("all")] {
        assert_eq!(warned(text), [r#"listener "postgres""#, r#"listener "mysql""#]);
    }
    assert_eq!(
        warned(&recipe().replacen(&format!(", {login}"), "", 1)),
        [r#"listener "postgres""#]
    );
    let apart = without
        .replace("{ startup_option: fencegate.resource }", "a")
        .replace("{ connection_attribute: fencing_resource }", "b")
        .replace("forget_after: 1h", "");
    let alone = without.split("  - name: mysql").next().unwrap();
    for text in [
        &recipe(),
        &with_etcd("one"),
        &apart,
        alone,
        &recipe().replace(&login, "proof: false"),
    ] {
        assert!(warned(text).is_empty(), "{text}");
    }
}
