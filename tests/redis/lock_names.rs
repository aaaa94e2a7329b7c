//! A token belongs to its lock: `FENCE` and the connection's name can say which lock that is.

use std::process::Command;

use crate::harness::backends::python_with;
use crate::harness::gate::{Gate, fences};
use crate::harness::redis::{Client, Server, assert_contains, lacks_before_7, setup, start_with, until};

const LOCKS: &str = r#"locks: [{ name: tables, lock: "tables/{table}", resource: "table/{table}" }]"#;
const RULES: &str = r#"
      - { name: logs, match: { keys: "log:*" }, resource: logs, token: { connection: true } }
      - { name: tables, match: { keys: "{table}:*" }, resource: "table/{table}", token: { connection: true } }
"#;
const WRONG: &[&str] = &["-FENCED wrong lock"];

fn start() -> (Server, Gate) {
    start_with(setup(RULES).top(LOCKS))
}

fn after(gate: &Gate, command: &str) -> Client {
    let mut client = Client::of(gate.port);
    assert_eq!(client.ask(command), "+OK", "{command}");
    client
}

/// Each resource with its mark.
fn marks(gate: &Gate) -> String {
    let shown = |fence: &serde_json::Value| format!("{}={}", fence["resource"], fence["highest"]);
    fences(gate)
        .iter()
        .map(shown)
        .collect::<Vec<_>>()
        .join(" ")
        .replace('"', "")
}

#[test]
fn a_foreign_read_raises_nothing_and_a_foreign_write_is_refused_with_both_names() {
    if lacks_before_7("the difference between read and written keys") {
        return;
    }
    for form in [
        "FENCE 20 LOCK tables/report HOLDER host=a,pid=1",
        "fence 20 holder host=a,pid=1 lock tables%2Freport",
        "CLIENT SETNAME job,fencing-token=20,fencing-lock=tables/report,fencing-holder=host=a,pid=1",
    ] {
        let (server, gate) = start();
        let (mut raw, mut report) = (after(&gate, "FENCE 10 LOCK tables/raw"), after(&gate, form));
        assert_eq!(raw.ask("SET raw:1 x"), "+OK");
        // The first command of a connection takes another way than the later ones.
        for _ in 0..2 {
            assert_eq!(report.ask("STRLEN raw:1"), ":1");
            assert_eq!(report.ask("COPY raw:1 report:1 REPLACE"), ":1");
            let refusal = report.ask("SET raw:1 late");
            assert_contains(
                &refusal,
                &[
                    "-FENCED wrong lock resource=table/raw",
                    "\"tables/raw\"",
                    "\"tables/report\"",
                ],
            );
            assert_contains(&report.ask("MSET report:2 a raw:2 b"), WRONG);
            assert_eq!(raw.ask("EXISTS report:1 raw:1"), ":2");
        }
        report.send_all(&["WATCH raw:1", "MULTI", "STRLEN raw:1", "SET report:3 x", "EXEC"]);
        assert_eq!(report.replies(5)[4], "[:1 +OK]");
        // A script can write every key that it declares.
        assert_contains(&report.ask("EVAL return(1) 2 raw:1 report:1"), WRONG);
        assert_eq!(report.ask("EVAL_RO return(1) 1 raw:1"), ":1");
        assert_eq!(report.ask("SET log:1 x"), "+OK");
        assert_eq!(marks(&gate), "logs=20 table/raw=10 table/report=20");
        assert_eq!(server.client().ask("DBSIZE"), ":4");
        gate.wait_for_log("host=a,pid=1");
    }
}

#[test]
fn each_key_takes_its_own_token_from_a_list() {
    for form in [
        "FENCE TOKENS tables/a=3,tables/b=7",
        "FENCE by-lock TOKENS tables/a=3,tables/b=7 HOLDER me",
        "CLIENT SETNAME fencing-token=by-lock;fencing-tokens=tables/a=3,tables/b=7;job",
    ] {
        let (_server, gate) = start();
        let mut client = after(&gate, form);
        assert_eq!(client.ask("MSET a:1 x b:1 y"), "+OK");
        client.send_all(&["SET a:1 x", "SET b:1 y", "EXISTS c:1 log:1"]);
        assert_eq!(client.replies(3), ["+OK", "+OK", ":0"]);
        assert_contains(&client.ask("SET c:1 x"), WRONG);
        assert_contains(&client.ask("SET log:1 x"), WRONG);
        assert_eq!(marks(&gate), "table/a=3 table/b=7");
        gate.raise("table/a", 4);
        assert_contains(&client.ask("SET a:1 x"), &["-FENCED stale token 3 < 4"]);
        assert_eq!(client.ask("SET b:1 y"), "+OK");
    }
}

