//! The key `version` is optional, and its numbers 1 and 2 mean the same.

use serde_json::Value;

use crate::harness::etcd::Etcd;
use crate::harness::gate::sessions::{BY_TLV, Backend, Manners, session, tcp};
use crate::harness::gate::{Gate, Setup, api, start_with};
use crate::harness::redis::{self, Client, RULES};
use crate::http::standby::wait_active;

const SPELLINGS: [&str; 3] = ["", "version: 1", "version: 2"];

#[test]
fn each_spelling_gives_the_same_settings_and_no_remark() {
    let (_stub, mut gate) = start_with(Setup::default().settle_after(""));
    let results = SPELLINGS.map(|spelling| {
        gate.setup = Setup::default().settle_after("").top(spelling);
        gate.start_on_its_ports();
        (settings(&gate), gate.command("check"))
    });
    for (shown, checked) in &results {
        assert_eq!(*shown, results[0].0);
        assert_eq!(shown["listeners"][0]["upstream"]["response_timeout"], "1h");
        assert_eq!(
            *checked,
            (Some(0), "fencegate.yaml: ok (1 listener, 1 rule)\n".into())
        );
    }
}

#[test]
fn another_number_is_refused() {
    let (_stub, mut gate) = start_with(Setup::default());
    gate.setup = Setup::default().top("version: 3");
    for command in ["check", "serve", "reload"] {
        let (code, said) = gate.command(command);
        assert!(
            code != Some(0) && said.contains("version") && said.contains("it must be 1 or 2"),
            "{command}: {said}"
        );
    }
}

/// With the marks in etcd, because there the gate sets its kill timer, and it does that only at its start.
#[test]
fn a_reload_that_changes_only_this_key_ends_no_redis_session() {
    let etcd = Etcd::one();
    let (_server, mut gate) = redis::start_with(Setup {
        store: format!("{{ kind: etcd, endpoints: {:?} }}", etcd.endpoints()),
        ..redis::setup(RULES)
    });
    wait_active(&gate);
    let mut holder = Client::holder(&gate, 5);
    assert_eq!(holder.ask("MULTI"), "+OK");
    after_each_change(&mut gate, || assert_eq!(holder.ask("SET orders:1 a"), "+QUEUED"));
    assert_eq!(holder.ask("EXEC"), "[+OK +OK +OK +OK +OK +OK]");
}

#[test]
fn a_reload_that_changes_only_this_key_ends_no_tcp_session() {
    let backend = Backend::start(Manners::default());
    let mut gate = tcp(BY_TLV).start(backend.port);
    let mut sent = b"a".to_vec();
    let mut holder = session(&gate, "a", 5, &sent);
    backend.wait_for(0, &sent);
    after_each_change(&mut gate, || {
        std::io::Write::write_all(&mut holder, b"a").unwrap();
        sent.push(b'a');
        backend.wait_for(0, &sent);
    });
}

/// Reloads from each spelling to each other one. The gate must have started without the key.
fn after_each_change(gate: &mut Gate, mut assert_session_goes_on: impl FnMut()) {
    let plain = gate.setup.clone();
    for next in [1, 2, 0, 2, 1, 0] {
        gate.setup = plain.clone().top(SPELLINGS[next]);
        let (code, said) = gate.command("reload");
        assert!(code == Some(0) && !said.contains("restart"), "{said}");
        assert_session_goes_on();
    }
}

/// The effective configuration, apart from the key itself.
fn settings(gate: &Gate) -> Value {
    let mut shown = api(gate, "config");
    shown.as_object_mut().unwrap().remove("version");
    shown
}
