//! What `check` says about `mode: observe`.

use super::{OBSERVE, ORDERS, observing};
use crate::harness::gate::{Gate, Pki, Setup, api, rule_with, sessions, start_with};
use crate::harness::{gate, redis};

#[track_caller]
fn check(gate: &mut Gate, setup: Setup) -> (bool, String) {
    gate.setup = setup;
    let (code, said) = gate.command("check");
    (code == Some(0), said)
}

#[test]
fn a_listener_that_lends_a_secret_cant_only_observe() {
    let (_store, mut gate) = start_with(Setup::default());
    let pki = Pki::new();
    pki.issue("gate", &["gate"]);
    std::fs::write(
        gate.folder.path().join("secret"),
        "0123456789abcdef0123456789abcdef",
    )
    .unwrap();
    let [cert, key] = ["gate.pem", "gate.key"].map(|name| pki.path(name).display().to_string());
    let tls = format!("tls: {{ cert_file: {cert}, key_file: {key} }}");
    let with_url = format!("postgres://127.0.0.1:1?sslmode=verify-full&sslcert={cert}&sslkey={key}");
    let http = Setup::default;
    for (setup, key) in [
        (
            http().upstream("credentials: { basic: { username: gate, password_file: secret } }"),
            "credentials",
        ),
        (
            http()
                .listener("s3: { domains: [s3.test] }")
                .upstream("referer_file: secret"),
            "referer_file",
        ),
        (
            http().url("https://{host}:{port}").upstream(&tls),
            "tls.cert_file",
        ),
        (
            redis::setup(redis::RULES).upstream("credentials: { password_file: secret }"),
            "credentials",
        ),
        (sessions::tcp(sessions::FIXED).upstream(&tls), "tls.cert_file"),
        (sessions::database("mysql").upstream(&tls), "tls.cert_file"),
        (sessions::database("postgres").url(&with_url), "tls.cert_file"),
    ] {
        let (is_valid, said) = check(&mut gate, setup.clone());
        assert!(is_valid, "{said}");
        let (is_valid, said) = check(&mut gate, setup.listener(OBSERVE));
        assert!(
            !is_valid && said.contains(&format!("can't have upstream.{key},")),
            "{said}"
        );
    }
}

#[test]
fn all_rules_of_such_a_listener_observe_and_none_may_say_otherwise() {
    let (_store, mut gate) = start_with(observing(ORDERS));
    assert_eq!(
        api(&gate, "config")["listeners"][0]["rules"][0]["mode"],
        "observe"
    );
    for rules in [" null\n".to_owned(), rule_with(gate::RULE, OBSERVE)] {
        let (is_valid, said) = check(&mut gate, observing(&rules).settle_after(""));
        assert!(is_valid && !said.contains("warning"), "{said}");
        assert!(said.contains("only observes, so it protects nothing"), "{said}");
    }
    let (is_valid, said) = check(&mut gate, observing(&rule_with(gate::RULE, "mode: enforce")));
    assert!(!is_valid && said.contains("no rule can enforce"), "{said}");
}

#[test]
fn rules_that_only_observe_get_a_warning_of_what_is_still_refused() {
    const WARNING: &str = "only the rules observe";
    let (_store, mut gate) = start_with(Setup::default());
    let observed = rule_with(gate::RULE, OBSERVE);
    let (_, said) = check(&mut gate, Setup::rules(&observed));
    assert!(
        said.contains(WARNING) && said.contains("writes that no rule matches"),
        "{said}"
    );
    let (_, said) = check(
        &mut gate,
        Setup::rules(&observed).listener("unmatched: { writes: pass }"),
    );
    assert!(
        said.contains("a path with //") && !said.contains("no rule matches"),
        "{said}"
    );
    let (_, said) = check(
        &mut gate,
        Setup::rules(&(ORDERS.trim_end().to_owned() + &observed)),
    );
    assert!(!said.contains(WARNING), "{said}");
}
