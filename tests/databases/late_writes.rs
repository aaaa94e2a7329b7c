//! The promise for both protocols: nothing of an older holder takes effect after a newer holder has logged in.

use std::net::Shutdown;

use crate::databases::client::Login;
use crate::databases::database::{BLOCKED, Database, assert_error, insert, raise};
use crate::harness::etcd::{Etcd, Forwarder, Mode};
use crate::harness::gate::dice::Dice;
use crate::harness::gate::sessions::wait_for_metric;
use crate::harness::gate::{Gate, Setup, TIMEOUT, ask, fences, wait_until, waiting};
use crate::harness::relay::Way;

for_both!(
    paused_transaction_rolls_back_and_frees_its_locks,
    new_holder_waits_for_a_commit_on_its_way,
    statement_without_its_last_byte_is_cut,
    prepared_statement_does_not_outlive_its_token,
    upload_of_an_old_holder_never_gets_its_end,
    running_statement_is_stopped,
    pipeline_has_ended_before_the_new_holder_reads,
    statement_is_stopped_even_if_its_client_has_left,
    client_that_reads_nothing_delays_no_new_holder,
    lost_response_keeps_new_holders_out_but_not_the_current_one,
    lost_idle_connection_leaves_no_doubt,
    silent_server_leaves_a_doubt_when_a_new_holder_comes,
    killed_gate_keeps_its_mark_and_lets_new_holders_wait,
    stopped_owner_sends_no_commit_after_another_instance_took_over,
    owner_that_loses_etcd_ends_its_transactions,
    wrong_password_raises_nothing,
    statement_directly_behind_the_password_is_fenced,
    client_that_closes_its_side_still_gets_its_response,
    damaged_messages_neither_stop_the_gate_nor_block_new_holders,
);

fn paused_transaction_rolls_back_and_frees_its_locks(db: &Database) {
    let gate = db.gate();
    let mut old = db.holder(&gate, 33);
    old.run(&format!("BEGIN; {BLOCKED}; {}", insert(33)));
    db.holder(&gate, 34).run(&format!("{BLOCKED}; {}", insert(34)));
    db.assert_refused(
        old.ask("COMMIT"),
        "stale-token: token 33 is lower than 34, the highest seen for db",
    );
    assert!(old.is_closed());
    db.assert_refused(db.login(gate.port).token(33).try_open(), "stale-token");
    assert_eq!(db.final_writes(), [34]);
    assert_eq!(fences(&gate)[0]["refused"], 2);
}

fn new_holder_waits_for_a_commit_on_its_way(db: &Database) {
    let relay = db.relay();
    let gate = db.setup("").start(relay.port);
    let mut old = db.holder(&gate, 33);
    old.run(&format!("BEGIN; {}", insert(33)));
    relay.hold_open(Way::Up, 2 * TIMEOUT, 1);
    old.send("COMMIT");
    wait_until("the COMMIT", || relay.is_holding());
    let new = db.login(gate.port).token(34).spawn();
    wait_until("the new holder", || waiting(&gate) == 1);
    db.assert_refused(db.login(gate.port).token(33).try_open(), "stale-token");
    assert!(!new.is_finished());
    relay.calm();
    let seen = new.join().unwrap().run("SELECT n FROM writes");
    // The gate's request to cancel can hit the COMMIT.
    let response = old.answer();
    assert!(response.is_err() || seen == ["33"]);
    assert!(!response.is_err_and(|error| error.contains("stale-token")) || seen.is_empty());
    assert_eq!(db.final_writes().len(), seen.len());
}

fn statement_without_its_last_byte_is_cut(db: &Database) {
    let gate = db.gate();
    for (token, padding) in [(1, 0), (3, 100_000), (5, 17 << 20)] {
        let mut old = db.holder(&gate, token);
        let bytes = old.query(&(insert(token) + &" ".repeat(padding)));
        let (most, last) = bytes.split_at(bytes.len() - 1);
        old.write(most);
        db.holder(&gate, token + 1);
        db.assert_refused(old.write(last).answer(), "stale-token");
    }
    assert!(db.final_writes().is_empty());
}

fn prepared_statement_does_not_outlive_its_token(db: &Database) {
    let gate = db.gate();
    let mut old = db.holder(&gate, 33);
    let execute = old.prepare(&insert(33)).unwrap();
    old.write(&execute).answer().unwrap();
    raise(&gate, 34);
    db.assert_refused(old.write(&execute).answer(), "stale-token");
    assert_eq!(db.final_writes(), [33]);
}

fn upload_of_an_old_holder_never_gets_its_end(db: &Database) {
    let gate = db.gate();
    let mut old = db.holder(&gate, 33);
    for lines in ["", "1\n2\n"] {
        old.begin_upload(lines).unwrap();
        old.end_upload().unwrap();
    }
    old.begin_upload(&"33\n".repeat(5000)).unwrap();
    db.holder(&gate, 34);
    db.assert_refused(old.end_upload(), "stale-token");
    assert_eq!(db.final_writes(), [1, 2]);
}

