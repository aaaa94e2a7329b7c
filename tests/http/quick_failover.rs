//! The manual's settings for a store with short writes, with two gates and a real etcd.

use std::time::Duration;

use super::all_active::start;
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Conn, RULE, Setup, Stub, put, rule_with};
use crate::harness::pages;

/// A gate with the values of the manual's block.
fn setup_of_the_manual(etcd: &Etcd) -> Setup {
    let page = pages::page("docs/several-gates.md");
    let block = &pages::blocks(pages::section(&page, "## A quick failover"))[0].text;
    let value = |key: &str| {
        let mut words = block
            .split_whitespace()
            .skip_while(|word| *word != format!("{key}:"));
        words.nth(1).unwrap_or_else(|| panic!("the block has no {key}"))
    };
    let line = |key: &str| format!("{key}: {}", value(key));
    let store = ["kind", "active", "owner_ttl"].map(line).join(", ");
    let setup = Setup {
        store: format!("{{ {store}, endpoints: {:?} }}", etcd.endpoints()),
        ..Setup::rules(&rule_with(RULE, &line("drain_timeout")))
    };
    setup
        .settle_after(value("settle_after"))
        .upstream(&line("response_timeout"))
}

#[test]
fn after_a_kill_a_new_holder_gets_no_503_and_a_late_write_is_refused() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let [mut killed, other] = [(); 2].map(|()| start(setup_of_the_manual(&etcd), &stub));
    let (code, said) = other.command("check");
    assert!(code == Some(0) && !said.contains("warning"), "{said}");
    other.send(put("/orders/1", 5)).assert_ok();
    let _lost = put("/orders/1", 5).field("x-stub-delay", 3).spawn(killed.port);
    stub.wait(|state| state.arrived.len() == 2);
    killed.kill();
    let mut newer = Conn::open(other.port);
    newer.timeout(Duration::from_secs(60));
    newer.send(put("/orders/1", 6).bytes()).reply().assert_ok();
    other.send(put("/orders/1", 5)).assert_status(412, "stale-token");
    assert_eq!(stub.tokens(), [5, 5, 6]);
}
