//! Tests the HTTP rules with whole requests: which requests are fenced and under which names, which pass, and which
//! are refused.

mod any_path;
mod conditions;
mod lenient;
mod places;
mod tokens;

use httparse::Header;

use crate::base::{Reason, Token, TokenFormat};
use crate::decide::rules::verdict::Verdict;
use crate::decide::rules::{
    AnyRule, BodyTerms, ClientIdentity, HeadMatch, HttpFence, HttpRule, HttpRuleInput, HttpRules,
    HttpTokenCarrier, MissingTokenPolicy, PathPattern, PathStrictness, ReadPolicy, RequestConditions,
    RequestContent, ResourceTemplate, RuleMode, RuleScratch, RuleTerms, SAFE_METHODS, TokenSource,
    UnmatchedPolicies, UnmatchedPolicy,
};

const TOKEN: (&str, &str) = ("Fencing-Token", "7");
pub(in crate::decide::rules) const ONLY_READS: UnmatchedPolicies = UnmatchedPolicies {
    reads: UnmatchedPolicy::Pass,
    writes: UnmatchedPolicy::Deny,
};

fn fence(resource: &str, header: &str, format: TokenFormat, path: &PathPattern) -> HttpFence {
    HttpFence {
        resource: ResourceTemplate::parse(resource, path, &[]).unwrap(),
        path_from: None,
        token: in_header(header),
        format,
        max_step: None,
    }
}

pub(in crate::decide::rules) fn field<'a>((name, value): (&'a str, &'a str)) -> Header<'a> {
    let value = value.as_bytes();
    Header { name, value }
}

pub(super) fn request<'a>(
    method: &'a str,
    host: &'a str,
    target: &'a str,
    fields: &'a [Header<'a>],
) -> HttpRuleInput<'a> {
    HttpRuleInput {
        method,
        target,
        host,
        fields,
        from: ClientIdentity::at([127, 0, 0, 1].into()),
    }
}

/// Random numbers, each below the given bound.
fn xorshift(mut seed: u64) -> impl FnMut(usize) -> usize {
    move |below| {
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        usize::try_from(seed % below as u64).unwrap()
    }
}

pub(in crate::decide::rules) fn rule(path: &str, resource: &str) -> HttpRule {
    let path = PathPattern::parse(path).unwrap();
    HttpRule {
        terms: RuleTerms {
            name: "r".into(),
            ..RuleTerms::default()
        },
        fences: [fence(resource, "Fencing-Token", TokenFormat::Integer, &path)].into(),
        path,
        methods: None,
        safe_methods: None,
        conditions: RequestConditions::default(),
        body: BodyTerms::default(),
    }
}

pub(in crate::decide::rules) fn set(mut rules: Vec<HttpRule>) -> HttpRules {
    for (index, rule) in rules.iter_mut().enumerate() {
        rule.terms.index = index;
    }
    HttpRules {
        rules: rules.into(),
        safe_methods: SAFE_METHODS.map(Box::from).into(),
        paths: PathStrictness::Strict,
        unmatched: ONLY_READS,
        ..HttpRules::default()
    }
}

/// Resources `bucket/…` below `/b/`, and `orders/…` below `/orders/`. No rule matches other paths.
fn example() -> HttpRules {
    set(vec![
        rule("/b/{bucket}/{*key}", "bucket/{bucket}"),
        rule("/orders/{id}", "orders/{id}"),
    ])
}

/// The result of judging a request, in words. For a fenced request, its resources and tokens.
fn ask(rules: &HttpRules, method: &str, target: &str, fields: &[(&str, &str)]) -> String {
    ask_at("Store.test:8080", rules, method, target, fields)
}

fn ask_at(host: &str, rules: &HttpRules, method: &str, target: &str, fields: &[(&str, &str)]) -> String {
    let fields: Vec<_> = fields.iter().copied().map(field).collect();
    let request = request(method, host, target, &fields);
    let mut scratch = RuleScratch::default();
    let write = rules
        .extract(&request, RequestContent::Unread, &mut scratch)
        .write;
    match (scratch.claims.objection(), scratch.claims.verdict()) {
        (Some(objection), _) => objection.reason().as_str().into(),
        (None, Verdict::Pass) => "pass".into(),
        (None, _) => {
            let claims = scratch.claims.all().map(|c| match c.token {
                Some(Token(n)) => format!("{}={n}", c.resource),
                None => format!("{}=none", c.resource),
            });
            let claims = claims.collect::<Vec<_>>().join(" ");
            if write { claims } else { format!("read {claims}") }
        }
    }
}

