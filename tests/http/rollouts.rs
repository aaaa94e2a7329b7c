//! What operators do with `store.active: all`, with a real etcd: they look at the gates, change the rules, and restart
//! one gate after the other.

mod memory;
mod other_keys;

use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde_json::Value;

use crate::harness::backends::{free_port, installed};
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Conn, Front, Gate, RULE, Setup, Stub, ask, program, put, wait_until};
use crate::http::standby::{role, wait_active};

struct Stage {
    etcd: Etcd,
    stub: Stub,
}

impl Stage {
    fn new() -> Stage {
        Stage {
            etcd: Etcd::one(),
            stub: Stub::start(),
        }
    }

    fn setup(&self, active: &str, rules: &str) -> Setup {
        let endpoints = self.etcd.endpoints();
        Setup {
            store: format!("{{ kind: etcd, endpoints: {endpoints:?}, prefix: /test/, active: {active} }}"),
            front: Front::Http1,
            ..Setup::rules(rules)
        }
    }

    fn start(&self, active: &str, rules: &str) -> Gate {
        self.setup(active, rules).start(self.stub.port)
    }

    fn ready(&self, rules: &str) -> Gate {
        let gate = self.start("all", rules);
        wait_active(&gate);
        gate
    }
}

fn get(gate: &Gate, path: &str) -> Value {
    let request = format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n");
    Conn::open(gate.admin).send(request).reply().json()
}

/// Runs a command of fencegate with the gate's configuration.
fn run(gate: &Gate, words: &str) -> Output {
    let mut command = Command::new(program());
    command.args(words.split(' ')).args(["-c", "fencegate.yaml"]);
    command.current_dir(gate.folder.path()).output().unwrap()
}

#[track_caller]
fn assert_says(output: &Output, code: i32, words: &[&str]) {
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    let is_right = output.status.code() == Some(code) && words.iter().all(|word| text.contains(word));
    assert!(is_right, "{}: {text}", output.status);
}

/// Waits until the command prints these words. Each gate learns of the others through etcd, at its own pace.
#[track_caller]
fn will_say(gate: &Gate, command: &str, words: &[&str]) {
    wait_until(&format!("{words:?} from `{command}`"), || {
        let output = run(gate, command);
        let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        output.status.success() && words.iter().all(|word| text.contains(word))
    });
}

#[track_caller]
fn wait_for_standby(gate: &Gate, words: &[&str]) {
    wait_until("a reason to stand by", || {
        let body = get(gate, "/readyz");
        let why = body["why_standby"].as_str().unwrap_or_default();
        words.iter().all(|word| why.contains(word))
    });
    assert_eq!(role(gate), (503, "standby".into()));
}

fn name(gate: &Gate) -> String {
    format!("pid {}", gate.pid())
}

fn renamed() -> String {
    RULE.replace("bucket/{bucket}", "b/{bucket}")
}

// ---- rules

#[test]
fn a_gate_with_other_names_stands_by_and_says_why_until_the_other_gate_has_them_too() {
    let stage = Stage::new();
    let mut old = stage.ready(RULE);
    old.send(put("/orders/1", 5)).assert_ok();
    let new = stage.start("all", &renamed());
    wait_for_standby(&new, &[&name(&old), "listener \"store\"", "reload"]);
    new.send(put("/orders/1", 1)).assert_status(503, "not-owner");
    will_say(&new, "fences gates", &["standby", "names some resources"]);
    old.setup.rules = renamed();
    old.reload();
    wait_active(&new);
    new.send(put("/orders/1", 4)).assert_status(412, "stale-token");
}

#[test]
fn a_gate_that_stands_by_takes_the_rules_of_the_others_by_a_reload() {
    let stage = Stage::new();
    let first = stage.ready(RULE);
    first.send(put("/orders/1", 5)).assert_ok();
    let mut second = stage.start("all", &renamed());
    wait_for_standby(&second, &["listener"]);
    second.setup.rules = RULE.into();
    second.reload();
    wait_active(&second);
    second.send(put("/orders/1", 4)).assert_status(412, "stale-token");
}

