//! Rules that are written by hand: `action: pass` under `hold --strict` and in `check`, and `verify` at an exact path.

use super::Job;
use crate::harness::gate::{self, Setup, start_with};
use crate::harness::redis::{self, Client, assert_contains};

const HTTP: &str = "
      - { name: login, match: { path: /login, methods: [POST, GET] }, action: pass }
      - { name: state, match: { path: /state, methods: [POST] }, resource: state, token: { header: Fencing-Token } }
      - { name: stock, match: { path: /stock }, resource: 'sku/{query.sku}', token: { header: Fencing-Token } }
      - { name: order, match: { path: '/orders/{id}' }, resource: 'order/{id}', token: { header: Fencing-Token } }
";
const REDIS: &str = "
      - { name: cache, match: { keys: 'cache:*', commands: [SET, GET, MSET, RENAME] }, action: pass }
      - { name: all, match: { keys: '*' }, resource: all, token: { connection: true } }
";

#[test]
fn a_request_that_passes_is_neither_unprotected_nor_evidence() {
    let job = Job::new();
    let (_store, http) = start_with(Setup::rules(HTTP));
    let (_server, redis) = redis::start_with(redis::setup(REDIS));
    let in_redis = |commands: &str| format!("printf '{commands}\\n' | redis-cli -p ${{STORE##*:}}");
    for (url, exempt, fenced) in [
        (
            format!("http://127.0.0.1:{}", http.port),
            "curl -s -d a $STORE/login; curl -s $STORE/login".to_owned(),
            "curl -sf -X PUT -d a $STORE/orders/7".to_owned(),
        ),
        (
            format!("redis://127.0.0.1:{}", redis.port),
            in_redis("SET cache:a 1\\nGET cache:a\\nGET cache:a\\nMULTI\\nSET cache:b 1\\nEXEC"),
            in_redis("MSET cache:a 1 order 1"),
        ),
    ] {
        let words = format!("--strict --exact --via STORE={url}");
        let alone = job.hold(&words, &exempt);
        assert!(
            alone.code == Some(76) && alone.err.contains("action: pass"),
            "{alone:?}"
        );
        let both = job.hold(&words, &format!("{exempt}; {fenced}; {exempt}"));
        assert!(!both.assert_success().err.contains("fencegate hold"), "{both:?}");
    }
}

#[test]
fn in_redis_only_the_listed_commands_and_keys_pass() {
    let (server, gate) = redis::start_with(redis::setup(REDIS));
    assert_eq!(Client::holder(&gate, 34).ask("SET order new"), "+OK");
    for mut client in [Client::of(gate.port), Client::holder(&gate, 33)] {
        assert_eq!(client.ask("SET cache:a 1"), "+OK");
        for command in ["DEL cache:a", "MSET cache:a 2 order late", "RENAME cache:a order"] {
            assert_contains(&client.ask(command), &["-FENCED"]);
        }
        client.send_all(&["MULTI", "SET cache:a 3", "SET order late", "EXEC"]);
        assert_contains(&client.replies(4)[3], &["-"]);
    }
    assert_eq!(Client::holder(&gate, 99).ask("GET cache:a"), "1");
    assert_eq!(Client::holder(&gate, 34).ask("APPEND order er"), ":5");
    assert_eq!(server.client().ask("GET order"), "newer");
}

#[test]
fn a_queued_write_does_not_outlast_the_rule_that_has_let_it_pass() {
    let (server, mut gate) = redis::start_with(redis::setup(REDIS));
    let mut old = Client::holder(&gate, 33);
    old.send_all(&["MULTI", "SET cache:a late"]);
    assert_eq!(old.replies(2), ["+OK", "+QUEUED"]);
    gate.setup = redis::setup(&REDIS.replace("cache:*", "other:*"));
    gate.reload();
    assert_eq!(Client::holder(&gate, 34).ask("SET cache:a new"), "+OK");
    assert_contains(&old.ask("EXEC"), &["FENCED draining"]);
    assert_eq!(server.client().ask("GET cache:a"), "new");
}

