//! A lock in etcd that is one key with a lease, as in Python's etcd3 and in `config/recipes/etcd-key.sh`.

use etcd_client::{Permission, PutOptions};

use crate::harness::etcd::{Etcd, Forwarder, Mode, PASSWORD};
use crate::harness::gate::{Gate, Reply, Setup, Stub, ask, fences, start_with, wait_until};
use crate::locks::hold::{hold, run};

#[test]
fn only_the_holder_of_one_key_is_confirmed() {
    let etcd = Etcd::one();
    let (_stub, gate) = guarded(
        &etcd.endpoint(0),
        "/locks/{bucket}",
        "confirm: true, watch: false",
    );
    let other = put_leased(&etcd, "/locks/docs-2");
    let holder = put_leased(&etcd, "/locks/docs");
    for token in [other, holder + 1] {
        write(&gate, token).assert_status(403, "unknown-token");
    }
    write(&gate, holder).assert_ok();

    etcd.control().delete("/locks/docs");
    let data = etcd.control().create("/locks/docs", "");
    write(&gate, data).assert_status(403, "unknown-token");
    gate.wait_for_log("no lease");

    etcd.control().delete("/locks/docs");
    let overwritten = put_leased(&etcd, "/locks/docs");
    put_leased(&etcd, "/locks/docs");
    write(&gate, overwritten).assert_status(503, "store-unavailable");
    gate.wait_for_log("written again");
}

#[test]
fn the_watch_shuts_out_the_holder_of_one_key() {
    for (lock, key) in [("/locks/{bucket}", "/locks/docs"), ("nightly", "nightly")] {
        let etcd = Etcd::one();
        let network = Forwarder::before(etcd.members[0].client_port);
        let first = put_leased(&etcd, key);
        let (_stub, gate) = guarded(&network.endpoint(), lock, "confirm: false");
        write(&gate, first).assert_ok();
        wait_for_service(&gate, true);
        etcd.control().revoke_lease_of(key);
        wait_for_mark(&gate, first + 1);

        let second = put_leased(&etcd, key);
        write(&gate, second).assert_ok();
        // The gate has to list the keys anew, and must find the holder again.
        network.set(Mode::Cut);
        wait_for_service(&gate, false);
        let last = [(); 3].map(|()| put_leased(&etcd, &format!("{key}-2")))[2];
        etcd.control()
            .must(async |mut client| client.compact(last, None).await);
        network.set(Mode::Pass);
        wait_for_service(&gate, true);
        std::thread::sleep(std::time::Duration::from_secs(1));
        write(&gate, second).assert_ok();
        etcd.control().delete(key);
        wait_for_mark(&gate, second + 1);
    }
}

#[test]
fn a_key_with_the_name_of_a_queue_changes_nothing_for_its_holders() {
    let etcd = Etcd::one();
    let data = put_leased(&etcd, "locks/docs");
    let holder = put_leased(&etcd, "locks/docs/a");
    let (_stub, gate) = guarded(&etcd.endpoint(0), "locks/{bucket}", "confirm: true");
    write(&gate, data).assert_status(403, "unknown-token");
    write(&gate, holder).assert_ok();
    etcd.control().delete("locks/docs/a");
    wait_for_mark(&gate, holder + 1);
}

#[test]
fn the_right_to_the_queue_is_still_enough() {
    let mut etcd = Etcd::one();
    etcd.require_login();
    let queue = Permission::read("nightly/").with_prefix();
    etcd.control()
        .must(async |mut client| client.role_grant_permission("job", queue.clone()).await);
    let mut setup = setup(&etcd.endpoint(0), "nightly", "confirm: true");
    setup
        .environment
        .push(("ETCDCTL_USER", format!("job:{PASSWORD}")));
    let (_stub, gate) = start_with(setup);
    wait_for_service(&gate, true);
    write(&gate, 1).assert_status(403, "unknown-token");
    let holder = put_leased(&etcd, "nightly/a");
    write(&gate, holder).assert_ok();
    etcd.control().delete("nightly/a");
    wait_for_mark(&gate, holder + 1);
}

#[test]
fn follow_says_that_it_cannot_follow_one_key() {
    let (etcd, log) = (Etcd::one(), tempfile::NamedTempFile::new().unwrap());
    put_leased(&etcd, "nightly");
    let url = etcd.endpoint(0).replace("http://", "etcd://") + "/nightly";
    let script = format!(
        "exec {} hold --follow {url} --identity me --no-via -- timeout 20 sh -c 'until grep -q \"one key\" {1}; do sleep 0.1; done' 2>{1}",
        crate::harness::gate::program().display(),
        log.path().display()
    );
    run(hold("exec:echo 1", &[], &script));
    let said = std::fs::read_to_string(log.path()).unwrap();
    assert!(said.contains("lock of one key"), "{said}");
}

fn setup(endpoint: &str, lock: &str, keys: &str) -> Setup {
    let url = endpoint.replace("http://", "etcd://");
    Setup::default().top(&format!(
        "locks: [{{ name: jobs, url: '{url}', lock: '{lock}', resource: 'bucket/{{bucket}}', {keys} }}]"
    ))
}

fn guarded(endpoint: &str, lock: &str, keys: &str) -> (Stub, Gate) {
    start_with(setup(endpoint, lock, keys))
}

/// Returns the revision of the write.
fn put_leased(etcd: &Etcd, key: &str) -> i64 {
    let put = etcd.control().must(async |mut client| {
        let lease = client.lease_grant(600, None).await?.id();
        client
            .put(key, "me", Some(PutOptions::new().with_lease(lease)))
            .await
    });
    put.header().unwrap().revision()
}

fn write(gate: &Gate, token: i64) -> Reply {
    gate.send(ask("PUT", "/docs/report").token(token).body("text"))
}

#[track_caller]
fn wait_for_mark(gate: &Gate, mark: i64) {
    let mark = mark.to_string();
    wait_until("the watch", || fences(gate)[0]["highest"] == mark);
}

#[track_caller]
fn wait_for_service(gate: &Gate, is_up: bool) {
    wait_until("the metric", || {
        (gate.metric("fencegate_lock_service_up", &["jobs"]) > 0.0) == is_up
    });
}
