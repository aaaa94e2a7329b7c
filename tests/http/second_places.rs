//! A write can change more than its path says. Its token must be good for each such place.
//! `tests/lake/second_places.py` has the cases that a real SeaweedFS can show.

use std::path::Path;
use std::process::Command;

use crate::harness::backends::{python_with, run};
use crate::harness::gate::{Gate, Setup, Stub, ask, program, put, start_with};
use crate::harness::pages;
use crate::harness::programs::has_from_conda;

const PASS: &str = "unmatched: { writes: pass }";

fn lake(path: &str, resource: &str) -> Setup {
    let rule = format!(
        "\n      - {{ name: r, match: {{ path: '{path}' }}, resource: '{resource}', token: {{ header: Fencing-Token }} }}"
    );
    Setup::rules(&rule).listener("s3: { domains: [store.test] }")
}

fn tables() -> (Stub, Gate) {
    let (stub, gate) = start_with(lake("/lake/{table}/{*key}", "table/{table}").listener(PASS));
    gate.raise("table/raw", 34);
    (stub, gate)
}

#[test]
fn seaweedfs_keeps_the_table_of_the_newer_holder() {
    let programs = Path::new(env!("CARGO_TARGET_TMPDIR"));
    if !has_from_conda(&["seaweedfs/bin/weed"]) {
        return;
    }
    let mut scenes = Command::new(python_with(&["boto3"]));
    scenes.arg("-B").arg(pages::at("tests/lake/second_places.py"));
    let printed = run(scenes
        .env("FENCEGATE_BIN", program())
        .env("LAKE_PROGRAMS", programs));
    assert_eq!(printed.code, Some(0), "{}{}", printed.out, printed.err);
}

#[test]
fn a_key_with_a_backslash_is_also_the_key_with_a_slash() {
    let (stub, gate) = tables();
    for stale in [
        put("/lake/raw%5Creport", 33),
        put("/lake/raw\\report", 33),
        put("/lake/%5Craw%5c%5Creport", 33),
        put("/lake/raw%5C", 33),
        put("/lake/own/a", 33).field("x-amz-copy-source", "lake/raw%5Creport"),
        ask("GET", "/lake/raw%5Creport").token(33),
        ask("POST", "/lake?delete")
            .token(33)
            .body("<Delete><Object><Key>raw&#92;report</Key></Object></Delete>"),
    ] {
        gate.send(stale).assert_status(412, "stale-token");
    }
    assert_eq!(
        gate.send(ask("PUT", "/lake/raw%5Creport")).reason(),
        "missing-token"
    );
    assert!(stub.journal().is_empty());
    gate.send(put("/lake/raw%5Creport", 34)).assert_ok();
    assert_eq!(gate.metric("fencegate_uncompared_writes_total", &[]), 0.0);
    for harmless in [
        "/lake/own/raw%5Creport",
        "/lake/own/%5C%5Ca%5C;b%5C",
        "/other/raw%5Creport",
    ] {
        gate.send(put(harmless, 33)).assert_ok();
    }
}

#[test]
fn a_backslash_gives_an_object_no_second_fence_and_needs_no_second_rule() {
    let (_stub, gate) = start_with(lake("/lake/{*key}", "object/{key}"));
    gate.send(put("/lake/a%5Cb/c", 34)).assert_ok();
    for same in ["/lake/a/b/c", "/lake/a/b%5C%5Cc"] {
        gate.send(put(same, 33)).assert_status(412, "stale-token");
    }
    let (_stub, gate) = start_with(lake("/lake/{table}/{file}", "table/{table}"));
    gate.send(put("/lake/t/a%5Cb", 34)).assert_ok();
}

