//! Gates whose etcd is behind its gRPC proxy, fills up or is cut off, and what operators and HAProxy see of that.

use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use etcd_client::{
    AlarmAction, AlarmOptions, AlarmType, Certificate, Identity, Permission, TlsOptions, Txn, TxnOp,
};
use serde_json::Value;

use crate::harness::backends::{free_port, installed};
use crate::harness::etcd::{self, Etcd, Forwarder, Mode};
use crate::harness::gate::{Conn, Gate, Pki, Setup, Stub, ask, program, put, wait_until};
use crate::harness::pages;
use crate::harness::processes::tied_to_thread;
use crate::harness::redis::newer_server;
use crate::http::standby::wait_active;

const QUOTA: i64 = 8 << 20;

/// One gate of each mode, each with its own prefix.
fn both_modes(stub: &Stub, endpoint: &str, keys: &str) -> [Gate; 2] {
    ["one", "all"].map(|active| start(stub, endpoint, active, keys))
}

fn start(stub: &Stub, endpoint: &str, active: &str, keys: &str) -> Gate {
    start_at(stub, &[endpoint], active, keys)
}

fn start_at(stub: &Stub, endpoints: &[&str], active: &str, keys: &str) -> Gate {
    let store = format!(
        "{{ kind: etcd, endpoints: {endpoints:?}, prefix: /job/{active}/, active: {active}, {keys} }}"
    );
    let gate = Setup {
        store,
        ..Setup::default()
    }
    .start(stub.port);
    wait_active(&gate);
    gate
}

fn small() -> etcd::Setup {
    etcd::Setup::members(1)
        .flag(&format!("--quota-backend-bytes={QUOTA}"))
        .flag("--backend-batch-limit=1")
}

/// Stops earlier if etcd is full.
fn fill(etcd: &Etcd, bytes: i64) {
    let control = etcd.control();
    while control.must(async |mut client| client.status().await).db_size() < bytes {
        let written = control.run(async |mut client| client.put("filler", "x".repeat(100_000), None).await);
        if written.is_err_and(|error| error.contains("space")) {
            return;
        }
    }
}

#[track_caller]
fn wait_for_store(gate: &Gate, status: u16) -> Value {
    etcd::wait_for("/readyz?store", || {
        let reply = ask("GET", "/readyz?store").send(gate.admin);
        (reply.status == status).then(|| reply.json())
    })
}

fn warning(gate: &Gate) -> Value {
    let request = "GET /api/v1/status HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n";
    Conn::open(gate.admin).send(request).reply().json()["store_warning"].clone()
}