#[test]
fn a_standby_of_one_active_gate_can_reload_and_names_the_active_one() {
    let stage = Stage::new();
    let first = stage.start("one", RULE);
    wait_active(&first);
    let mut second = stage.start("one", RULE);
    wait_for_standby(&second, &[&name(&first)]);
    second.setup.rules = renamed();
    second.reload();
    will_say(
        &second,
        "fences gates",
        &[&name(&first), "(this gate)", "standby"],
    );
}

#[test]
fn a_rename_goes_through_all_gates_and_never_lets_an_old_holder_in() {
    let stage = Stage::new();
    let (mut a, mut b) = (stage.ready(RULE), stage.ready(RULE));
    a.send(put("/orders/1", 5)).assert_ok();
    a.setup.rules = renamed();
    let forget = ["--forget-old-names"];
    assert_says(
        &a.try_reload(&forget),
        2,
        &[&name(&b), "before you use --forget-old-names"],
    );
    assert_eq!(
        get(&a, "/api/v1/config")["listeners"][0]["rules"][0]["resource"],
        "bucket/{bucket}"
    );
    a.reload();
    a.send(put("/orders/1", 4)).assert_status(412, "stale-token");
    a.send(put("/orders/1", 6)).assert_ok();
    b.send(put("/orders/1", 5)).assert_status(412, "stale-token");
    assert_says(&a.try_reload(&forget), 2, &[&name(&b)]);
    b.setup.rules = RULE.replace("bucket/{bucket}", "third/{bucket}");
    assert_says(&b.try_reload(&[]), 2, &[&name(&a), "listener \"store\""]);
    b.setup.rules = renamed();
    b.reload();
    for gate in [&a, &b] {
        assert_says(&gate.try_reload(&forget), 0, &[]);
        gate.send(put("/orders/1", 5)).assert_status(412, "stale-token");
    }
    wait_for_standby(&stage.start("all", RULE), &["listener \"store\""]);
}

#[test]
fn harmless_differences_let_a_gate_in_and_another_kind_of_token_does_not() {
    let stage = Stage::new();
    let first = stage.ready(RULE);
    let more = format!(
        "\n      - {{ name: top, match: {{ path: '/{{bucket}}' }}, resource: 'bucket/{{bucket}}', token: {{ query: t }} }}{RULE}        drain_timeout: 9s\n"
    );
    let second = stage
        .setup("all", &more)
        .settle_after("3s")
        .start(stage.stub.port);
    wait_active(&second);
    let pairs = stage.start(
        "all",
        &RULE.replace("Fencing-Token", "Fencing-Token, format: pair"),
    );
    wait_for_standby(&pairs, &["pairs", "bucket/{bucket}"]);
    // A reload that leaves the names alone needs no etcd.
    stage.etcd.stop(0);
    first.reload();
}

#[test]
fn a_gate_warns_if_another_one_has_another_forget_after() {
    let stage = Stage::new();
    let _first = stage.ready(&format!("{RULE}        forget_after: 1h\n"));
    for key in ["", "        forget_after: 5s\n"] {
        stage
            .ready(&format!("{RULE}{key}"))
            .wait_for_log("differs in forget_after, so the oldest gate");
    }
}

// ---- looking at the gates