/// Whether the refusal of this request holds even if its rule only observes.
fn refusal_binds(rules: &HttpRules, method: &str, target: &str, fields: &[Header<'_>]) -> bool {
    let mut scratch = RuleScratch::default();
    rules.extract(
        &request(method, "h", target, fields),
        RequestContent::Unread,
        &mut scratch,
    );
    scratch.claims.objection().unwrap().observer().is_none()
}

/// The result of matching each rule against the request's head.
fn head_matches(rules: &HttpRules, request: &HttpRuleInput<'_>) -> Vec<HeadMatch> {
    let (path, view) = rules.request_view(request, &Default::default(), RequestContent::Unread);
    let mut segments = Default::default();
    rules.read_path(path, &mut segments).unwrap();
    rules
        .rules
        .iter()
        .map(|rule| rule.match_head(&view, &segments))
        .collect()
}

pub(in crate::decide::rules) fn in_header(name: &str) -> TokenSource {
    TokenSource {
        carrier: HttpTokenCarrier::Header([name.into()].into()),
        pattern: None,
    }
}

fn put(rules: &HttpRules, target: &str) -> String {
    ask(rules, "PUT", target, &[TOKEN])
}

#[test]
fn targets_of_writes_are_named_or_refused() {
    let rules = example();
    for (target, verdict) in [
        // Every backend reads these paths alike.
        ("/orders/1", "orders/1=7"),
        ("/orders/1/", "orders/1=7"),
        ("/orders/1?x=1", "orders/1=7"),
        ("/orders/1?", "orders/1=7"),
        ("/orders/1?a/../b", "orders/1=7"),
        ("/orders/1/?x=%2F%zz", "orders/1=7"),
        ("/%6Frders/1", "orders/1=7"),
        ("/%6frders/%31", "orders/1=7"),
        ("/orders/a%20b", "orders/a b=7"),
        ("/orders/a+b", "orders/a+b=7"),
        ("/orders/a:b@c,d=e&f", "orders/a:b@c,d=e&f=7"),
        ("/orders/%C3%A4", "orders/ä=7"),
        ("/orders/ä", "orders/ä=7"),
        ("/orders/%25", "orders/%=7"),
        ("/orders/%252F", "orders/%2F=7"),
        ("/orders/%3F", "orders/?=7"),
        ("/orders/...", "orders/...=7"),
        ("/orders/.hidden", "orders/.hidden=7"),
        ("/orders/a.", "orders/a.=7"),
        ("/orders/..a", "orders/..a=7"),
        ("/b/x/k", "bucket/x=7"),
        ("/b/x/k/l/m", "bucket/x=7"),
        ("/b/x/k/", "bucket/x=7"),
        ("/b/x/k;v=1", "bucket/x=7"),
        ("/b/x/k%3Bv=1/l", "bucket/x=7"),
        ("/b/%78/k", "bucket/x=7"),
        // No rule matches these paths.
        ("/", "unmatched-write"),
        ("/orders", "unmatched-write"),
        ("/orders/", "unmatched-write"),
        ("/orders/1/2", "unmatched-write"),
        ("/Orders/1", "unmatched-write"),
        ("/b/x", "unmatched-write"),
        ("/b/x/", "unmatched-write"),
        ("/other", "unmatched-write"),
        ("/ordersx/1", "unmatched-write"),
        ("/other;x", "unmatched-write"),
        // Backends could read these paths in different ways.
        ("/orders/.", "ambiguous-path"),
        ("/orders/..", "ambiguous-path"),
        ("/orders/./1", "ambiguous-path"),
        ("/x/../orders/1", "ambiguous-path"),
        ("/orders/%2e", "ambiguous-path"),
        ("/orders/%2E%2e/1", "ambiguous-path"),
        ("/orders/.%2e/1", "ambiguous-path"),
        ("/orders/..;/1", "ambiguous-path"),
        ("/orders/.;x=1/1", "ambiguous-path"),
        ("/orders/%2e%2e%3b/1", "ambiguous-path"),
        ("/orders//1", "ambiguous-path"),
        ("//orders/1", "ambiguous-path"),
        ("/orders/1//", "ambiguous-path"),
        ("//", "ambiguous-path"),
        ("/orders/;x/1", "ambiguous-path"),
        ("/orders/1%2F2", "ambiguous-path"),
        ("/orders%2f1", "ambiguous-path"),
        ("/orders/1%2F", "ambiguous-path"),
        ("/orders\\1", "ambiguous-path"),
        ("/orders%5C1", "ambiguous-path"),
        ("/orders/%5c", "ambiguous-path"),
        ("/orders/1%00", "ambiguous-path"),
        ("/orders/1%0a", "ambiguous-path"),
        ("/orders/1%7F", "ambiguous-path"),
        ("/orders/1\u{1}", "ambiguous-path"),
        ("/orders/1\u{7f}", "ambiguous-path"),
        ("/orders/1\t", "ambiguous-path"),
        ("/orders/1 2", "ambiguous-path"),
        ("/orders/1#x", "ambiguous-path"),
        ("/orders/%", "ambiguous-path"),
        ("/orders/%6", "ambiguous-path"),
        ("/orders/%zz", "ambiguous-path"),
        ("/orders/%+1", "ambiguous-path"),
        ("/orders/%u0041", "ambiguous-path"),
        ("/orders/%C0%AF", "ambiguous-path"),
        ("/orders/%FF", "ambiguous-path"),
        ("/orders/1;v=2", "ambiguous-path"),
        ("/orders/1%3Bv=2", "ambiguous-path"),
        ("/orders;v=2/1", "ambiguous-path"),
        ("/orders%3b/1", "ambiguous-path"),
        ("/b/x;y/k", "ambiguous-path"),
        ("/b;y/x/k", "ambiguous-path"),
        ("/free//x", "ambiguous-path"),
        ("/free/%2e%2e/x", "ambiguous-path"),
        ("orders/1", "ambiguous-path"),
        ("*", "ambiguous-path"),
        ("", "ambiguous-path"),
    ] {
        assert_eq!(put(&rules, target), verdict, "{target:?}");
    }
}

#[test]
fn an_ambiguous_read_passes_only_if_no_rule_could_take_it() {
    let rules = example();
    for (target, verdict) in [
        ("/free//x", "pass"),
        ("/free/%2F", "pass"),
        ("/free/../x", "pass"),
        ("/orders//1", "ambiguous-path"),
        ("//orders/1", "ambiguous-path"),
        ("/free/../orders/1", "ambiguous-path"),
        ("/orders%2F1", "ambiguous-path"),
        ("/orders;x/1", "ambiguous-path"),
        ("/b/x//", "ambiguous-path"),
        ("/orders/1", "pass"),
    ] {
        assert_eq!(ask(&rules, "GET", target, &[]), verdict, "{target:?}");
    }
    let token = [("fencing-TOKEN", "7")];
    assert_eq!(ask(&rules, "GET", "/free//x", &token), "ambiguous-path");
    assert_eq!(ask(&rules, "GET", "/free/x", &token), "pass");
    assert_eq!(ask(&rules, "OPTIONS", "*", &token), "pass");
}

#[test]
fn reads_are_compared_when_they_carry_a_token() {
    let mut rules = example();
    assert_eq!(ask(&rules, "GET", "/orders/1", &[TOKEN]), "read orders/1=7");
    assert_eq!(ask(&rules, "HEAD", "/orders/1", &[]), "pass");
    assert_eq!(
        ask(&rules, "GET", "/orders/1", &[("Fencing-Token", "x")]),
        "malformed-token"
    );
    assert_eq!(
        ask(&rules, "get", "/orders/1", &[]),
        "missing-token",
        "methods are case-sensitive"
    );
    rules.rules[1].terms.reads = ReadPolicy::Ignore;
    assert_eq!(ask(&rules, "GET", "/orders/1", &[("Fencing-Token", "x")]), "pass");
    rules.unmatched.reads = UnmatchedPolicy::Deny;
    assert_eq!(ask(&rules, "GET", "/other", &[]), "not-allowed");
}

#[test]
fn a_token_is_one_field_in_the_rules_format() {
    let rules = example();
    let with = |fields: &[(&str, &str)]| ask(&rules, "PUT", "/orders/1", fields);
    assert_eq!(with(&[("fencing-token", " 7\t")]), "orders/1=7");
    assert_eq!(with(&[]), "missing-token");
    for bad in [
        "",
        " ",
        "x",
        "7,8",
        "7, 7",
        "-1",
        "07",
        "1.2",
        "18446744073709551616",
    ] {
        assert_eq!(with(&[("Fencing-Token", bad)]), "malformed-token", "{bad:?}");
    }
    assert_eq!(with(&[TOKEN, TOKEN]), "malformed-token");
    assert_eq!(with(&[TOKEN, ("fencing-token", "")]), "malformed-token");
}

#[test]
fn writes_without_a_token_pass_if_the_rule_allows_it() {
    for missing in [MissingTokenPolicy::Pass, MissingTokenPolicy::PassUntilFenced] {
        let mut rules = example();
        rules.rules[1].terms.missing = missing;
        assert_eq!(ask(&rules, "PUT", "/orders/1", &[]), "orders/1=none");
        assert_eq!(
            ask(&rules, "PUT", "/orders/1", &[("Fencing-Token", "")]),
            "malformed-token"
        );
    }
}

#[test]
fn the_first_rule_for_path_and_method_takes_the_request() {
    let mut first = rule("/{a}/{b}", "first/{a}");
    first.methods = Some(["DELETE".into()].into());
    let rules = set(vec![first, rule("/{a}/{*b}", "second/{a}")]);
    let with = |method| ask(&rules, method, "/x/y", &[("Fencing-Token", "1")]);
    assert_eq!(with("DELETE"), "first/x=1");
    assert_eq!(put(&rules, "/x/y"), "second/x=7");
    assert_eq!(with("GET"), "read first/x=1", "safe methods go by path alone");
    assert_eq!(with("delete"), "bad-request");
    assert_eq!(put(&rules, "/x"), "unmatched-write");
    let request = request("PUT", "", "/x/y", &[]);
    assert_eq!(
        head_matches(&rules, &request),
        [HeadMatch::OtherMethod, HeadMatch::Matches]
    );
}

#[test]
fn unmatched_writes_pass_only_if_the_listener_allows_it() {
    let mut rules = example();
    rules.unmatched.writes = UnmatchedPolicy::Pass;
    assert_eq!(put(&rules, "/other"), "pass");
    assert_eq!(put(&rules, "/other/../orders/1"), "ambiguous-path");
    assert_eq!(put(&rules, "/orders;x/1"), "ambiguous-path");
}

#[test]
fn fields_that_ask_for_another_method_are_refused() {
    let rules = example();
    for name in [
        "X-HTTP-Method-Override",
        "x-http-method",
        "X-Method-Override",
        "X_HTTP_Method_Override",
        "X-Original-Method",
    ] {
        let fields = [TOKEN, (name, "DELETE")];
        for method in ["PUT", "POST", "GET"] {
            assert_eq!(
                ask(&rules, method, "/orders/1", &fields),
                "method-override",
                "{method} {name}"
            );
        }
        for target in ["/free/x", "/free//x"] {
            let verdict = ask(&rules, "GET", target, &[(name, "DELETE")]);
            assert_eq!(verdict, "method-override", "{target} {name}");
        }
    }
    assert_eq!(
        ask(&rules, "PUT", "/orders/1", &[TOKEN, ("X-HTTP-Methods", "x")]),
        "orders/1=7"
    );
}

#[test]
fn fields_that_ask_for_another_path_are_refused_if_they_could_bypass_a_rule() {
    let mut rules = example();
    rules.unmatched.writes = UnmatchedPolicy::Pass;
    for name in [
        "X-Original-URL",
        "x-rewrite-url",
        "X_Original_URL",
        "X_REWRITE_URL",
    ] {
        let path = (name, "/orders/2");
        for (method, target, fields) in [
            ("PUT", "/orders/1", &[TOKEN, path][..]),
            ("GET", "/orders/1", &[TOKEN, path]),
            ("GET", "/orders/1", &[path]),
            ("PUT", "/free/x", &[path]),
            ("GET", "/free/x", &[TOKEN, path]),
            ("GET", "/free//x", &[TOKEN, path]),
            ("OPTIONS", "*", &[path]),
        ] {
            let verdict = ask(&rules, method, target, fields);
            assert_eq!(verdict, "ambiguous-path", "{method} {target} {fields:?}");
        }
        assert_eq!(ask(&rules, "GET", "/free/x", &[path]), "pass");
    }
    assert_eq!(
        ask(&rules, "OPTIONS", "*", &[("X-HTTP-Method", "PUT")]),
        "method-override"
    );
}

#[test]
fn a_connection_field_cannot_take_the_token_away() {
    let rules = example();
    let with = |value| ask(&rules, "PUT", "/orders/1", &[TOKEN, ("Connection", value)]);
    assert_eq!(with("keep-alive"), "orders/1=7");
    assert_eq!(with("fencing-token"), "bad-request");
    assert_eq!(with("close ,\tFencing-Token , x"), "bad-request");
    let named = set(vec![rule("/{*all}", "x/{header.X-Share}")]);
    let fields = [TOKEN, ("X-Share", "s"), ("Connection", "x-share")];
    assert_eq!(ask(&named, "PUT", "/a", &fields), "bad-request");
}

#[test]
fn names_come_from_host_header_and_query() {
    let host = set(vec![rule("/{*all}", "h/{host}")]);
    assert_eq!(put(&host, "/a"), "h/store.test=7");
    let header = set(vec![rule("/{*all}", "s/{header.X-Share}")]);
    let with = |values: &[&str]| {
        let mut fields = vec![TOKEN];
        fields.extend(values.iter().map(|v| ("x-share", *v)));
        ask(&header, "PUT", "/a", &fields)
    };
    assert_eq!(with(&[" a b "]), "s/a b=7");
    assert_eq!(with(&[]), "bad-request");
    assert_eq!(with(&["a", "a"]), "ambiguous-path");
    for twin in ["X_Share", "x_share", "X.Share"] {
        for fields in [[("X-Share", "a"), (twin, "b")], [(twin, "b"), ("X-Share", "a")]] {
            let fields = [&[TOKEN][..], &fields].concat();
            assert_eq!(ask(&header, "PUT", "/a", &fields), "ambiguous-path", "{twin}");
        }
        let alone = [TOKEN, (twin, "b")];
        assert_eq!(ask(&header, "PUT", "/a", &alone), "bad-request", "{twin}");
    }
    assert_eq!(with(&[" "]), "bad-request");
    for odd in ["a/../b", "./a", "a//b", "/a", "a\\b", "a\u{7f}"] {
        assert_eq!(with(&[odd]), "ambiguous-path", "{odd:?}");
    }
}

#[test]
fn a_query_field_names_a_resource_only_if_it_can_be_read_in_one_way() {
    let rules = set(vec![rule("/q", "q/{query.bucket}")]);
    for (query, verdict) in [
        ("bucket=a", "q/a=7"),
        ("x&bucket=a&y=%zz", "q/a=7"),
        ("b%75cket=%61", "q/a=7"),
        ("bucket=a%2Fb", "q/a/b=7"),
        ("bucket=a=b", "q/a=b=7"),
        ("bucket=a%2Bb", "q/a+b=7"),
        ("", "bad-request"),
        ("bucket", "bad-request"),
        ("bucket=", "bad-request"),
        ("Bucket=a", "bad-request"),
        ("xbucket=a", "bad-request"),
        ("bucket=a&bucket=a", "ambiguous-path"),
        ("bucket=a&b%75cket=b", "ambiguous-path"),
        ("bucket=a&BUCKET=b", "ambiguous-path"),
        ("bucket=a;bucket=b", "ambiguous-path"),
        ("bucket=a+b", "q/a b=7 q/a+b=7"),
        ("bucket=%zz", "ambiguous-path"),
        ("bucket=%FF", "ambiguous-path"),
        ("bucket=%00", "ambiguous-path"),
        ("bucket=a%2F..%2Fb", "ambiguous-path"),
        ("%zz=1&bucket=a", "ambiguous-path"),
        ("bucket=a&bucket[]=b", "ambiguous-path"),
        ("bucket[x]=b&bucket=a", "ambiguous-path"),
        ("bucket=a&[bucket]=b", "ambiguous-path"),
        ("bucket=a&bucket]=b", "ambiguous-path"),
        ("bucket=a&bucket%5B%5D=b", "ambiguous-path"),
        ("bucket=a&bucket%00=b", "ambiguous-path"),
        ("bucket=a&bucket%00x=b", "ambiguous-path"),
        ("bucket=a&%20Bucket%20=b", "ambiguous-path"),
        ("bucket[]=a", "bad-request"),
        ("bucket%00=a", "bad-request"),
        ("bucket=a&bucket.x=b&bucket_x=c&xbucket[]=d&x[bucket]=e", "q/a=7"),
    ] {
        assert_eq!(put(&rules, &format!("/q?{query}")), verdict, "{query:?}");
    }
    assert_eq!(put(&rules, "/q"), "bad-request");
    let dotted = set(vec![rule("/q", "q/{query.my.id}")]);
    assert_eq!(put(&dotted, "/q?my.id=a"), "q/a=7");
    for twin in ["my_id", "my%20id", "MY.ID", "my[id", "my.id[]"] {
        assert_eq!(
            put(&dotted, &format!("/q?my.id=a&{twin}=b")),
            "ambiguous-path",
            "{twin}"
        );
    }
    let listed = set(vec![rule("/q", "q/{query.id[]}")]);
    assert_eq!(put(&listed, "/q?id[]=a"), "q/a=7");
    assert_eq!(put(&listed, "/q?id[]=a&id=b"), "ambiguous-path");
}

fn two_fences(first: &str, second: &str, missing: MissingTokenPolicy) -> HttpRules {
    let mut both = rule("/{t}/{p}", "x");
    both.fences = [
        fence(first, "A", TokenFormat::Integer, &both.path),
        fence(second, "B", TokenFormat::Integer, &both.path),
    ]
    .into();
    both.terms.missing = missing;
    set(vec![both])
}

#[test]
fn each_fence_has_a_claim_and_two_for_the_same_resource_become_one() {
    let rules = two_fences("controller", "partition/{t}", MissingTokenPolicy::Deny);
    let with = |rules: &HttpRules, fields: &[(&str, &str)]| ask(rules, "PUT", "/t/0", fields);
    assert_eq!(
        with(&rules, &[("a", "1"), ("b", "2")]),
        "controller=1 partition/t=2"
    );
    assert_eq!(with(&rules, &[("a", "1")]), "missing-token");
    assert_eq!(with(&rules, &[("a", "1"), ("b", "x")]), "malformed-token");
    assert_eq!(ask(&rules, "GET", "/t/0", &[("b", "2")]), "read partition/t=2");

    let same = two_fences("p/{t}", "p/{p}", MissingTokenPolicy::Deny);
    let at_one = |fields: &[(&str, &str)]| ask(&same, "PUT", "/0/0", fields);
    assert_eq!(at_one(&[("a", "1"), ("b", "1")]), "p/0=1");
    assert_eq!(at_one(&[("a", "1"), ("b", "2")]), "bad-request");
    assert_eq!(
        ask(&same, "PUT", "/0/1", &[("a", "1"), ("b", "2")]),
        "p/0=1 p/1=2"
    );

    for (missing, verdict) in [
        (MissingTokenPolicy::Pass, "p/0=1"),
        (MissingTokenPolicy::PassUntilFenced, "missing-token"),
    ] {
        let rules = two_fences("p/{t}", "p/{p}", missing);
        assert_eq!(ask(&rules, "PUT", "/0/0", &[("a", "1")]), verdict);
        assert_eq!(ask(&rules, "PUT", "/0/0", &[("b", "1")]), verdict);
        assert_eq!(ask(&rules, "PUT", "/0/0", &[]), "p/0=none");
        assert_eq!(ask(&rules, "PUT", "/0/1", &[("b", "1")]), "p/0=none p/1=1");
    }
}

#[test]
fn if_two_fences_name_a_resource_the_smaller_step_counts() {
    for (steps, counts) in [
        ([Some(9), Some(5)], Some(5)),
        ([None, Some(5)], Some(5)),
        ([Some(9), None], Some(9)),
        ([None, None], None),
    ] {
        let mut rules = two_fences("p/{t}", "p/{p}", MissingTokenPolicy::Deny);
        for (fence, step) in rules.rules[0].fences.iter_mut().zip(steps) {
            fence.max_step = step;
        }
        let fields = [("A", b"1"), ("B", b"1")].map(|(name, value)| Header { name, value });
        let request = request("PUT", "h", "/0/0", &fields);
        let mut scratch = RuleScratch::default();
        rules.extract(&request, RequestContent::Unread, &mut scratch);
        assert_eq!(scratch.claims.verdict(), Verdict::Compare);
        assert_eq!(scratch.claims.all().len(), 1);
        assert_eq!(scratch.claims.get(0).unwrap().max_step, counts, "{steps:?}");
    }
}

#[test]
fn fold_case_gives_all_spellings_the_same_name() {
    let mut folding = rule("/Share/{name}", "Share/{name}");
    folding.terms.fold_case = true;
    let rules = set(vec![folding]);
    for target in ["/Share/Docs", "/sHARE/dOCS", "/share/%44ocs"] {
        assert_eq!(put(&rules, target), "share/docs=7", "{target}");
    }
    assert_eq!(put(&rules, "/share/%C3%84"), "share/ä=7");
    assert_eq!(put(&rules, "/share;x/a"), "ambiguous-path");
}

#[test]
fn each_fence_reads_its_own_token_format() {
    let path = PathPattern::parse("/{x}").unwrap();
    for (format, text, value) in [
        (TokenFormat::Hex, "0xff", 255),
        (TokenFormat::Pair, "1.2", (1u128 << 64) + 2),
    ] {
        let mut one = rule("/{x}", "x");
        one.fences = [fence("x", "T", format, &path)].into();
        assert_eq!(
            ask(&set(vec![one]), "PUT", "/a", &[("t", text)]),
            format!("x={value}")
        );
    }
}

#[test]
fn a_request_whose_rule_is_uncertain_is_refused_even_by_an_observing_rule() {
    let mut observing = rule("/orders/{id}", "orders/{id}");
    observing.terms.mode = RuleMode::Observe;
    let rules = set(vec![observing]);
    for (target, token, binds) in [
        ("/orders/1", "x", false),
        ("/orders/1;a", "1", true),
        ("/orders/..", "1", true),
    ] {
        let fields = [field(("Fencing-Token", token))];
        assert_eq!(refusal_binds(&rules, "PUT", target, &fields), binds, "{target}");
    }
}

#[test]
fn a_refusal_says_which_claim_it_is_about() {
    let rules = example();
    let request = request("PUT", "h", "/orders/1", &[]);
    let mut scratch = RuleScratch::default();
    rules.extract(&request, RequestContent::Unread, &mut scratch);
    match scratch.claims.verdict() {
        Verdict::Refuse(refusal) => {
            assert_eq!(refusal.reason(), Reason::MissingToken);
            assert_eq!(
                scratch.claims.get(refusal.claim.unwrap()).unwrap().resource,
                "orders/1"
            );
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn invalid_patterns_and_templates_are_refused() {
    for bad in [
        "", "orders", "/a/", "//", "/a//b", "/./a", "/..", "/{a", "/a}", "/{}", "/{*}", "/{a}{b}", "/{a};x",
        "/{*a}/b", "/{a}/{a}", "/{host}", "/{a.b}", "/*", "/a/**", "/%61", "/a\\b", "/a?b",
    ] {
        assert!(PathPattern::parse(bad).is_err(), "{bad:?}");
    }
    let path = PathPattern::parse("/{a}/{*b}").unwrap();
    for bad in [
        "",
        "{c}",
        "x/{a}{b}",
        "{a",
        "a}",
        "{header.}",
        "{header.a b}",
        "{header.Host}",
        "{query.}",
        "{a}{host}",
        "{}",
        "x\n",
    ] {
        assert!(ResourceTemplate::parse(bad, &path, &[]).is_err(), "{bad:?}");
    }
    for good in [
        "x",
        "{a}",
        "{a}/{b}",
        "{*b}",
        "{host}/{a}",
        "{header.X-A}",
        "{query.a b}",
    ] {
        assert!(ResourceTemplate::parse(good, &path, &[]).is_ok(), "{good:?}");
    }
}

#[test]
fn templates_overlap_if_some_name_fits_both() {
    let path = PathPattern::parse("/{a}/{b}/{*rest}").unwrap();
    let read = |text| ResourceTemplate::parse(text, &path, &[]).unwrap();
    for (first, second, fold_case, wanted) in [
        ("bucket/{a}", "bucket/{b}", false, true),
        ("bucket/{a}", "bucket/x", false, true),
        ("bucket/{a}", "bucket/x/y", false, false),
        ("bucket/{a}", "bucket/{a}/{b}", false, false),
        ("bucket/{rest}", "bucket/{a}/{b}", false, true),
        ("bucket/{a}", "orders/{a}", false, false),
        ("bucket/{a}", "bucket", false, false),
        ("bucket/{a}", "bucket/", false, false),
        ("{a}", "{rest}", false, true),
        ("{a}/x", "{query.q}", false, true),
        ("{a}-x", "y-{a}", false, true),
        ("{a}-x", "y", false, false),
        ("{a}bc", "abc", false, true),
        ("{a}abc", "abc", false, false),
        ("B/{a}", "b/{a}", false, false),
        ("B/{a}", "b/{a}", true, true),
        ("x", "x", false, true),
        ("x", "xy", false, false),
    ] {
        for (one, other) in [(first, second), (second, first)] {
            let overlaps = read(one).shape().overlaps(&read(other).shape(), fold_case);
            assert_eq!(overlaps, wanted, "{one} {other}");
        }
    }
}

#[test]
fn a_rule_covers_a_later_one_that_can_never_match() {
    let mut some = rule("/{a}/{*b}", "x");
    some.methods = Some(["PUT".into()].into());
    assert!(rule("/{a}/{*b}", "x").covers(&rule("/orders/{id}", "x")));
    assert!(!some.covers(&rule("/orders/{id}", "x")));
    assert!(rule("/{a}/{*b}", "x").covers(&some));
    assert!(!rule("/orders/{id}", "x").covers(&rule("/{a}/{b}", "x")));
    assert!(!rule("/{a}/{b}", "x").covers(&rule("/{a}/{*b}", "x")));
}

#[test]
fn a_write_to_a_destination_with_another_resource_is_refused() {
    let with = |rules: &HttpRules, target: &str, values: &[&str]| {
        let mut fields = vec![TOKEN];
        fields.extend(values.iter().map(|v| ("destination", *v)));
        ask(rules, "MOVE", target, &fields)
    };
    let mut rules = example();
    for (destination, verdict) in [
        ("/b/x/other", "bucket/x=7"),
        ("http://store.test:8080/b/x/other/", "bucket/x=7"),
        (" HTTPS://STORE.test:8080/%62/x/other?q ", "bucket/x=7"),
        ("/b/y/other", "unmatched-write"),
        ("/orders/1", "unmatched-write"),
        ("/free", "unmatched-write"),
        ("http://store.test/b/x/other", "ambiguous-path"),
        ("http://elsewhere/b/x/other", "ambiguous-path"),
        ("http://u@store.test:8080/b/x/other", "ambiguous-path"),
        ("http://store.test:8080", "ambiguous-path"),
        ("//store.test:8080/b/x/other", "ambiguous-path"),
        ("/b/x/../y/other", "ambiguous-path"),
        ("/b/x//other", "ambiguous-path"),
        ("/b;z/x/other", "ambiguous-path"),
        ("b/x/other", "ambiguous-path"),
        ("ftp://store.test/b/x/other", "ambiguous-path"),
        ("", "ambiguous-path"),
    ] {
        assert_eq!(with(&rules, "/b/x/k", &[destination]), verdict, "{destination:?}");
    }
    assert_eq!(with(&rules, "/b/x/k", &["/b/x/l", "/b/x/l"]), "ambiguous-path");
    assert_eq!(with(&rules, "/b/x/k", &[]), "bucket/x=7");
    rules.unmatched.writes = UnmatchedPolicy::Pass;
    assert_eq!(with(&rules, "/b/x/k", &["/free"]), "bucket/x=7");
    assert_eq!(with(&rules, "/free", &["/else"]), "pass");
    assert_eq!(with(&rules, "/free", &["/b/x/k"]), "unmatched-write");
    assert_eq!(with(&rules, "/free", &["/else/../b/x/k"]), "ambiguous-path");
}

#[test]
fn a_move_from_an_observed_resource_to_an_enforced_one_is_refused() {
    let mut observing = rule("/seen/{a}", "seen/{a}");
    observing.terms.mode = RuleMode::Observe;
    let rules = set(vec![observing, rule("/locked/{a}", "locked/{a}")]);
    for (destination, binds) in [("/seen/y", false), ("/locked/y", true)] {
        let fields = [TOKEN, ("Destination", destination)].map(field);
        assert_eq!(
            refusal_binds(&rules, "MOVE", "/seen/x", &fields),
            binds,
            "{destination}"
        );
    }
}

/// Percent-decodes like a backend that keeps invalid escapes.
fn decode(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut i = 0;
    while i < text.len() {
        let hex = text.get(i + 1..i + 3).and_then(|h| std::str::from_utf8(h).ok());
        match hex.and_then(|h| u8::from_str_radix(h, 16).ok()) {
            Some(byte) if text[i] == b'%' => {
                out.push(byte);
                i += 3;
            }
            _ => {
                out.push(text[i]);
                i += 1;
            }
        }
    }
    out
}

/// The segments that a backend reads in a path. Each bit of `kind` is one thing that some backends do.
fn backend_reads(path: &str, kind: u32) -> Vec<String> {
    let takes = |bit: u32| kind & (1 << bit) != 0;
    let slash_late = takes(0);
    let split = |text: &[u8]| -> Vec<Vec<u8>> { text.split(|b| *b == b'/').map(<[u8]>::to_vec).collect() };
    let cut = |segment: &[u8]| segment.split(|b| *b == b';').next().unwrap_or_default().to_vec();
    let mut segments = if slash_late {
        split(&decode(path.as_bytes()))
    } else {
        split(path.as_bytes()).iter().map(|s| decode(s)).collect()
    };
    if takes(1) {
        segments = segments
            .iter()
            .flat_map(|s| s.split(|b| *b == b'\\').map(<[u8]>::to_vec))
            .collect();
    }
    if takes(2) {
        segments = segments.iter().map(|s| cut(s)).collect();
    }
    let mut out: Vec<Vec<u8>> = Vec::new();
    for segment in segments.into_iter().skip(1) {
        match &segment[..] {
            b"" | b"." if takes(3) => {}
            b".." if takes(4) => drop(out.pop()),
            _ => out.push(segment),
        }
    }
    if out.last().is_some_and(Vec::is_empty) {
        out.pop();
    }
    out.into_iter()
        .map(|s| String::from_utf8_lossy(&s).into_owned())
        .collect()
}

/// Tries many odd paths with 32 kinds of backends. If a request is fenced under a name, every backend must
/// read that name. If a request passes without a fence, no backend may read a fenced path.
#[test]
fn no_backend_reads_another_resource_than_the_gate() {
    const PARTS: [&str; 20] = [
        "/", "/", "/", "locked", "a", "b", ".", "..", "%2e", "%2F", "%5C", "\\", ";", "%3b", "%61",
        "%6Cocked", "%", "%25", "%00", "//",
    ];
    let mut rules = set(vec![rule("/locked/{key}", "locked/{key}")]);
    rules.unmatched.writes = UnmatchedPolicy::Pass;
    let mut random = xorshift(0x9e37_79b9_7f4a_7c15);
    let mut fenced = 0;
    let mut passed = 0;
    let mut refused = 0;
    for round in 0..60_000 {
        let mut path = String::from("/");
        if round % 2 == 0 {
            path.push_str("locked/");
        }
        for _ in 0..=random(6) {
            path.push_str(PARTS[random(PARTS.len())]);
        }
        let verdict = put(&rules, &path);
        match verdict.as_str() {
            "ambiguous-path" => refused += 1,
            "pass" => {
                passed += 1;
                for kind in 0..32 {
                    let read = backend_reads(&path, kind);
                    let fenced = read.len() == 2 && read[0] == "locked";
                    assert!(!fenced, "{path:?} passes, and backend {kind} reads {read:?}");
                }
            }
            named => {
                fenced += 1;
                for kind in 0..32 {
                    let read = backend_reads(&path, kind).join("/");
                    assert_eq!(format!("{read}=7"), named, "{path:?} at backend {kind}");
                }
            }
        }
    }
    assert!(
        fenced > 1_000 && passed > 1_000 && refused > 1_000,
        "{fenced} {passed} {refused}"
    );
}

#[test]
fn judging_a_write_uses_the_same_buffers_again() {
    let rules = example();
    let fields = [field(("Fencing-Token", "34"))];
    let request = request("PUT", "h", "/b/bucket/some%20key", &fields);
    let mut scratch = RuleScratch::default();
    let name = |scratch: &RuleScratch| scratch.claims.get(0).map(|c| c.resource.as_ptr());
    rules.extract(&request, RequestContent::Unread, &mut scratch);
    let warm = name(&scratch);
    for _ in 0..100 {
        rules.extract(&request, RequestContent::Unread, &mut scratch);
        assert_eq!(name(&scratch), warm);
    }
}
