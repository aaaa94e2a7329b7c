//! Two instances in front of one store, with their marks in a real etcd. One is active, the other is the
//! standby. Instances are killed, stopped or cut off at the worst moments. An older write must still never
//! take effect after a newer one (rule S13, `contributing/design.md`). Some tests measure waiting times,
//! with generous upper bounds.

use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use crate::harness::etcd::{Etcd, Forwarder, Mode, wait_for};
use crate::harness::gate::{self, Conn, Gate, Setup, Stub, ask, head, put, wait_until};

/// With shorter times, a busy machine makes a healthy owner lose its lease, or a write outlast `settle_after`.
const TTL: Duration = Duration::from_secs(6);
const SETTLE: Duration = Duration::from_secs(3);
/// Additional time for a busy machine.
const ROOM: Duration = Duration::from_secs(8);

const TOKEN_OR_NOT: &str = r#"
      - name: open
        match: { path: "/open/{*key}" }
        resource: "bucket/open"
        token: { header: Fencing-Token }
        missing: pass
      - name: bucket
        match: { path: "/{bucket}/{*key}" }
        resource: "bucket/{bucket}"
        token: { header: Fencing-Token }
"#;

fn setup(endpoints: &[String]) -> Setup {
    Setup {
        rules: gate::rule_with(TOKEN_OR_NOT, "drain_timeout: 15s"),
        ..with_lease(endpoints, TTL).settle_after(&format!("{SETTLE:?}"))
    }
}

pub fn with_lease(endpoints: &[String], owner_ttl: Duration) -> Setup {
    Setup {
        store: format!(
            "{{ kind: etcd, endpoints: {endpoints:?}, prefix: /fencegate/test/, owner_ttl: {}s }}",
            owner_ttl.as_secs()
        ),
        ..Setup::rules(TOKEN_OR_NOT)
    }
    .settle_after("1s")
}

pub fn port_of(endpoint: &str) -> u16 {
    endpoint.rsplit(':').next().unwrap().parse().unwrap()
}

pub fn role(gate: &Gate) -> (u16, String) {
    match ask("GET", "/readyz").try_send(gate.admin) {
        Ok(reply) => (
            reply.status,
            reply.json()["role"].as_str().unwrap_or_default().to_owned(),
        ),
        Err(_) => (0, String::new()),
    }
}

#[track_caller]
pub fn wait_active(gate: &Gate) {
    wait_until("the role `active`", || role(gate) == (200, "active".into()));
}

/// Two gates in front of one store. The first is active.
struct Pair {
    etcd: Etcd,
    stub: Stub,
    first: Gate,
    second: Gate,
}

impl Pair {
    fn start() -> Pair {
        let etcd = Etcd::one();
        let endpoints = etcd.endpoints();
        Pair::before(etcd, &endpoints)
    }

    /// The first gate is embedded, because `serve` would not wake up.
    fn that_survives_a_pause() -> Pair {
        let etcd = Etcd::one();
        let first = setup(&etcd.endpoints()).embedded();
        Pair::with_first(etcd, first)
    }

    /// The first gate connects to etcd at these endpoints.
    fn before(etcd: Etcd, endpoints: &[String]) -> Pair {
        Pair::with_first(etcd, setup(endpoints))
    }

    fn with_first(etcd: Etcd, first: Setup) -> Pair {
        let stub = Stub::start();
        let first = first.start(stub.port);
        wait_active(&first);
        let second = setup(&etcd.endpoints()).start(stub.port);
        Pair {
            etcd,
            stub,
            first,
            second,
        }
    }

    /// Waits until the second gate is active.
    #[track_caller]
    fn wait_for_takeover(&self) {
        wait_for("the takeover", || {
            (role(&self.second) == (200, "active".into())).then_some(())
        });
    }
}

// ---- the standby

