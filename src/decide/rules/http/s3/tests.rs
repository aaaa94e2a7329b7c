//! Requests to S3 are judged as the objects that they touch.

use std::sync::Arc;

use super::super::tests::{field, request, rule, set};
use super::S3Domains;
use crate::decide::rules::verdict::Verdict;
use crate::decide::rules::{
    HttpRule, HttpRules, ListenerTerms, LockMappings, LockNames, PathStrictness, RuleAction, RuleMode,
    RuleScratch, UnmatchedPolicy, take_over,
};

fn lenient(rules: Vec<HttpRule>) -> HttpRules {
    let guards = LockMappings::new([LockNames::parse("table/{t}", "tables/{t}").unwrap()]);
    HttpRules {
        paths: PathStrictness::Lenient,
        listener: ListenerTerms {
            guards: Arc::new(guards),
            only_observes: false,
        },
        ..set(rules)
    }
}

fn only(path: &str, resource: &str) -> HttpRules {
    lenient(vec![rule(path, resource)])
}

fn table_rule() -> HttpRule {
    rule("/lake/{table}/{*key}", "table/{table}")
}

fn tables() -> HttpRules {
    lenient(vec![table_rule()])
}

fn buckets() -> HttpRules {
    only("/{bucket}/{*key}", "bucket/{bucket}")
}

fn denial(path: &str) -> HttpRule {
    let mut denial = rule(path, "none");
    denial.terms.action = RuleAction::Deny;
    denial.fences = Box::default();
    denial
}

/// The verdict in words. `head` is `METHOD [HOST]TARGET`, with a field on each further line. Unless it has a
/// token, it gets the token 7.
fn judge(rules: &HttpRules, head: &str, keys: Option<&[&str]>) -> String {
    let mut lines = head.lines();
    let (method, url) = lines.next().unwrap().split_once(' ').unwrap();
    let (host, target) = url.split_at(url.find('/').unwrap());
    let token = (!head.contains("Fencing-Token")).then_some("Fencing-Token: 7");
    let fields = lines.chain(token).map(|line| line.split_once(": ").unwrap());
    let fields: Vec<_> = fields.map(field).collect();
    let request = request(method, host, target, &fields);
    let keys: Option<Vec<String>> = keys.map(|keys| keys.iter().map(|key| (*key).to_owned()).collect());
    let domains = S3Domains::new(vec!["s3.test".into()]);
    let mut scratch = RuleScratch::default();
    let judged = rules.extract_s3(&domains, &request, keys.as_deref(), &mut scratch);
    let claims = scratch.claims.all().map(|claim| {
        let kind = if claim.write { "" } else { "read " };
        format!(
            "{kind}{}={}",
            claim.resource,
            claim.token.map_or(0, |token| token.0)
        )
    });
    match scratch.claims.verdict() {
        Verdict::Refuse(objection) => objection.reason().as_str().into(),
        _ if judged.needs_keys => "needs keys".into(),
        Verdict::Pass => "pass".into(),
        Verdict::Compare | Verdict::Observe => claims.collect::<Vec<_>>().join(", "),
    }
}

#[track_caller]
fn check(rules: &HttpRules, cases: &[(&str, &str)]) {
    for (head, wanted) in cases {
        assert_eq!(judge(rules, head, None), *wanted, "{head}");
    }
}