#[test]
fn every_gate_lists_the_gates_and_says_which_one_a_raise_waits_for() {
    let stage = Stage::new();
    let hasty = format!("{RULE}        drain_timeout: 1s\n");
    let slow = stage
        .setup("all", RULE)
        .upstream("response_timeout: 3m")
        .start(stage.stub.port);
    wait_active(&slow);
    let (asked, idle) = (stage.ready(&hasty), stage.ready(RULE));
    let held = put("/orders/1", 1).field("x-stub-hold", "old").spawn(slow.port);
    stage.stub.wait_for_head(1);
    wait_until("a refusal that names its cause", || {
        let reply = asked.send(put("/orders/1", 2));
        assert_eq!(reply.status, 503);
        let detail = reply.json()["detail"].to_string();
        assert!(!detail.contains("pid"), "{detail}");
        reply.reason() == "draining" && detail.contains("waits for another gate")
    });
    for command in ["fences waiting", "fences show bucket/orders", "fences list"] {
        for gate in [&asked, &idle] {
            will_say(gate, command, &["bucket/orders", &name(&slow)]);
        }
        will_say(&slow, command, &["older writes at this gate"]);
    }
    for gate in [&slow, &asked, &idle] {
        wait_until("three gates", || {
            gate.metric("fencegate_gates", &["active"]) > 2.5
        });
        let own = format!("{} (this gate)", name(gate));
        will_say(gate, "fences gates", &[&name(&slow), &name(&idle), &own]);
    }
    stage.stub.release("old");
    held.join().unwrap().unwrap().assert_ok();
    assert_says(&run(&idle, "fences raise bucket/orders 3"), 0, &[]);
    slow.send(put("/orders/1", 2)).assert_status(412, "stale-token");
}

#[test]
fn the_store_command_reads_a_prefix_of_active_gates_and_changes_it_only_after_their_stop() {
    let stage = Stage::new();
    let (mut a, mut b) = (stage.ready(RULE), stage.ready(RULE));
    a.send(put("/orders/1", 5)).assert_ok();
    assert_says(
        &run(&a, "store inspect"),
        0,
        &["format   3", "bucket/orders", &name(&a), &name(&b)],
    );
    assert_says(
        &run(&a, "store export marks.jsonl"),
        0,
        &["exported 1 mark", "not clean", "can still change them"],
    );
    assert_says(
        &run(&a, "store import marks.jsonl"),
        1,
        &["nothing was changed", "stop every gate"],
    );
    assert_eq!([a.stop(), b.stop()], [Some(0); 2]);
    assert_says(
        &run(&a, "store export clean.jsonl"),
        0,
        &["exported 1 mark", "; clean"],
    );
    assert_says(&run(&a, "store import clean.jsonl"), 0, &["imported"]);
    a.start();
    wait_active(&a);
    a.send(put("/orders/1", 4)).assert_status(412, "stale-token");
    a.send(put("/orders/1", 6)).assert_ok();
}

// ---- stops

#[test]
fn a_stopping_gate_stays_unready_and_finishes_its_write_before_a_new_holder_goes_on() {
    let stage = Stage::new();
    let mut old = stage
        .setup("all", RULE)
        .settle_after("20s")
        .start(stage.stub.port);
    wait_active(&old);
    let other = stage.ready(RULE);
    let held = put("/orders/1", 1).field("x-stub-hold", "old").spawn(old.port);
    stage.stub.wait_for_head(1);
    old.signal(libc::SIGTERM);
    // With one active gate, the listener would stay open until the write has ended.
    wait_until("a closed listener", || {
        ask("GET", "/a/b").try_send(old.port).is_err()
    });
    assert_eq!(role(&old).0, 503);
    let new = put("/orders/1", 2).spawn(other.port);
    other.wait_until_stale("/orders/1", 1);
    stage.stub.release("old");
    held.join().unwrap().unwrap().assert_ok();
    new.join().unwrap().unwrap().assert_ok();
    assert_eq!((old.wait().code(), stage.stub.tokens()), (Some(0), vec![1, 2]));
}

/// HAProxy with round robin. It never sends a request again, so each failure reaches the client.
struct Balancer {
    port: u16,
    stats: u16,
    child: Child,
    _folder: tempfile::TempDir,
}

