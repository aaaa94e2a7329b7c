//! The fence holds across the nodes of a cluster, for clients that are not changed.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Stdio;

use super::nodes::{Cluster, DEBIAN, KEYS, SLOTS, hold, hold_with, listeners};
use crate::harness::backends;
use crate::harness::gate::dice::rounds;
use crate::harness::gate::is_long_run;
use crate::harness::redis::{
    Client, RULES, assert_contains, fences, lacks_before_7, newer_server, setup, until, waiting, written,
};

const CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/redis/cluster/client.py");

fn assert_all_stale_writes_are_refused(program: &Path) {
    let cluster = Cluster::of(program, 3, |_| Vec::new());
    let all = cluster.gate();
    let (port, python) = (all.ports[0].to_string(), backends::python_with(&["redis"]));
    for (token, wanted) in [("34", "30 written, 0 stale\n"), ("33", "0 written, 30 stale\n")] {
        let mut command = backends::program(&python, all.gate.folder.path());
        let said = backends::run(command.args([CLIENT, "write", &port, token, token]));
        assert_eq!(said.assert_success().out, wanted);
    }
    let url = format!("redis://127.0.0.1:{port}");
    let by_python = format!("{python} {CLIENT} write $P $FENCING_TOKEN");
    let by_cli = "seq 0 29 | sed \"s/.*/SET orders:& $FENCING_TOKEN/\" | redis-cli -c -p $P";
    let said = backends::run(&mut hold_with(&["--strict"], 35, &url, &by_python));
    assert_eq!(said.assert_success().out, "30 written, 0 stale\n");
    let said = backends::run(&mut hold_with(&["--strict"], 36, &url, by_cli));
    assert_eq!(said.assert_success().out.matches("OK").count(), 30);
    let said = backends::run(&mut hold(35, &url, &by_python));
    assert_eq!((said.code, &*said.out), (Some(76), "0 written, 30 stale\n"));
    assert_contains(&said.err, &["(and 29 more writes)"]);
    let said = backends::run(&mut hold(35, &url, by_cli));
    assert_eq!(said.out.matches("FENCED stale token 35 < 36").count(), 30);
    // Without `hold`, redis-cli loses its token at a redirect.
    let mut cli = backends::program("/usr/bin/redis-cli", all.gate.folder.path());
    let said = backends::run(cli.args(["-c", "-p", &port, "SET", KEYS[2], "x"]));
    assert_contains(&said.out, &["FENCED missing token"]);
    for n in 0..30 {
        let mut values = cluster
            .nodes
            .iter()
            .map(|node| node.client().ask(&format!("GET orders:{n}")));
        assert!(values.any(|value| value == "36"));
    }
}

#[test]
fn all_stale_writes_to_redis_7_are_refused() {
    assert_all_stale_writes_are_refused(Path::new(DEBIAN));
}

#[test]
fn all_stale_writes_to_newer_servers_are_refused() {
    if !is_long_run() {
        return;
    }
    for program in ["redis-server", "valkey-server"]
        .into_iter()
        .filter_map(newer_server)
    {
        assert_all_stale_writes_are_refused(&program);
    }
}

#[test]
fn a_slot_that_moves_keeps_its_fence() {
    let cluster = Cluster::start();
    let all = cluster.gate();
    let (mut source, mut target) = (all.holder(0, 33), all.holder(1, 33));
    assert_eq!(source.ask("SET orders:{b}:here x"), "+OK");
    cluster.open_slot(SLOTS[0], 0, 1);
    let ask = format!("-ASK {} 127.0.0.1:{}", SLOTS[0], all.ports[1]);
    assert_eq!(source.ask("SET orders:{b} x"), ask);
    if !lacks_before_7("TRYAGAIN at the source of a slot") {
        assert_contains(&source.ask("MSET orders:{b}:here x orders:{b} x"), &["-TRYAGAIN"]);
    }
    assert_eq!(target.ask("SET orders:{b} x"), all.moved(0));

    // The gate's own queries don't use ASKING up, and a refused command does.
    target.send_all(&[
        "ASKING",
        "BLPOP orders:{b} 0.01",
        "ASKING",
        "FENCE 33",
        "SET orders:{b} x",
    ]);
    assert_eq!(target.replies(5), ["+OK", "nil", "+OK", "+OK", "+OK"]);
    target.send_all(&["ASKING", "SET other:{b} x", "SET orders:{b} x"]);
    assert_eq!(target.replies(3)[2], all.moved(0));
    let transaction = ["ASKING", "MULTI", "SET orders:{b} y", "GET orders:{b}", "EXEC"];
    target.send_all(&transaction);
    assert_eq!(target.replies(5)[4], "[+OK y]");

    // None of these responses has left a write in doubt.
    assert_eq!(all.holder(0, 34).ask("SET orders:{b} x"), ask);
    assert!(!all.gate.log().contains("doubt"), "{}", all.gate.log());
    target.send_all(&[&["ASKING", "SET orders:{b} z"], &transaction[..]].concat());
    let replies = target.replies(7);
    assert_contains(&replies[1], &["stale token 33 < 34"]);
    assert_contains(&replies[6], &["-EXECABORT"]);

    // A newer holder at one node waits for an older write at another.
    let mut old = all.holder(0, 34);
    assert_eq!(old.ask("GET orders:{b}:here"), "x");
    cluster.nodes[0].pause();
    old.send("SET orders:{b}:here old");
    until(|| fences(&all.gate).iter().any(|fence| fence["in_flight"] == 1));
    let mut new = all.holder(1, 35);
    new.send_all(&["ASKING", "SET orders:{b} new"]);
    until(|| waiting(&all.gate) == 1);
    cluster.nodes[0].go_on();
    assert_eq!([old.reply(), new.reply(), new.reply()], ["+OK"; 3]);
}

