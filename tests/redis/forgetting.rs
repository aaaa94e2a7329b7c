//! `forget_after` in a rule for Redis.

use crate::harness::gate::{fences, warnings};
use crate::harness::redis::{Client, assert_contains, setup, start_with, until};

const RULES: &str = r#"
      - { name: orders, match: { keys: "orders:{id}" }, resource: "orders/{id}", token: { connection: true }, forget_after: 50ms }
"#;

#[test]
fn a_connection_outlives_its_marks_and_a_refusal_names_the_floor() {
    let (_server, gate) = start_with(setup(RULES));
    let (mut old, mut new) = (Client::holder(&gate, 33), Client::holder(&gate, 34));
    assert_eq!(old.ask("SET orders:1 old"), "+OK");
    assert_eq!(new.ask("SET orders:1 new"), "+OK");
    until(|| fences(&gate).is_empty());
    let by_floor = ["-FENCED stale token 33 < 34", "the floor of orders/**"];
    assert_contains(&old.ask("SET orders:1 late"), &by_floor);
    assert_eq!(old.ask("MULTI"), "+OK");
    assert_contains(&old.ask("SET orders:1 late"), &by_floor);
    assert_eq!(new.ask("SET orders:1 again"), "+OK");
}

#[test]
fn a_counter_for_each_lock_gets_a_warning_before_any_mark_is_forgotten() {
    let kinds = |rules: &str, tokens: [u64; 3]| {
        let (_server, gate) = start_with(setup(rules));
        for (order, token) in [1, 1, 2].into_iter().zip(tokens) {
            assert_eq!(
                Client::holder(&gate, token).ask(&format!("SET orders:{order} a")),
                "+OK"
            );
        }
        let all = warnings(&gate);
        all.iter()
            .map(|warning| warning["kind"].clone())
            .collect::<Vec<_>>()
    };
    let rules = RULES.replace("50ms", "1h");
    assert_eq!(kinds(&rules, [1, 2, 1]), ["unordered-tokens"]);
    assert!(kinds(&rules, [33, 35, 34]).is_empty());
    assert!(kinds(&RULES.replace(", forget_after: 50ms", ""), [1, 2, 1]).is_empty());
}
