//! Two instances in front of one backend, with their marks in a real etcd. Their connections stay open: TCP
//! sessions, and Redis connections with pipelines, transactions and blocking commands. The owner is paused,
//! killed or loses its connection to etcd. After the next owner has admitted a request, no write of the old
//! owner may take effect.

use std::io::Write;
use std::net::Shutdown;
use std::time::{Duration, Instant};

use crate::harness::etcd::{Etcd, Forwarder, Mode, wait_for};
use crate::harness::gate::sessions::{
    BY_TLV, Backend, End, Manners, assert_reads, assert_reset, session, tcp,
};
use crate::harness::gate::{self, Gate, Setup, ask, wait_until};
use crate::harness::redis::{self, Client, Server, setup as redis_setup, written};

const SETTLE: Duration = Duration::from_secs(3);

/// The same setup with its marks in etcd.
fn with_etcd(setup: Setup, endpoints: &[String]) -> Setup {
    Setup {
        store: format!("{{ kind: etcd, endpoints: {endpoints:?}, prefix: /fencegate/test/, owner_ttl: 6s }}"),
        // A new holder has to outwait the lease, the kill timer and `settle_after`.
        rules: setup.rules.replace("drain_timeout: 10s", "drain_timeout: 15s"),
        ..setup
    }
    .settle_after(&format!("{SETTLE:?}"))
}

fn is_active(gate: &Gate) -> bool {
    let Ok(reply) = ask("GET", "/readyz").try_send(gate.admin) else {
        return false;
    };
    (reply.status, reply.json()["role"].as_str()) == (200, Some("active"))
}

/// Two gates in front of one backend. The first one is the owner. Its connection to etcd can be blocked.
struct Pair {
    _etcd: Etcd,
    etcd_connection: Forwarder,
    first: Gate,
    second: Gate,
}

impl Pair {
    fn start(setup: &Setup, port: u16) -> Pair {
        Pair::with_first(setup.clone(), setup, port)
    }

    fn with_first(first: Setup, setup: &Setup, port: u16) -> Pair {
        let etcd = Etcd::one();
        let own = etcd.endpoint(0).rsplit(':').next().unwrap().parse().unwrap();
        let etcd_connection = Forwarder::before(own);
        let first = with_etcd(first, &[etcd_connection.endpoint()]).start(port);
        wait_until("the first owner", || is_active(&first));
        let second = with_etcd(setup.clone(), &etcd.endpoints()).start(port);
        Pair {
            _etcd: etcd,
            etcd_connection,
            first,
            second,
        }
    }

    fn tcp(manners: Manners) -> (Backend, Pair) {
        let backend = Backend::start(manners);
        let pair = Pair::start(&tcp(&gate::rule_with(BY_TLV, "drain_timeout: 15s")), backend.port);
        (backend, pair)
    }

    fn redis() -> (Server, Pair) {
        let server = Server::start();
        let pair = Pair::start(&redis_setup(redis::RULES), server.port);
        (server, pair)
    }

    #[track_caller]
    fn wait_for_take_over(&self) {
        wait_for("the next owner", || is_active(&self.second).then_some(()));
    }
}

// ---- raw TCP

#[test]
fn a_stopped_owner_that_is_woken_sends_nothing_more_of_its_sessions() {
    let backend = Backend::start(Manners::default());
    let setup = tcp(&gate::rule_with(BY_TLV, "drain_timeout: 15s"));
    let pair = Pair::with_first(setup.clone().embedded(), &setup, backend.port);
    let mut old = session(&pair.first, "a", 5, b"old");
    backend.wait_for(0, b"old");
    pair.first.signal(libc::SIGSTOP);
    // These bytes wait in the socket of the paused owner.
    old.write_all(b"late").unwrap();
    pair.wait_for_take_over();
    let _new = session(&pair.second, "a", 6, b"new");
    backend.wait_for(1, b"new");
    pair.first.signal(libc::SIGCONT);
    assert_reset(&mut old);
    backend.wait_for_end(0, End::Reset);
    assert_eq!(backend.came()[0].bytes, b"old");
    assert_reset(&mut session(&pair.first, "a", 7, b"no owner"));
    assert_eq!(backend.came().len(), 2);
}