impl Balancer {
    fn before(gates: &[Gate]) -> Balancer {
        let (folder, port, stats) = (tempfile::tempdir().unwrap(), free_port(), free_port());
        let server = |gate: &Gate| format!("  server g{0} 127.0.0.1:{0} port {1}", gate.port, gate.admin);
        let text = format!(
            "defaults\n  mode http\n  retries 0\n  timeout connect 20s\n  timeout client 1m\n  timeout server 1m\n  \
             timeout check 20s\nlisten stats\n  bind 127.0.0.1:{stats}\n  stats uri /\nlisten gates\n  \
             bind 127.0.0.1:{port}\n  balance roundrobin\n  option httpchk GET /readyz\n  \
             default-server check inter 100ms fall 2 rise 1\n{}\n",
            gates.iter().map(server).collect::<Vec<_>>().join("\n")
        );
        let file = folder.path().join("haproxy.cfg");
        std::fs::write(&file, text).unwrap();
        let mut command = Command::new(installed("/usr/sbin/haproxy"));
        let child = command
            .args(["-db", "-f"])
            .arg(file)
            .stderr(Stdio::null())
            .spawn();
        Balancer {
            port,
            stats,
            child: child.unwrap(),
            _folder: folder,
        }
    }

    fn wait_for(&self, gate: &Gate, state: &str) {
        wait_until("HAProxy's view of a gate", || {
            let table = ask("GET", "/;csv").try_send(self.stats).map(|reply| reply.body);
            let table = String::from_utf8(table.unwrap_or_default()).unwrap();
            let mut lines = table.lines();
            lines.any(|line| {
                line.starts_with(&format!("gates,g{},", gate.port)) && line.contains(&format!(",{state},"))
            })
        });
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        let _ended_already = self.child.kill();
        let _status = self.child.wait();
    }
}

/// Ends the load, also after a panic.
struct Done<'d>(&'d AtomicBool);

impl Drop for Done<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn a_rolling_restart_behind_haproxy_fails_no_request() {
    let stage = Stage::new();
    let setup = stage.setup("all", RULE).top("drain_delay: 60s");
    let mut gates = [(); 3].map(|()| setup.clone().start(stage.stub.port));
    gates.iter().for_each(wait_active);
    let balancer = Balancer::before(&gates);
    gates.iter().for_each(|gate| balancer.wait_for(gate, "UP"));
    let (is_done, sent) = (AtomicBool::new(false), [(); 4].map(|()| AtomicU64::new(0)));
    std::thread::scope(|scope| {
        let _done = Done(&is_done);
        for (client, sent) in sent.iter().enumerate() {
            let (port, is_done) = (balancer.port, &is_done);
            scope.spawn(move || {
                let mut conn = Conn::open(port);
                while !is_done.load(Ordering::SeqCst) {
                    // Each fifth request is a new holder's.
                    let token = sent.fetch_add(1, Ordering::SeqCst) / 5;
                    let request = put(&format!("/bucket-{client}/key"), token);
                    conn.send(request.bytes()).reply().assert_ok();
                }
            });
        }
        let let_clients_work = || {
            let before = sent.each_ref().map(|sent| sent.load(Ordering::SeqCst));
            let is_further = |(sent, before): (&AtomicU64, u64)| sent.load(Ordering::SeqCst) > before + 10;
            wait_until("more requests", || sent.iter().zip(before).all(is_further));
        };
        for gate in &mut gates {
            let_clients_work();
            gate.signal(libc::SIGTERM);
            balancer.wait_for(gate, "DOWN");
            let_clients_work();
            // The second signal ends `drain_delay`.
            assert_eq!(gate.stop(), Some(0));
            gate.start_on_its_ports();
            balancer.wait_for(gate, "UP");
        }
        let_clients_work();
    });
    let journal = stage.stub.journal();
    assert_eq!(
        journal.len() as u64,
        sent.map(AtomicU64::into_inner).iter().sum::<u64>()
    );
}

#[test]
fn a_gate_that_reads_hex_does_not_serve_beside_one_that_reads_integers() {
    let stage = Stage::new();
    let (first, mut second) = (stage.ready(RULE), stage.ready(RULE));
    first.send(put("/b/k", 34)).assert_ok();
    second.stop();
    second.setup.rules = RULE.replace("Fencing-Token", "Fencing-Token, format: hex");
    second.try_start();
    second.wait_for_log("has had integer tokens");
    first.send(put("/b/k", 33)).assert_status(412, "stale-token");
}