#[test]
fn a_name_lives_exactly_as_long_as_its_token() {
    let (_server, gate) = start();
    for (command, then) in [
        ("FENCE 5", "-FENCED wrong lock"),
        ("CLIENT SETNAME fencing-token=5", "-FENCED wrong lock"),
        ("CLIENT SETNAME plain", "-FENCED wrong lock"),
        ("FENCE 5 LOCK tables/b", "+OK"),
        ("FENCE 6", "+OK"),
        ("CLIENT SETNAME fencing-token=6", "+OK"),
        ("RESET", "-FENCED missing token"),
        ("FENCE x LOCK tables/b", "-FENCED missing token"),
        ("FENCE 6 LOCK a,b", "-FENCED missing token"),
        ("FENCE by-lock", "-FENCED missing token"),
        ("FENCE TOKENS tables/b", "-FENCED missing token"),
        ("CLIENT SETNAME fencing-lock=tables/b", "-FENCED missing token"),
        (
            "CLIENT SETNAME fencing_tokens=tables/b=6",
            "-FENCED missing token",
        ),
        (
            "CLIENT SETNAME fencing-token=6,fencing-lock=a,fencing-lock=b",
            "-FENCED missing token",
        ),
        ("FENCE 6 LOCK", "-FENCED malformed token"),
        ("FENCE 6 NAME tables/b", "-FENCED malformed token"),
        ("FENCE 6 LOCK tables/b LOCK tables/b", "-FENCED malformed token"),
        // The server refuses this name.
        (
            "CLIENT SETNAME fencing-token=5,fencing-lock=ä",
            "-FENCED malformed token",
        ),
    ] {
        let mut client = after(&gate, "FENCE 5 LOCK tables/a");
        client.ask(command);
        let reply = client.ask("SET b:1 x");
        assert!(reply.starts_with(then), "{command}: {reply}");
    }
    let mut client = after(&gate, "FENCE 6 LOCK tables/a");
    client.send_all(&[
        "RESET",
        "FENCE 6",
        "SET b:1 x",
        "FENCE TOKENS tables/a=1",
        "FENCE 6",
        "SET b:1 x",
    ]);
    assert!(client.replies(6).iter().all(|reply| reply.starts_with('+')));
}

#[test]
fn a_reload_of_the_locks_reaches_connections_transactions_and_blocking_commands() {
    let (server, mut gate) = start_with(setup(RULES));
    let [mut idle, mut queued, mut blocked] = [(); 3].map(|()| after(&gate, "FENCE 5 LOCK tables/a"));
    let mut unnamed = Client::holder(&gate, 5);
    assert_eq!(idle.ask("SET b:1 x"), "+OK");
    for client in [&mut queued, &mut unnamed] {
        client.send_all(&["MULTI", "SET b:2 x"]);
        client.replies(2);
    }
    blocked.send("BLPOP b:list 0");
    until(|| server.client().ask("INFO clients").contains("blocked_clients:1"));
    gate.setup.top.push(LOCKS.into());
    gate.reload();
    assert_contains(&idle.ask("SET b:1 x"), WRONG);
    assert_contains(&queued.ask("EXEC"), &["-FENCED draining"]);
    assert_contains(&blocked.reply(), &["-FENCED draining"]);
    assert_eq!(unnamed.ask("EXEC"), "[+OK]");
}

#[test]
fn a_former_name_gets_the_token_of_the_list() {
    if lacks_before_7("the difference between read and written keys") {
        return;
    }
    let (_server, mut gate) = start_with(setup(&RULES.replace("table/{", "old/{")));
    gate.raise("old/a", 4);
    gate.setup = setup(RULES).top(LOCKS);
    gate.reload();
    let mut client = after(&gate, "FENCE TOKENS tables/a=3,tables/b=7");
    assert_contains(
        &client.ask("SET a:1 x"),
        &["-FENCED stale token 3 < 4 resource=old/a"],
    );
    assert_eq!(client.ask("COPY c:1 b:1"), ":0");
    assert_eq!(marks(&gate), "old/a=4 old/b=7 table/b=7");
}

#[test]
fn explain_knows_the_lock() {
    let (_server, gate) = start();
    let explain = |words: &str| gate.explain(&words.split(' ').collect::<Vec<_>>());
    assert_contains(
        &explain("--token 5 --lock tables/a SET a:1 x"),
        &["compared", "lock      the lock \"tables/a\""],
    );
    assert_contains(
        &explain("--token 5 --lock tables/a SET b:1 x"),
        &["wrong-lock", "the client holds \"tables/a\""],
    );
    assert_contains(
        &explain("--token 5 --lock tables/a GET b:1"),
        &["like a read without a token"],
    );
    assert_contains(&explain("--tokens tables/a=5,tables/b=6 SET b:1 x"), &["token 6"]);
}

#[test]
fn redis_py_names_its_lock() {
    let (_server, gate) = start();
    let program = "
import redis, sys
r = redis.Redis(port=int(sys.argv[1]), client_name='fencing-token=34,fencing-lock=tables/a')
r.set('a:1', r.get('b:1') or 'none')
try:
    r.set('b:1', 'x')
except redis.ResponseError as error:
    print(error)
";
    let mut python = Command::new("timeout");
    python.args([
        "300",
        &python_with(&["redis"]),
        "-c",
        program,
        &gate.port.to_string(),
    ]);
    assert_contains(
        &format!("{:?}", python.output().unwrap()),
        &["FENCED wrong lock resource=table/b"],
    );
    assert_eq!(marks(&gate), "table/a=34");
}
