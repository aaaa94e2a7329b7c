//! A store that closes a session before its client does, as memcached after `quit`: `upstream.store_may_close`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use super::real_programs::Server;
use crate::harness::backends::{installed, run};
use crate::harness::gate::sessions::{
    BY_PREFACE, Backend, End, Manners, assert_reset, open, tcp, wait_for_metric,
};
use crate::harness::gate::{Gate, RawBackend, Setup, program, rule_with};
use crate::harness::programs::with_clients;

const MAY_CLOSE: &str = "store_may_close: true";

fn memcached() -> Server {
    Server::start(|_, port| {
        let mut command = Command::new(installed("memcached"));
        command.args(["-l", "127.0.0.1", "-u", "nobody", "-p", &port.to_string()]);
        command
    })
}

fn setup() -> Setup {
    tcp(BY_PREFACE).settle_after("10m")
}

/// Returns the session after the store's end. The client's side is still open.
fn set_and_quit(gate: &Gate, token: u64) -> TcpStream {
    let mut session = open(
        gate,
        format!("FENCE a {token}\nset k 0 0 1\r\nx\r\nquit\r\n").as_bytes(),
    );
    let mut response = String::new();
    session.read_to_string(&mut response).unwrap();
    assert_eq!(response, "STORED\r\n");
    session
}

fn wait_for_doubts(gate: &Gate, count: f64) {
    wait_for_metric(gate, "fencegate_in_doubt_writes", &[], count);
}

#[test]
fn with_the_key_a_new_holder_follows_a_quit_at_once() {
    let store = memcached();
    let gate = setup().upstream(MAY_CLOSE).start(store.port);
    drop(set_and_quit(&gate, 1));
    let _stays_open = set_and_quit(&gate, 2);
    set_and_quit(&gate, 3);
    wait_for_doubts(&gate, 0.0);
}

#[test]
fn without_the_key_the_wait_names_it() {
    let store = memcached();
    for stays_open in [false, true] {
        let rule = rule_with(BY_PREFACE, "drain_timeout: 500ms");
        let gate = tcp(&rule).settle_after("10m").start(store.port);
        let old = stays_open.then_some(set_and_quit(&gate, 1));
        wait_for_doubts(&gate, if old.is_some() { 0.0 } else { 1.0 });
        assert_reset(&mut open(&gate, b"FENCE a 2\n"));
        gate.wait_for_log("new holders wait for settle_after: the store has closed a session before");
        gate.wait_for_log("and waits for settle_after: the store has closed a session before");
        let (_, shown) = gate.command("fences show a");
        assert!(shown.contains("upstream.store_may_close"), "{shown}");
        let said = shown + &gate.log();
        assert!(
            !said.contains("answer was lost") && !said.contains("answer is lost"),
            "{said}"
        );
    }
}

#[test]
fn a_job_that_ends_with_quit_succeeds_under_strict() {
    let store = memcached();
    let script =
        r#"printf 'set k 0 0 1\r\nx\r\nquit\r\n' | curl -s "telnet://${CACHE#tcp://}" | grep STORED"#;
    for key in [MAY_CLOSE, "store_may_close: false"] {
        let gate = setup().upstream(key).start(store.port);
        let via = format!("CACHE=tcp://127.0.0.1:{}/a", gate.port);
        let mut hold = Command::new(program());
        hold.args(["hold", "--lock", "exec:echo 7", "--strict", "--via", &via])
            .args(["--", "sh", "-ec", with_clients(script)]);
        run(&mut hold).assert_success();
    }
}

#[test]
fn no_byte_reaches_a_store_after_its_end_has_settled_the_session() {
    let backend = Backend::start(Manners {
        ends_first: true,
        ..Manners::default()
    });
    let gate = setup().upstream(MAY_CLOSE).start(backend.port);
    let mut old = open(&gate, b"FENCE a 1\nold");
    old.read_to_end(&mut Vec::new()).unwrap();
    let _may_be_reset = old.write_all(b"-more");
    backend.wait_for_end(0, End::Eof);
    assert_eq!(backend.came()[0].bytes, b"old");
    gate.raise("a", 2);
}

#[test]
fn a_store_that_closes_without_reading_all_leaves_a_doubt_also_with_the_key() {
    let backend = RawBackend::start(|_, _, mut stream| stream.read_exact(&mut [0]).unwrap());
    let gate = setup().upstream(MAY_CLOSE).start(backend.port);
    let _old = open(&gate, b"FENCE a 1\nold");
    wait_for_doubts(&gate, 1.0);
}

#[test]
fn the_wait_after_a_distrusted_close_names_after_close() {
    let store = memcached();
    let gate = setup().upstream("after_close: in_doubt").start(store.port);
    drop(set_and_quit(&gate, 1));
    wait_for_doubts(&gate, 1.0);
    let (_, shown) = gate.command("fences show a");
    assert!(
        shown.contains("upstream.after_close") && !shown.contains("store_may_close"),
        "{shown}"
    );
}

#[test]
fn check_refuses_the_key_beside_after_close_in_doubt() {
    let mut gate = setup().start(1);
    gate.setup = setup().upstream(MAY_CLOSE).upstream("after_close: in_doubt");
    let (code, said) = gate.command("check");
    assert!(
        code != Some(0) && said.contains("together with after_close: in_doubt"),
        "{said}"
    );
}
