//! The warning about a `drain_timeout` that ends before the wait after a gate's failure.

use fencegate::internals::protocols;

const ALL: &str = "kind: etcd, endpoints: ['http://127.0.0.1:1'], active: all";
const ONE: &str = "kind: etcd, endpoints: ['http://127.0.0.1:1'], active: one";

/// An HTTP listener with one rule for each entry of `rules`, which has further keys.
fn http(rules: &[&str]) -> String {
    let rule = |(n, keys)| {
        format!(
            "{{ name: r{n}, match: {{ path: /{n} }}, resource: web/{n}, token: {{ header: T }}, {keys} }}"
        )
    };
    let rules: Vec<String> = rules.iter().enumerate().map(rule).collect();
    format!(
        "{{ name: web, bind: '127.0.0.1:1', upstream: {{ url: 'http://127.0.0.1:9' }}, rules: [{}] }}",
        rules.join(", ")
    )
}

fn postgres(upstream: &str, resource: &str, rule: &str) -> String {
    format!(
        "{{ name: db, protocol: postgres, bind: '127.0.0.1:2', upstream: {{ url: 'tcp://127.0.0.1:8', {upstream} }}, \
         rules: [{{ name: all, resource: {resource}, token: {{ startup_option: fencegate.token }}, {rule} }}] }}"
    )
}

fn warnings(store: &str, listeners: &[String]) -> Vec<String> {
    let listeners = listeners.join(", ");
    let text = format!("store: {{ {store} }}\nlisteners: [{listeners}]");
    let (_, warnings) =
        protocols::parse("f", &text, &|_| None).unwrap_or_else(|problems| panic!("{problems}"));
    let messages = warnings.into_iter().map(|warning| warning.message);
    messages
        .filter(|message| message.contains("gate's failure"))
        .collect()
}

#[track_caller]
fn assert_warns(warnings: &[String], parts: &[&str]) {
    let has_all = |warning: &String| parts.iter().all(|part| warning.contains(part));
    assert!(matches!(warnings, [warning] if has_all(warning)), "{warnings:?}");
}

#[test]
fn the_warning_begins_just_below_the_wait_of_each_mode() {
    let short_lease = format!("{ALL}, owner_ttl: 3s");
    for (store, wait) in [(ALL, 98), (&short_lease, 69), (ONE, 92)] {
        let with = |seconds: u64| warnings(store, &[http(&[&format!("drain_timeout: {seconds}s")])]);
        let hint = format!("set drain_timeout: {}s", wait + 5);
        assert_warns(&with(wait - 1), &[&format!("up to {wait}s"), &hint]);
        assert_eq!(with(wait), [""; 0]);
    }
}

#[test]
fn a_listener_with_many_rules_has_one_warning() {
    let mut rules = vec![""; 1000];
    rules[0] = "drain_timeout: 2m";
    let parts = ["listener \"web\"", "rule \"r1\"", "is 65s", "998 more"];
    assert_warns(&warnings(ALL, &[http(&rules)]), &parts);
}

#[test]
fn a_single_gate_and_a_rule_that_only_observes_have_no_warning() {
    assert_eq!(warnings("kind: memory", &[http(&[""])]), [""; 0]);
    assert_eq!(warnings(ALL, &[http(&["mode: observe"])]), [""; 0]);
}

#[test]
fn the_longest_settle_after_of_all_listeners_counts() {
    let listeners = [
        http(&["drain_timeout: 2m"]),
        postgres("settle_after: 5m", "db", ""),
    ];
    assert_warns(&warnings(ALL, &listeners), &["listener \"web\"", "up to 338s"]);
}

#[test]
fn proof_shortens_the_wait_only_if_all_gates_are_active_and_all_writers_have_it() {
    let alone = |store, upstream, rule| warnings(store, &[postgres(upstream, "db", rule)]);
    assert_eq!(alone(ALL, "", ""), [""; 0]);
    assert_warns(&alone(ALL, "", "drain_timeout: 5s"), &["up to 6s"]);
    assert_warns(&alone(ALL, "proof: false", ""), &["listener \"db\""]);
    assert_warns(&alone(ONE, "", ""), &["listener \"db\""]);
    let beside_http = |resource| warnings(ALL, &[http(&["drain_timeout: 2m"]), postgres("", resource, "")]);
    assert_eq!(beside_http("db"), [""; 0]);
    assert_warns(&beside_http("web/0"), &["listener \"db\"", "up to 98s"]);
}