fn running_statement_is_stopped(db: &Database) {
    let gate = db.gate();
    let mut old = db.holder(&gate, 33);
    let lock = db.block(&mut old);
    let mut new = db.holder(&gate, 34);
    drop(lock);
    db.assert_refused(old.answer(), "stale-token");
    assert_eq!(new.run("SELECT n FROM latch FOR UPDATE"), ["0"]);
}

#[test]
fn mysql_statement_is_stopped_by_a_holder_that_comes_long_after_the_raise() {
    let db = Database::mysql();
    let gate = db
        .setup("")
        .settle_after("100ms")
        .upstream("response_timeout: 2s")
        .start(db.port);
    let mut old = db.holder(&gate, 33);
    let lock = db.block(&mut old);
    // This raise has no login that could stop the statement. It waits for longer than both timeouts.
    assert_eq!(gate.try_raise("db", 34, "2500ms").status, 503);
    let mut new = db.holder(&gate, 34);
    drop(lock);
    assert_eq!(new.run("SELECT n FROM latch FOR UPDATE"), ["0"]);
}

fn pipeline_has_ended_before_the_new_holder_reads(db: &Database) {
    let gate = db.gate();
    let (mut old, lock) = (db.holder(&gate, 33), db.lock_latch());
    let pipeline = [BLOCKED, &insert(1), BLOCKED, &insert(2)].map(|sql| old.query(sql));
    old.write(&pipeline.concat());
    db.wait_until_blocked();
    let seen = db.holder(&gate, 34).run("SELECT n FROM writes");
    drop(lock);
    let confirmed = pipeline.iter().filter(|_| old.answer().is_ok()).count();
    assert_eq!(db.final_writes().len(), seen.len());
    assert_eq!(confirmed, seen.len());
}

fn statement_is_stopped_even_if_its_client_has_left(db: &Database) {
    let gate = db.gate();
    let mut old = db.holder(&gate, 33);
    let lock = db.block(&mut old);
    drop(old);
    let mut new = db.holder(&gate, 34);
    drop(lock);
    assert_eq!(new.run("SELECT n FROM latch FOR UPDATE"), ["0"]);
}

fn client_that_reads_nothing_delays_no_new_holder(db: &Database) {
    let gate = db.gate();
    let mut old = db.holder(&gate, 33);
    let rows = match db.is_oracle {
        true => "JSON_TABLE(concat('[', repeat('1,', 49999), '1]'), '$[*]' COLUMNS (n int PATH '$')) rows_of",
        false => db.pick("generate_series(1, 50000)", "seq_1_to_50000"),
    };
    old.send(&format!("SELECT repeat('x', 10000) FROM {rows}"));
    db.wait_for_sessions(
        db.pick(
            "wait_event = 'ClientWrite'",
            "state IN ('Writing to net', 'Sending to client')",
        ),
        "1",
    );
    db.holder(&gate, 34).run(&insert(34));
    assert!(gate.memory_kib("VmHWM") < 200_000);
    old.answer().map(|rows| rows.len()).unwrap_err();
}

fn lost_response_keeps_new_holders_out_but_not_the_current_one(db: &Database) {
    let relay = db.relay();
    let gate = impatient(db.setup(SHORT_DRAIN), relay.port);
    let mut old = db.holder(&gate, 33);
    let _lock = db.block(&mut old);
    relay.cut(1);
    db.assert_outage(&gate, old.answer(), "upstream-failed");
    wait_for_metric(&gate, "fencegate_in_doubt_writes", &[], 1.0);
    db.holder(&gate, 33).run(&insert(33));
    db.assert_refused(db.login(gate.port).token(34).try_open(), "draining");
}

fn lost_idle_connection_leaves_no_doubt(db: &Database) {
    let relay = db.relay();
    let gate = db.setup("").start(relay.port);
    let mut old = db.holder(&gate, 33);
    old.run(&insert(33));
    relay.cut(1);
    assert_eq!(db.final_writes(), [33]);
    db.holder(&gate, 34);
}

fn silent_server_leaves_a_doubt_when_a_new_holder_comes(db: &Database) {
    let relay = db.relay();
    let mut gate = impatient(db.setup(SHORT_DRAIN), relay.port);
    let mut old = db.holder(&gate, 33);
    gate.setup.upstream.push("response_timeout: 2s".into());
    gate.reload();
    relay.hold_open(Way::Up, 2 * TIMEOUT, 1);
    old.send(&insert(33));
    wait_until("the statement", || relay.is_holding());
    db.assert_refused(db.login(gate.port).token(34).try_open(), "draining");
    db.assert_outage(&gate, old.answer(), "upstream-timeout");
    db.assert_refused(db.login(gate.port).token(34).try_open(), "draining");
}

