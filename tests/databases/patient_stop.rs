//! A stop waits for open transactions and for the sessions of present holders.

use std::net::TcpStream;
use std::thread::sleep;
use std::time::Duration;

use crate::databases::database::{Database, insert};
use crate::databases::without_etcd::{active_gate, is_ready};
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, Setup, wait_until};

for_both!(
    idle_holder_goes_on_and_the_log_names_it,
    transaction_is_waited_for_and_an_idle_pool_is_not,
    new_holder_gets_in_and_does_not_extend_the_wait,
    later_session_of_a_present_holder_is_waited_for,
    busy_pool_does_not_keep_the_stop_waiting,
    second_signal_ends_the_wait_cleanly,
    wait_ends_in_time_for_a_clean_stop,
);

fn patient(setup: Setup) -> Setup {
    setup.settle_after("2s").top("shutdown_timeout: 10m")
}

fn is_listening(gate: &Gate) -> bool {
    TcpStream::connect(("127.0.0.1", gate.port)).is_ok()
}

fn idle_holder_goes_on_and_the_log_names_it(db: &Database) {
    let mut gate = patient(db.setup("")).start(db.port);
    let mut holder = db.holder(&gate, 33);
    gate.begin_patient_stop();
    let log = gate.log();
    let line = log.lines().find(|line| line.contains("waits for a session"));
    for part in ["127.0.0.1", "job", "db", "33"] {
        assert!(line.unwrap().contains(part), "{log}");
    }
    // Longer than all other waits of a stop.
    sleep(Duration::from_secs(3));
    holder.run(&insert(33));
    assert!(is_ready(&gate, ""));
    assert!(!gate.try_reload(&[]).status.success());
    drop(holder);
    assert!(gate.wait().success());
    assert_eq!(db.writes(), [33]);
}

fn transaction_is_waited_for_and_an_idle_pool_is_not(db: &Database) {
    let mut gate = patient(db.pooled_setup("missing: pass")).start(db.port);
    let [_idle, mut unlocked] = [(); 2].map(|()| db.login(gate.port).open());
    let mut locked = db.begin(&gate, "a", 33);
    gate.begin_patient_stop();
    unlocked.run("SELECT 1");
    unlocked.run("BEGIN");
    locked.run(&format!("{}; COMMIT", insert(33)));
    sleep(Duration::from_secs(3));
    unlocked.run(&format!("{}; COMMIT", insert(0)));
    assert!(gate.wait().success());
    assert_eq!(db.writes(), [0, 33]);
}

fn new_holder_gets_in_and_does_not_extend_the_wait(db: &Database) {
    let mut gate = patient(db.setup("")).start(db.port);
    let mut old = db.holder(&gate, 33);
    gate.begin_patient_stop();
    let mut new = db.holder(&gate, 34);
    new.run(&format!("BEGIN; {}; COMMIT; BEGIN", insert(34)));
    assert!(old.ask(&insert(33)).is_err());
    assert!(gate.wait().success());
    assert_eq!(db.final_writes(), [34]);
}

fn later_session_of_a_present_holder_is_waited_for(db: &Database) {
    let mut gate = patient(db.setup("")).start(db.port);
    let first = db.holder(&gate, 33);
    gate.begin_patient_stop();
    let mut second = db.holder(&gate, 33);
    drop(first);
    sleep(Duration::from_millis(3500));
    second.run(&insert(33));
    drop(second);
    assert!(gate.wait().success());
}

fn busy_pool_does_not_keep_the_stop_waiting(db: &Database) {
    let mut gate = patient(db.pooled_setup("")).start(db.port);
    let workers = ["a", "b", "c"].map(|resource| {
        let mut client = db.begin(&gate, resource, 33);
        let begin = format!("BEGIN; {}", db.present(resource, 33));
        std::thread::spawn(move || {
            let round = [&*insert(33), "COMMIT", "SELECT 1", &begin].map(String::from);
            let answered = round.iter().cycle().take_while(|sql| client.ask(sql).is_ok());
            answered.filter(|sql| *sql == "COMMIT").count()
        })
    });
    wait_until("a commit", || !db.writes().is_empty());
    assert_eq!(gate.stop(), Some(0));
    let commits: usize = workers.into_iter().map(|worker| worker.join().unwrap()).sum();
    assert_eq!(db.final_writes().len(), commits);
}

fn second_signal_ends_the_wait_cleanly(db: &Database) {
    let mut gate = patient(db.setup("")).start(db.port);
    let mut holder = db.holder(&gate, 33);
    holder.run(&format!("BEGIN; {}", insert(33)));
    gate.begin_patient_stop();
    assert_eq!(gate.stop(), Some(0));
    assert!(db.final_writes().is_empty());
}

fn wait_ends_in_time_for_a_clean_stop(db: &Database) {
    let setup = db.pooled_setup("").settle_after("10m");
    let mut gate = setup.top("shutdown_timeout: 604s").start(db.port);
    let mut holder = db.begin(&gate, "a", 33);
    holder.run(&insert(33));
    assert_eq!(gate.stop(), Some(0));
    assert!(db.final_writes().is_empty());
}

#[test]
fn stopping_gate_takes_new_clients_only_while_no_other_gate_does() {
    let (db, etcd) = (Database::postgres(), Etcd::one());
    let start = || active_gate(&db, patient(db.setup("")), &etcd.endpoint(0), "30s");
    let (mut first, mut second) = (start(), start());
    let (mut at_first, at_second) = (db.holder(&first, 33), db.holder(&second, 33));
    first.begin_patient_stop();
    wait_until("a closed port", || !is_listening(&first));
    assert!(!is_ready(&first, "") && !is_ready(&first, "?unfenced"));
    at_first.run(&insert(1));

    second.begin_patient_stop();
    for gate in [&first, &second] {
        wait_until("a gate that serves again", || is_ready(gate, ""));
        db.holder(gate, 33).run(&insert(2));
    }
    drop(at_second);
    assert!(second.wait().success());

    let third = start();
    wait_until("a closed port", || !is_listening(&first));
    at_first.run(&insert(3));
    db.holder(&third, 34).run(&insert(34));
    assert!(at_first.ask(&insert(33)).is_err());
    assert!(first.wait().success());
    assert_eq!(db.writes(), [1, 2, 2, 3, 34]);
}
