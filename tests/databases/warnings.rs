//! In each protocol, a write whose token nothing compares is counted, logged, and shown with the nearest rule.

use std::io::Read;

use serde_json::Value;

use crate::databases::database::{Database, insert};
use crate::harness::gate::sessions::{self, Backend, Manners};
use crate::harness::gate::{Gate, Setup, ask, put, start_with, warnings};
use crate::harness::redis;

for_both!(a_misspelt_database_is_reported);

const PASS: &str = "unmatched: { writes: pass }";
const UNCOMPARED: &str = "a write with a token passed without a fence";

fn counted(gate: &Gate) -> f64 {
    gate.metric("fencegate_uncompared_writes_total", &[])
}

#[track_caller]
fn assert_warns(gate: &Gate, subject: &str, rule: &str, why: &str) {
    let all = warnings(gate);
    let has = |one: &Value, member: &str, text| one[member].as_str().is_some_and(|all| all.contains(text));
    let is_it =
        |one: &Value| has(one, "subject", subject) && one["nearest_rule"] == rule && has(one, "why", why);
    assert!(all.iter().any(is_it), "{all:#?}");
    gate.wait_for_log(&format!("nearest_rule=\"{rule}\""));
}

/// The log is written in order, so it is complete when it has a later refusal.
fn lines_with(gate: &Gate, text: &str) -> usize {
    gate.send(put("/../last", 1));
    gate.wait_for_log("/../last");
    gate.log().matches(text).count()
}

const HTTP: &str = "
      - { name: users, match: { path: '/users/{id}', methods: [PUT] }, resource: users, token: { query: epoch } }
      - { name: orders, match: { path: '/order/{id}' }, resource: orders, token: { header: Fencing-Token } }
      - { name: open, match: { path: '/open/{id}' }, resource: open, token: { header: Fencing-Token }, missing: pass }
      - { name: scratch, match: { path: '/scratch/{id}' }, resource: scratch, token: { header: Fencing-Token }, mode: observe }";

#[test]
fn http_reports_a_misspelt_path_another_method_and_a_token_in_another_place() {
    let (_stub, gate) = start_with(Setup::rules(HTTP).listener(PASS));
    for quiet in [
        put("/order/1", 34),
        put("/scratch/1", 34),
        ask("PUT", "/orders/1"),
        ask("PUT", "/open/1"),
        ask("GET", "/orders/1").token(34),
    ] {
        assert_eq!(gate.send(quiet).reason(), "");
    }
    assert!(warnings(&gate).is_empty());
    gate.send(ask("POST", "/users/1?epoch=33")).assert_ok();
    assert_warns(&gate, "POST /users/1", "users", "POST is not one of PUT");
    gate.send(ask("PUT", "/open/1?epoch=33")).assert_ok();
    assert_warns(&gate, "PUT /open/1", "open", "another place");
    for id in 0..50 {
        gate.send(put(&format!("/orders/{id}?signature=secret"), 33))
            .assert_ok();
    }
    assert_warns(&gate, "PUT /orders/0", "orders", "the path is not /order/{id}");
    assert_eq!((counted(&gate), lines_with(&gate, UNCOMPARED)), (52.0, 3));
    assert!(!gate.log().contains("secret"));
    gate.reload();
    assert!(warnings(&gate).is_empty());
}

#[test]
fn http_notices_the_usual_name_in_places_that_no_rule_reads() {
    let (_stub, gate) = start_with(Setup::rules(HTTP).listener(PASS));
    for request in [
        ask("PUT", "/orders/1").field("User-Agent", "aws-cli/2 app/fencing-token.33"),
        ask("PUT", "/orders/1").field("Cookie", "a=b; Fencing_Token=33"),
        ask("PUT", "/orders/1?fencing-token=33"),
        ask("PUT", "/orders/fencing-token.1?name=fencing-token.txt"),
    ] {
        gate.send(request).assert_ok();
    }
    assert_eq!(counted(&gate), 3.0);
}

#[test]
fn s3_reports_the_key_of_a_delete_objects_only_if_the_request_passes() {
    let rule = "\n      - { name: raw, match: { path: '/lake/raw/{*key}' }, resource: raw, token: { header: Fencing-Token } }";
    let (_stub, gate) = start_with(
        Setup::rules(rule)
            .listener(PASS)
            .listener("s3: { domains: [store.test] }"),
    );
    gate.send(put("/lake/raw/a", 34).field("Authorization", "AWS key:signature"))
        .assert_ok();
    let body =
        "<Delete><Object><Key>raw/a</Key></Object><Object><Key>raws/b&#10;forged</Key></Object></Delete>";
    let delete = |token| gate.send(ask("POST", "/lake?delete").token(token).body(body));
    delete(33).assert_status(412, "stale-token");
    assert!(warnings(&gate).is_empty());
    delete(34).assert_ok();
    assert_warns(&gate, "DELETE /lake/raws/b", "raw", "the path is not");
    assert!(!gate.log().contains("\nforged"));
}