#[test]
fn a_rename_needs_the_lock_of_its_source_in_every_spelling() {
    let locks = "locks: [{ name: tables, lock: 'tables/{t}', resource: 'table/{t}' }]";
    let (stub, gate) = start_with(lake("/lake/{table}/{*key}", "table/{table}").top(locks));
    let own = |query: &str| put(&format!("/lake/own/a{query}"), 7).field("Fencing-Lock", "tables/own");
    let copy = |query| own(query).field("X-Amz-Copy-Source", "lake/raw/a");
    for (rename, reason) in [
        (copy("").field("X-Tigris-Rename", "true"), "wrong-lock"),
        (copy("?X-Tigris-Rename=true"), "wrong-lock"),
        (
            own("?x-tigris-rename=true&x-amz-copy-source=lake%2Fraw%2Fa"),
            "wrong-lock",
        ),
        (own("").field("X-Tigris-Rename", "true"), "not-allowed"),
        (own("?renameObject&x-amz-rename-source=raw%2Fa"), "not-allowed"),
        (own("?%72enameObject="), "not-allowed"),
        (own("?X-Amz-Rename-Source=raw%2Fa"), "not-allowed"),
        (own("?rename&name=raw%2Fa"), "not-allowed"),
        (own("").field("x-oss-rename-source", "/lake/raw/a"), "not-allowed"),
        (own("?x-amz-meta-snowball-auto-extract=true"), "not-allowed"),
    ] {
        let sent = String::from_utf8(rename.bytes()).unwrap();
        assert_eq!(gate.send(rename).reason(), reason, "{sent}");
    }
    assert!(stub.journal().is_empty());
    gate.send(copy("").field("x-amz-meta-rename", "true")).assert_ok();
    gate.send(own("?x-tigris-rename=true").field("x-amz-copy-source", "lake/own/b"))
        .assert_ok();
    gate.send(own("?versionId=3%2FL4k..J%2Br.&uploadId=a..b"))
        .assert_ok();
}

fn moving(path_from: &str) -> String {
    format!(
        "\n      - {{ name: move, match: {{ path: '/api/files/{{folder}}/{{*rest}}', methods: [PUT] }}, \
         fences: [{{ resource: 'folder/{{folder}}', path_from: {{ {path_from} }}, token: {{ header: Fencing-Token }} }}] }}"
    )
}

#[test]
fn a_path_in_the_query_is_fenced_or_refused() {
    let (stub, gate) = start_with(Setup::rules(&moving("query: to, prefix: /api/")).listener(PASS));
    gate.raise("folder/reports", 34);
    for (query, reason) in [
        ("to=/files/reports/a", "stale-token"),
        ("%74o=%2Ffiles%2F%72eports%2Fa+b%3F%25", "stale-token"),
        ("", "bad-request"),
        ("to=/api/files/own/a", "unmatched-write"),
        ("to=/files/own/a&to=/files/reports/a", "ambiguous-path"),
        ("to=/files/own/a&TO=/files/reports/a", "ambiguous-path"),
        ("to=/files/own/a,/files/reports/a", "ambiguous-path"),
        ("to=/files/own/%2E%2E/reports/a", "ambiguous-path"),
        ("to=/files/own/a%3F/../../reports/a", "ambiguous-path"),
        ("to=/files/my+reports/a", "ambiguous-path"),
        ("to=/files//reports/a", "ambiguous-path"),
        ("to=hdfs://node/files/reports/a", "ambiguous-path"),
        ("to=reports/a", "ambiguous-path"),
        ("to=", "ambiguous-path"),
    ] {
        assert_eq!(
            gate.send(put(&format!("/api/files/own/f?{query}"), 33)).reason(),
            reason,
            "{query}"
        );
    }
    gate.send(put("/api/free?to=/files/reports/a", 33))
        .assert_status(403, "unmatched-write");
    assert!(stub.journal().is_empty());
    gate.send(put("/api/free?to=/free/too", 33)).assert_ok();
    gate.send(put("/api/files/own/f?to=/files/reports/a", 34))
        .assert_ok();
}

#[test]
fn a_write_without_a_rule_cannot_use_the_header_field_of_a_rule() {
    let (_stub, gate) = start_with(Setup::rules(&moving("header: Move-To")).listener(PASS));
    let to = |path| gate.send(put("/api/free", 33).field("Move-To", path));
    to("/api/files/reports/a").assert_status(403, "unmatched-write");
    to("/api/free/too").assert_ok();
}

#[test]
fn path_from_needs_one_field_and_a_prefix_that_fits() {
    for (keys, problem) in [
        ("", "lacks the key \"header\" or \"query\""),
        ("header: A, query: a", "both header and query"),
        ("header: A, prefix: /api", "only for a path in the query"),
        ("query: a, prefix: /ap", "whole segments"),
        ("query: a, prefix: '/api/files/{folder}'", "without a capture"),
    ] {
        let text = format!(
            "listeners:\n  - name: a\n    bind: '127.0.0.1:1'\n    upstream: {{ url: 'http://a:2' }}\n    rules:{}",
            moving(keys)
        );
        let problems = fencegate::internals::protocols::parse("gate.yaml", &text, &|_| None)
            .map(drop)
            .unwrap_err()
            .to_string();
        assert!(problems.contains(problem), "{keys}: {problems}");
    }
}
