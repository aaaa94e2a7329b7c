//! `verify` in front of Redis, PostgreSQL, MariaDB and plain TCP.

use super::Job;
use crate::harness::gate::sessions::{Backend, FIXED, Manners, database, tcp};
use crate::harness::gate::{Pki, Setup, rule_with};
use crate::harness::locks::{Database, Kind, PASSWORD, Service};
use crate::harness::redis;

/// The mistakes that every protocol can have. The rule is in the flow style, and `url` has `PORT`.
fn assert_finds_common_mistakes(job: &Job, setup: &Setup, store: u16, url: &str, more: &str) {
    let at = |port: u16| url.replace("PORT", &port.to_string());
    let verify = |port: u16, words: &str| job.verify(&format!("--via A={} {more} {words}", at(port)));
    let changed = |keys: &str| Setup {
        rules: setup
            .rules
            .replacen("resource:", &format!("{keys}, resource:"), 1),
        ..setup.clone()
    };
    verify(store, "").assert_fails("gate", "no gate");
    verify(changed("mode: observe").start(store).port, "").assert_fails("gate", "mode: observe");
    let [gate, other] = [(); 2].map(|()| setup.clone().start(store));
    verify(gate.port, &format!("--via B={}", at(other.port))).assert_fails("other-gates", "share");
    verify(gate.port, &format!("--store {}", at(store))).assert_fails("direct-write", "is open");
    let pki = Pki::new();
    let demanding = setup
        .clone()
        .listener(&pki.listener_asking_clients("server"))
        .start(store);
    let [ca, cert, key] = ["ca.pem", "server.pem", "server.key"].map(|name| pki.show(name));
    let url = at(demanding.port).replace("redis:", "rediss:");
    job.verify(&format!(
        "--via A={url}?sslrootcert={ca}&sslcert={cert}&sslkey={key} {more}"
    ))
    .assert_check("stranger", "ok", "without a certificate");
    verify(gate.port, "")
        .assert_passes("proof")
        .assert_check("late-write", "ok", "the data is unchanged");
}

#[test]
fn mistakes_before_redis_are_found() {
    let (job, store, setup) = (Job::new(), redis::Server::start(), redis::setup(redis::RULES));
    assert_finds_common_mistakes(
        &job,
        &setup,
        store.port,
        "redis://127.0.0.1:PORT/2",
        "--prefix orders:7:",
    );
    let gate = setup.start(store.port);
    let verify = |prefix: &str| {
        job.verify(&format!(
            "--via A=redis://127.0.0.1:{} --prefix {prefix}",
            gate.port
        ))
    };
    verify("odrers:7:").assert_fails("gate", "--prefix");
    store.client().ask("ACL SETUSER default -client|kill");
    verify("orders:7:").assert_fails("proof", "kill");
    store.client().ask("ACL SETUSER default +client|kill");
    verify("orders:7:").assert_passes("proof");
    assert!(!store.client().ask("INFO keyspace").contains("keys="));
}

#[test]
fn mistakes_before_postgres_are_found() {
    let user = format!("CREATE USER prover PASSWORD '{PASSWORD}'");
    assert_finds_mistakes_in_sql(
        Kind::Postgres,
        &user,
        "GRANT pg_signal_backend, pg_read_all_stats TO prover",
    );
}

#[test]
fn mistakes_before_mariadb_are_found() {
    let user = format!("CREATE USER prover IDENTIFIED BY '{PASSWORD}'");
    assert_finds_mistakes_in_sql(
        Kind::Mysql,
        &user,
        "GRANT CONNECTION ADMIN, PROCESS ON *.* TO prover",
    );
}

fn assert_finds_mistakes_in_sql(kind: Kind, user: &str, rights: &str) {
    let (job, store) = (Job::new(), Database::primary(kind));
    let (setup, url) = (
        database(store.scheme()),
        format!("{}://me@127.0.0.1:PORT/app", store.scheme()),
    );
    assert_finds_common_mistakes(&job, &setup, store.port(), &url, "");
    let verify = |setup: Setup| {
        let gate = setup.start(store.port());
        job.verify(&format!(
            "--via A={}",
            url.replace("PORT", &gate.port.to_string())
        ))
    };
    let rules = setup
        .rules
        .replace("resource:", "match: { database: apq }, resource:");
    verify(Setup {
        rules,
        ..setup.clone()
    })
    .assert_fails("gate", "apq");

    let password = job.locks.folder.path().join("password");
    std::fs::write(&password, PASSWORD).unwrap();
    let setup = setup
        .upstream("username: prover")
        .upstream(&format!("password_file: {}", password.display()));
    store.sql(user);
    verify(setup.clone()).assert_fails("proof", rights.split([' ', ',']).nth(1).unwrap());
    store.sql(rights);
    verify(setup).assert_passes("proof");
    assert_eq!(
        store.sql("SELECT count(*) FROM information_schema.tables WHERE table_name LIKE 'fencegate%'"),
        "0"
    );
}

#[test]
fn a_mariadb_that_ignores_case_has_one_fence_for_a_database() {
    let reader = format!("GRANT SELECT, INSERT ON app.* TO clerk IDENTIFIED BY '{PASSWORD}';");
    let (job, store) = (
        Job::new(),
        Service::mariadb_with(&["--lower-case-table-names=1"], &[], &reader),
    );
    let verify = |user: &str, keys: &str| {
        let mut setup = database("mysql");
        setup.rules = setup
            .rules
            .replace("resource: db", &format!("resource: 'db/{{database}}'{keys}"));
        let gate = setup.start(store.port);
        job.verify(&format!("--via A=mysql://{user}@127.0.0.1:{}/app", gate.port))
    };
    verify("me", "").assert_fails("spellings", "fold_case");
    verify("clerk", ", fold_case: true")
        .assert_passes("spellings")
        .assert_check("late-write", "ok", "may create no table");
}

#[test]
fn plain_tcp_is_verified_without_a_payload() {
    let (job, store) = (Job::new(), Backend::start(Manners::default()));
    let verify =
        |port: u16, words: &str| job.verify(&format!("--via A=tcp://127.0.0.1:{port}/cluster {words}"));
    let [gate, other] = [(); 2].map(|()| tcp(FIXED).start(store.port));
    verify(gate.port, "").assert_passes("late-write");
    verify(
        gate.port,
        &format!("--via B=tcp://127.0.0.1:{}/cluster", other.port),
    )
    .assert_fails("other-gates", "share");
    verify(gate.port, &format!("--store tcp://127.0.0.1:{}", store.port))
        .assert_fails("direct-write", "is open");
    verify(tcp(&rule_with(FIXED, "mode: observe")).start(store.port).port, "")
        .assert_fails("gate", "mode: observe");
    assert!(store.came().iter().all(|came| came.bytes.is_empty()));
    verify(job.locks.port, "").assert_fails("gate", "no gate");
}
