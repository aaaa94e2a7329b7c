//! Patterns in the syntax of other tools, unknown methods and commands, and rules that are never reached.

use super::{FIRST_RULE_LINE, file, parse};

/// Asserts that the last rule, and nothing else, gets one warning, which has these words.
#[track_caller]
fn assert_warns(protocol: &str, rules: &[&str], words: &str) {
    let (_, warnings) = parse(&file(protocol, "", rules)).unwrap();
    let line = format!("f:{}:", FIRST_RULE_LINE + rules.len() - 1);
    let is_right = matches!(&warnings[..], [one] if one.starts_with(&line) && one.contains(words));
    assert!(is_right, "{rules:?} should warn {words:?}: {warnings:#?}");
}

#[track_caller]
fn assert_quiet(protocol: &str, rules: &[&str]) {
    assert_eq!(parse(&file(protocol, "", rules)).unwrap().1, [""; 0], "{rules:?}");
}

fn matching(key: &str, pattern: &str) -> String {
    format!("match: {{ {key}: {pattern:?} }}")
}

/// Each line has a pattern, ` => `, and the pattern to write in its place.
fn table(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.trim()
        .lines()
        .map(|line| line.trim_start().split_once(" => ").unwrap())
}

/// Asserts that each pattern gets a warning with its hint, and that the suggested pattern and the quoted form get
/// none.
#[track_caller]
fn assert_hints(protocol: &str, key: &str, cases: &str) {
    for (pattern, meant) in table(cases) {
        let rule = matching(key, pattern);
        assert_warns(protocol, &[&rule], &format!("write {meant:?}"));
        assert_quiet(protocol, &[&matching(key, meant)]);
        let warning = parse(&file(protocol, "", &[&rule])).unwrap().1.remove(0);
        if let Some((_, literal)) = warning.split_once("if you mean the fixed text, write ") {
            assert_quiet(protocol, &[&format!("match: {{ {key}: {literal} }}")]);
        }
    }
}

