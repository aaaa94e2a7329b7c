//! What `check`, `explain` and a reload make of the keys.

use super::{JOB, Scene, TRUSTED, behind_proxy, only_for_job, write_for};
use crate::harness::gate::{Conn, Front, RULE, Setup, h2, start_with};
use crate::harness::ports::free_port;
use crate::http::reload::{change, reload_ok};

#[test]
fn check_refuses_accept_proxy_alone_and_warns_of_a_list_with_every_host() {
    const EVERY_HOST: &str = "trusts every host";
    let mut gate = Scene::start(behind_proxy()).gate;
    assert!(!gate.command("check").1.contains(EVERY_HOST));
    for (key, is_valid, text) in [
        ("accept_proxy: true", false, "needs trusted_proxies"),
        ("trusted_proxies: []", false, "trusted_proxies"),
        ("trusted_proxies: [haproxy]", false, "is not a network"),
        ("trusted_proxies: [0.0.0.0/0]", true, EVERY_HOST),
        ("trusted_proxies: [10.0.0.1, \"::/0\"]", true, EVERY_HOST),
        ("trusted_proxies: [0.0.0.0/1, 128.0.0.0/1]", true, EVERY_HOST),
    ] {
        gate.setup = Setup::default().listener(key);
        let (code, said) = gate.command("check");
        assert_eq!(code == Some(0), is_valid, "{key}: {said}");
        assert!(said.contains(text), "{key}: {said}");
    }
}

#[test]
fn explain_finds_the_client_as_the_gate_does() {
    let gate = Scene::start(only_for_job(behind_proxy())).gate;
    let request = [
        "-H",
        "X-Forwarded-For: 192.0.2.7",
        "-H",
        "Fencing-Token: 5",
        "PUT",
        "/b/k",
    ];
    let explain = |from| gate.explain(&[&["--from", from], &request[..]].concat());
    let trusted = explain("10.0.0.1");
    assert!(trusted.contains("the client is 192.0.2.7"), "{trusted}");
    assert!(!trusted.contains("not-allowed"), "{trusted}");
    let other = explain("192.0.2.8");
    assert!(other.contains("not-allowed"), "{other}");
}

#[test]
fn a_reload_compares_the_listeners_allow_with_the_peer() {
    let allowing = |network| behind_proxy().listener(&format!("allow: {{ cidr: [{network}] }}"));
    assert_ends_connections_only_for(allowing("127.0.0.1"), allowing(JOB));
}

#[test]
fn a_reload_that_changes_the_proxies_ends_their_connections() {
    let unchanged = || behind_proxy().listener("limits: { max_waiting: 7 }");
    let plain = || Setup::default().front(Front::Http1);
    assert_ends_connections_only_for(unchanged(), plain());
    assert_ends_connections_only_for(unchanged(), plain().listener("trusted_proxies: [10.0.0.0/8]"));
    assert_ends_connections_only_for(
        unchanged(),
        plain().listener(TRUSTED).listener("accept_proxy: true"),
    );
}

#[test]
fn a_connection_to_a_removed_listener_goes_on_if_the_other_listener_allows_its_peer() {
    for (network, status) in [("127.0.0.1", 200), (JOB, 503)] {
        let (stub, gate) = start_with(behind_proxy().listener(&format!("allow: {{ cidr: [{network}] }}")));
        let port = free_port();
        let both = format!(
            "listeners:\n  - name: old\n    bind: 127.0.0.1:{port}\n    {TRUSTED}\n    \
             upstream: {{ url: \"http://127.0.0.1:{}\" }}\n    rules:{RULE}",
            stub.port
        );
        change(&gate, "listeners:\n", &both);
        reload_ok(&gate);
        let mut kept = Conn::open(port);
        kept.send(write_for(JOB).bytes()).reply().assert_ok();
        change(&gate, &both, "listeners:\n");
        reload_ok(&gate);
        assert_eq!(kept.send(write_for(JOB).bytes()).reply().status, status);
    }
}

fn assert_ends_connections_only_for(harmless: Setup, ending: Setup) {
    let mut scene = Scene::start(behind_proxy());
    let mut first = Conn::open(scene.gate.port);
    let second = h2::Client::open(scene.gate.port);
    for setup in [harmless, ending] {
        first.send(write_for(JOB).bytes()).reply().assert_ok();
        second.send(write_for(JOB)).assert_ok();
        scene.gate.setup = setup;
        scene.gate.reload();
    }
    assert!(first.send(write_for(JOB).bytes()).try_reply(false).is_err());
    assert!(second.begin(&write_for(JOB)).try_reply().is_err());
}

#[test]
fn an_allow_with_only_the_proxies_does_not_protect_the_gates_credentials() {
    let mut gate = Scene::start(behind_proxy()).gate;
    std::fs::write(gate.folder.path().join("password"), "a-password").unwrap();
    for (allowed, is_valid) in [("10.0.0.2", false), (JOB, true)] {
        gate.setup = behind_proxy()
            .url("http://127.0.0.1:{port}")
            .listener(&format!("allow: {{ cidr: [{allowed}] }}"))
            .upstream("credentials: { basic: { username: gate, password_file: password } }");
        gate.setup.host = "0.0.0.0".into();
        let (code, said) = gate.command("check");
        assert_eq!(code == Some(0), is_valid, "{said}");
        assert_eq!(
            said.contains("could use the store with these credentials"),
            !is_valid,
            "{said}"
        );
    }
}