#[test]
fn a_killed_owners_sessions_are_reset_and_the_next_one_waits_until_they_have_settled() {
    let (backend, mut pair) = Pair::tcp(Manners::default());
    let mut old = session(&pair.first, "a", 5, b"old");
    backend.wait_for(0, b"old");
    pair.first.kill();
    backend.wait_for_end(0, End::Reset);
    assert_reset(&mut old);
    pair.wait_for_take_over();
    let owner = Instant::now();
    // A request that needs no raise passes at once.
    let _same = session(&pair.second, "a", 5, b"same");
    backend.wait_for(1, b"same");
    let _new = session(&pair.second, "a", 6, b"new");
    backend.wait_for(2, b"new");
    // The test notices the new owner only some time after it has started to wait.
    assert!(owner.elapsed() >= SETTLE / 2, "{:?}", owner.elapsed());
    assert_eq!(backend.came()[0].bytes, b"old");
}

#[test]
fn an_owner_cut_off_from_etcd_resets_its_sessions_before_another_may_let_one_in() {
    let (backend, pair) = Pair::tcp(Manners {
        echoes: true,
        ..Manners::default()
    });
    let mut busy = session(&pair.first, "a", 5, b"x");
    assert_reads(&mut busy, b"x");
    let mut silent = session(&pair.first, "b", 5, b"silent");
    assert_reads(&mut silent, b"silent");
    pair.etcd_connection.set(Mode::Hold);
    // While its lease is valid, the owner's sessions continue.
    wait_until("the end of its ownership", || busy.write_all(b"x").is_err());
    assert_reset(&mut silent);
    for number in [0, 1] {
        backend.wait_for_end(number, End::Reset);
    }
    let before = backend.came()[0].bytes.len();
    pair.wait_for_take_over();
    let _new = session(&pair.second, "a", 6, b"new");
    backend.wait_for(2, b"new");
    assert_eq!(backend.came()[0].bytes.len(), before);
    pair.etcd_connection.set(Mode::Pass);
    wait_until("its role as a standby", || {
        ask("GET", "/readyz").send(pair.first.admin).json()["role"] == "standby"
    });
    assert_reset(&mut session(&pair.first, "a", 7, b"no owner"));
}

#[test]
fn an_owner_that_stops_in_order_ends_its_sessions_and_nobody_waits() {
    let (backend, mut pair) = Pair::tcp(Manners::default());
    let mut old = session(&pair.first, "a", 5, b"old");
    backend.wait_for(0, b"old");
    assert_eq!(pair.first.stop_despite_sessions(), Some(0));
    backend.wait_for_end(0, End::Eof);
    assert!(!gate::ends_by_reset(&mut old));
    pair.wait_for_take_over();
    let _new = session(&pair.second, "a", 6, b"new");
    backend.wait_for(1, b"new");
    assert!(
        !pair.second.log().contains("raises wait"),
        "{}",
        pair.second.log()
    );
}

#[test]
fn a_stopping_owner_takes_other_sessions_while_one_still_sends() {
    let backend = Backend::start(Manners::default());
    let mut pair = Pair::start(&tcp(BY_TLV).top("shutdown_timeout: 10m"), backend.port);
    let mut upload = session(&pair.first, "a", 5, b"x");
    backend.wait_for(0, b"x");
    std::thread::scope(|scope| {
        let others = scope.spawn(|| {
            pair.first.begin_patient_stop();
            let other = session(&pair.first, "b", 1, b"other");
            backend.wait_for(1, b"other");
            other
        });
        while !others.is_finished() {
            upload.write_all(b"x").unwrap();
            std::thread::sleep(Duration::from_millis(5));
        }
    });
    upload.shutdown(Shutdown::Write).unwrap();
    assert_eq!(pair.first.wait().code(), Some(0));
    backend.wait_for_end(0, End::Eof);
}

// ---- Redis

#[test]
fn a_blocked_command_does_not_delay_the_hand_over() {
    let server = Server::start();
    let setup = redis_setup(redis::RULES).top("shutdown_timeout: 10m");
    let mut pair = Pair::start(&setup, server.port);
    let mut worker = Client::holder(&pair.first, 5);
    worker.send("BLPOP orders:1 0");
    wait_until("a blocked client", || {
        server.client().ask("INFO clients").contains("blocked_clients:1")
    });
    assert_eq!(pair.first.stop(), Some(0));
    pair.wait_for_take_over();
}

fn list(server: &Server, key: &str) -> String {
    server.client().ask(&format!("LRANGE {key} 0 -1"))
}

