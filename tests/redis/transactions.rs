//! `FENCE` in a transaction, and rules with `scope: transaction`.

use crate::harness::backends;
use crate::harness::gate::Gate;
use crate::harness::redis::{
    Client, Server, aborts_at_misplaced_commands, assert_contains, fences, setup, start_with, until, waiting,
};

pub const ORDERS: &str = r#"
      - { name: orders, scope: transaction, match: { keys: "orders:{id}*" }, resource: "orders/{id}", token: { connection: true } }
      - { name: lax, scope: transaction, match: { keys: "lax:{id}" }, resource: "lax/{id}", token: { connection: true }, missing: pass }
"#;
const JOBS: &str = r#"
      - { name: jobs, match: { keys: "jobs:{id}" }, resource: "jobs/{id}", token: { connection: true } }
"#;
const MISSING: &[&str] = &["-FENCED missing token", "scope: transaction", "after MULTI"];

fn start() -> (Server, Gate) {
    start_with(setup(ORDERS))
}

/// Sends commands, which semicolons separate, in one write. Returns their replies in the same form.
pub fn run(client: &mut Client, commands: &str) -> String {
    let commands: Vec<&str> = commands.split("; ").collect();
    client.send_all(&commands);
    client.replies(commands.len()).join("; ")
}

#[test]
fn fence_has_its_own_element_under_both_scopes() {
    for rules in [ORDERS.to_owned(), ORDERS.replace("scope: transaction, ", "")] {
        let (server, gate) = start_with(setup(&rules));
        // The user has no command that could stand in for FENCE.
        let acl = "ACL SETUSER narrow on nopass ~* +multi +exec +watch +set +mget";
        assert_eq!(server.client().ask(acl), "+OK");
        for version in [2, 3] {
            let client = &mut Client::of(gate.port);
            client.ask(&format!("HELLO {version} AUTH narrow x"));
            assert_eq!(run(client, "MULTI; FENCE 1; EXEC"), "+OK; +QUEUED; [+OK]");
            assert_eq!(
                run(
                    client,
                    "MULTI; FENCE 1 HOLDER a; MGET orders:0 orders:0; FENCE 1; SET orders:1 a; FENCE 1; EXEC"
                ),
                "+OK; +QUEUED; +QUEUED; +QUEUED; +QUEUED; +QUEUED; [+OK [nil nil] +OK +OK +OK]"
            );
            let replies = run(
                client,
                "MULTI; FENCE 1; WATCH orders:0; FENCE 1; MGET orders:1; EXEC",
            );
            if !aborts_at_misplaced_commands() {
                assert_contains(&replies, &["-ERR WATCH inside", "; [+OK +OK [a]]"]);
            }
            assert_eq!(client.ask("WATCH orders:1"), "+OK");
            server.client().ask("SET orders:1 b");
            assert!(run(client, "MULTI; FENCE 1; SET orders:1 c; EXEC").ends_with("+QUEUED; nil"));
            assert!(run(client, "MULTI; MGET orders:1; EXEC").ends_with("; [[b]]"));
            assert_contains(
                &run(client, "MULTI; FENCE; EXEC"),
                &["wrong number", "-EXECABORT"],
            );
        }
    }
}

#[test]
fn a_large_reply_gets_its_elements_too() {
    let (server, gate) = start();
    let value = "v".repeat(1_000_000);
    server.client().ask(&format!("SET orders:1 {value}"));
    let replies = run(
        &mut Client::of(gate.port),
        "MULTI; FENCE 1; GET orders:1; FENCE 1; EXEC",
    );
    assert!(replies.ends_with(&format!("; [+OK {value} +OK]")));
}

