//! A small file can't become a huge configuration or a huge report, and a large ordinary one is read.

use fencegate::internals::config::ConfigProblem;
use fencegate::internals::protocols;

fn problems(text: &str) -> Vec<ConfigProblem> {
    let environment = |_: &str| Some("x".repeat(100_000));
    protocols::parse("f", text, &environment).map(drop).unwrap_err().0
}

fn with_rules(anchors: &str, rules: impl Iterator<Item = String>) -> String {
    let rules: String = rules.map(|rule| format!("      - {rule}\n")).collect();
    format!(
        "{anchors}\nlisteners:\n  - name: a\n    bind: 127.0.0.1:8080\n    upstream: {{ url: \"http://s\" }}\n    rules:\n{rules}"
    )
}

/// Anchors of which each has nine aliases of the one before.
fn tower(first: &str, levels: usize, form: &str) -> String {
    let level = |n: usize| {
        let aliases = vec![format!("*a{}", n - 1); 9].join(", ");
        format!("x-{n}: &a{n} {}\n", form.replace("ALIASES", &aliases))
    };
    format!(
        "x-0: &a0 {first}\n{}",
        (1..=levels).map(level).collect::<String>()
    )
}

#[test]
fn what_grows_beyond_a_limit_is_refused_with_that_limit() {
    let long = "x".repeat(60_000);
    let fence = |pattern: &str| {
        format!("{{ name: r, match: {{}}, resource: r, token: {{ header: T, pattern: '({pattern})' }} }}")
    };
    for (text, limit) in [
        (tower(&long, 5, "[ALIASES]"), "more than 32 MiB of text"),
        (
            tower(&format!("{{ ? {long} : 1 }}"), 5, "{ <<: [ALIASES] }"),
            "more than 32 MiB of text",
        ),
        (
            tower("{ a: 1 }", 9, "{ <<: [ALIASES] }"),
            "more than 2000000 values",
        ),
        (
            format!("version: \"{}\"\nlisteners: 1", "${LONG}".repeat(1000)),
            "with its variables",
        ),
        (
            tower("\"${LONG}\"", 4, "[ALIASES]") + "version: *a4\nlisteners: 1",
            "with its variables",
        ),
        (format!("x: {}", "{ a: ".repeat(100)), "more than 32 levels"),
        (format!("{}a", "- ".repeat(100_000)), "more than 32 levels"),
        (format!("[[{}]]", ",".repeat(1 << 20)), "more than 1048576 commas"),
        (
            with_rules(&format!("x-r: &r {}", fence("a")), (0..1000).map(|_| "*r".into())),
            "give each its own name",
        ),
        (
            with_rules("", [fence(&long)].into_iter()),
            "more than 16384 bytes",
        ),
    ] {
        let found = problems(&text);
        assert!(
            found.len() <= 3 && found.iter().any(|one| one.message.contains(limit)),
            "{limit}: {found:?}"
        );
    }
}

#[test]
#[ignore = "compiles 64 MiB of regular expressions, which takes long without optimisation"]
fn many_large_expressions_are_refused() {
    let rule = |n| {
        format!(
            "{{ name: r{n}, match: {{}}, resource: r, token: {{ header: T, pattern: '{n}(\\w{{15}})' }} }}"
        )
    };
    let found = problems(&with_rules("", (0..5000).map(rule)));
    assert!(
        found.len() == 1 && found[0].message.contains("more than 64 MiB"),
        "{found:?}"
    );
}

#[test]
fn a_report_has_few_and_short_problems() {
    let keys: String = (0..5000).map(|n| format!("key{n}: 1\n")).collect();
    let rules = with_rules("", (0..5000).map(|_| "{}".into()));
    for text in [keys, rules] {
        let found = problems(&text);
        assert!(found.len() <= 101, "{}", found.len());
        assert!(found.last().unwrap().message.contains("more than 100 problems"));
    }
    let found = problems("version: \"${LONG}\"\nlisteners: 1");
    let said = &found[0].message;
    assert!(
        said.len() < 1000 && said.starts_with("version: ") && said.ends_with("1 or 2, or left out"),
        "{said}"
    );
}

#[test]
#[ignore = "takes several seconds without optimisation"]
fn seven_thousand_rules_may_share_their_parts_or_stand_in_block_style() {
    let shared = "token:\n          header: Fencing-Token\n          pattern: 'token=(\\w+)'\n        allow:\n          cidr: [10.0.0.0/8, 192.168.0.0/16]";
    let anchor = format!("x-rule: &rule\n        {shared}");
    for rest in [shared, "<<: *rule"] {
        let rule = |n| {
            format!(
                "name: tenant-{n}\n        match:\n          methods: [PUT, POST, DELETE]\n          path: /tenant-{n}/{{*key}}\n        resource: tenant/{n}\n        {rest}"
            )
        };
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("c.yaml");
        std::fs::write(&path, with_rules(&anchor, (0..7000).map(rule))).unwrap();
        assert_eq!(protocols::load(&path).unwrap().0.listeners[0].rules, 7000);
    }
}
