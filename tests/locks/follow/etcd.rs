//! `hold --follow` with `etcdctl elect`, and with keys that are written as etcd's Go library writes them.

use std::io::Read;
use std::process::{Command, Stdio};

use etcd_client::{GetOptions, Permission, SortOrder, SortTarget};

use super::Follower;
use super::queues::{Blind, Scene};
use crate::harness::etcd::{Etcd, Mode, Setup, wait_for};
use crate::harness::gate::program;
use crate::locks::hold::run;

fn scene_of(etcd: &Etcd) -> Scene {
    let port = etcd.endpoint(0).rsplit(':').next().unwrap().parse().unwrap();
    Scene::new("etcd", port, "etcdctl")
}

fn compact(etcd: &Etcd) {
    let control = etcd.control();
    control.put("elsewhere", "");
    let revision = control.revision();
    control.must(async |mut client| client.compact(revision, None).await);
}

#[test]
fn a_second_term_in_etcd_gets_no_number() {
    let etcd = Etcd::one();
    let scene = scene_of(&etcd);
    scene.assert_no_second_number(Blind::Never, &|| {});
    scene.assert_no_second_number(Blind::PausedInTerm, &|| {});
    scene.assert_no_second_number(Blind::PausedFromStart, &|| {});
    scene.assert_no_second_number(Blind::CutFromStart, &|| compact(&etcd));
}

#[test]
fn restarts_of_the_process_and_of_etcd_end_no_other_term() {
    let mut etcd = Etcd::one();
    let scene = scene_of(&etcd);
    scene.assert_a_restart_waits_for_its_own_record(|| {
        let oldest = (GetOptions::new().with_prefix()).with_sort(SortTarget::Create, SortOrder::Ascend);
        let control = etcd.control();
        let keys = control.must(async |mut client| client.get("locks/again/", Some(oldest.clone())).await);
        control.revoke_lease_of(keys.kvs()[0].key_str().unwrap());
    });
    scene.assert_all_go_on(|| {
        etcd.kill(0);
        etcd.run(0);
        etcd.wait_until_ready();
    });
}

#[test]
fn etcds_history_tells_whose_terms_were_missed() {
    let etcd = Etcd::one();
    let (scene, control) = (scene_of(&etcd), etcd.control());
    let mut b = scene.start("docs", "B");
    // Others lead, B gives up a place behind them, and B leads elections with similar names.
    scene.wire.set(Mode::Cut);
    for (key, identity) in [
        ("docs/a", "A"),
        ("docs/b", "B"),
        ("docs/c", "C"),
        ("docs-2/b", "B"),
    ] {
        control.put(&format!("locks/{key}"), identity);
    }
    control.put("locks/docs/inner/b", "B");
    for key in ["b", "a", "c"] {
        control.delete(&format!("locks/docs/{key}"));
    }
    control.put("locks/docs/b", "B");
    let number = control.revision().unsigned_abs();
    scene.wire.set(Mode::Pass);
    b.assert_has_no_number();
    // A compaction hides nothing if the next leader is known. It proclaims another value.
    scene.wire.set(Mode::Cut);
    control.delete("locks/docs/inner/b");
    control.put("locks/docs/b", "ready");
    compact(&etcd);
    scene.wire.set(Mode::Pass);
    assert_eq!(b.write("text"), number);
    control.put("locks/docs/d", "B");
    b.assert_is_ended("two contenders match");
}

#[test]
fn a_restored_etcd_ends_the_term_and_the_wait() {
    let mut etcd = Etcd::one();
    let (scene, backup) = (scene_of(&etcd), etcd.path("backup"));
    let contenders = ["A", "B"].map(|identity| scene.start("docs", identity));
    etcd.control().put("locks/docs/a", "A");
    etcd.snapshot(&backup);
    etcd.control().put("elsewhere", "");
    let [mut a, mut b] = contenders;
    a.write("text");
    b.assert_has_no_number();
    etcd.restore(&backup, "another");
    a.assert_is_ended("restored");
    b.assert_is_ended("restored");
}

#[test]
fn a_term_outlives_the_member_of_etcd_that_hold_has_asked() {
    let etcd = Setup::members(3).start();
    let mut scene = scene_of(&etcd);
    scene.other_hosts = etcd.endpoints()[1..].join(",").replace("http://", "");
    let mut b = scene.start("docs", "B");
    etcd.control().put("locks/docs/a", "A");
    b.assert_has_no_number();
    scene.wire.set(Mode::Hold);
    etcd.control().put("locks/docs/b", "B");
    etcd.control().delete("locks/docs/a");
    b.write("text");
    etcd.control().delete("locks/docs/b");
    b.assert_is_ended("is gone");
}

#[test]
fn a_service_that_resigns_and_never_exits_gets_one_sigterm_and_then_sigkill() {
    let etcd = Etcd::one();
    let url = format!("{}/docs", etcd.endpoint(0).replace("http", "etcd"));
    let script = "trap 'echo term' TERM; echo ready; while :; do read -r _; done";
    let mut service = Follower::with_grace("1s", &url, "B", "http://127.0.0.1:1", script);
    assert_eq!(service.line(), "ready");
    etcd.control().put("docs/b", "B");
    service.number();
    service.signal(libc::SIGTERM);
    assert_eq!(service.line(), "term");
    etcd.control().delete("docs/b");
    service.assert_exits(76, "has not ended within --grace");
    assert_eq!(service.line(), "");
}

#[test]
fn a_user_that_may_only_read_the_election_follows_it() {
    let mut etcd = Etcd::one();
    etcd.require_login();
    let control = etcd.control();
    control.must(async |mut client| {
        client.role_add("reader").await?;
        let read = Permission::read("docs/").with_prefix();
        client.role_grant_permission("reader", read).await?;
        client.user_add("reader", "secret", None).await?;
        client.user_grant_role("reader", "reader").await
    });
    let follow = |name: &str| {
        let url = etcd.endpoint(0).replace("http", "etcd");
        let mut hold = Command::new(program());
        hold.args(["hold", "--follow", &url, "--name", name, "--identity", "B"])
            .args(["--", "sh", "-c", "echo; read -r _"])
            .env("ETCDCTL_USER", "reader:secret");
        hold
    };
    let (code, printed) = run(follow("other"));
    assert!(code == 125 && printed.contains("grant-permission"), "{printed}");
    let mut hold = follow("docs");
    let mut hold = hold
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    hold.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    control.put("docs/b", "B");
    control.delete("docs/b");
    assert_eq!(wait_for("the end", || hold.try_wait().unwrap()).code(), Some(76));
}