#[test]
fn the_token_ends_with_its_transaction_however_that_ends() {
    let (server, gate) = start();
    let client = &mut Client::of(gate.port);
    for end in [
        "EXEC",
        "DISCARD",
        "RESET",
        "EXEC now",
        "SET orders:1; EXEC",
        "SET nobodys x; EXEC",
        "FENCE 35; EXEC",
        "FENCE x; EXEC",
        "CLIENT SETNAME a; EXEC",
        "MULTI; SET orders:1 inherited; EXEC",
    ] {
        let replies = run(client, &format!("MULTI; FENCE 34; SET orders:1 a; {end}"));
        let has_run = server.client().ask("GETDEL orders:1") != "nil";
        assert_eq!(has_run, end == "EXEC", "{end}: {replies}");
        assert_contains(&client.ask("SET orders:1 b"), MISSING);
        assert_contains(&run(client, "MULTI; SET orders:1 b; EXEC"), MISSING);
        assert_eq!(client.ask("SET lax:1 b"), "+OK", "{end}");
    }
}

#[test]
fn a_raise_fails_only_the_exec_of_an_older_transaction() {
    let (server, gate) = start();
    let [old, other, new] = &mut [(); 3].map(|()| Client::of(gate.port));
    run(
        old,
        "WATCH orders:9; MULTI; FENCE 33; SET orders:2 old; SET orders:1 old",
    );
    run(other, "MULTI; FENCE 7; SET orders:3 other");
    // The first read of the new holder is enough.
    assert!(run(new, "MULTI; FENCE 34; GET orders:1; EXEC").ends_with("[+OK nil]"));
    assert_contains(
        &old.ask("EXEC"),
        &["-FENCED stale token 33 < 34 resource=orders/1"],
    );
    assert_eq!(other.ask("EXEC"), "[+OK +OK]");
    let replies = run(old, "MULTI; FENCE 33; SET orders:1 old; SET orders:2 old; EXEC");
    assert_contains(&replies, &["-FENCED stale token 33 < 34", "-EXECABORT"]);
    assert_eq!(server.client().ask("MGET orders:1 orders:2"), "[nil nil]");
    // Nothing is watched any more, and the next user of the connection may have a lower number.
    server.client().ask("SET orders:9 changed");
    assert!(run(old, "MULTI; FENCE 2; SET orders:2 next; EXEC").ends_with("[+OK +OK]"));
}

#[test]
fn a_read_with_a_new_token_waits_for_older_writes() {
    let (server, gate) = start();
    let [old, new] = &mut [(); 2].map(|()| Client::of(gate.port));
    run(
        old,
        "MULTI; FENCE 33; SET orders:1 a; EXEC; MULTI; FENCE 33; SET orders:1 b",
    );
    run(new, "MULTI; FENCE 34; GET orders:1");
    server.pause();
    old.send("EXEC");
    until(|| gate.metric("fencegate_in_flight_writes", &[]) >= 1.0);
    new.send("EXEC");
    until(|| waiting(&gate) == 1);
    server.go_on();
    assert_eq!([old.reply(), new.reply()], ["[+OK +OK]", "[+OK b]"]);
}

#[test]
fn a_misplaced_token_is_an_error_with_its_hint() {
    let (server, gate) = start();
    let opening =
        "HELLO 3 SETNAME pool; CLIENT SETNAME pool; PING; SELECT 1; INFO server; CLIENT ID; SELECT 0";
    assert!(!run(&mut Client::of(gate.port), opening).contains("; -"));
    // The last member: a write without a token passes afterwards, because the client has seen the error.
    for (commands, error, passes) in [
        ("MULTI; GET orders:1; FENCE 34; EXEC", "too late", true),
        ("MULTI; FENCE 34; FENCE 34 LOCK a; EXEC", "another token", true),
        ("FENCE 34", "no transaction would carry", true),
        ("FENCE TOKENS a=34", "no transaction would carry", true),
        (
            "CLIENT SETNAME fencing-token=34",
            "no transaction would carry",
            false,
        ),
        (
            "HELLO 3 SETNAME fencing-token=34",
            "no transaction would carry",
            false,
        ),
    ] {
        let client = &mut Client::of(gate.port);
        assert_contains(&run(client, commands), &["-FENCED ", error]);
        assert_contains(&client.ask("SET orders:1 a"), MISSING);
        assert_contains(
            &client.ask("SET lax:1 a"),
            if passes { &["+OK"] } else { MISSING },
        );
        assert!(run(client, "MULTI; FENCE 1; SET orders:2 a; EXEC").ends_with("[+OK +OK]"));
    }
    // `hold` sends its token like this.
    let mut client = Client::of(gate.port);
    client.send_all(&["CLIENT REPLY SKIP", "FENCE 34", "SET lax:2 a"]);
    assert_contains(&client.reply(), MISSING);
    assert_eq!(server.client().ask("MGET orders:1 lax:2"), "[nil nil]");
    assert!(fences(&gate).iter().all(|fence| fence["resource"] != "orders/1"));
}

