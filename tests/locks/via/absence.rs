//! A local port while its gate is unavailable. `tests/protection/evidence` has the exit codes, for each protocol.

use std::net::TcpListener;
use std::process::Command;
use std::thread;

use super::{Held, assert_ends, hold, run};
use crate::harness::gate::{self, Gate, Setup, program};
use crate::harness::ports::{free_port, stop_listening};
use crate::harness::redis::{self, Client, RULES};

/// Runs `hold` while a balancer in the gate's place closes a connection. Then the gate comes back.
fn run_through_restart(gate: &mut Gate, mut hold: Command) -> (i32, String) {
    gate.stop();
    let balancer = TcpListener::bind(("127.0.0.1", gate.port)).unwrap();
    let running = thread::spawn(move || run(&mut hold));
    drop(balancer.accept());
    stop_listening(&balancer);
    gate.start_on_its_ports();
    running.join().unwrap()
}

fn hold_with(options: &[&str], job: &str) -> Command {
    let mut hold = Command::new(program());
    hold.args(["hold", "--ttl=10m", "--lock=exec:echo 5"]);
    hold.args(options).args(["--", "sh", "-c", job]);
    hold
}

#[test]
fn clients_of_redis_and_mysql_get_no_error_reply_and_hold_names_the_address() {
    let address = format!("127.0.0.1:{}", free_port());
    let holds = ["redis", "mysql"].map(|scheme| Held::start(5, &format!("{scheme}://{address}")));
    for mut client in holds.each_ref().map(|held| Client::of(held.port)) {
        assert_eq!(client.line(), "END");
    }
    for held in holds {
        assert_ends(held.end(), 0, &format!("the gate at {address} can't be reached"));
    }
}

#[test]
fn the_job_sees_a_lost_connection_and_hold_says_that_redis_is_down() {
    let gate = redis::setup(RULES).start(free_port());
    let held = Held::start(5, &format!("redis://127.0.0.1:{}", gate.port));
    assert_eq!(Client::of(held.port).ask("SET orders:1 a"), "END");
    assert_ends(held.end(), 0, "upstream unreachable");
}

#[test]
fn a_connection_and_the_question_of_strict_wait_for_the_gate_and_no_write_runs_twice() {
    let (server, mut gate) = redis::start();
    let url = format!("redis://127.0.0.1:{}", gate.port);
    let job = "redis-cli -e -u $V INCR orders:1";
    for hold in [
        hold(5, &url, job),
        hold_with(&["--strict", &format!("--via=V={url}")], job),
    ] {
        assert_ends(run_through_restart(&mut gate, hold), 0, "");
    }
    assert_eq!(server.client().ask("GET orders:1"), "2");
}

#[test]
fn a_claim_waits_for_the_gate() {
    let (_stub, mut gate) = gate::start_with(Setup::default());
    let claim = format!("--claim=http://127.0.0.1:{}/a/file", gate.port);
    assert_ends(
        run_through_restart(&mut gate, hold_with(&[&claim], "echo started")),
        0,
        "started",
    );
}