/// Writes through each gate for longer than an `owner_ttl` of 6 s.
#[track_caller]
fn assert_holders_go_on(gates: &[Gate], mut token: impl FnMut() -> u64) {
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(8) {
        for gate in gates {
            gate.send(put("/orders/1", token())).assert_ok();
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    for gate in gates {
        assert_eq!(gate.metric("fencegate_ownership_changes_total", &["lapsed"]), 0.0);
    }
}

/// A process that listens, and is killed when this is dropped.
struct Server(Child);

impl Server {
    fn start(command: &mut Command, port: u16) -> Server {
        let server = Server(command.stderr(Stdio::null()).spawn().unwrap());
        wait_until("the server", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ended = (self.0.kill(), self.0.wait());
    }
}

fn grpc_proxy(etcd: &Etcd) -> (Server, String) {
    let (port, mut command) = (free_port(), tied_to_thread(etcd.program()));
    command
        .args(["grpc-proxy", "start", "--endpoints", &etcd.endpoint(0)])
        .arg(format!("--listen-addr=127.0.0.1:{port}"))
        .env("ETCD_UNSUPPORTED_ARCH", std::env::consts::ARCH)
        .current_dir(etcd.path(""));
    (
        Server::start(&mut command, port),
        format!("http://127.0.0.1:{port}"),
    )
}

#[test]
fn behind_the_grpc_proxy_both_modes_stay_active_and_a_frozen_gate_is_retired() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let (_proxy, endpoint) = grpc_proxy(&etcd);
    let gates = ["one", "all", "all"].map(|active| start(&stub, &endpoint, active, "owner_ttl: 6s"));
    let mut tokens = 1..;
    assert_holders_go_on(&gates, || tokens.next().unwrap());
    gates[1]
        .send(put("/orders/1", 1))
        .assert_status(412, "stale-token");
    gates[2].freeze_while_idle();
    gates[1].wait_for_log("another gate has not stopped cleanly");
}

#[test]
fn behind_the_grpc_proxy_an_old_login_and_a_full_etcd_are_understood() {
    let (keys, stub) = (tempfile::tempdir().unwrap(), Stub::start());
    let mut etcd = small().jwt(&keys, "10m").start();
    let (_proxy, endpoint) = grpc_proxy(&etcd);
    etcd.require_login();
    etcd.control()
        .must(async |mut client| client.user_change_password("job", "secret").await);
    let rights = Permission::read_write("/job/").with_prefix();
    etcd.control()
        .must(async |mut client| client.role_grant_permission("job", rights.clone()).await);
    let gates = both_modes(&stub, &endpoint, "username: job, password: secret");
    for gate in &gates {
        etcd.add_role();
        gate.send(put("/orders/1", 1)).assert_ok();
    }
    fill(&etcd, i64::MAX);
    for gate in &gates {
        gate.send(put("/other/1", 1))
            .assert_status(503, "store-unavailable");
        assert_ne!(
            ask("GET", "/readyz").send(gate.admin).json()["store"],
            "unreachable"
        );
        assert!(wait_for_store(gate, 503).to_string().contains("NOSPACE"));
        gate.wait_for_log("over 80% of its quota");
    }
}

/// While its file is larger than the quota, etcd 3.4.16 refuses even transactions that only read.
#[test]
fn present_holders_go_on_while_an_old_etcd_is_full() {
    let Some(old) = newer_server("etcd") else { return };
    let (mut setup, stub) = (small(), Stub::start());
    setup.program = Some(old);
    let etcd = setup.start();
    let gates = both_modes(&stub, &etcd.endpoint(0), "owner_ttl: 6s");
    fill(&etcd, QUOTA * 9 / 10);
    for gate in &gates {
        gate.send(put("/orders/1", 5)).assert_ok();
    }
    // etcd doesn't weigh a nested write in advance, so the file grows past the quota, as with the gates' own writes.
    let nested = Txn::new().and_then([TxnOp::put("filler", "x".repeat(1 << 20), None)]);
    let write = Txn::new().and_then([TxnOp::txn(nested)]);
    wait_until("a full etcd", || {
        let written = etcd
            .control()
            .run(async |mut client| client.txn(write.clone()).await);
        written.is_err_and(|error| error.contains("space"))
    });
    assert_holders_go_on(&gates, || 5);
    for gate in &gates {
        gate.send(put("/other/1", 1))
            .assert_status(503, "store-unavailable");
    }
}

#[test]
fn both_modes_warn_before_etcd_is_full_and_until_it_is_repaired() {
    let (pki, stub) = (Pki::new(), Stub::start());
    let [ca, cert, key] = ["ca.pem", "server.pem", "server.key"].map(|name| pki.show(name));
    let read = |path| std::fs::read(path).unwrap();
    let mut setup = small().flag("--client-cert-auth");
    setup.flags.extend([
        format!("--trusted-ca-file={ca}"),
        format!("--cert-file={cert}"),
        format!("--key-file={key}"),
    ]);
    let trusting = TlsOptions::new().ca_certificate(Certificate::from_pem(read(&ca)));
    setup.tls = Some(trusting.identity(Identity::from_pem(read(&cert), read(&key))));
    let etcd = setup.start();
    let tls = format!("tls: {{ ca_file: {ca}, cert_file: {cert}, key_file: {key} }}");
    let gates = both_modes(&stub, &etcd.endpoint(0), &tls);
    for gate in &gates {
        wait_until("the quota", || {
            gate.metric("fencegate_etcd_quota_bytes", &[]) == QUOTA as f64
        });
        assert!(warning(gate).is_null());
    }
    fill(&etcd, QUOTA * 81 / 100);
    for gate in &gates {
        gate.wait_for_log("over 80% of its quota");
        assert!(warning(gate).is_string());
        assert!(gate.metric("fencegate_etcd_size_bytes", &[]) > 0.8 * QUOTA as f64);
        wait_for_store(gate, 200);
        gate.send(put("/orders/1", 1)).assert_ok();
    }
    fill(&etcd, i64::MAX);
    for gate in &gates {
        assert_eq!(wait_for_store(gate, 503)["store"], "failing");
        ask("GET", "/readyz").send(gate.admin).assert_ok();
    }
    let control = etcd.control();
    let (revision, physical) = (
        control.revision(),
        etcd_client::CompactionOptions::new().with_physical(),
    );
    control.must(async |mut client| client.compact(revision, Some(physical.clone())).await);
    control.must(async |mut client| {
        client.defragment().await?;
        let mut options = AlarmOptions::new();
        options.with_member(client.status().await?.header().unwrap().member_id());
        client
            .alarm(AlarmAction::Deactivate, AlarmType::Nospace, Some(options))
            .await
    });
    for gate in &gates {
        wait_for_store(gate, 200);
        gate.wait_for_log("etcd has enough room again");
        assert!(warning(gate).is_null());
    }
}

#[test]
fn the_documented_haproxy_avoids_a_gate_without_etcd_and_falls_back_if_all_are() {
    let (etcd, stub, port, stats) = (Etcd::one(), Stub::start(), free_port(), free_port());
    let ways = [(); 2].map(|()| Forwarder::before(etcd.members[0].client_port));
    let gates = ways
        .each_ref()
        .map(|way| start(&stub, &way.endpoint(), "all", "owner_ttl: 10m"));
    etcd.control().prevent_retirement("/job/all/");
    let page = pages::page("docs/several-gates.md");
    let mut text = pages::blocks(pages::section(&page, "## The load balancer"))
        .remove(0)
        .text;
    text = text.replace("bind :8080", &format!("bind 127.0.0.1:{port}"));
    for (gate, host) in gates.iter().zip(["gate-1", "gate-2"]) {
        let address = format!("127.0.0.1:{} port {}", gate.port, gate.admin);
        text = text.replace(&format!("{host}:8080 port 9901"), &address);
    }
    assert!(!text.contains(":8080 port"));
    text +=
        &format!("\nlisten stats\n mode http\n bind 127.0.0.1:{stats}\n stats uri /\nglobal\n maxconn 64\n");
    std::fs::write(etcd.path("haproxy.cfg"), text).unwrap();
    let mut command = tied_to_thread(installed("/usr/sbin/haproxy"));
    let _haproxy = Server::start(command.args(["-db", "-f"]).arg(etcd.path("haproxy.cfg")), stats);
    let wait_for = |states: [&str; 2]| {
        wait_until("HAProxy's view", || {
            for gate in &gates {
                gate.send(put("/orders/1", 5)).assert_ok();
            }
            let table = String::from_utf8(ask("GET", "/;csv").send(stats).body).unwrap();
            let rows = table.lines().filter(|row| row.starts_with("saving,g"));
            rows.filter_map(|row| row.split(',').nth(17)).eq(states)
        });
    };
    let takes_new_orders =
        |name: &str| (0..4).all(|n| put(&format!("/{name}{n}/1"), 1).send(port).status == 200);
    wait_for(["UP", "UP"]);
    ways[0].set(Mode::Hold);
    wait_for(["DOWN", "UP"]);
    assert!(takes_new_orders("a"));
    let admin = format!("127.0.0.1:{}", gates[0].admin);
    let health = |flag| {
        Command::new(program())
            .args(["health", flag, "--admin", &admin])
            .output()
            .unwrap()
    };
    assert_eq!(
        ["--ready", "--store"].map(|flag| health(flag).status.code()),
        [Some(0), Some(1)]
    );
    ways[1].set(Mode::Cut);
    wait_for(["DOWN", "DOWN"]);
    for _ in 0..4 {
        put("/orders/1", 5).send(port).assert_ok();
    }
    ways[0].set(Mode::Pass);
    wait_for(["UP", "DOWN"]);
    assert!(takes_new_orders("b"));
}

/// One member of two is stopped, so the other one votes in vain, as after a split vote.
#[test]
fn a_new_holder_waits_while_etcd_has_no_leader() {
    let (etcd, stub) = (etcd::Setup::members(2).start(), Stub::start());
    // A request that is lost with the leader needs a second endpoint.
    let second = Forwarder::before(etcd.members[0].client_port);
    let endpoints = [&*etcd.endpoint(0), &*second.endpoint()];
    let gates = ["one", "all"].map(|active| start_at(&stub, &endpoints, active, "owner_ttl: 60s"));
    let control = etcd.control();
    let began = Instant::now();
    etcd.stop(1);
    wait_until("the loss of the leader", || {
        control.must(async |mut client| client.status().await).leader() == 0
    });
    std::thread::scope(|threads| {
        for port in gates.iter().map(|gate| gate.port) {
            threads.spawn(move || {
                let reply = put("/orders/1", 7).send(port);
                // On a busy machine, the election can outlast the gate's timeout.
                if reply.status != 503 || began.elapsed() < Duration::from_secs(4) {
                    reply.assert_ok();
                }
            });
        }
        std::thread::sleep(Duration::from_millis(300));
        etcd.resume(1);
    });
}
