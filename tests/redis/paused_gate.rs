//! One of several gates is paused between its check of the ownership and the send of a pipeline (S16).

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::time::Duration;

use crate::harness::backends::installed;
use crate::harness::etcd::{Etcd, Forwarder, Mode};
use crate::harness::gate::{Gate, Setup, wait_until};
use crate::harness::poll::poll;
use crate::harness::preload::pause_library;
use crate::harness::processes::{send_signal, try_signal};
use crate::harness::redis::{self, Client, RULES, Server};
use crate::http::standby::{port_of, wait_active};

fn setup(endpoint: &str, active: &str) -> Setup {
    let setup = Setup {
        store: format!("{{ kind: etcd, endpoints: [{endpoint:?}], active: {active}, owner_ttl: 6s }}"),
        environment: vec![("LD_PRELOAD", pause_library().display().to_string())],
        ..redis::setup(RULES)
    };
    setup.settle_after("1s").upstream("proof: false")
}

/// A gate has compared 200 writes with the token 33, and has not sent them.
struct Scene {
    paused: Gate,
    other: Gate,
    _old_holder: Client,
    server: Server,
    etcd: Etcd,
}

impl Scene {
    fn new(active: &str, change: impl Fn(Setup) -> Setup) -> Scene {
        let (etcd, server) = (Etcd::one(), Server::start());
        let paused = change(setup(&etcd.endpoint(0), active)).start(server.port);
        insist(&paused, 33);
        let other = setup(&etcd.endpoint(0), active).start(server.port);
        insist(&paused, 33);
        fs::write(paused.folder.path().join("pause"), "").unwrap();
        let mut old_holder = Client::holder(&paused, 33);
        old_holder.send_all(&["INCR orders:1"; 200]);
        wait_until("the pause", || paused.folder.path().join("paused").exists());
        Scene {
            paused,
            other,
            _old_holder: old_holder,
            server,
            etcd,
        }
    }

    /// The process stands still until a new holder has written.
    fn overtake(&self, pid: i32) {
        send_signal(pid, libc::SIGSTOP);
        insist(&self.other, 34);
        fs::remove_file(self.paused.folder.path().join("paused")).unwrap();
        try_signal(pid, libc::SIGCONT);
    }

    fn has_late_writes(&self) -> bool {
        self.server.client().ask("EXISTS orders:1") != self.server.client().ask("EXISTS nothing")
    }
}

/// Deletes the counter as the holder of this token.
fn insist(gate: &Gate, token: u64) {
    poll("a write through the gate", Duration::from_secs(90), || {
        let mut client = Client::of(gate.port);
        client.send_all(&[&format!("FENCE {token}"), "DEL orders:1"]);
        (client.line().starts_with('+') && client.line().starts_with(':')).then_some(())
    });
}

/// As in a container.
fn as_process_one(setup: Setup) -> Setup {
    let wrapper = vec!["/usr/bin/unshare", "-rpf", "--kill-child"];
    Setup { wrapper, ..setup }
}

fn has_namespaces() -> bool {
    let tried = Command::new(installed("/usr/bin/unshare"))
        .args(["-rpf", "true"])
        .output();
    let works = tried.unwrap().status.success();
    if !works {
        crate::harness::skips::skip_without_namespaces("unshare -rpf");
    }
    works
}

fn child_of(pid: i32) -> Option<i32> {
    fs::read_dir("/proc").unwrap().flatten().find_map(|entry| {
        let status = fs::read_to_string(entry.path().join("status")).ok()?;
        let child = entry.file_name().to_str()?.parse().ok()?;
        status.contains(&format!("PPid:\t{pid}\n")).then_some(child)
    })
}

#[test]
fn an_embedded_gate_never_ends_its_program() {
    let scene = Scene::new("all", Setup::embedded);
    scene.overtake(scene.paused.pid());
    // This also shows that the scene's writes do land if nothing kills the gate.
    wait_until("the late writes", || scene.has_late_writes());
    insist(&scene.paused, 34);
}

#[test]
fn the_gate_dies_and_no_write_lands_in_both_modes() {
    for active in ["all", "one"] {
        let mut scene = Scene::new(active, |setup| setup);
        scene.overtake(scene.paused.pid());
        assert_eq!(scene.paused.wait().signal(), Some(libc::SIGKILL));
        assert!(!scene.has_late_writes());
    }
}

#[test]
fn the_gate_dies_also_if_its_file_says_version_1() {
    let mut scene = Scene::new("all", |setup| setup.top("version: 1"));
    scene.overtake(scene.paused.pid());
    assert_eq!(scene.paused.wait().signal(), Some(libc::SIGKILL));
    assert!(!scene.has_late_writes());
}

#[test]
fn process_one_dies_too() {
    if has_namespaces() {
        let mut scene = Scene::new("all", as_process_one);
        let first = child_of(scene.paused.pid()).unwrap();
        send_signal(first, libc::SIGSTOP);
        scene.overtake(child_of(first).unwrap_or(first));
        send_signal(first, libc::SIGCONT);
        assert_eq!(scene.paused.wait().code(), Some(137));
        assert!(!scene.has_late_writes());
        scene.paused.wait_for_log("the gate was killed");
    }
}

#[test]
fn process_one_reloads_and_stops_cleanly() {
    if has_namespaces() {
        let (etcd, server) = (Etcd::one(), Server::start());
        let mut gate = as_process_one(setup(&etcd.endpoint(0), "all")).start(server.port);
        insist(&gate, 33);
        let first = child_of(gate.pid()).unwrap();
        send_signal(first, libc::SIGHUP);
        gate.wait_for_log(fencegate::internals::observe::record::RELOADED);
        send_signal(first, libc::SIGTERM);
        assert_eq!(gate.wait().code(), Some(0), "{}", gate.log());
    }
}

#[test]
fn one_thread_that_hangs_before_its_send_keeps_the_timer_armed() {
    let mut scene = Scene::new("one", |setup| setup);
    scene.etcd.control().revoke_lease_of("/fencegate/default/owner");
    assert_eq!(scene.paused.wait().signal(), Some(libc::SIGKILL));
    assert!(!scene.has_late_writes());
}

#[test]
fn a_gate_that_has_lost_etcd_lives_also_through_a_later_pause() {
    for active in ["all", "one"] {
        let (etcd, server) = (Etcd::one(), Server::start());
        let way = Forwarder::before(port_of(&etcd.endpoint(0)));
        let gate = setup(&way.endpoint(), active).start(server.port);
        insist(&gate, 33);
        way.set(Mode::Hold);
        gate.wait_for_log(fencegate::internals::observe::record::LEASE_EXPIRED);
        for signal in [libc::SIGSTOP, libc::SIGCONT] {
            // Longer than the time that the timer leaves after the lease.
            std::thread::sleep(Duration::from_secs(3));
            gate.signal(signal);
        }
        way.set(Mode::Pass);
        insist(&gate, 34);
    }
}

#[test]
fn the_others_wait_for_the_timer() {
    let (etcd, server) = (Etcd::one(), Server::start());
    let gate = setup(&etcd.endpoint(0), "one").start(server.port);
    wait_active(&gate);
    let marker = etcd.control().get("/fencegate/default/marker").unwrap();
    assert!(marker.contains("\"settle_after_ms\":3000"), "{marker}");
}
