//! Captures inside segments and keys with nginx and curl, and with Redis and redis-cli. Warnings in a running gate.

use std::process::Command;

use crate::harness::backends::{Nginx, installed};
use crate::harness::gate::Setup;
use crate::harness::redis::{assert_contains, setup, start_with};

fn output(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(installed(program)).args(arguments).output().unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn nginx_keeps_the_newer_state_and_gets_no_denied_file() {
    let nginx = Nginx::with("create_full_put_path on;");
    let rules = r#"
      - { name: tables, match: { path: "/archive/*.csv", methods: [put] }, action: deny }
      - { name: state, match: { path: "/state/{name}.tfstate" }, resource: "state/{name}", token: { header: T } }"#;
    let mut gate = Setup::rules(rules)
        .listener("unmatched: { writes: pass }")
        .start(nginx.port);
    gate.wait_for_log("/archive/{name}.csv");
    gate.setup.rules = rules
        .replace("*.csv", "{*name}.csv")
        .replace("[put]", "[put, delte]");
    gate.reload();
    gate.wait_for_log("did you mean DELETE?");

    let curl = |port: u16, path: &str, more: &[&str]| {
        let url = format!("http://127.0.0.1:{port}{path}");
        output("curl", &[&["-s", "--noproxy", "*", &url], more].concat())
    };
    for (path, token, status) in [
        ("/state/prod.eu.tfstate", "34", "201"),
        ("/state/prod.eu.tfstate", "33", "412"),
        ("/state/prod%2Eeu%2etfstate", "33", "412"),
        ("/state/prod.eu.tfstate;x=1", "33", "400"),
        ("/state/prod.tfstate", "33", "201"),
        ("/archive/2026/a.csv", "1", "403"),
        ("/archive/2026/a.txt", "1", "201"),
    ] {
        let put = [
            "-XPUT",
            "-H",
            &format!("T: {token}"),
            "-d",
            token,
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
        ];
        assert_eq!(curl(gate.port, path, &put), status, "{path} {token}");
    }
    assert_eq!(curl(nginx.port, "/state/prod.eu.tfstate", &[]), "34");
    assert_contains(&curl(nginx.port, "/archive/2026/a.csv", &[]), &["404"]);
    assert_contains(
        &gate.explain(&["PUT", "/state/a.b.tfstate"]),
        &[r#"{name} is "a.b""#],
    );
}

#[test]
fn redis_keeps_the_newer_value_under_all_keys_of_an_order() {
    let keys = ["order_{id}_*", "order/{id}/*", "cart:{{{id}}}:*"];
    let rule = |(index, keys): (usize, &&str)| {
        format!(
            "\n      - {{ name: r{index}, match: {{ keys: '{keys}' }}, resource: 'order/{{id}}', token: {{ connection: true }} }}"
        )
    };
    let (server, gate) = start_with(setup(&keys.iter().enumerate().map(rule).collect::<String>()));
    let set = |token: &str, key: &str| {
        let script = r#"printf 'FENCE %s\nSET %s %s\n' "$1" "$2" "$1" | redis-cli -p "$0""#;
        output("sh", &["-c", script, &gate.port.to_string(), token, key])
    };
    assert_eq!(set("34", "order_42_state"), "OK\nOK\n");
    for key in ["order_42_state", "order/42/items/1", "cart:{42}:items"] {
        assert_contains(&set("33", key), &["FENCED stale token 33 < 34 resource=order/42"]);
    }
    assert_eq!(set("33", "cart:{43}:items"), "OK\nOK\n");
    assert_contains(&server.client().ask("GET order_42_state"), &["34"]);
    assert_contains(
        &gate.explain(&["SET", "cart:{42}:items", "x"]),
        &[r#"{id} is "42""#],
    );
}