#[test]
fn a_transaction_names_its_locks() {
    let locks = r#"locks: [{ name: orders, lock: "order/{id}", resource: "orders/{id}" }]"#;
    let (_server, gate) = start_with(setup(ORDERS).top(locks));
    let client = &mut Client::of(gate.port);
    let replies = run(
        client,
        "MULTI; FENCE TOKENS order/1=5,order/2=9; MSET orders:1 a orders:2 a; EXEC",
    );
    assert!(replies.ends_with("[+OK +OK]"), "{replies}");
    assert_contains(&client.ask("SET orders:1 b"), MISSING);
    for (fence, reply) in [
        ("5 LOCK order/1", "-FENCED wrong lock"),
        ("8 LOCK order/2", "-FENCED stale token 8 < 9"),
        ("9 LOCK order/2 HOLDER pid=1", "[+OK +OK]"),
    ] {
        assert_contains(
            &run(client, &format!("MULTI; FENCE {fence}; SET orders:2 b; EXEC")),
            &[reply],
        );
    }
}

#[test]
fn a_listener_may_have_rules_of_both_scopes() {
    let (_server, gate) = start_with(setup(&format!("{ORDERS}{JOBS}")));
    let client = &mut Client::holder(&gate, 5);
    assert_eq!(client.ask("SET jobs:1 a"), "+OK");
    for command in ["SET orders:1 a", "SET lax:1 a", "MULTI; SET orders:1 a; EXEC"] {
        assert_contains(&run(client, command), MISSING);
    }
    assert_eq!(client.ask("GET orders:1"), "nil");
    assert!(run(client, "MULTI; FENCE 3; MSET orders:1 a jobs:2 a; EXEC").ends_with("[+OK +OK]"));
    assert_contains(
        &run(client, "MULTI; FENCE x; EXEC"),
        &["-FENCED malformed token", "-EXECABORT"],
    );
    assert_eq!(
        client.ask("SET jobs:1 b"),
        "+OK",
        "the connection has its own token again"
    );
    let client = &mut Client::of(gate.port);
    run(client, "MULTI; FENCE 6; EXEC");
    assert_contains(&client.ask("SET jobs:1 c"), &["-FENCED missing token"]);
}

#[test]
fn a_rule_that_observes_refuses_no_token_of_a_connection() {
    let (_server, gate) = start_with(setup(&ORDERS.replace("scope:", "mode: observe, scope:")));
    assert_eq!(Client::holder(&gate, 5).ask("SET orders:1 a"), "+OK");
    assert_eq!(gate.decided("orders", "missing"), 1.0);
}