#[test]
fn a_path_in_the_syntax_of_another_tool_gets_a_warning_with_its_hint() {
    let paths = r"
        /archive/*.csv => /archive/{name}.csv
        /archive/**.csv => /archive/{*rest}.csv
        /tmp* => /tmp{name}
        /a/*.* => /a/{name}.{name2}
        /a/report.* => /a/report.{name}
        /a/{id}* => /a/{id}
        /a/[a-z].txt => /a/{name}.txt
        /a/[0-9]+ => /a/{name}
        /a/[...slug] => /a/{*slug}
        /orders/:id/items/:item => /orders/{id}/items/{item}
        /files/:path* => /files/{*path}
        /files/*path => /files/{*path}
        /files/... => /files/{*rest}
        /orders/<id> => /orders/{id}
        /orders/<int:id>/<path:rest> => /orders/{id}/{*rest}
        /orders/$id => /orders/{id}
        /a/.* => /a/{*rest}
        /a/(.+)$ => /a/{*rest}
        /a/[^/]+/b => /a/{name}/b
        /(a|b)/{*rest} => /a/{*rest}
        /a/b,/c/d => /a/b
        /a/b | /c/d => /a/b
        /a/b$ => /a/b
        /a/b  => /a/b";
    assert_hints("http", "path", paths);
    assert_warns(
        "http",
        &[&matching("path", "/a/*.csv")],
        r#"write "/a/{'*'}.csv""#,
    );
}

#[test]
fn a_key_in_the_syntax_of_another_tool_gets_a_warning_with_its_hint() {
    let keys = r"
        order:? => order:{name}
        order:[ab]:* => order:{name}:*
        order:[0-9]* => order:{name}*
        order:\d+ => order:{name}
        order:.* => order:*
        ^order:.+$ => order:*
        ~order:* => order:*
        order:% => order:*
        order:%s:x => order:{name}:x
        order:<id>:* => order:{id}:*
        order:$id => order:{id}
        (a|b):* => a:*
        order:#{id}:* => order:{id}:*
        order:%{id} => order:{id}
        order:{{id}}:* => order:{id}:*
        order:{{ .order }}:* => order:{order}:*
        order:1, cart:1 => order:1
        order: => order:*
        cart:{42}:* => cart:{{42}}:*
        {order}:* => {{order}}:*";
    assert_hints("redis", "keys", keys);
    assert_warns("redis", &[&matching("keys", " a:*")], r#"write "a:*""#);
}

#[test]
fn a_database_or_a_user_in_the_syntax_of_another_tool_gets_a_warning_with_its_hint() {
    let names = r"
        shop_% => shop_*
        shop_? => shop_*
        shop_[0-9] => shop_*
        shop_{id} => shop_*
        shop.* => shop*
        ^shop_\d+$ => shop_*
        shop,ledger => shop
        shop  => shop
        `shop` => shop
        'app'@'%' => app
        app@localhost => app
        all => *";
    assert_hints("mysql", "database", names);
    assert_hints("mysql", "user", names);
}

#[test]
fn real_names_get_no_warning() {
    let paths = "/v1/things:batch /v1/{name}:cancel /$metadata /odata/$batch /_doc /Products(1) /~ann/x /.well-known/a \
        /a+b /@me /u/auth0|1 /a,b /dt=1 /c++ /a;v=1 /admin/shutdown";
    for path in paths.split(' ') {
        assert_quiet("http", &[&matching("path", path)]);
    }
    for keys in
        r"* order.* a|b|* a::b App\Models\Set:* page:/a?b=* a%20b:* {{order}}:* {_any}:* {t}:cache:* o#{id}"
            .split(' ')
    {
        assert_quiet("redis", &[&matching("keys", keys)]);
    }
    for name in [
        "*",
        "app_*",
        "ann@example.com",
        "*@example.com",
        "HOST$",
        "my-db",
        "a.b",
        "a.**",
        "my db",
    ] {
        assert_quiet("mysql", &[&matching("user", name)]);
    }
    for value in [
        "application/vnd.*",
        "*/*",
        "100%",
        "?1",
        "[::1]",
        "a, b",
        "{\"a\":1,\"b\":2}",
        "$5",
    ] {
        assert_quiet("http", &[&format!("match: {{ headers: {{ X-A: {value:?} }} }}")]);
    }
    assert_quiet(
        "http",
        &["match: { methods: [PURGE, MKCALENDAR, FROBNICATE] }, resource: x"],
    );
    assert_quiet(
        "redis",
        &["match: { commands: [JSON.SET, FUNCTION, CONFIG GET, flushall] }"],
    );
    assert_quiet("redis", &["match: { keys: '{order}:*' }, resource: '{order}'"]);
}

