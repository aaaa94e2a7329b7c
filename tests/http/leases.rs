//! etcd ends the lease of a healthy owner early, so that two gates are active for a while. An older write
//! must still never take effect after a newer one.

use std::time::{Duration, Instant};

use crate::harness::etcd::{self, Etcd, Forwarder, Mode};
use crate::harness::gate::{self, Gate, Stub, ask, put, sleep_until, wait_until};
use crate::http::standby::{port_of, role, wait_active, with_lease};

/// Writes with token 5 at the old owner and with token 6 at the new one, until only the new one takes writes.
fn write_at_both(old: &Gate, new: &Gate) {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while old.send(put("/orders/1", 5)).status == 200 {
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        wait_until("the new holder's write", || {
            new.send(put("/orders/1", 6)).status == 200
        });
    });
}

#[test]
fn a_new_holder_waits_for_an_owner_that_does_not_know_that_its_lease_was_revoked() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let network = Forwarder::before(port_of(&etcd.endpoint(0)));
    let first = with_lease(&[network.endpoint()], Duration::from_secs(6)).start(stub.port);
    wait_active(&first);
    // Its own lease is too short for the wait.
    let second = with_lease(&etcd.endpoints(), Duration::from_secs(2)).start(stub.port);
    first.send(put("/orders/1", 5)).assert_ok();
    network.set(Mode::Hold);
    etcd.control().revoke_lease_of("/fencegate/test/owner");
    wait_active(&second);
    second.send(put("/orders/1", 5)).assert_ok();
    let wait_left = ask("GET", "/readyz").send(second.admin).json()["crash_wait_ms"].clone();
    write_at_both(&first, &second);
    gate::assert_never_backwards(&stub.journal());
    assert_ne!(wait_left, 0, "the present holder has not waited");
}

#[test]
fn a_paused_leader_of_etcd_lets_no_stale_write_through() {
    if !gate::is_long_run() {
        return crate::harness::skip("it takes a minute. Set FENCEGATE_LONG=1");
    }
    let (etcd, stub) = (etcd::Setup::members(3).start(), Stub::start());
    let setup = with_lease(&etcd.endpoints(), Duration::from_secs(15));
    let first = setup.clone().start(stub.port);
    wait_active(&first);
    let second = setup.start(stub.port);
    first.send(put("/orders/1", 5)).assert_ok();
    // The old leader doesn't revoke the leases each time.
    for _ in 0..4 {
        let leader = etcd.leader();
        // Its first attempts to revoke get lost with its term. So other leases have to expire before ours.
        let control = etcd.control_of(leader);
        for _ in 0..40 {
            control.must(async |mut client| client.lease_grant(8, None).await);
        }
        etcd.stop(leader);
        sleep_until(Instant::now() + Duration::from_secs(16));
        etcd.resume(leader);
        let end = Instant::now() + Duration::from_secs(12);
        while Instant::now() < end {
            if role(&second).0 == 200 {
                eprintln!("etcd has revoked the lease; the first gate is {}", role(&first).1);
                write_at_both(&first, &second);
                return gate::assert_never_backwards(&stub.journal());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    eprintln!("this etcd has revoked no lease early");
    first.send(put("/orders/1", 6)).assert_ok();
}

#[test]
fn a_version_of_etcd_that_revokes_leases_early_is_named_at_the_start() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let status = etcd.control().must(async |mut client| client.status().await);
    let numbers: Vec<u32> = status
        .version()
        .split('.')
        .map_while(|n| n.parse().ok())
        .collect();
    if !matches!(numbers[..], [3, 4, ..31] | [3, 5, ..13]) {
        return crate::harness::skip(&format!("etcd {} doesn't have the fault", status.version()));
    }
    let gate = with_lease(&etcd.endpoints(), Duration::from_secs(30)).start(stub.port);
    gate.wait_for_log("can revoke leases early");
    assert!(gate.log().contains(status.version()), "{}", gate.log());
}