#[test]
fn who_stands_by_says_so_and_lets_nothing_through_but_reads_without_a_token() {
    let pair = Pair::start();
    assert_eq!(role(&pair.second), (503, "standby".into()));
    pair.first.send(put("/orders/1", 5)).assert_ok();
    for refused in [
        put("/orders/1", 5),
        put("/orders/1", 6),
        ask("GET", "/orders/1").token(5),
        ask("PUT", "/open/1").body("v"),
        ask("PUT", "/orders/1").token("x").body("v"),
        ask("PUT", "/orders/1").body("v"),
    ] {
        let reply = pair.second.send(refused);
        reply.assert_status(503, "not-owner");
        assert!(reply.field("Retry-After").is_some());
        assert_eq!(reply.json()["applied"], "no");
    }
    pair.second.send(ask("GET", "/orders/1")).assert_ok();
    pair.first
        .send(put("/orders/1", 4))
        .assert_status(412, "stale-token");
    pair.first.send(put("/orders/1", 5)).assert_ok(); // the refused requests have raised nothing
    assert_eq!(pair.stub.tokens(), [5, 5]);
    for path in ["/api/v1/fences", "/api/v1/audit"] {
        let mut conn = Conn::open(pair.second.admin);
        conn.send(format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"));
        let reply = conn.reply();
        assert_eq!(
            (reply.status, reply.json()["reason"].as_str()),
            (503, Some("not-owner")),
            "{path}"
        );
    }
}

#[test]
fn an_etcd_that_is_unavailable_at_the_start_leaves_it_standing_by_until_it_comes() {
    let etcd = Etcd::one();
    etcd.stop(0);
    let stub = Stub::start();
    let gate = setup(&etcd.endpoints()).start(stub.port);
    assert_eq!(role(&gate), (503, "standby".into()));
    gate.send(put("/orders/1", 5)).assert_status(503, "not-owner");
    assert_eq!(ask("GET", "/healthz").send(gate.admin).status, 200);
    etcd.resume(0);
    wait_active(&gate);
    gate.send(put("/orders/1", 5)).assert_ok();
}

// ---- takeovers

#[test]
fn killed_the_owner_is_followed_and_a_raise_waits_until_what_it_had_sent_has_settled() {
    let mut pair = Pair::start();
    pair.first.send(put("/orders/1", 5)).assert_ok();
    let lost = put("/orders/1", 5)
        .field("x-stub-hold", "lost")
        .spawn(pair.first.port);
    pair.stub.wait(|state| state.arrived.len() == 2);
    let since = Instant::now();
    pair.first.kill();
    assert!(lost.join().unwrap().is_err());
    pair.wait_for_takeover();
    let owner_after = since.elapsed();
    assert!(
        owner_after >= TTL / 2,
        "the first gate's lease was still valid: {owner_after:?}"
    );
    // A request with the present token does not wait.
    pair.second.send(put("/orders/1", 5)).assert_ok();
    assert!(
        since.elapsed() < owner_after + SETTLE,
        "an equal token must not wait"
    );
    pair.second
        .send(put("/orders/1", 4))
        .assert_status(412, "stale-token");
    pair.second.send(put("/orders/1", 6)).assert_ok();
    let raised_after = since.elapsed();
    assert!(raised_after >= owner_after.max(TTL / 2), "{raised_after:?}");
    assert!(
        raised_after < 2 * TTL + SETTLE + Duration::from_secs(1) + ROOM,
        "{raised_after:?}"
    );
    eprintln!("after a kill: new owner after {owner_after:?}, first raise after {raised_after:?}");
    pair.stub.release("lost");
}

#[test]
fn a_stop_in_order_hands_over_at_once_and_nothing_waits() {
    let mut pair = Pair::start();
    pair.first.send(put("/orders/1", 5)).assert_ok();
    let since = Instant::now();
    assert_eq!(pair.first.stop(), Some(0));
    pair.wait_for_takeover();
    pair.second.send(put("/orders/1", 6)).assert_ok();
    let took = since.elapsed();
    eprintln!("planned takeover: {took:?}");
    assert!(took < ROOM);
    assert!(
        !pair.second.log().contains("raises wait"),
        "{}",
        pair.second.log()
    );
    // Then the first gate takes over again.
    pair.first.start();
    assert_eq!(role(&pair.first), (503, "standby".into()));
    assert_eq!(pair.second.stop(), Some(0));
    wait_active(&pair.first);
    pair.first
        .send(put("/orders/1", 5))
        .assert_status(412, "stale-token");
    pair.first.send(put("/orders/1", 7)).assert_ok();
}

#[test]
fn stopped_in_the_middle_of_an_upload_and_woken_after_the_next_owners_write_it_sends_nothing() {
    let pair = Pair::that_survives_a_pause();
    let mut upload = Conn::open(pair.first.port);
    upload
        .send(head("PUT", "/orders/1", Some(5), Some(1000), &[]))
        .send([b'x'; 999]);
    pair.stub.wait_for_head(5);
    pair.first.signal(libc::SIGSTOP);
    pair.wait_for_takeover();
    pair.second.send(put("/orders/1", 6)).assert_ok();
    upload.send(b"x");
    pair.first.signal(libc::SIGCONT);
    let reply = upload.reply();
    reply.assert_status(503, "not-owner");
    assert_eq!(reply.json()["applied"], "no");
    wait_until("the role `standby`", || {
        role(&pair.first) == (503, "standby".into())
    });
    pair.first
        .send(put("/orders/1", 7))
        .assert_status(503, "not-owner");
    assert_eq!(pair.stub.tokens(), [6]);
    pair.stub.wait(|state| state.incomplete.len() == 1);
    assert!(
        pair.stub.look(|state| state.incomplete[0].1),
        "the store must see a reset"
    );
}

#[test]
fn woken_after_the_next_owners_write_it_does_not_finish_an_upload_that_has_committed_early() {
    let pair = Pair::that_survives_a_pause();
    let kinds = [
        ("Content-Range", "bytes 0-999/2000"),
        ("Content-Type", "application/json"),
    ];
    let mut uploads = kinds.map(|field| {
        let mut upload = Conn::open(pair.first.port);
        upload
            .send(head("PUT", "/orders/1", Some(5), Some(1000), &[field]))
            .send([b'x'; 999]);
        upload
    });
    pair.stub.wait(|state| state.arrived.len() == 2);
    pair.first.signal(libc::SIGSTOP);
    pair.wait_for_takeover();
    pair.second.send(put("/orders/1", 6)).assert_ok();
    for upload in &mut uploads {
        upload.send(b"x");
    }
    pair.first.signal(libc::SIGCONT);
    for upload in &mut uploads {
        assert_eq!(
            upload.reply().assert_status(502, "upstream-failed").json()["applied"],
            "unknown"
        );
    }
    pair.stub.wait(|state| state.incomplete.len() == 2);
    assert_eq!(pair.stub.tokens(), [6]);
}

#[test]
fn stopped_with_a_write_on_its_way_it_tells_that_client_that_nobody_knows() {
    let pair = Pair::that_survives_a_pause();
    let sent = put("/orders/1", 5)
        .field("x-stub-answer-hold", "answer")
        .spawn(pair.first.port);
    pair.stub.wait_for_effect(5);
    pair.first.signal(libc::SIGSTOP);
    pair.wait_for_takeover();
    pair.second.send(put("/orders/1", 6)).assert_ok();
    pair.first.signal(libc::SIGCONT);
    let reply = sent.join().unwrap().unwrap();
    reply.assert_status(502, "upstream-failed");
    assert_eq!(reply.json()["applied"], "unknown");
    assert_eq!(pair.stub.tokens(), [5, 6]);
    pair.stub.release("answer");
}

#[test]
fn cut_off_from_etcd_it_lets_nothing_through_before_another_one_may() {
    let etcd = Etcd::one();
    let network = Forwarder::before(port_of(&etcd.endpoint(0)));
    let pair = Pair::before(etcd, &[network.endpoint()]);
    pair.first.send(put("/orders/1", 5)).assert_ok();
    network.set(Mode::Hold);
    // While its lease is valid, the first gate accepts equal tokens and refuses raises.
    pair.first.send(put("/orders/1", 5)).assert_ok();
    wait_until("the end of the first gate's lease", || {
        let reply = pair.first.send(put("/orders/1", 5));
        assert_ne!(
            (reply.status, role(&pair.second).1.as_str()),
            (200, "active"),
            "two gates are active at the same time"
        );
        reply.status == 503 && reply.reason() == "not-owner"
    });
    pair.wait_for_takeover();
    pair.second.send(put("/orders/1", 6)).assert_ok();
    pair.first
        .send(put("/orders/1", 6))
        .assert_status(503, "not-owner");
    network.set(Mode::Pass);
    wait_until("the role `standby`", || {
        role(&pair.first) == (503, "standby".into())
    });
    pair.first
        .send(put("/orders/1", 7))
        .assert_status(503, "not-owner");
    pair.second.send(put("/orders/1", 7)).assert_ok();
}

#[test]
fn an_owner_whose_answers_from_etcd_are_lost_makes_room_although_its_questions_arrive() {
    let etcd = Etcd::one();
    let network = Forwarder::before(port_of(&etcd.endpoint(0)));
    let pair = Pair::before(etcd, &[network.endpoint()]);
    pair.first.send(put("/orders/1", 5)).assert_ok();
    network.set(Mode::HoldResponses);
    pair.wait_for_takeover();
    pair.second.send(put("/orders/1", 6)).assert_ok();
    pair.first
        .send(put("/orders/1", 6))
        .assert_status(503, "not-owner");
    let ready = ask("GET", "/readyz").send(pair.first.admin);
    assert_eq!(
        (ready.status, ready.json()["store"].as_str()),
        (503, Some("unreachable"))
    );
}

// ---- etcd can't be reached

#[test]
fn without_etcd_equal_tokens_go_on_and_raises_are_refused_and_nothing_is_lost() {
    let pair = Pair::start();
    pair.first.send(put("/orders/1", 5)).assert_ok();
    pair.etcd.stop(0);
    pair.first.send(put("/orders/1", 5)).assert_ok();
    let reply = pair.first.send(put("/orders/1", 6));
    assert_eq!(reply.status, 503, "{reply:?}");
    assert!(
        ["store-unavailable", "not-owner"].contains(&reply.reason()),
        "{reply:?}"
    );
    pair.etcd.resume(0);
    wait_until("a successful write", || {
        [&pair.first, &pair.second]
            .iter()
            .any(|gate| gate.send(put("/orders/1", 6)).status == 200)
    });
    for gate in [&pair.first, &pair.second] {
        let status = gate.send(put("/orders/1", 5)).status;
        assert!(matches!(status, 412 | 503), "{status}");
    }
    gate::assert_never_backwards(&pair.stub.journal());
}

// ---- random failures

/// Writers try both instances with tokens that sometimes increase. Meanwhile the active instance is paused,
/// killed or stopped. `FENCEGATE_LONG=1` makes this test long.
#[test]
fn whatever_happens_to_two_instances_applied_tokens_never_go_down() {
    use std::sync::atomic::{AtomicU64, Ordering};
    let Pair {
        etcd: _etcd,
        stub,
        mut first,
        mut second,
    } = Pair::start();
    let (issued, accepted) = (AtomicU64::new(1), AtomicU64::new(0));
    let ports = std::sync::Mutex::new([first.port, second.port]);
    let rounds = if gate::is_long_run() { 40 } else { 4 };
    std::thread::scope(|scope| {
        // The writers stop when this is dropped, also after a panic.
        let running = std::sync::Arc::new(());
        for number in 0..8u64 {
            let (issued, accepted, ports) = (&issued, &accepted, &ports);
            let running = std::sync::Arc::downgrade(&running);
            scope.spawn(move || {
                let mut turn = number;
                while running.strong_count() > 0 {
                    turn += 1;
                    if turn % 7 == 0 {
                        issued.fetch_add(1, Ordering::SeqCst);
                    }
                    let token = issued.load(Ordering::SeqCst).saturating_sub(turn % 3).max(1);
                    let request = put("/orders/1", token).field(
                        "x-stub-delay",
                        ["0", "0", "0.02", "0.2"][usize::try_from(turn % 4).unwrap()],
                    );
                    let both = *ports.lock().unwrap();
                    for port in both {
                        let Ok(mut conn) = Conn::try_open(port) else {
                            continue;
                        };
                        conn.timeout(Duration::from_secs(2));
                        let bytes = request.bytes();
                        let (before, last) = bytes.split_at(bytes.len() - 1);
                        let sent = conn.try_send(before).and_then(|()| {
                            std::thread::sleep(Duration::from_millis(turn % 5 * 10));
                            conn.try_send(last)
                        });
                        if sent.is_ok()
                            && let Ok(reply) = conn.try_reply(false)
                        {
                            assert!(matches!(reply.status, 200 | 412 | 502 | 503), "{reply:?}");
                            accepted.fetch_add(u64::from(reply.status == 200), Ordering::Relaxed);
                        }
                    }
                }
            });
        }
        let let_writers_work = || {
            let enough = accepted.load(Ordering::Relaxed) + 11;
            wait_for("accepted writes", || {
                (accepted.load(Ordering::Relaxed) >= enough).then_some(())
            });
        };
        for round in 0..rounds {
            let_writers_work();
            let gates = [&mut first, &mut second];
            let owner = usize::from(role(gates[1]).1 == "active");
            let [one, two] = gates;
            let gate = if owner == 0 { one } else { two };
            match round % 3 {
                0 => {
                    gate.freeze_while_idle();
                    assert_eq!(gate.wait().signal(), Some(libc::SIGKILL));
                    gate.start();
                }
                1 => {
                    gate.kill();
                    gate.start();
                }
                _ => {
                    let _clean_or_not = gate.stop();
                    gate.start();
                }
            }
            let port = gate.port;
            ports.lock().unwrap()[owner] = port;
        }
        let_writers_work();
    });
    gate::assert_never_backwards(&stub.journal());
    let (accepted, highest) = (accepted.into_inner(), issued.into_inner());
    eprintln!("{accepted} writes, tokens up to {highest}");
    assert!(accepted > 50, "only {accepted} writes were accepted");
}