#[test]
fn a_reload_changes_the_scope_and_keeps_former_names() {
    let before = ORDERS
        .replace("scope: transaction, ", "")
        .replace("orders/", "old/");
    let (_server, mut gate) = start_with(setup(&before));
    let client = &mut Client::holder(&gate, 34);
    assert_eq!(client.ask("SET orders:1 a"), "+OK");
    gate.setup.rules = ORDERS.into();
    gate.reload();
    assert_contains(&client.ask("SET orders:1 b"), MISSING);
    assert_contains(&client.ask("SET lax:1 b"), MISSING);
    assert_eq!(client.ask("GET orders:2"), "nil");
    assert_contains(
        &run(client, "MULTI; FENCE 33; SET orders:1 b; EXEC"),
        &["33 < 34 resource=old/1"],
    );
    assert!(run(client, "MULTI; FENCE 2; SET orders:2 b; EXEC").ends_with("[+OK +OK]"));
    // A transaction that is open during a reload leaves no token behind.
    let client = &mut Client::of(gate.port);
    run(client, "MULTI; FENCE 35; SET orders:1 c");
    gate.setup.rules = ORDERS.replace("scope: transaction, ", "");
    gate.reload();
    assert_eq!(client.ask("EXEC"), "[+OK +OK]");
    assert_contains(&client.ask("SET orders:1 d"), &["-FENCED missing token"]);
}

#[test]
fn explain_knows_the_scope() {
    let (_server, gate) = start();
    let explained = gate.explain(&["--token", "34", "SET", "orders:1", "a"]);
    assert_contains(&explained, &["token 34", "scope     transaction", "compared"]);
    assert_contains(
        &gate.explain(&["SET", "orders:1", "a"]),
        &["scope     transaction", "refused"],
    );
    assert_contains(&gate.explain(&["FENCE", "34"]), &["elsewhere it is refused"]);
}

#[test]
fn threads_share_a_client_of_redis_py() {
    let (_server, gate) = start();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/redis/redis_py_threads.py");
    let folder = tempfile::tempdir().unwrap();
    let mut command = backends::program(&backends::python_with(&["redis"]), folder.path());
    let said = backends::run(command.arg(script).arg(gate.port.to_string()));
    said.assert_success();
    assert_eq!(said.out.trim(), "fine");
}

#[test]
fn exec_repeats_the_first_refusal_of_its_transaction() {
    let (_server, gate) = start();
    let client = &mut Client::of(gate.port);
    run(client, "MULTI; FENCE 34; SET orders:1 a; EXEC");
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    for (commands, reason) in [
        (
            "FENCE 33; GET orders:1; SET other 1",
            "stale token 33 < 34 resource=orders/1",
        ),
        ("SET orders:1 b", "missing token"),
        ("FENCE x; SET orders:1 b", "malformed token"),
    ] {
        run(client, &format!("MULTI; {commands}"));
        assert_contains(&client.ask("EXEC"), &[&format!("{aborted} FENCED {reason}")]);
    }
    assert!(run(client, "MULTI; FENCE; EXEC").ends_with(aborted));
}

#[test]
fn enforced_fence_fails_where_the_gate_only_observes() {
    let observing = JOBS.replace("name: jobs", "name: jobs, mode: observe");
    let (server, gate) = start_with(setup(&format!("{ORDERS}{observing}")));
    let client = &mut Client::of(gate.port);
    assert!(run(client, "MULTI; FENCE ENFORCED 34 LOCK a; SET orders:1 a; EXEC").ends_with("[+OK +OK]"));
    assert_contains(
        &run(client, "MULTI; fence enforced 33; GET orders:1; EXEC"),
        &["stale token"],
    );
    let refused = &["-FENCED not allowed", "mode: enforce", "-EXECABORT"];
    assert_contains(
        &run(client, "MULTI; FENCE ENFORCED 34; SET jobs:1 a; EXEC"),
        refused,
    );
    assert_contains(
        &client.ask("FENCE ENFORCED 34"),
        &["-FENCED not allowed", "after MULTI"],
    );
    assert_eq!(server.client().ask("GET jobs:1"), "nil");
    assert!(run(client, "MULTI; FENCE 34; SET jobs:1 a; EXEC").ends_with("[+OK +OK]"));

    let (_server, gate) = start_with(setup(&observing));
    assert_contains(
        &run(
            &mut Client::of(gate.port),
            "MULTI; FENCE ENFORCED 34; GET other; EXEC",
        ),
        refused,
    );
}