#[test]
fn a_token_for_one_transaction_works_at_every_node() {
    let cluster = Cluster::start();
    let rules = RULES.replace("name: orders,", "name: orders, scope: transaction,");
    let all = listeners(setup(&rules), &cluster.ports());
    let (mut source, mut target) = (Client::of(all.ports[0]), Client::of(all.ports[1]));
    let transaction = |client: &mut Client, fence: &str| {
        client.send_all(&["ASKING", "MULTI", fence, "SET orders:{b} x", "EXEC"]);
        client.replies(5).split_off(3)
    };
    assert_eq!(transaction(&mut target, "FENCE 34")[0], all.moved(0));
    assert_eq!(transaction(&mut source, "FENCE 34")[1], "[+OK +OK]");
    cluster.open_slot(SLOTS[0], 0, 1);
    assert_contains(&transaction(&mut target, "FENCE 33")[0], &["stale token 33 < 34"]);
    assert_eq!(transaction(&mut target, "FENCE 35")[1], "[+OK +OK]");

    // The gate's own elements keep their places beside those that it has changed.
    let moved = format!("MOVED {} 127.0.0.1:{}", SLOTS[2], cluster.nodes[2].port);
    source.send_all(&["MULTI", "FENCE 35"]);
    let words = ["EVAL", "return {err=ARGV[1]}", "1", "orders:{b}", &moved];
    source.send_bytes(&written(&words.map(str::as_bytes)));
    source.send_all(&["FENCE 35", "ROLE", "FENCE 35", "EXEC"]);
    let wanted = format!("[+OK {} +OK [master :0 []] +OK]", all.moved(2));
    assert_eq!(source.replies(7)[6], wanted);
}

#[test]
fn a_resharding_under_load_lets_no_stale_write_in() {
    let cluster = Cluster::start();
    let all = cluster.gate();
    let mut command = backends::program(&backends::python_with(&["redis"]), all.gate.folder.path());
    command.args([CLIENT, "race", &all.ports[0].to_string()]);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut tell, output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    let mut lines = BufReader::new(output).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "ready");
    for round in 0..rounds(12, 600) {
        let key = format!("orders:{}", round % 30);
        let mut try_stale = || {
            writeln!(tell, "{key}").unwrap();
            assert_eq!(lines.next().unwrap(), "tried");
        };
        let mut nodes = cluster.nodes.iter();
        let from = nodes
            .position(|node| node.client().ask(&format!("EXISTS {key}")) == ":1")
            .unwrap();
        let (to, mut source) = ((from + 1) % 3, cluster.nodes[from].client());
        let slot = source.ask(&format!("CLUSTER KEYSLOT {key}"))[1..]
            .parse()
            .unwrap();
        cluster.open_slot(slot, from, to);
        let port = cluster.nodes[to].port.to_string();
        let migrate = ["MIGRATE", "127.0.0.1", &port, &key, "0", "30000"];
        source.send_bytes(&written(&migrate.map(str::as_bytes)));
        assert_eq!(source.reply(), "+OK");
        try_stale();
        for at in [to, from, (to + 1) % 3] {
            cluster.tell(at, &format!("CLUSTER SETSLOT {slot} NODE {}", cluster.ids[to]));
        }
        try_stale();
    }
    drop(tell);
    assert_contains(&lines.next().unwrap(), &["fine: "]);
    assert!(child.wait().unwrap().success());
}