#[test]
fn a_stopped_owner_that_is_woken_sends_nothing_of_its_pipelines_and_transactions() {
    let (server, setup) = (Server::start(), redis_setup(redis::RULES));
    let pair = Pair::with_first(setup.clone().embedded(), &setup, server.port);
    let mut old = Client::holder(&pair.first, 5);
    assert_eq!(old.ask("RPUSH orders:1 5"), ":1");
    let mut queued = Client::holder(&pair.first, 5);
    queued.send_all(&["MULTI", "RPUSH orders:1 5"]);
    assert_eq!(queued.replies(2), ["+OK", "+QUEUED"]);
    let mut half = Client::holder(&pair.first, 5);
    let large = written(&[b"RPUSH", b"orders:1", &[b'5'; 200_000]]);
    half.send_bytes(&large[..150_000]);
    // Waits until the server has received this part of the value.
    wait_until("a half-sent value", || {
        server.client().ask("CLIENT LIST").contains("qbuf=1")
    });
    pair.first.signal(libc::SIGSTOP);
    for _ in 0..20 {
        old.send_all(&["PING", "RPUSH orders:1 5"]);
    }
    queued.send("EXEC");
    half.send_bytes(&large[150_000..]);
    pair.wait_for_take_over();
    let mut new = Client::holder(&pair.second, 6);
    assert_eq!(new.ask("RPUSH orders:1 6"), ":2");
    pair.first.signal(libc::SIGCONT);
    // No write gets a reply, because its connection ends.
    for (client, commands) in [(&mut old, 40), (&mut queued, 1), (&mut half, 1)] {
        for reply in client.replies(commands) {
            assert!(["END", "+PONG"].contains(&&*reply), "{reply}");
        }
    }
    assert_eq!(new.ask("RPUSH orders:1 6"), ":3");
    assert_eq!(list(&server, "orders:1"), "[5 6 6]");
    let mut late = Client::holder(&pair.first, 7);
    assert_eq!(late.ask("RPUSH orders:1 7"), "END");
    pair.first.wait_for_log("not-owner");
    assert_eq!(list(&server, "orders:1"), "[5 6 6]");
}

#[test]
fn a_killed_owners_waiting_commands_and_transactions_are_over_for_the_next_one() {
    let (server, mut pair) = Pair::redis();
    let mut waiting = Client::holder(&pair.first, 5);
    waiting.send("BLPOP orders:1 0");
    let mut queued = Client::holder(&pair.first, 5);
    queued.send_all(&["MULTI", "RPUSH orders:1 5"]);
    assert_eq!(queued.replies(2), ["+OK", "+QUEUED"]);
    wait_until("a blocked client", || {
        server.client().ask("INFO clients").contains("blocked_clients:1")
    });
    pair.first.kill();
    assert_eq!(waiting.reply(), "END");
    pair.wait_for_take_over();
    let mut new = Client::holder(&pair.second, 6);
    assert_eq!(new.ask("RPUSH orders:1 6"), ":1");
    assert_eq!(new.ask("RPUSH orders:1 6"), ":2");
    assert_eq!(list(&server, "orders:1"), "[6 6]");
}

#[test]
fn an_owner_cut_off_from_etcd_ends_its_pipelines_and_waiting_commands_before_another_may_write() {
    let (server, pair) = Pair::redis();
    let mut waiting = Client::holder(&pair.first, 5);
    waiting.send("BLPOP orders:2 0");
    wait_until("the blocked command", || {
        server.client().ask("INFO clients").contains("blocked_clients:1")
    });
    let mut busy = Client::holder(&pair.first, 5);
    assert_eq!(busy.ask("RPUSH orders:1 5"), ":1");
    pair.etcd_connection.set(Mode::Hold);
    let mut acknowledged = 1;
    wait_until("the end of its ownership", || {
        busy.send_all(&["RPUSH orders:1 5", "RPUSH orders:1 5"]);
        let replies = busy.replies(2);
        acknowledged += replies.iter().filter(|reply| reply.starts_with(':')).count();
        replies.iter().any(|reply| !reply.starts_with(':'))
    });
    assert_eq!(waiting.reply(), "END");
    let before = list(&server, "orders:1");
    // Some replies may be lost, but each reply that arrived must belong to a write.
    let written = before.split(' ').count();
    assert!(
        written >= acknowledged,
        "{acknowledged} writes were acknowledged: {before}"
    );
    pair.wait_for_take_over();
    let mut new = Client::holder(&pair.second, 6);
    assert_eq!(
        new.ask("RPUSH orders:2 6"),
        ":1",
        "no old client removes the element"
    );
    assert_eq!(new.ask("RPUSH orders:1 6"), format!(":{}", written + 1));
    assert_eq!(list(&server, "orders:1"), before.replace(']', " 6]"));
}