#[test]
fn check_refuses_a_rule_that_would_pass_too_much_and_warns_of_one_that_hides_another() {
    let said = |keys: &str, rules: &str| {
        let text = format!("listeners:\n  - {{ name: a, bind: '127.0.0.1:1', {keys}, rules: [{rules}] }}\n");
        match fencegate::internals::protocols::parse("a.yaml", &text, &|_| None) {
            Ok((_, warnings)) => {
                String::from_iter(warnings.iter().map(|one| format!("warning: {}", one.message)))
            }
            Err(problems) => problems.to_string(),
        }
    };
    let http = "upstream: { url: 'http://127.0.0.1:2' }";
    let s3 = &format!("s3: {{}}, {http}");
    let redis = "protocol: redis, upstream: { url: 'redis://127.0.0.1:2' }";
    let order = "{ name: b, match: { path: '/o/{id}' }, resource: o, token: { header: T } }";
    let key = "{ name: b, match: { keys: 'o:*' }, resource: o, token: { connection: true } }";
    let pass =
        |matches: &str, later: &str| format!("{{ name: a, action: pass, match: {{ {matches} }} }}, {later}");
    for (keys, rules, wanted) in [
        (http, pass("path: /a", order), "add methods to its match"),
        (redis, pass("keys: a", key), "add commands to its match"),
        (
            s3,
            pass("path: /a, methods: [POST]", order),
            "not for a listener with the key s3",
        ),
        (
            http,
            order.replace("name: b", "name: b, action: pass"),
            "resource has no effect with action: pass",
        ),
        (
            http,
            pass("path: '/o/{*rest}', methods: [POST]", order),
            "warning: rule \"a\" has action: pass, and hides rule \"b\" for each POST",
        ),
        (
            http,
            pass("methods: [GET]", order),
            "hides rule \"b\" for each GET",
        ),
        (
            redis,
            pass("commands: [SET]", key),
            "hides rule \"b\" for each SET",
        ),
        (http, pass("path: /o/search, methods: [POST, GET]", order), ""),
        (
            redis,
            pass("commands: [FLUSHDB]", key),
            "FLUSHDB can change keys that have a fence",
        ),
        (
            redis,
            pass("commands: [EVAL], undeclared_keys: true", key),
            "EVAL can change keys",
        ),
        (redis, pass("commands: [FUNCTION]", key), ""),
    ] {
        let said = said(keys, &rules);
        assert!(
            said.contains(wanted) && said.is_empty() == wanted.is_empty(),
            "{rules}: {said}"
        );
    }
}

#[test]
fn verify_only_claims_an_exact_path() {
    let job = Job::new();
    let (store, gate) = start_with(Setup::rules(HTTP));
    let via = |path: &str| format!("--via STORE=http://127.0.0.1:{}{path}", gate.port);
    let claim = format!("{} --claim http://127.0.0.1:{}/stock?sku=9", via(""), gate.port);
    for words in [via("/orders/7"), via("/state"), via("/stock?sku=a+b"), claim] {
        job.verify(&format!("--strict {words}"))
            .assert_passes("gate")
            .assert_check("late-write", "ok", "nothing was written");
    }
    job.verify(&format!(
        "{} --store http://127.0.0.1:{}",
        via("/state"),
        store.port
    ))
    .assert_check("direct-write", "not checked", "writes nothing at an exact path");
    let names = gate::fences(&gate)
        .into_iter()
        .map(|fence| fence["resource"].to_string());
    assert_eq!(
        String::from_iter(names),
        r#""order/7""sku/9""sku/a b""sku/a+b""state""#
    );
    let arrived = store.look(|state| format!("{:?}", state.arrived));
    assert!(
        ["PUT", "POST", "PATCH", "DELETE"]
            .iter()
            .all(|method| !arrived.contains(method)),
        "{arrived}"
    );
    job.verify(&via("/login")).assert_fails("gate", "action: pass");
    job.verify(&via("/stock"))
        .assert_fails("gate", "a query field that names the resource is missing");
    job.verify(&via("/orders/7/"))
        .assert_fails("gate", "refuses each write");
}

#[test]
fn verify_asks_before_it_takes_a_path_for_exact_if_writes_below_it_pass() {
    let job = Job::new();
    let (_store, gate) = start_with(Setup::rules(HTTP).listener("unmatched: { writes: pass }"));
    let via = |path: &str| format!("--via STORE=http://127.0.0.1:{}{path}", gate.port);
    job.verify(&via("/orders/7"))
        .assert_fails("gate", "add --accept-claims");
    job.verify(&format!("{} --accept-claims", via("/orders/7")))
        .assert_passes("late-write");
    job.verify(&format!("{} --accept-claims", via("/state")))
        .assert_fails("late-write", "a PUT passes without a fence");
}