#[test]
fn an_object_has_one_resource_in_every_spelling() {
    check(
        &tables(),
        &[
            ("PUT /lake/t/a", "table/t=7"),
            ("PUT s3.test:9000/lake/t/a", "table/t=7"),
            ("PUT lake.s3.test/t/a", "table/t=7"),
            ("PUT lake.s3.test/lake/t/a", "table/lake=7"),
            ("PUT lake.s3.test/%74%2Fa?partNumber=1&uploadId=u", "table/t=7"),
            (
                "POST /lake/t/a?uploads\nContent-Type: multipart/mixed",
                "table/t=7",
            ),
            ("PUT /lake/t/a%5Cb//c%25%20+", "table/t=7"),
            ("PUT /lake/t/a\\b", "table/t=7"),
            ("GET lake.s3.test/t/a", "read table/t=7"),
            ("PUT other.s3.test/lake/t/a", "unmatched-write"),
            ("PUT /%6Cake/t/a", "table/t=7"),
            ("HEAD /%24unlikely%24", "pass"),
            ("PUT /lake/a", "unmatched-write"),
            ("GET elsewhere.test/lake/t/a", "bad-request"),
            ("PUT lake.S3.test/lake/t/a", "bad-request"),
            ("PUT /lake//t/a", "ambiguous-path"),
            ("PUT lake.s3.test//t/a", "ambiguous-path"),
            ("PUT //lake/t/a", "ambiguous-path"),
            ("PUT /lake%2Ft/a", "ambiguous-path"),
            ("PUT /:lake/t/a", "ambiguous-path"),
            ("PUT /lake/t%5Cu/a", "ambiguous-path"),
            ("PUT /lake/t/..%5Cu/a", "ambiguous-path"),
            ("PUT /lake/t/%2E%2E%2Fu/a", "ambiguous-path"),
            ("PUT /lake/t/a%00", "ambiguous-path"),
            ("PUT /lake/t/Icon%0D", "table/t=7"),
            ("PUT /lake/%0Dt/a", "ambiguous-path"),
            ("PUT /%0Dlake/t/a", "ambiguous-path"),
            ("PUT /lake/t/..%09/u/a", "ambiguous-path"),
            ("PUT /lake/t__XLDIR__", "ambiguous-path"),
            ("POST /lake/t/a?select&select-type=2", "read table/t=7"),
            ("POST /lake/t/a?select&select-type=2&uploadId=1", "table/t=7"),
        ],
    );
    check(
        &only("/lake/{*key}", "{key}"),
        &[("PUT /lake/a%5Cb%2Fc%3Bd", "a\\b/c;d=7, a/b/c;d=7")],
    );
    check(
        &set(vec![table_rule()]),
        &[
            ("PUT /lake/t/a%5Cb", "table/t=7"),
            ("PUT /lake/t/a//b", "ambiguous-path"),
            ("PUT /lake/t/a%2Fb", "ambiguous-path"),
        ],
    );
}

#[test]
fn a_copy_reads_its_source() {
    check(
        &tables(),
        &[
            ("PUT /lake/t/a\nx-amz-copy-source: lake/t/b", "table/t=7"),
            (
                "PUT /lake/t/a\nx-amz-copy-source: /lake/u/b c?versionId=1",
                "table/t=7, read table/u=7",
            ),
            (
                "PUT /lake/t/a\nX-Amz-Copy-Source: lake%2Fu%2Fb",
                "table/t=7, read table/u=7",
            ),
            (
                "PUT /lake/t/a\nx-amz-copy-source: lake/u/b\nFencing-Lock: tables/t",
                "table/t=7",
            ),
            (
                "PUT /lake/u/a\nx-amz-copy-source: lake/t/b\nFencing-Lock: tables/t",
                "wrong-lock",
            ),
            ("PUT /lake/t/a\nx-amz-copy-source: other/b", "table/t=7"),
            (
                "PUT /lake/t/a\nx-amz-copy-source: lake/t/../u/b",
                "ambiguous-path",
            ),
            (
                "PUT /lake/t/a\nx-amz-copy-source: http://s3.test/lake/u/b",
                "ambiguous-path",
            ),
            (
                "PUT /lake/t/a\nx-amz-copy-source: a/b\nx-amz-copy-source: c/d",
                "ambiguous-path",
            ),
        ],
    );
}

