//! What the next owner knows of the lease before its own, and what becomes of a lease while etcd is unavailable.

use std::time::{Duration, Instant};

use etcd_client::PutOptions;
use fencegate::internals::marks::ledger::Ledger;
use fencegate::internals::marks::ledger::etcd::{EtcdLedgerSettings, OwnershipEvent, adopt};

use crate::harness::etcd::instance::{PREFIX, shown};
use crate::harness::etcd::{Etcd, Forwarder, Instance, Mode, brief, raise, settings, wait_for};
use crate::harness::gate::sleep_until;

const HOUR: Duration = Duration::from_secs(3600);

fn owner_key() -> String {
    format!("{PREFIX}owner")
}

/// With this lease the instance doesn't look at its key during a test.
fn long(etcd: &Etcd) -> EtcdLedgerSettings {
    EtcdLedgerSettings {
        owner_ttl: HOUR,
        ..settings(etcd.endpoints())
    }
}

#[test]
fn a_revoked_lease_is_waited_for_also_by_the_owner_after_the_next() {
    let etcd = Etcd::one();
    let (_first_agent, first) = Instance::owning(long(&etcd));
    assert!(first.ledger.overlap().is_zero());
    etcd.control().revoke_lease_of(&owner_key());
    let (_second_agent, second) = Instance::owning(settings(etcd.endpoints()));
    assert!(first.ledger.owned(), "it doesn't know yet");
    assert_eq!(second.ledger.overlap(), HOUR);
    second.ledger.close(false).unwrap();
    let (_third_agent, third) = Instance::owning(settings(etcd.endpoints()));
    assert!(third.ledger.overlap() > HOUR / 2);
    etcd.control().delete(&owner_key());
    let (_fourth_agent, fourth) = Instance::owning(settings(etcd.endpoints()));
    assert!(fourth.ledger.overlap() > HOUR / 2);
}

#[test]
fn the_lease_of_an_owner_that_has_said_that_it_stopped_is_not_waited_for() {
    let etcd = Etcd::one();
    let (_first_agent, first) = Instance::owning(long(&etcd));
    first.ledger.close(false).unwrap();
    let (mut second_agent, second) = Instance::owning(long(&etcd));
    assert!(!second.found.clean && second.ledger.overlap().is_zero());
    // It says so also after its key has gone.
    etcd.control().revoke_lease_of(&owner_key());
    second.make(raise("a", 1)).unwrap_err();
    second_agent.ended();
    let again = second_agent.elected();
    assert!(!again.found.clean && again.ledger.overlap().is_zero());
    // A copy doesn't show what its last owner has said.
    again.ledger.close(true).unwrap();
    adopt(long(&etcd), "restored", "ops").unwrap();
    assert_eq!(
        Instance::owning(settings(etcd.endpoints())).1.ledger.overlap(),
        HOUR
    );
}

#[test]
fn after_a_version_that_records_no_lease_the_observed_one_or_the_own_counts() {
    const MARKER: &str = r#"{"format":1,"clean":false,"settle_after_ms":1000,"by":"old","at_ms":1}"#;
    let etcd = Etcd::one();
    let control = etcd.control();
    drop(Instance::owning(settings(etcd.endpoints())));
    control.put(&format!("{PREFIX}marker"), MARKER);
    let overlap = Instance::owning(settings(etcd.endpoints())).1.ledger.overlap();
    assert_eq!(overlap, settings(vec![]).owner_ttl);

    control.put(&format!("{PREFIX}marker"), MARKER);
    let lease = control
        .must(async |mut client| client.lease_grant(3600, None).await)
        .id();
    let own = |who: &str| {
        let value = format!(r#"{{"format":1,"id":"old","who":"{who}","since_ms":1}}"#);
        let leased = PutOptions::new().with_lease(lease);
        control.must(async |mut client| client.put(owner_key(), value.clone(), Some(leased.clone())).await);
    };
    own("one");
    let mut next = Instance::start(settings(etcd.endpoints()));
    wait_for("its first look", || next.agent.status().owner);
    own("two");
    wait_for("its next look", || {
        next.agent.status().owner.filter(|who| who == "two")
    });
    control.revoke_lease_of(&owner_key());
    assert_eq!(next.elected().ledger.overlap(), HOUR);
}

#[test]
fn the_same_term_goes_on_after_etcd_was_unavailable_for_longer_than_its_lease() {
    let mut etcd = Etcd::one();
    let mut lease = settings(etcd.endpoints());
    lease.owner_ttl = Duration::from_secs(5);
    let (mut instance, owner) = Instance::owning(lease.clone());
    etcd.kill(0);
    assert_eq!(shown(instance.next().as_ref()), "lapsed");
    sleep_until(Instant::now() + lease.owner_ttl * 3 / 4);
    etcd.run(0);
    assert_eq!(shown(instance.next().as_ref()), "regained");
    owner.insist(&raise("a", 1));
}

#[test]
fn an_owner_that_has_long_been_without_etcd_stops_without_an_error() {
    let etcd = Etcd::one();
    let path = Forwarder::before(etcd.members[0].client_port);
    let lease = brief(vec![path.endpoint()]);
    let (mut instance, owner) = Instance::owning(lease.clone());
    path.set(Mode::Cut);
    assert!(matches!(instance.next(), Some(OwnershipEvent::Lapsed)));
    sleep_until(Instant::now() + lease.owner_ttl);
    owner.ledger.close(true).unwrap();
}

#[test]
fn an_owner_whose_renewals_arrive_but_are_answered_too_late_makes_room() {
    let etcd = Etcd::one();
    let path = Forwarder::before(etcd.members[0].client_port);
    let mut lease = settings(vec![path.endpoint()]);
    lease.owner_ttl = Duration::from_secs(3);
    let (mut first, _owner) = Instance::owning(lease);
    let mut second = Instance::start(settings(etcd.endpoints()));
    // This is too late for a renewal, and soon enough for other requests.
    path.set(Mode::LateResponses(Duration::from_millis(550)));
    first.ended();
    second.elected();
}

#[test]
fn a_lease_that_could_not_be_given_back_is_revoked_when_etcd_answers_again() {
    let etcd = Etcd::one();
    let path = Forwarder::before(etcd.members[0].client_port);
    let (mut instance, owner) = Instance::owning(EtcdLedgerSettings {
        endpoints: vec![path.endpoint()],
        ..long(&etcd)
    });
    path.set(Mode::Cut);
    drop(owner);
    instance.ended();
    // The instance tries for five seconds to give the prefix up.
    sleep_until(Instant::now() + Duration::from_secs(6));
    path.set(Mode::Pass);
    instance.elected();
}
