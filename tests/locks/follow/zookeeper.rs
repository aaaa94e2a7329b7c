//! `hold --follow` with Curator's and kazoo's elections.

use std::fs;

use super::queues::{Blind, Scene};
use crate::harness::backends::installed;
use crate::harness::etcd::{Forwarder, Mode};
use crate::harness::gate::is_long_run;
use crate::harness::locks::zookeeper::{SMALL_JVM, Zookeeper, ZookeeperClient};

const SETTINGS: &str = "tickTime=500\nmaxSessionTimeout=60000\ninitLimit=40\nsyncLimit=20\n";

fn start() -> (Zookeeper, Scene, ZookeeperClient) {
    let servers = Zookeeper::start(1, 0, SETTINGS);
    let scene = Scene::new("zookeeper", servers.members[0].port, "kazoo");
    let kazoo = ZookeeperClient::kazoo(&servers.hosts(&[0]));
    (servers, scene, kazoo)
}

/// The program of a contender with Curator, whose session has this timeout.
fn curator(timeout_ms: &str) -> Vec<String> {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/harness/locks/Latch.java");
    let rest = [
        "-cp",
        installed("/usr/share/java/curator-recipes.jar"),
        source,
        timeout_ms,
    ];
    let words = ["java"].into_iter().chain(SMALL_JVM).chain(rest);
    words.map(str::to_owned).collect()
}

#[test]
fn the_late_write_of_a_paused_leader_latch_is_refused() {
    let (_servers, mut scene, _kazoo) = start();
    scene.contender = curator("60000");
    let (mut c, mut again) = (scene.start("docs", "C"), scene.start("selected", "B"));
    again.obey(&["select", "lead"]);
    let number = again.write("text");
    again.obey(&["leave"]);
    again.assert_is_ended("is gone");
    scene.wait_for_end_of("selected", number);

    scene.contender = curator("6000");
    let mut b = scene.start("docs", "B");
    b.obey(&["join", "lead"]);
    let first = b.write("first");
    c.obey(&["join"]);
    c.assert_has_no_number();
    // B's whole machine stands still, until its session has ended.
    b.signal_hold(libc::SIGSTOP);
    b.signal_contender(libc::SIGSTOP);
    c.obey(&["lead"]);
    scene.wait_for_end_of("docs", first);
    let second = c.write("second");
    assert!(second > first);
    b.send("put late");
    b.signal_contender(libc::SIGCONT);
    b.signal_hold(libc::SIGCONT);
    assert_ne!(b.answer(), "200");
    b.assert_is_ended("is gone");
    scene.assert_content("docs", "second");
    c.obey(&["leave"]);
    scene.wait_for_end_of("docs", second);
}

#[test]
fn a_second_term_in_zookeeper_gets_no_number() {
    let (_servers, scene, _kazoo) = start();
    for blind in [
        Blind::Never,
        Blind::PausedInTerm,
        Blind::PausedFromStart,
        Blind::CutFromStart,
    ] {
        scene.assert_no_second_number(blind, &|| {});
    }
}

#[test]
fn restarts_of_the_process_and_of_zookeeper_end_no_other_term() {
    let (mut servers, mut scene, mut kazoo) = start();
    scene.assert_a_restart_waits_for_its_own_record(|| {
        kazoo.ask("zk.delete('/locks/again/' + min(zk.get_children('/locks/again'), key=lambda n: n[-10:]))");
    });
    drop(kazoo);
    if is_long_run() {
        scene.contender = curator("60000");
    }
    scene.assert_all_go_on(|| {
        servers.members[0].restart();
        servers.wait_until_ready();
    });
}

#[test]
fn other_nodes_and_a_parent_that_vanishes_end_no_wait_but_a_new_zookeeper_does() {
    let (mut servers, scene, mut kazoo) = start();
    let [mut a, mut b, mut c] = ["A", "B", "C"].map(|identity| scene.start("docs", identity));
    for _ in 0..2 {
        kazoo.ask("(held := zk.Lock('/locks/docs', 'other')).acquire()");
        b.assert_has_no_number();
        c.assert_has_no_number();
        a.assert_has_no_number();
        // `hold` can't read these nodes in time, but knows their start.
        b.signal_hold(libc::SIGSTOP);
        kazoo.ask("[(held.release(), held.acquire()) for _ in range(20)], held.release()");
        b.signal_hold(libc::SIGCONT);
        kazoo.ask("zk.delete('/locks', recursive=True)");
        b.assert_has_no_number();
    }
    kazoo.ask("zk.create('/locks/docs/settings', b'B', makepath=True)");
    for contender in [&mut a, &mut b, &mut c] {
        contender.assert_has_no_number();
    }
    scene.wire.set(Mode::Cut);
    b.obey(&["join", "lead"]);
    scene.wire.set(Mode::Pass);
    b.write("text");
    // These contenders are never seen, but they are behind a leader.
    a.signal_hold(libc::SIGSTOP);
    kazoo.ask("[zk.Lock('/locks/docs', 'other').acquire(False) for _ in range(20)]");
    a.signal_hold(libc::SIGCONT);
    a.obey(&["join"]);
    a.assert_has_no_number();
    c.assert_has_no_number();
    b.obey(&["leave"]);
    a.obey(&["lead"]);
    a.write("text");
    c.assert_has_no_number();

    drop(kazoo);
    servers.members[0].signal(libc::SIGSTOP);
    fs::remove_dir_all(servers.members[0].folder.path().join("version-2")).unwrap();
    servers.members[0].restart();
    a.assert_is_ended("restored");
    c.assert_is_ended("restored");
}

#[test]
#[ignore = "starts three servers"]
fn a_member_of_zookeeper_that_lags_gives_no_old_answer() {
    let servers = Zookeeper::start(3, 0, SETTINGS);
    let (leader, follower) = (servers.find("leader"), servers.find("follower"));
    let mut scene = Scene::new("zookeeper", servers.members[leader].port, "kazoo");
    scene.wire = Forwarder::before(servers.members[follower].port);
    scene.other_hosts = servers.hosts(&[leader]);
    let [mut a, mut b] = ["A", "B"].map(|identity| scene.start("docs", identity));
    a.obey(&["join", "lead"]);
    b.obey(&["join"]);
    b.assert_has_no_number();
    servers.set_wires(follower, Mode::Hold);
    a.obey(&["leave"]);
    b.obey(&["lead"]);
    b.write("text");
    a.assert_is_ended("");
}