#[test]
fn a_listing_reads_the_resource_in_which_its_prefix_lies() {
    check(
        &tables(),
        &[
            ("GET /lake?list-type=2&prefix=t%2F", "read table/t=7"),
            ("GET /lake/?prefix=t/day%3D1/part&delimiter=%2F", "read table/t=7"),
            ("GET lake.s3.test/?versions&prefix=/t//a", "read table/t=7"),
            ("GET /lake?uploads&prefix=a+b/", "read table/a b=7"),
            ("GET /lake?prefix=t/\nFencing-Lock: tables/u", "pass"),
            ("GET /lake?prefix=t", "pass"),
            ("GET /lake?prefix=", "pass"),
            ("HEAD /lake", "pass"),
            ("GET /", "pass"),
            ("GET /lake?prefix=t/&prefix=u/", "bad-request"),
        ],
    );
    check(
        &buckets(),
        &[
            ("GET /lake", "read bucket/lake=7"),
            ("GET /lake?prefix=t", "read bucket/lake=7"),
        ],
    );
    let rules = lenient(vec![
        rule("/lake", "lake"),
        rule("/lake/u/own/{*key}", "own"),
        rule("/lake/{table}/_log/{*key}", "table/{table}"),
        table_rule(),
    ]);
    check(
        &rules,
        &[
            ("GET /lake?prefix=t/", "read table/t=7"),
            ("GET /lake?prefix=u/own/", "read own=7"),
            ("GET /lake?prefix=u/", "read lake=7"),
            ("GET /lake", "read lake=7"),
        ],
    );
    check(&only("/lake/t/{*key}", "t"), &[("GET /lake", "pass")]);
    check(
        &only("/lake/{*key}", "{key}"),
        &[("GET /lake?prefix=t/a", "pass")],
    );
}

#[test]
fn a_folder_belongs_to_its_keys_and_those_above_can_be_made() {
    check(
        &tables(),
        &[
            ("PUT /lake/t/", "table/t=7"),
            ("DELETE /lake/t/", "table/t=7"),
            ("PUT /lake\nContent-Length: 120\nx-amz-acl: private", "pass"),
            ("PUT lake.s3.test/?x-id=CreateBucket", "pass"),
            ("PUT /other", "unmatched-write"),
            ("PUT /lake?lifecycle", "unmatched-write"),
            ("PUT /lake\nx-amz-acl: public-read-write", "unmatched-write"),
            ("PUT /lake\nX-Amz-Grant-Write: id=1", "unmatched-write"),
            ("PUT /lake\nX-HTTP-Method-Override: DELETE", "method-override"),
            ("PUT /lake?x-amz-acl=public-read-write", "unmatched-write"),
            ("PUT /lake\nx-minio-force-create: true", "unmatched-write"),
            (
                "PUT /lake\nx-amz-bucket-object-lock-enabled: true",
                "unmatched-write",
            ),
            ("DELETE /lake", "unmatched-write"),
        ],
    );
    check(&buckets(), &[("PUT /lake", "bucket/lake=7")]);
    let rules = only("/lake/tables/{table}/{*key}", "table/{table}");
    check(
        &rules,
        &[
            ("PUT /lake/tables/\nContent-Length: 0", "pass"),
            ("PUT /lake/tables/\nContent-Length: 1", "unmatched-write"),
            ("PUT /lake/tables/\nx-amz-copy-source: a/b", "unmatched-write"),
            ("PUT /lake/other/", "unmatched-write"),
        ],
    );
    let rules = lenient(vec![
        rule("/lake/state", "state"),
        table_rule(),
        rule("/{*key}", "rest"),
    ]);
    check(
        &rules,
        &[("PUT /lake/state/", "state=7"), ("PUT /lake/t/", "table/t=7")],
    );
}

