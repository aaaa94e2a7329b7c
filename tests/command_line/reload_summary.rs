//! `reload` and `check --against` sum a change up.

use std::fs;

use crate::harness::gate::{RULE, Setup, rule_with, start_with};

#[test]
fn a_new_first_rule_is_one_change() {
    let rule = |name: &str| {
        format!(
            "      - {{ name: {name}, match: {{ path: /{name} }}, resource: {name}, token: {{ header: T }} }}\n"
        )
    };
    let rules = |names: &[&str]| format!("\n{}", names.iter().map(|name| rule(name)).collect::<String>());
    let (_stub, mut gate) = start_with(Setup::rules(&(rules(&["a", "b", "c"]) + RULE)));
    let folder = gate.folder.path().to_owned();
    fs::copy(folder.join("fencegate.yaml"), folder.join("old.yaml")).unwrap();

    gate.setup.rules = rules(&["new", "b", "a"]) + &rule_with(RULE, "missing: pass");
    gate.setup.top.push("drain_delay: 1ms".into());
    let wanted = "added: rule new of listener store; removed: rule c of listener store; \
        changed: rule bucket of listener store (missing), listener store (the order of rules), drain_delay\n";
    for command in ["check --against old.yaml", "reload"] {
        let (_, said) = gate.command(command);
        assert!(said.contains(wanted), "{said}");
    }

    gate.setup.top.clear();
    assert!(gate.command("reload").1.contains("; changed: drain_delay\n"));
    gate.setup.rules += &["d", "e", "f", "g", "h", "i", "j", "k"].map(rule).concat();
    assert!(
        gate.command("reload")
            .1
            .contains("rule i of listener store and 2 more\n")
    );
}
