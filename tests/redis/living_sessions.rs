//! Several active gates that may not end old sessions by themselves, and need the new holder's login for that.

use crate::harness::etcd::{Etcd, Forwarder, Mode};
use crate::harness::gate::sessions::wait_for_metric;
use crate::harness::gate::{Gate, Setup, TIMEOUT, ask};
use crate::harness::redis::{Client, RULES, Server, setup, until, waiting};
use crate::harness::relay::{Relay, Way};

#[test]
fn session_that_was_lost_while_etcd_was_unavailable_is_ended_before_the_new_holder_passes() {
    let server = Server::with(&[
        "user default on nopass +command +ping",
        "user job on >pw ~* +@all",
    ]);
    let (etcd, relay) = (Etcd::one(), Relay::before(server.port, 1, 10 * TIMEOUT));
    let to_etcd = Forwarder::before(etcd.endpoint(0).rsplit(':').next().unwrap().parse().unwrap());
    let [one, other] = [to_etcd.endpoint(), etcd.endpoint(0)].map(|endpoint| {
        let store = format!("{{ kind: etcd, endpoints: [{endpoint:?}], active: all }}");
        let setup = Setup {
            store,
            ..setup(RULES)
        };
        let gate = setup
            .settle_after("500ms")
            .upstream("response_timeout: 5s")
            .start(relay.port);
        until(|| ask("GET", "/readyz").send(gate.admin).status == 200);
        gate
    });
    let mut direct = Client::of(server.port);
    assert_eq!(direct.ask("AUTH job pw"), "+OK");
    let mut old = holder(&one, 33);
    assert_eq!(old.ask("CLIENT SETNAME old"), "+OK");
    assert_eq!(old.ask("SET orders:1 first"), "+OK");
    etcd.control().prevent_retirement("/fencegate/default/");
    to_etcd.set(Mode::Cut);
    relay.hold_open(Way::Up, 2 * TIMEOUT, 1);
    assert_eq!(old.ask("SET orders:1 late"), "END");
    one.wait_for_log("there is no proof");
    wait_for_metric(&one, "fencegate_in_doubt_writes", &[], 0.0);
    assert!(direct.ask("CLIENT LIST").contains("name=old"));

    let mut new = holder(&other, 34);
    new.send("SET orders:1 new");
    until(|| waiting(&other) == 1);
    to_etcd.set(Mode::Pass);
    assert_eq!(new.replies(1), ["+OK"]);
    assert!(
        !direct.ask("CLIENT LIST").contains("name=old"),
        "it can still write"
    );
}

fn holder(gate: &Gate, token: u64) -> Client {
    let mut client = Client::of(gate.port);
    assert_eq!(client.ask("AUTH job pw"), "+OK");
    assert_eq!(client.ask(&format!("FENCE {token}")), "+OK");
    client
}
