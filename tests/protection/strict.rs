//! `hold` warns of an unprotected job, and `--strict` fails it. The jobs are real clients.

use std::net::TcpListener;
use std::{io, thread};

use super::{Job, on_several_hosts, orders};
use crate::harness::backends::{Apache, ProgramOutput};
use crate::harness::gate::sessions::{database, tcp};
use crate::harness::gate::{RULE, Setup, rule_with};
use crate::harness::locks::{Service, postgres_program};
use crate::harness::redis;
use crate::harness::released::older_program;

const PUT: &str = "curl -sf -o /dev/null -X PUT -d a $STORE/a";
const PORT: &str = "PORT=${STORE##*:}; PORT=${PORT%%/*}";

/// A store, with a gate's setup that protects the script. The rule is in the flow style, and `url` has `PORT`.
struct Case {
    setup: Setup,
    port: u16,
    url: &'static str,
    script: String,
    _store: Box<dyn std::any::Any>,
}

impl Case {
    fn of(protocol: &str) -> Case {
        let case = |setup, url, script: &str, port, store: Box<dyn std::any::Any>| Case {
            setup,
            port,
            url,
            script: format!("echo started; {PORT}; {script}"),
            _store: store,
        };
        let set = "test $(redis-cli -p $PORT SET orders:7 a) = OK";
        match protocol {
            "http" => {
                let (store, rule) = (
                    Apache::start(),
                    " [{ name: all, match: { path: '/orders/{*rest}' }, resource: all, token: { header: Fencing-Token } }]\n",
                );
                case(
                    Setup::rules(rule),
                    "http://127.0.0.1:PORT/orders",
                    PUT,
                    store.port,
                    Box::new(store),
                )
            }
            "redis" => {
                let (store, rule) = (
                    redis::Server::start(),
                    " [{ name: all, match: { keys: '*' }, resource: all, token: { connection: true } }]\n",
                );
                case(
                    redis::setup(rule),
                    "redis://127.0.0.1:PORT",
                    set,
                    store.port,
                    Box::new(store),
                )
            }
            "tcp" => {
                let (store, rule) = (
                    redis::Server::start(),
                    " [{ name: all, resource: all, token: { preface: true } }]\n",
                );
                case(
                    tcp(rule),
                    "tcp://127.0.0.1:PORT/all",
                    set,
                    store.port,
                    Box::new(store),
                )
            }
            "postgres" => {
                let (store, script) = (
                    Service::postgres(),
                    postgres_program("psql") + " $STORE -c 'CREATE TABLE t (); DROP TABLE t'",
                );
                case(
                    database(protocol),
                    "postgres://me@127.0.0.1:PORT/app",
                    &script,
                    store.port,
                    Box::new(store),
                )
            }
            _ => {
                let (store, script) = (
                    Service::mariadb(),
                    "mariadb -h 127.0.0.1 -P $PORT -u me -p$MYSQL_PWD app -e 'CREATE OR REPLACE TABLE t (n int)'",
                );
                case(
                    database(protocol),
                    "mysql://me@127.0.0.1:PORT/app",
                    script,
                    store.port,
                    Box::new(store),
                )
            }
        }
    }

    fn hold(&self, job: &Job, port: u16, flag: &str) -> ProgramOutput {
        job.hold(
            &format!(
                "{flag} --via STORE={}",
                self.url.replace("PORT", &port.to_string())
            ),
            &self.script,
        )
    }
}

const PROTOCOLS: [&str; 5] = ["http", "redis", "tcp", "postgres", "mysql"];

#[track_caller]
fn assert_says(output: &ProgramOutput, code: i32, words: &str) {
    assert!(
        output.code == Some(code) && output.err.contains(words),
        "{output:?}"
    );
    assert!(code != 125 || output.out.is_empty(), "{output:?}");
}

#[test]
fn in_each_protocol_only_an_enforcing_gate_counts_as_protection() {
    let job = Job::new();
    for case in PROTOCOLS.map(Case::of) {
        let gate = case.setup.clone().start(case.port);
        for flag in ["", "--strict"] {
            assert_eq!(
                case.hold(&job, gate.port, flag).assert_success().err,
                "",
                "{}",
                case.url
            );
        }
        let direct = case.hold(&job, case.port, "");
        assert!(direct.err.contains("no gate"), "{}: {direct:?}", case.url);
        assert_says(&case.hold(&job, case.port, "--strict"), 125, "no gate");

        let rules = case.setup.rules.replace("resource:", "mode: observe, resource:");
        let observing = Setup {
            rules,
            ..case.setup.clone()
        }
        .start(case.port);
        assert_says(&case.hold(&job, observing.port, ""), 0, "mode: observe");
        assert_says(&case.hold(&job, observing.port, "--strict"), 125, "mode: observe");
    }
}

