//! In each protocol with responses, the operator hears of a write without proof that took longer than `settle_after`.

use std::thread::sleep;
use std::time::Duration;

use crate::databases::client::Protocol;
use crate::databases::database::{Database, insert};
use crate::harness::gate::sessions::wait_for_metric;
use crate::harness::gate::{Conn, Front, Gate, Setup, ask, put, start_with, warnings};
use crate::harness::redis::{self, Client, RULES};

const SETTLE_AFTER: &str = "3s";
const LONGER: Duration = Duration::from_secs(4);
const COUNTER: &str = "fencegate_slow_writes_total";

for_both!(a_slow_statement_counts_without_proof_and_an_idle_transaction_does_not);

#[track_caller]
fn assert_told(gate: &Gate, is_told: bool) {
    if is_told {
        gate.wait_for_log("a write took longer than settle_after");
    }
    wait_for_metric(gate, COUNTER, &[], f64::from(is_told));
    assert_eq!(
        warnings(gate)
            .iter()
            .any(|warning| warning["kind"] == "slow-write"),
        is_told
    );
}

fn a_slow_statement_counts_without_proof_and_an_idle_transaction_does_not(db: &Database) {
    let slow = match db.protocol {
        Protocol::Postgres => "SELECT pg_sleep(4)",
        Protocol::Mysql => "SELECT sleep(4)",
    };
    for (proof, is_pooled) in [(true, false), (false, false), (false, true)] {
        let setup = if is_pooled {
            db.pooled_setup("")
        } else {
            db.setup("")
        };
        let gate = setup
            .settle_after(SETTLE_AFTER)
            .upstream(&format!("proof: {proof}"))
            .start(db.port);
        let mut holder = if is_pooled {
            db.begin(&gate, "a", 33)
        } else {
            db.holder(&gate, 33)
        };
        if is_pooled {
            sleep(LONGER);
            holder.run(&insert(33));
        }
        holder.run(slow);
        holder.run("SELECT 1");
        assert_told(&gate, !proof);
    }
}

#[test]
fn a_slow_write_to_redis_counts_without_proof_and_a_pop_that_waits_does_not() {
    for proof in [false, true] {
        let setup = redis::setup(RULES).settle_after(SETTLE_AFTER);
        let (server, gate) = redis::start_with(setup.upstream(&format!("proof: {proof}")));
        let mut holder = Client::holder(&gate, 33);
        holder.ask("BLPOP orders:1 4");
        assert_told(&gate, false);
        server.client().ask("CLIENT PAUSE 6000 WRITE");
        holder.ask("SET orders:1 a");
        assert_told(&gate, !proof);
    }
}

#[test]
fn a_slow_write_over_http_counts_and_slow_reads_and_slow_clients_do_not() {
    let (_stub, gate) = start_with(Setup::default().front(Front::Http1).settle_after(SETTLE_AFTER));
    gate.send(put("/a/1", 33)).assert_ok();
    let [mut read, mut upload, mut download] = [(); 3].map(|()| Conn::open(gate.port));
    read.send(
        ask("GET", "/a/1")
            .token(33)
            .field("x-stub-answer-delay", 4)
            .bytes(),
    );
    download.send(put("/a/2", 33).field("x-stub-answer-size", 20_000_000).bytes());
    let request = put("/a/3", 33).bytes();
    let (start, end) = request.split_at(request.len() - 1);
    upload.send(start);
    sleep(LONGER);
    upload.send(end);
    for mut client in [read, upload, download] {
        client.reply().assert_ok();
    }
    assert_told(&gate, false);
    gate.send(put("/a/1", 33).field("x-stub-delay", 4)).assert_ok();
    assert_told(&gate, true);
}

#[test]
fn the_warning_has_the_longest_time() {
    let (_stub, gate) = start_with(Setup::default().settle_after("500ms"));
    for seconds in [1, 6, 1] {
        gate.send(put("/a/1", 33).field("x-stub-delay", seconds))
            .assert_ok();
    }
    wait_for_metric(&gate, COUNTER, &[], 3.0);
    let subject = warnings(&gate)[0]["subject"].as_str().unwrap().to_owned();
    assert!(
        subject.trim_end_matches("s > 500ms").parse::<u8>().unwrap() >= 6,
        "{subject}"
    );
    gate.wait_for_log(&subject);
}

/// If only `response_timeout` is set, no response comes later than `settle_after`.
#[test]
fn a_write_counts_if_response_timeout_ends_it() {
    let impatient = |setup: Setup| setup.settle_after("").upstream("response_timeout: 3s");
    let (_stub, gate) = start_with(impatient(Setup::default()));
    gate.send(put("/a/1", 33).field("x-stub-hold", "ever"))
        .assert_status(504, "upstream-timeout");
    assert_told(&gate, true);
    let (server, gate) = redis::start_with(impatient(redis::setup(RULES)).upstream("proof: false"));
    server.client().ask("CLIENT PAUSE 60000 WRITE");
    Client::holder(&gate, 33).ask("SET orders:1 a");
    assert_told(&gate, true);
}