#[test]
fn a_write_with_hidden_keys_needs_one_resource_for_all_of_them() {
    let form = "POST /lake\nContent-Type: Multipart/Form-Data; boundary=x";
    let hidden = [
        form,
        "POST lake.s3.test/",
        "POST /lake?delete\nContent-Type: multipart/form-data",
        "POST /lake/t/a\nContent-Type: multipart/form-data",
        "PUT /lake/t/a.tar\nX-Amz-Meta-Snowball-Auto-Extract: true",
        "PUT /lake/t/a?renameObject\nx-amz-rename-source: /u/a",
    ];
    let mut open = tables();
    open.unmatched.writes = UnmatchedPolicy::Pass;
    let with_denial = lenient(vec![
        denial("/lake/old/{*key}"),
        rule("/{bucket}/{*key}", "{bucket}"),
    ]);
    for head in hidden {
        check(&buckets(), &[(head, "bucket/lake=7")]);
        for rules in [&tables(), &open, &with_denial] {
            check(rules, &[(head, "not-allowed")]);
        }
    }
    check(
        &open,
        &[
            ("POST /other", "pass"),
            (
                "PUT /lake/t/a\nx-minio-force-delete: true\nx-amz-copy-source: lake/u/a",
                "table/t=7, read table/u=7",
            ),
            ("DELETE /lake/t/a\nx-minio-force-delete: true", "table/t=7"),
            ("DELETE /lake/t\nx-minio-force-delete: true", "table/t=7"),
            ("DELETE /lake\nx-minio-force-delete: true", "not-allowed"),
        ],
    );
    let mut observed = table_rule();
    observed.terms.mode = RuleMode::Observe;
    let mut rules = lenient(vec![observed]);
    check(&rules, &[(form, "not-allowed")]);
    rules.unmatched.writes = UnmatchedPolicy::Pass;
    check(&rules, &[(form, "")]);
}

#[test]
fn each_key_of_a_delete_objects_is_a_delete() {
    check(
        &tables(),
        &[
            ("POST /lake?delete", "needs keys"),
            ("POST lake.s3.test/?delete=&x-id=DeleteObjects", "needs keys"),
            ("POST /lake/t/a?delete", "bad-request"),
            ("POST /lake?Delete", "bad-request"),
            ("POST /lake?a;delete", "bad-request"),
            ("POST /lake?delete\nContent-Encoding: gzip", "bad-request"),
            (
                "POST /lake?delete\nx-amz-content-sha256: STREAMING-UNSIGNED-PAYLOAD-TRAILER",
                "bad-request",
            ),
        ],
    );
    check(
        &lenient(vec![denial("/lake"), table_rule()]),
        &[("POST /lake?delete", "not-allowed")],
    );
    let list = "POST /lake?delete\nFencing-Tokens: tables/t=1,tables/u=2";
    for (head, keys, wanted) in [
        (
            "POST /lake?delete",
            &["t/a", "t/", "t/%2F..\\x?y"][..],
            "table/t=7",
        ),
        ("POST /lake?delete", &["t/a", "u/a"], "table/t=7, table/u=7"),
        ("POST /lake?delete", &["t", "t/a"], "table/t=7"),
        ("POST /lake?delete", &[" t/a"], "table/ t=7, table/t=7"),
        ("POST /lake?delete", &["t/a", "u"], "unmatched-write"),
        ("POST /lake?delete", &["t/a", "/u/a"], "ambiguous-path"),
        ("POST /lake?delete", &["t/../u/a"], "ambiguous-path"),
        ("POST /lake?delete", &["\nt/a"], "ambiguous-path"),
        (
            "POST /lake?delete\nFencing-Lock: tables/t",
            &["t/a", "u/a"],
            "wrong-lock",
        ),
        (list, &["u/a", "t/a"], "table/u=2, table/t=1"),
    ] {
        assert_eq!(judge(&tables(), head, Some(keys)), wanted, "{head} {keys:?}");
    }
}

#[test]
fn after_a_reload_each_object_has_its_earlier_name_too() {
    let rules = tables();
    take_over(&rules, [&Arc::new(only("/lake/{table}/{*key}", "old/{table}"))]);
    let list = "POST /lake?delete\nFencing-Tokens: tables/t=1,tables/u=2";
    assert_eq!(
        judge(&rules, list, Some(&["t/a", "u/a"])),
        "table/t=1, old/t=1, table/u=2, old/u=2"
    );
    check(&rules, &[("GET /lake?prefix=t/", "read table/t=7, read old/t=7")]);
    let rules = tables();
    take_over(
        &rules,
        [&Arc::new(only("/lake/{table}/{day}/{*key}", "old/{day}"))],
    );
    check(&rules, &[("GET /lake?prefix=t/", "read table/t=7")]);
}