#[test]
fn a_tcp_store_that_never_answers_is_no_gate() {
    let store = TcpListener::bind("127.0.0.1:0").unwrap();
    let via = format!("--via STORE=tcp://{}/all", store.local_addr().unwrap());
    thread::spawn(move || {
        for mut session in store.incoming().flatten() {
            thread::spawn(move || io::copy(&mut session, &mut io::sink()));
        }
    });
    let job = Job::new();
    let client = "import socket
session = socket.create_connection(('127.0.0.1', $PORT))
session.shutdown(socket.SHUT_WR)
session.recv(1)";
    let script = format!("{PORT}; python3 -c \"{client}\"");
    assert_says(&job.hold(&via, &script), 0, "the address is no gate");
    assert_says(
        &job.hold(&format!("--strict {via}"), &script),
        125,
        "the address is no gate",
    );
}

#[test]
fn a_write_that_no_rule_matches_is_named() {
    let job = Job::new();
    let typos = [
        ("http", "orders", "odrers", 76),
        ("redis", "'*'", "'odrers:*'", 76),
        (
            "postgres",
            "resource:",
            "match: { database: apq }, resource:",
            125,
        ),
        ("mysql", "resource:", "match: { database: apq }, resource:", 125),
    ];
    for (protocol, from, to, code) in typos {
        let mut case = Case::of(protocol);
        case.setup.rules = case.setup.rules.replace(from, to);
        let gate = case
            .setup
            .clone()
            .listener("unmatched: { writes: pass }")
            .start(case.port);
        assert_says(&case.hold(&job, gate.port, ""), 0, "no rule matches");
        assert_says(&case.hold(&job, gate.port, "--strict"), code, "no rule matches");
        let refusing = case.setup.clone().start(case.port);
        let refused = case.hold(&job, refusing.port, "--strict");
        match code {
            125 => assert_says(&refused, 125, "unmatched-write"),
            _ => assert!(refused.assert_failure().err.contains("orders"), "{refused:?}"),
        }
    }
}

#[test]
fn a_claim_at_the_gate_does_not_cover_writes_to_the_store() {
    let (job, store) = (Job::new(), Apache::start());
    let gate = Setup::default().start(store.port);
    let words = format!(
        "--claim http://127.0.0.1:{}/orders/a {}",
        gate.port,
        orders(store.port)
    );
    assert_says(&job.hold(&words, PUT), 0, "no gate");
    assert_says(&job.hold(&format!("--strict {words}"), PUT), 125, "no gate");
}

#[test]
fn a_token_that_the_rule_does_not_read_fails_only_a_job_that_writes_and_succeeds() {
    let (job, store) = (Job::new(), Apache::start());
    let gate = Setup::rules(&rule_with(RULE, "missing: pass")).start(store.port);
    let words = format!("--strict --no-lock-name --header Epoch {}", orders(gate.port));
    assert_says(&job.hold(&words, PUT), 76, "PUT /orders/a");
    assert_says(&job.hold(&words, &format!("{PUT}; exit 3")), 3, "--header");
    assert_eq!(job.hold(&words, "curl -sf $STORE/a").assert_success().err, "");
    assert_says(&job.hold(&words, "true"), 76, "has sent nothing");
}

#[test]
fn a_job_without_a_way_to_a_gate_is_told() {
    let job = Job::new();
    assert_says(&job.hold("", "echo started"), 0, "no way to a gate");
    assert_says(&job.hold("--strict", "echo started"), 125, "no way to a gate");
    assert_eq!(job.hold("--no-via", "true").assert_success().err, "");
}

#[test]
fn a_gate_of_the_last_release_serves_the_job_and_is_enough_for_strict() {
    let Some(old) = older_program() else {
        return;
    };
    let job = Job::new();
    for case in PROTOCOLS.map(Case::of) {
        let gate = Setup {
            program: old.clone(),
            ..case.setup.clone()
        }
        .start(case.port);
        for flag in ["", "--strict"] {
            let output = case.hold(&job, gate.port, flag);
            assert_eq!(output.assert_success().err, "", "{}", case.url);
        }
        assert!(!crate::harness::gate::fences(&gate).is_empty(), "{}", case.url);
    }
}

#[test]
fn the_exit_code_says_whether_all_writes_have_arrived_over_http() {
    on_several_hosts("evidence/run.py", "http");
}

#[test]
fn the_exit_code_says_whether_all_writes_have_arrived_over_redis() {
    on_several_hosts("evidence/run.py", "redis");
}

#[test]
fn the_exit_code_says_whether_all_writes_have_arrived_over_postgres() {
    on_several_hosts("evidence/run.py", "postgres");
}

#[test]
fn the_exit_code_says_whether_all_writes_have_arrived_over_mysql() {
    on_several_hosts("evidence/run.py", "mysql");
}

#[test]
fn the_exit_code_says_whether_all_writes_have_arrived_over_tcp() {
    on_several_hosts("evidence/run.py", "tcp");
}