#[test]
fn signed_requests_at_a_listener_without_s3_get_one_warning() {
    let v4 = |service| {
        format!("AWS4-HMAC-SHA256 Credential=k/20260101/eu/{service}/aws4_request, Signature=secret")
    };
    for (query, login) in [
        ("", v4("s3")),
        ("", "AWS key:secret".into()),
        (
            "?X-Amz-Credential=k%2F20260101%2Feu%2Fs3%2Faws4_request&X-Amz-Signature=secret",
            "none".into(),
        ),
        ("?AWSAccessKeyId=k&Expires=1&Signature=secret", "none".into()),
    ] {
        let (_stub, gate) = start_with(Setup::rules(HTTP));
        gate.send(put("/order/1", 34).field("Authorization", v4("es")))
            .assert_ok();
        assert!(warnings(&gate).is_empty());
        for _ in 0..2 {
            gate.send(put(&format!("/order/1{query}"), 34).field("Authorization", &login))
                .assert_ok();
        }
        assert_eq!(
            lines_with(&gate, "a listener without the key s3"),
            1,
            "{query}{login}"
        );
        assert_eq!(warnings(&gate)[0]["kind"], "s3-without-key");
        assert!(!gate.log().contains("secret"));
    }
}

#[test]
fn redis_reports_a_misspelt_key_also_beside_a_fenced_one_and_in_a_transaction() {
    let rules = "
      - { name: users, match: { keys: 'users:{id}' }, resource: users, token: { connection: true } }
      - { name: orders, match: { keys: 'order:{id}' }, resource: orders, token: { connection: true } }
      - { name: carts, match: { keys: 'cart:*' }, resource: carts, token: { connection: true }, scope: transaction }";
    let (_server, gate) = redis::start_with(redis::setup(rules).listener(PASS));
    let (mut holder, mut other) = (redis::Client::holder(&gate, 33), redis::Client::of(gate.port));
    let quiet = [
        other.ask("SET orders:1 a"),
        holder.ask("SET order:1 a"),
        holder.ask("EXISTS orders:1"),
    ];
    assert_eq!(quiet, ["+OK", "+OK", ":1"]);
    assert!(warnings(&gate).is_empty());
    assert_eq!(holder.ask("MSET users:1 a user:2 b"), "+OK");
    assert_warns(&gate, "mset user:2", "users", "the key is not users:{id}");
    for command in ["MULTI", "FENCE 33", "SET carts:1 a", "EXEC"] {
        other.ask(command);
    }
    assert_warns(&gate, "set carts:1", "carts", "cart:*");
    for _ in 0..100 {
        assert_eq!(holder.ask("SET orders:1 late"), "+OK");
    }
    assert_warns(&gate, "set orders:1", "orders", "order:{id}");
    assert_eq!(counted(&gate), 102.0);
}

#[test]
fn tcp_reports_a_token_in_a_tlv_that_the_rule_does_not_read() {
    let backend = Backend::start(Manners {
        echoes: true,
        ..Manners::default()
    });
    let rule =
        "\n      - { name: all, resource: { proxy_tlv: 0xE0 }, token: { proxy_tlv: 0xE2 }, missing: pass }";
    let gate = sessions::tcp(rule).start(backend.port);
    let write = |kind, value: &[u8]| {
        let header = sessions::header(&[(0xE0, b"17"), (kind, value)]);
        sessions::open(&gate, &[&header[..], b"x"].concat())
            .read_exact(&mut [0])
            .unwrap();
    };
    write(0xE2, b"34");
    write(0xEA, b"vpce-1");
    assert!(warnings(&gate).is_empty());
    write(0xE1, b"33");
    assert_warns(&gate, "0xE1", "all", "another place");
}

fn a_misspelt_database_is_reported(database: &Database) {
    let rule = |name, database| {
        format!(
            "name: {name}, match: {{ database: '{database}' }}, resource: {name}, token: {{ SOURCE: app.epoch }}"
        )
    };
    let misspelt = format!("x{}", database.name);
    let setup = database.setup_with(&[&rule("other", "warehouse"), &rule("ledger", &misspelt)]);
    let gate = setup.listener(PASS).start(database.port);
    let login = || database.login(gate.port);
    login().open().run(&insert(1));
    assert!(warnings(&gate).is_empty());
    login().with("app.epoch", 33).open().run(&insert(2));
    assert_warns(
        &gate,
        &format!("database={} user=job", database.name),
        "ledger",
        &misspelt,
    );
    let statements: &[&str] = database.pick(
        &[
            "SET fencegate.token = '33'",
            "SET LOCAL app.epoch = 33",
            "SELECT set_config('fencegate.token', '33', true)",
        ],
        &["SET @fencing_token = 33"],
    );
    for statement in statements {
        let (before, mut client) = (counted(&gate), login().open());
        for sql in ["BEGIN", statement, &insert(3), "ROLLBACK"] {
            client.run(sql);
        }
        assert!(counted(&gate) > before, "{statement}");
    }
}