fn killed_gate_keeps_its_mark_and_lets_new_holders_wait(db: &Database) {
    let mut gate = impatient(db.setup(SHORT_DRAIN), db.port);
    let (mut running, mut uploading) = (db.holder(&gate, 33), db.holder(&gate, 33));
    uploading.begin_upload("1\n").unwrap();
    let lock = db.block(&mut running);
    gate.kill();
    gate.start();
    db.assert_refused(db.login(gate.port).token(32).try_open(), "stale-token");
    db.holder(&gate, 33).run(&insert(33));
    db.assert_refused(db.login(gate.port).token(34).try_open(), "draining");
    drop(lock);
    assert_eq!(db.final_writes(), [33]);
}

fn stopped_owner_sends_no_commit_after_another_instance_took_over(db: &Database) {
    let etcd = Etcd::one();
    let first = instance(db, &etcd.endpoint(0)).embedded().start(db.port);
    wait_until_active(&first);
    let mut old = db.holder(&first, 33);
    old.run(&format!("BEGIN; {}", insert(33)));
    let second = instance(db, &etcd.endpoint(0)).start(db.port);
    db.assert_outage(&second, db.login(second.port).token(34).try_open(), "not-owner");
    first.signal(libc::SIGSTOP);
    wait_until_active(&second);
    old.send("COMMIT");
    db.holder(&second, 34).run(&insert(34));
    first.signal(libc::SIGCONT);
    db.assert_outage(&first, old.answer(), "not-owner");
    assert_eq!(db.final_writes(), [34]);
}

fn owner_that_loses_etcd_ends_its_transactions(db: &Database) {
    let etcd = Etcd::one();
    let forwarder = Forwarder::before(etcd.members[0].client_port);
    let gate = instance(db, &forwarder.endpoint()).start(db.port);
    wait_until_active(&gate);
    let (mut idle, mut running) = (db.holder(&gate, 33), db.holder(&gate, 33));
    idle.run(&format!("BEGIN; {}", insert(33)));
    let lock = db.block(&mut running);
    forwarder.set(Mode::Hold);
    db.assert_outage(&gate, running.answer(), db.pick("upstream-failed", "not-owner"));
    drop(lock);
    assert!(db.final_writes().is_empty());
    db.assert_outage(&gate, idle.ask("COMMIT"), "not-owner");
}

fn wrong_password_raises_nothing(db: &Database) {
    let gate = db.gate();
    let mut holder = db.holder(&gate, 33);
    let login = db.login(gate.port).token(99);
    assert_error(
        Login {
            password: "wrong",
            ..login.clone()
        }
        .try_open(),
        db.pick("28P01", "28000"),
    );
    assert_error(
        Login {
            database: "absent".into(),
            ..login
        }
        .try_open(),
        "absent",
    );
    holder.run(&insert(33));
}

fn statement_directly_behind_the_password_is_fenced(db: &Database) {
    let gate = db.gate();
    let early = db.holder(&gate, 34).query(&insert(33));
    for login in [db.login(gate.port).token(33), db.login(gate.port)] {
        let mut client = login.connect().unwrap();
        assert_error(
            client.log_in(&login, &early).and_then(|_| client.answer()),
            "fencegate: ",
        );
    }
    assert!(db.final_writes().is_empty());
}

fn client_that_closes_its_side_still_gets_its_response(db: &Database) {
    let gate = db.gate();
    let mut client = db.holder(&gate, 33);
    client
        .send("SELECT 7")
        .stream
        .get_ref()
        .shutdown(Shutdown::Write)
        .unwrap();
    assert_eq!(client.answer().unwrap(), ["7"]);
    db.holder(&gate, 34);
}

fn damaged_messages_neither_stop_the_gate_nor_block_new_holders(db: &Database) {
    let gate = db.setup("").settle_after("100ms").start(db.port);
    let mut dice = Dice::new(1);
    for token in 1..60 {
        let mut client = db.holder(&gate, token);
        let mut bytes = client.query("SELECT 1").repeat(3);
        bytes[dice.below(20) as usize] = dice.next() as u8;
        client.write(&bytes);
        db.login(gate.port).connect().unwrap().write(&bytes);
    }
    db.holder(&gate, 60).run(&insert(60));
    assert!(!gate.log().contains("panicked"));
}

/// Starts a gate with the mark 33, which waits for `settle_after` and not for proof. A first login could need longer than [`SHORT_DRAIN`] to save it.
fn impatient(setup: Setup, port: u16) -> Gate {
    let gate = setup.upstream("proof: false").start(port);
    raise(&gate, 33);
    gate
}

/// With proof, the next owner would end the sessions, and this instance would have nothing left to refuse.
fn instance(db: &Database, endpoint: &str) -> Setup {
    let store = format!("{{ kind: etcd, endpoints: [{endpoint:?}], prefix: /test/, owner_ttl: 4s }}");
    Setup {
        store,
        ..db.setup("drain_timeout: 15s")
            .settle_after("1s")
            .upstream("proof: false")
    }
}

fn wait_until_active(gate: &Gate) {
    wait_until("an active instance", || {
        ask("GET", "/readyz").send(gate.admin).status == 200
    });
}

const SHORT_DRAIN: &str = "drain_timeout: 300ms";