#[test]
fn other_values_that_never_match_get_a_warning() {
    let http = r#"
        methods: [DELTE] => did you mean DELETE?
        methods: [ptu] => did you mean PUT?
        methods: [REMOVE] => did you mean DELETE?
        methods: [PUT|POST] => [PUT, POST]
        methods: [ANY] => without methods
        methods: [FROBNICATE] => not a known HTTP method
        methods: [GET] => is a safe method
        host: .store.test => ["store.test", "*.store.test"]
        host: [a.test, '0.0.0.0:8080'] => leave out host
        headers: { X-A: '^order-.*$' } => write "order-*"
        headers: { X-A: 'order-{id}' } => write "order-*"
        headers: { X-A: 'order-%' } => write "order-*"
        headers: { X-Amz-*: a } => not a wildcard
        headers: { $http_x_a: a } => write "x-a"
        headers: { X-A: a, X_A: b } => never matches
        query: { a: '(x|y)' } => write "x", and one more rule
        query: { a: x%2Fy } => without percent-encoding
        query: { '?a=1': '' } => { "a": "1" }
        query: { id: a, ID: b } => never matches"#;
    let redis = r"
        commands: [FLUSHAL] => did you mean FLUSHALL?
        commands: [DELETE] => did you mean DEL?
        commands: [CONFIG STE] => did you mean CONFIG SET?
        commands: [config|set] => write CONFIG SET
        commands: [FLUSHALL ASYNC] => write FLUSHALL
        commands: [-flushall] => write FLUSHALL
        commands: ['SET,DEL'] => [SET, DEL]
        commands: [FLUSH*] => list each command
        commands: ['@dangerous'] => list each command
        commands: [FROBNICATE] => not the name of a known command
        commands: [KEYS] => only reads
        commands: [GET] => only reads
        commands: [CLIENT KILL] => no rule takes it
        commands: [FLUSHDB], keys: 'a:*' => names no key";
    for (protocol, cases) in [("http", http), ("redis", redis)] {
        for (keys, words) in table(cases) {
            assert_warns(protocol, &[&format!("match: {{ {keys} }}")], words);
        }
    }
    assert_warns(
        "http",
        &["match: { path: '/o/{id}' }, resource: o/$1"],
        r#"write "o/{id}""#,
    );
    assert_warns(
        "redis",
        &["match: { keys: 'o:{id}' }, resource: o/<id>"],
        r#"write "o/{id}""#,
    );
    assert_warns(
        "http",
        &["match: { path: '/{id}' }, resource: o/%s"],
        r#"write "o/{id}""#,
    );
    assert_warns("http", &["match: {}, resource: “o”"], "write plain ones");
    assert_warns("mysql", &["resource: db/$database"], r#"write "db/{database}""#);
    let (_, warnings) = parse(&file("http", "safe_methods: [GET, HAED]", &["match: {}"])).unwrap();
    assert!(warnings[0].contains("did you mean HEAD?"), "{warnings:?}");
}

#[test]
fn a_denied_folder_gets_a_warning_if_writes_below_it_pass() {
    let (folder, below) = ("match: { path: /archive }", "match: { path: '/archive/{*rest}' }");
    let others = "match: { path: '/{share}/{*rest}' }, resource: x";
    assert_warns("http", &[others, folder], r#"add a rule for "/archive/{*rest}""#);
    assert_quiet("http", &[folder, below, others]);
    assert_quiet("http", &["match: { path: /archive, methods: [DELETE] }", others]);
    assert_quiet("http", &["match: { path: /_session }", others]);
}

#[test]
fn a_refused_pattern_is_told_its_hint() {
    let http = r#"
        path: '/{a}{b}' => as in {a}-{b}
        path: '/{a}-{*b}' => no other capture
        path: '/a/*' => write "/a/{*rest}"
        path: '/a/*/b' => write "/a/{name}/b"
        path: '/a/**/*.csv' => write "/a/{*rest}.csv"
        path: '/a/file?.txt' => write "/a/file{name}.txt"
        path: '/a/{rest...}' => write "/a/{*rest}"
        path: '/a/{id:[0-9]{3}}' => write "/a/{id}"
        path: '/a/x.{csv,json}' => write "/a/x.csv", and one more rule
        path: '~ ^/a/\d+\.csv$' => write "/a/{name}.csv"
        path: '/a/*,/b/*' => write "/a/{*rest}", and one more rule
        path: '/a/{*x} /b/{*x}' => write "/a/{*x}", and one more rule
        path: [/a, /b] => one rule for each
        path: '/a/%' => write "/a/{*rest}"
        path: '/a/100%25' => {'%'} for a %
        path: '/a/' => write "/a/{*rest}"
        path: '/a?delete' => match.query
        path: 'https://ann:hunter2@store.test/a/{id}' => write "/a/{id}"
        host: 'https://ann:hunter2@store.test/a' => write "store.test"
        host: '{tenant}.store.test' => write "*.store.test"
        methods: ['PUT,POST'] => [PUT, POST]
        methods: ['*'] => leave out methods"#;
    let redis = r#"
        keys: '{a}{b}' => as in {a}-{b}
        keys: '{user:{id}}:*' => write "{{user:{id}}}:*"
        keys: '{user:42}:cart' => write "{{user:42}}:cart"
        keys: 'a:*:b' => write "a:{name}:b"
        keys: 'a:*,b:*' => write "a:*", and one more rule
        keys: 'a:{id}* b:{id}*' => write "a:{id}*", and one more rule
        keys: ['a:*', 'b:*'] => one rule for each
        keys: '*:lock' => takes no colon here
        keys: 'a:{*rest}' => write "a:*""#;
    for (protocol, cases) in [("http", http), ("redis", redis)] {
        for (keys, words) in table(cases) {
            let problem = parse(&file(protocol, "", &[&format!("match: {{ {keys} }}")]))
                .err()
                .unwrap();
            assert!(
                problem.contains(words) && !problem.contains("hunter2"),
                "{keys}: {problem}"
            );
        }
    }
    let tag = parse(&file(
        "redis",
        "",
        &["match: { keys: '{{id}}:*' }, resource: '{id}'"],
    ));
    assert!(tag.err().unwrap().contains("{{{id}}} is one with a capture"));
}

/// Rules that are written as their `match`, with ` | ` between them. `!` denies, and `~` folds case.
fn rules_of(line: &str) -> Vec<String> {
    let rule = |(index, keys): (usize, &str)| match keys.split_at(1) {
        ("!", keys) => format!("match: {{ {keys} }}"),
        ("~", keys) => format!("match: {{ {keys} }}, resource: x{index}, fold_case: true"),
        _ => format!("match: {{ {keys} }}, resource: x{index}"),
    };
    line.split(" | ").enumerate().map(rule).collect()
}

#[test]
fn a_rule_that_is_never_reached_gets_a_warning() {
    let http = r#"
        path: '/{*a}' | path: '/x/{y}' => never matches: rule "r0"
        path: '/{*a}' | ~path: '/x/{y}' => never matches: rule "r0"
        ~path: '/X/{y}' | path: '/x/{y}' => never matches: rule "r0"
        path: '/{a}.csv' | !path: '/dt={b}.x.csv' => never matches: rule "r0"
        path: '/{*a}.csv' | path: '/x/{b}.csv' => never matches: rule "r0"
        headers: { A: 'x*' } | headers: { a: 'xy*' } => never matches: rule "r0"
        methods: [PUT] | methods: [POST] | methods: [POST, PUT] => the rules "r1" and "r0" before it
        host: a.test | host: b.test | host: [a.test, b.test] => the rules "r0" and "r1" before it
        !path: '/{*a}' | path: '/x/{y}' => never matches a write: rule "r0"
        path: '/{a}.csv' | path: '/{a}' => -
        path: '/x/{y}' | ~path: '/x/{y}' => -
        methods: [PUT] | methods: [POST] | methods: [PUT, POST, PATCH] => -
        host: a.test | host: [a.test, b.test] => -"#;
    let redis = r#"
        keys: 'a:{id}*' | keys: 'a:1:x' => never matches: rule "r0"
        keys: 'a_{id}_*' | ~keys: 'a_{x}_y:{z}' => never matches: rule "r0"
        commands: [SET] | commands: [SET], keys: 'a*' => never matches: rule "r0"
        !commands: [CONFIG] | !commands: [CONFIG SET] => never matches: rule "r0"
        commands: [SET] | commands: [DEL] | !commands: [SET, DEL] => the rules "r0" and "r1" before it
        !keys: '*' | keys: 'a*' => never matches a write
        keys: 'a:{id}' | keys: 'a:{id}_x' => -"#;
    let mysql = r#"
        ~database: 'SHOP*' | database: shop_1 => never matches: rule "r0"
        database: shop | database: 'shop*' => -"#;
    for (protocol, cases) in [("http", http), ("redis", redis), ("mysql", mysql)] {
        for (line, words) in table(cases) {
            let rules = rules_of(line);
            let rules: Vec<&str> = rules.iter().map(String::as_str).collect();
            match words {
                "-" => assert_quiet(protocol, &rules),
                words => assert_warns(protocol, &rules, words),
            }
        }
    }
    let strips = r"match: { user: app }, resource: b, token: { user: true, pattern: '\.(\d+)', strip: true }";
    assert_quiet("mysql", &["match: { user: app }, resource: a", strips]);
}
