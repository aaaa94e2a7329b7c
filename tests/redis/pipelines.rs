//! The raises of a pipeline share commits of the store, and each command gets the reply that it would get alone.

use crate::harness::gate::Gate;
use crate::harness::redis::{
    Client, RULES, Server, assert_contains, fences, setup, start, start_with, until,
};
use crate::redis::transactions::ORDERS;

const COUNT: usize = 200;

fn commits(gate: &Gate) -> f64 {
    gate.metric("fencegate_store_commit_seconds_count", &[])
}

/// The resources that have seen a token, as `name=token`.
fn highest(gate: &Gate) -> Vec<String> {
    let text = |fence: &serde_json::Value, member: &str| Some(fence[member].as_str()?.to_owned());
    let shown = |fence| {
        Some(format!(
            "{}={}",
            text(fence, "resource")?,
            text(fence, "highest")?
        ))
    };
    let all = fences(gate);
    let mut all: Vec<String> = all.iter().filter_map(shown).collect();
    all.sort();
    all
}

#[test]
fn new_resources_share_commits() {
    for (rules, block, last) in [
        (RULES, "SET orders:# a", "+OK"),
        (RULES, "FENCE #; GET orders:#; PING; INCR orders:#", ":1"),
        (RULES, "MULTI; INCR orders:#; EXEC", "[:1]"),
        (ORDERS, "MULTI; FENCE #; INCR orders:#; EXEC", "[+OK :1]"),
    ] {
        let (_server, gate) = start_with(setup(rules));
        let mut client = match rules {
            RULES => Client::holder(&gate, 1),
            _ => Client::of(gate.port),
        };
        let blocks: Vec<String> = (1..=COUNT).map(|n| block.replace('#', &n.to_string())).collect();
        let commands: Vec<&str> = blocks.iter().flat_map(|block| block.split("; ")).collect();
        let before = commits(&gate);
        client.send_all(&commands);
        for _ in 0..COUNT {
            assert_eq!(client.replies(commands.len() / COUNT).last().unwrap(), last);
        }
        // It is one, unless the pipeline arrives in pieces or the machine stalls.
        let used = commits(&gate) - before;
        assert!((1.0..=5.0).contains(&used), "{block}: {used}");
        assert_eq!(gate.decided("orders", "raised"), COUNT as f64, "{block}");
    }
}

#[test]
fn a_command_does_not_pass_because_the_one_before_it_has() {
    let (_server, gate) = start();
    gate.raise("orders/taken", 9);
    let mut client = Client::holder(&gate, 5);
    client.send_all(&["SET orders:1 a", "SET orders:2 a"]);
    assert_eq!(client.replies(2), ["+OK", "+OK"]);
    let cases = [
        ("SET orders:taken a", "-FENCED stale token 5 < 9"),
        ("GET orders:taken", "-FENCED stale token 5 < 9"),
        ("SET nobodys a", "-FENCED unmatched write"),
        ("DEL orders:1 orders:taken", "-FENCED stale token 5 < 9"),
        ("FENCE 4; SET orders:1 a", "-FENCED stale token 4 < 5"),
    ];
    for (last, error) in cases {
        let mut commands = vec!["GET orders:1", "SET orders:1 a", "GET orders:2", "SET orders:2 a"];
        commands.extend(last.split("; "));
        client.send_all(&commands);
        let mut replies = client.replies(commands.len());
        assert_contains(&replies.pop().unwrap(), &[error]);
        assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{replies:?}");
    }
    assert_eq!(gate.decided("orders", "admitted"), 4.0 * cases.len() as f64);
}

#[test]
fn a_later_raise_makes_no_earlier_command_stale() {
    let (_server, gate) = start();
    let mut client = Client::of(gate.port);
    let commands = "FENCE 1; SET orders:1 a; SET orders:2 a; GET orders:3; FENCE 2; SET orders:4 a; SET orders:3 a; \
        SET orders:2 b; SET orders:1 b; FENCE 3; MULTI; SET orders:5 a; EXEC; MULTI; SET orders:6 a; EXEC; FENCE 4; \
        MULTI; SET orders:6 b; EXEC; FENCE 3; MSET orders:6 c orders:7 c";
    let commands: Vec<&str> = commands.split("; ").collect();
    client.send_all(&commands);
    let mut replies = client.replies(commands.len());
    assert_contains(&replies.pop().unwrap(), &["-FENCED stale token 3 < 4"]);
    assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{replies:?}");
    assert!(!highest(&gate).contains(&"orders/7=3".into()));
}

#[test]
fn what_is_refused_or_never_runs_raises_nothing() {
    for behind in [
        "MSET orders:2 a nobodys a",
        "MSET orders:2 a orders:taken a",
        "FENCE x; SET orders:2 a",
        "RESET; SET orders:2 a",
        "CLIENT SETNAME a; SET orders:2 a",
        "QUIT; SET orders:2 a",
        "MULTI; SET orders:2 a",
        "MULTI; SET orders:2 a; DISCARD",
        "MULTI; SET orders:2 a; SET nobodys a; EXEC",
        "MULTI; SET orders:2 a; SET orders:taken a; EXEC",
        "MULTI; SET orders:2 a; NOSUCHCOMMAND; EXEC",
        "BLPOP orders:1:list 0; SET orders:2 a",
    ] {
        let (_server, gate) = start();
        gate.raise("orders/taken", 9);
        let mut client = Client::of(gate.port);
        client.send_all(&["CLIENT SETNAME fencing-token=5", "MULTI", "EXEC"]);
        client.replies(3);
        let commands: Vec<&str> = ["SET orders:1 a"].into_iter().chain(behind.split("; ")).collect();
        client.send_all(&commands);
        client.replies(if behind.starts_with("BLPOP") {
            1
        } else {
            commands.len()
        });
        assert_eq!(highest(&gate), ["orders/1=5", "orders/taken=9"], "{behind}");
    }
}

#[test]
fn nothing_is_raised_before_the_login_or_beyond_max_waiting() {
    let server = Server::with(&["requirepass sesame"]);
    let folder = tempfile::tempdir().unwrap();
    let password = folder.path().join("password");
    std::fs::write(&password, "sesame").unwrap();
    let gate = setup(RULES)
        .upstream(&format!("password_file: {}", password.display()))
        .listener("limits: { max_waiting: 3 }")
        .start(server.port);
    let writes = ["1", "2", "3", "4", "5"].map(|id| format!("SET orders:{id} a"));
    let writes = writes.each_ref().map(String::as_str);
    let mut new = Client::holder(&gate, 2);
    new.send_all(&[&["AUTH wrong"], &writes[..]].concat());
    assert!(new.replies(6).iter().all(|reply| reply.starts_with('-')));
    assert!(highest(&gate).is_empty());

    // An older write keeps the first command waiting.
    let mut old = Client::holder(&gate, 1);
    assert_eq!(
        [old.ask("AUTH sesame"), old.ask(writes[0]), new.ask("AUTH sesame")],
        ["+OK"; 3]
    );
    server.pause();
    old.send(writes[0]);
    until(|| gate.metric("fencegate_in_flight_writes", &[]) >= 1.0);
    new.send_all(&writes);
    // The list can leave out a resource at the moment when its first mark is saved.
    until(|| fences(&gate).iter().filter(|fence| fence["mark"] == "2").count() >= 2);
    assert_eq!(highest(&gate), ["orders/1=2", "orders/2=2", "orders/3=2"]);
    server.go_on();
    assert_eq!(new.replies(5), ["+OK"; 5]);
}
