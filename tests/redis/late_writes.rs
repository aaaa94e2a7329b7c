//! A holder that was paused tries to write too late, in every way that Redis has. The server is a real Redis.

use crate::harness::backends;
use crate::harness::gate::sessions::wait_for_metric;
use std::time::{Duration, Instant};

use crate::harness::gate::{self, TIMEOUT};
use crate::harness::redis::{
    Client, RULES, Server, assert_contains, lacks_before_7, setup, start, start_with, until, waiting, written,
};

// ---- refusals within a pipeline

#[test]
fn a_stale_token_is_refused_in_its_place_and_the_rest_of_the_pipeline_goes_on() {
    let (_server, gate) = start();
    let mut old = Client::holder(&gate, 33);
    assert_eq!(old.ask("SET orders:1 old"), "+OK");
    let mut new = Client::of(gate.port);
    assert_eq!(new.ask("CLIENT SETNAME app,fencing-token=34"), "+OK");
    assert_eq!(new.ask("SET orders:1 new"), "+OK");
    old.send_all(&["SET orders:2 a", "SET orders:1 late", "GET orders:2", "PING"]);
    let stale = "-FENCED stale token 33 < 34 resource=orders/1 rule=orders";
    assert_eq!(old.replies(4), ["+OK", stale, "a", "+PONG"]);
    assert_eq!(new.ask("GET orders:1"), "new");
    assert_eq!(
        old.ask("GET orders:1"),
        stale,
        "reads with a stale token are refused too"
    );
}

#[test]
fn each_refusal_says_what_it_is_and_leaves_the_connection_usable() {
    let (server, gate) = start();
    let mut client = Client::of(gate.port);
    for (command, words) in [
        (
            "SET orders:1 x",
            &["-FENCED missing token", "resource=orders/1", "rule=orders"][..],
        ),
        ("SET x y", &["-FENCED unmatched write"]),
        ("MSET free:1 a x b", &["-FENCED unmatched write"]),
        ("FLUSHDB", &["-FENCED unmatched write"]),
        ("FLUSHALL", &["-FENCED missing token", "rule=flush"]),
        ("SWAPDB 0 1", &["-FENCED unmatched write"]),
        ("DEBUG SLEEP 0", &["-FENCED unmatched write"]),
        ("REPLICAOF no one", &["-FENCED unmatched write"]),
        ("NOSUCH a", &["-FENCED not allowed", "nosuch"]),
        ("EVAL return(1) 0", &["-FENCED not allowed", "rule=scripts"]),
        ("EVAL return(1) -1", &["-FENCED "]),
        ("EVAL return(1) 9 a", &["-FENCED "]),
        ("FENCE 1x", &["-FENCED malformed token"]),
        ("FENCE", &["-ERR wrong number of arguments"]),
        ("CLIENT SETNAME fencing-token=01", &["-FENCED malformed token"]),
        ("EXEC", &["-ERR EXEC without MULTI"]),
    ] {
        assert_contains(&client.ask(command), words);
        assert_eq!(client.ask("PING"), "+PONG", "after {command}");
    }
    assert_eq!(client.ask("SET free:1 x"), "+OK", "this rule needs no token");
    assert_eq!(client.ask("FENCE 5"), "+OK");
    assert_eq!(client.ask("SET orders:1 x"), "+OK");
    assert_eq!(client.ask("RESET"), "+RESET");
    assert_contains(&client.ask("SET orders:1 x"), &["-FENCED missing token"]);
    assert_eq!(server.client().ask("DBSIZE"), ":2", "nothing else took effect");
    let stale = gate.metric(
        "fencegate_requests_total",
        &["rule=\"orders\"", "decision=\"missing\""],
    );
    assert!(stale >= 2.0, "{stale}");
}

#[test]
fn a_refusal_names_the_key_that_has_caused_it_and_no_value() {
    let locked = r#"      - { name: locked, match: { keys: "locked:*" }, action: deny }"#;
    let (_server, gate) = start_with(setup(&format!("{RULES}{locked}\n")));
    let mut client = Client::of(gate.port);
    let (long, cut) = ("k".repeat(9000), "k".repeat(200) + "...");
    for (key, reason, shown) in [
        (&b"other"[..], "unmatched write", "other"),
        (b"locked:1", "not allowed", "locked:1"),
        (b"orders:1:paid", "missing token", "orders:1:paid"),
        (b"a\r\n\"\x1b\xff", "unmatched write", r#"a\r\n\"\x1b\xff"#),
        (long.as_bytes(), "unmatched write", &cut),
    ] {
        client.send_bytes(&written(&[b"MSET", b"free:1", b"hunter2", key, b"hunter2"]));
        let reply = client.reply();
        assert!(reply.starts_with(&format!("-FENCED {reason}")), "{reply}");
        assert!(
            reply.ends_with(&format!("; refused: MSET \"{shown}\"")),
            "{reply}"
        );
    }
    gate.wait_for_log("orders:1:paid");
    assert!(!gate.log().contains("hunter2"));
}

#[test]
fn a_malformed_token_takes_the_one_before_away() {
    let (_server, gate) = start();
    let mut client = Client::holder(&gate, 5);
    assert_eq!(client.ask("SET orders:1 x"), "+OK");
    assert_contains(&client.ask("FENCE no"), &["-FENCED malformed token"]);
    assert_contains(&client.ask("SET orders:1 x"), &["-FENCED missing token"]);
}

#[test]
fn a_hello_and_a_later_name_carry_the_token() {
    let (_server, gate) = start();
    let mut client = Client::of(gate.port);
    assert!(client.ask("HELLO 3 SETNAME fencing-token=7").starts_with('{'));
    assert_eq!(client.ask("SET orders:1 x"), "+OK");
    assert_contains(&client.ask("HELLO 4"), &["NOPROTO"]);
    assert_eq!(client.ask("CLIENT SETNAME plain"), "+OK");
    assert_contains(&client.ask("SET orders:1 x"), &["-FENCED missing token"]);
}

// ---- transactions

#[test]
fn a_transaction_that_turned_stale_before_exec_is_given_up_whole() {
    let (_server, gate) = start();
    let mut old = Client::holder(&gate, 40);
    assert_eq!(old.ask("MULTI"), "+OK");
    assert_eq!(old.ask("SET orders:1 old"), "+QUEUED");
    assert_eq!(old.ask("SET orders:2 old"), "+QUEUED");
    let mut new = Client::holder(&gate, 41);
    assert_eq!(new.ask("SET orders:1 new"), "+OK");
    assert_contains(&old.ask("EXEC"), &["-FENCED stale token 40 < 41", "orders/1"]);
    assert_eq!(
        new.ask("GET orders:2"),
        "nil",
        "no part of the transaction took effect"
    );
    assert_contains(&old.ask("DISCARD"), &["DISCARD without MULTI"]);
    assert_eq!(
        old.ask("SET orders:3 x"),
        "+OK",
        "the connection is no longer in a transaction"
    );
}

#[test]
fn a_refusal_inside_a_transaction_aborts_it() {
    let (_server, gate) = start();
    let mut client = Client::holder(&gate, 1);
    client.send_all(&[
        "MULTI",
        "SET orders:1 a",
        "SET x a",
        "PING",
        "EXEC",
        "GET orders:1",
    ]);
    let replies = client.replies(6);
    assert_contains(&replies[2], &["-FENCED unmatched write"]);
    assert_contains(&replies[4], &["-EXECABORT"]);
    assert_eq!((&*replies[3], &*replies[5]), ("+QUEUED", "nil"));
}

#[test]
fn queued_commands_raise_only_at_exec() {
    let (_server, gate) = start();
    let mut new = Client::holder(&gate, 9);
    let mut old = Client::holder(&gate, 8);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    new.send_all(&["MULTI", "SET orders:1 b"]);
    assert_eq!(new.replies(2), ["+OK", "+QUEUED"]);
    assert_eq!(old.ask("SET orders:1 c"), "+OK", "8 is still the mark");
    assert_eq!(new.ask("EXEC"), "[+OK]");
    assert_contains(&old.ask("SET orders:1 d"), &["-FENCED stale token 8 < 9"]);
}

#[test]
fn a_watched_key_that_changed_makes_exec_do_nothing_and_settles_it() {
    let (_server, gate) = start();
    let mut one = Client::holder(&gate, 1);
    let mut other = Client::holder(&gate, 1);
    assert_eq!(one.ask("WATCH orders:1"), "+OK");
    assert_eq!(other.ask("SET orders:1 b"), "+OK");
    one.send_all(&["MULTI", "SET orders:1 a", "EXEC"]);
    assert_eq!(one.replies(3), ["+OK", "+QUEUED", "nil"]);
    let mut new = Client::holder(&gate, 2);
    assert_eq!(new.ask("SET orders:1 c"), "+OK", "nothing is in flight");
}

#[test]
fn a_transaction_by_another_name_is_no_way_round() {
    let server = Server::with(&["rename-command MULTI begin", "rename-command EXEC finish"]);
    let gate = setup(RULES).start(server.port);
    let mut client = Client::holder(&gate, 1);
    assert_contains(&client.ask("begin"), &["-FENCED not allowed"]);
    assert_contains(&client.ask("finish"), &["-FENCED not allowed"]);
    assert_eq!(client.ask("SET orders:1 x"), "+OK");
}

// ---- scripts

#[test]
fn a_script_writes_what_it_declares() {
    let (_server, gate) = start();
    let mut client = Client::holder(&gate, 3);
    let set = "return redis.call('set',KEYS[1],'s')".replace(' ', "\t");
    assert_eq!(client.ask(&format!("EVAL {set} 1 orders:1")), "+OK");
    assert_contains(
        &client.ask(&format!("EVAL {set} 1 x")),
        &["-FENCED unmatched write"],
    );
    if !lacks_before_7("EVAL_RO") {
        assert_eq!(client.ask("EVAL_RO return(1) 0"), ":1");
    }
    let mut old = Client::holder(&gate, 2);
    assert_contains(
        &old.ask(&format!("EVAL {set} 1 orders:1")),
        &["-FENCED stale token 2 < 3"],
    );
    assert_eq!(
        client.ask("SORT orders:1:l STORE orders:1:m"),
        ":0",
        "the gate asks the server for the keys of this command"
    );
    assert_contains(
        &client.ask("SORT orders:1:l STORE x"),
        &["-FENCED unmatched write"],
    );
    if !lacks_before_7("the difference between read and written keys") {
        assert_eq!(
            client.ask("COPY x orders:1:y"),
            ":0",
            "COPY only reads its source"
        );
    }
}

// ---- writes in flight

#[test]
fn a_write_that_the_server_has_not_done_yet_holds_the_new_holder_back() {
    let (server, gate) = start();
    let mut old = Client::holder(&gate, 1);
    let mut new = Client::holder(&gate, 2);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    assert_eq!(new.ask("SET orders:2 a"), "+OK");
    server.pause();
    old.send("SET orders:1 old");
    until(|| gate.metric("fencegate_in_flight_writes", &[]) >= 1.0);
    new.send("SET orders:1 new");
    until(|| waiting(&gate) == 1);
    server.go_on();
    assert_eq!((old.reply(), new.reply()), ("+OK".into(), "+OK".into()));
    assert_eq!(new.ask("GET orders:1"), "new");
}

#[test]
fn a_new_token_on_the_same_connection_waits_for_its_own_older_writes() {
    let (server, gate) = start();
    let mut client = Client::holder(&gate, 1);
    assert_eq!(client.ask("SET orders:1 a"), "+OK");
    server.pause();
    client.send_all(&[
        "SET orders:1 b",
        "FENCE 2",
        "SET orders:1 c",
        "FENCE 1",
        "SET orders:1 d",
    ]);
    until(|| gate.metric("fencegate_in_flight_writes", &[]) >= 1.0);
    server.go_on();
    let replies = client.replies(5);
    assert_eq!(replies[..4], ["+OK", "+OK", "+OK", "+OK"]);
    assert_contains(&replies[4], &["-FENCED stale token 1 < 2"]);
}

#[test]
fn without_proof_a_lost_reply_is_in_doubt_for_settle_after() {
    let rules = setup(RULES)
        .upstream("proof: false")
        .settle_after("4s")
        .upstream("response_timeout: 4s");
    let (server, gate) = start_with(rules);
    let mut old = Client::holder(&gate, 1);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    server.pause();
    let lost = Instant::now() + Duration::from_secs(4);
    old.send("SET orders:1 old");
    assert_eq!(old.reply(), "END", "the client can't learn the result");
    wait_for_metric(&gate, "fencegate_in_doubt_writes", &[], 1.0);
    server.go_on();
    let mut new = Client::holder(&gate, 2);
    assert_eq!(new.ask("SET orders:1 new"), "+OK");
    assert!(
        lost.elapsed() >= Duration::from_millis(3900),
        "{:?}",
        lost.elapsed()
    );
    assert_eq!(new.ask("GET orders:1"), "new");
}

#[test]
fn without_proof_a_new_holder_waits_out_what_was_on_its_way_at_a_kill_9() {
    let (server, mut gate) = start_with(setup(RULES).settle_after("4s").upstream("proof: false"));
    let mut old = Client::holder(&gate, 1);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    server.pause();
    old.send("SET orders:1 late");
    until(|| gate.metric("fencegate_in_flight_writes", &[]) >= 1.0);
    gate.kill();
    let killed = Instant::now();
    gate.start();
    let mut same = Client::holder(&gate, 1);
    let mut new = Client::holder(&gate, 2);
    new.send("SET orders:1 new");
    server.go_on();
    assert_eq!(new.reply(), "+OK");
    assert!(
        killed.elapsed() >= Duration::from_millis(3900),
        "{:?}",
        killed.elapsed()
    );
    assert_contains(&same.ask("SET orders:1 late"), &["-FENCED stale token 1 < 2"]);
    assert_eq!(server.client().ask("GET orders:1"), "new");
}

#[test]
fn a_half_sent_value_neither_blocks_the_new_holder_nor_takes_effect() {
    let (_server, gate) = start();
    let mut old = Client::holder(&gate, 1);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    let mut half = written(&[b"GET", b"orders:1"]);
    half.extend_from_slice(b"*3\r\n$3\r\nSET\r\n$8\r\norders:1\r\n$2000000\r\n");
    half.resize(half.len() + 1_000_000, b'z');
    old.send_bytes(&half);
    assert_eq!(old.reply(), "a");
    let mut new = Client::holder(&gate, 2);
    assert_eq!(new.ask("SET orders:1 b"), "+OK");
    assert_contains(&old.reply(), &["-FENCED stale token 1 < 2"]);
    assert_eq!(old.reply(), "END");
    assert_eq!(new.ask("GET orders:1"), "b");
}

#[test]
fn large_values_pass_through_and_leave_no_trace_in_memory() {
    let (_server, gate) = start();
    let mut client = Client::holder(&gate, 1);
    assert_eq!(client.ask("SET orders:1 a"), "+OK");
    let before = gate.memory_kib("VmHWM:");
    let value = vec![b'v'; 64 << 20];
    client.send_bytes(&written(&[b"SET", b"orders:1", &value]));
    assert_eq!(client.reply(), "+OK");
    assert_eq!(client.ask("STRLEN orders:1"), format!(":{}", 64 << 20));
    let growth = gate.growth_kib("VmHWM:", before);
    assert!(growth < 8_000, "{growth} KiB");
    // The gate must read past a large value to find the next key.
    let value = vec![b'v'; 200_000];
    client.send_bytes(&written(&[b"MSET", b"orders:1", &value, b"x", &value]));
    assert_contains(&client.reply(), &["-FENCED unmatched write"]);
    client.send_bytes(&written(&[b"MSET", b"orders:1", &value, b"orders:2", &value]));
    assert_eq!(client.reply(), "+OK");
    let mut old = Client::holder(&gate, 0);
    old.send_bytes(&written(&[b"SET", b"orders:1", &value]));
    assert_contains(&old.reply(), &["-FENCED stale token 0 < 1"]);
    assert_eq!(old.ask("PING"), "+PONG", "the refused value was read to its end");
}

#[test]
fn a_write_whose_client_has_left_is_followed_to_its_reply() {
    let (server, gate) = start();
    let mut old = Client::holder(&gate, 1);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    server.pause();
    old.send("SET orders:1 b");
    until(|| gate.metric("fencegate_in_flight_writes", &[]) >= 1.0);
    drop(old);
    server.go_on();
    until(|| gate.metric("fencegate_in_flight_writes", &[]) == 0.0);
    assert_eq!(gate.metric("fencegate_in_doubt_writes", &[]), 0.0);
}

#[test]
fn a_client_that_reads_no_replies_holds_up_nobody_on_any_resource() {
    let (server, gate) = start();
    let value = vec![b'v'; 8 << 20];
    let mut server = server.client();
    server.send_bytes(&written(&[b"SET", b"free:1", &value]));
    assert_eq!(server.reply(), "+OK");
    let mut old = Client::holder(&gate, 1);
    // A raise and a connection's first write wait for the store. In the pipeline, unread replies would pile up
    // meanwhile, and the gate would take no more commands.
    assert_eq!(old.ask("DEL free:2 orders:1 orders:2"), ":0");
    old.send_all(&[
        "GET free:1",
        "GET free:1",
        "GET free:1",
        "RPUSH orders:1 a",
        "RPUSH orders:2 a",
    ]);
    until(|| server.ask("LLEN orders:2") == ":1");
    let mut new = Client::holder(&gate, 2);
    assert_eq!(new.ask("RPUSH orders:2 b"), ":2");
}

// ---- blocking

#[test]
fn a_raise_ends_a_blocking_pop() {
    let (_server, gate) = start();
    let mut old = Client::holder(&gate, 1);
    old.send("BLPOP orders:1 0");
    until(|| gate.metric("fencegate_in_flight_writes", &[]) >= 1.0);
    let mut new = Client::holder(&gate, 2);
    assert_eq!(new.ask("RPUSH orders:1 x"), ":1");
    assert_contains(&old.reply(), &["-FENCED stale token 1 < 2"]);
    assert_eq!(old.ask("PING"), "+PONG");
    assert_eq!(new.ask("BLPOP orders:1 1"), "[orders:1 x]");
    assert_eq!(new.ask("BLPOP orders:1 0.01"), "nil");
}

#[test]
fn many_blocked_clients_hold_up_nobody_and_leave_with_theirs() {
    let (server, gate) = start();
    let mut blocked: Vec<Client> = (0..50)
        .map(|n| {
            let mut client = Client::holder(&gate, 1);
            client.send(&format!("BLPOP orders:q{n} 0"));
            client
        })
        .collect();
    until(|| gate.metric("fencegate_in_flight_writes", &[]) == 50.0);
    let mut other = Client::holder(&gate, 2);
    assert_eq!(other.ask("SET orders:1 x"), "+OK");
    blocked.truncate(10);
    until(|| gate.metric("fencegate_in_flight_writes", &[]) == 10.0);
    assert_eq!(
        gate.metric("fencegate_in_doubt_writes", &[]),
        0.0,
        "each blocked command was unblocked and answered"
    );
    assert_eq!(server.client().ask("RPUSH orders:q3 v"), ":1");
    assert_eq!(blocked[3].reply(), "[orders:q3 v]");
}

#[test]
fn a_stop_wakes_who_is_blocked_and_is_clean() {
    let (_server, mut gate) = start();
    let mut client = Client::holder(&gate, 1);
    client.send("BLPOP orders:1 0");
    until(|| gate.metric("fencegate_in_flight_writes", &[]) >= 1.0);
    assert_eq!(gate.stop(), Some(0));
}

// ---- the state of a connection

#[test]
fn what_belongs_to_a_connection_stays_its_own() {
    let (_server, gate) = start();
    let mut one = Client::holder(&gate, 1);
    assert_eq!(one.ask("SELECT 5"), "+OK");
    assert_eq!(one.ask("SET orders:1 five"), "+OK");
    assert_eq!(one.ask("WATCH orders:1"), "+OK");
    drop(one);
    let mut two = Client::of(gate.port);
    assert_eq!(two.ask("GET orders:1"), "nil", "database 0");
    assert_contains(&two.ask("SET orders:1 x"), &["-FENCED missing token"]);
}

#[test]
fn replies_that_a_client_does_not_want_do_not_come_and_count_all_the_same() {
    let (_server, gate) = start();
    let mut client = Client::holder(&gate, 1);
    client.send_all(&[
        "CLIENT REPLY OFF",
        "SET orders:1 a",
        "SET x a",
        "CLIENT REPLY ON",
        "GET orders:1",
        "CLIENT REPLY SKIP",
        "SET orders:1 b",
        "GET orders:1",
    ]);
    assert_eq!(client.replies(3), ["+OK", "a", "b"]);
    let mut new = Client::holder(&gate, 2);
    assert_eq!(new.ask("SET orders:1 c"), "+OK", "nothing is left in flight");
}

#[test]
fn messages_and_pushes_are_no_replies() {
    let (_server, gate) = start();
    let mut writer = Client::holder(&gate, 1);
    let mut second = Client::of(gate.port);
    second.send("SUBSCRIBE a b");
    assert_eq!(second.replies(2), ["[subscribe a :1]", "[subscribe b :2]"]);
    assert_eq!(writer.ask("PUBLISH a hi"), ":1");
    assert_eq!(second.reply(), "[message a hi]");
    assert_eq!(second.ask("PING"), "[pong ]");
    second.send("UNSUBSCRIBE");
    assert_eq!(second.replies(2).len(), 2);
    assert_eq!(second.ask("GET orders:1"), "nil");

    let mut third = Client::of(gate.port);
    assert!(third.ask("HELLO 3").starts_with('{'));
    assert_eq!(third.ask("CLIENT TRACKING ON"), "+OK");
    third.send("SUBSCRIBE a");
    assert_eq!(third.reply(), ">[subscribe a :1]");
    assert_eq!(third.ask("GET orders:1"), "nil");
    assert_eq!(writer.ask("SET orders:1 v"), "+OK");
    assert_eq!(third.reply(), ">[invalidate [orders:1]]");
    third.send_all(&["GET orders:1"; 200]);
    let mut replies = third.replies(100);
    assert_eq!(writer.ask("SET orders:1 w"), "+OK");
    replies.extend(third.replies(101));
    assert_eq!(replies.iter().filter(|reply| reply.starts_with('>')).count(), 1);
}

#[test]
fn a_push_in_the_middle_of_a_reply_is_none_of_its_elements() {
    let server = Server::with(&["notify-keyspace-events KEA"]);
    let gate = setup(RULES).start(server.port);
    let mut client = Client::holder(&gate, 5);
    assert!(client.ask("HELLO 3").starts_with('{'));
    client.send("PSUBSCRIBE c __keyevent@0__:zpopmin");
    assert_eq!(client.replies(2).len(), 2);
    client.send_all(&["MULTI", "PUBLISH c m", "RPUSH orders:1 x", "EXEC", "PING"]);
    assert_eq!(client.replies(3), ["+OK", "+QUEUED", "+QUEUED"]);
    let push = |channel: &str, message: &str| {
        let words = ["pmessage", channel, channel, message].map(|word| format!("${}\n{word}\n", word.len()));
        format!(">4\n{}", words.concat())
    };
    let lines = |client: &mut Client, text: &str| {
        for line in text.lines() {
            assert_eq!(client.line(), line, "of {text:?}");
        }
    };
    // From 7.2 on, Redis keeps a push back until the reply is whole.
    let about = server.client().ask("INFO server");
    let is_inside = ["redis_version:6.", "redis_version:7.0."]
        .iter()
        .any(|old| about.contains(old));
    let reply = |head: &str, push: &str, elements: &str| match is_inside {
        true => [head, push, elements].concat(),
        false => [head, elements, push].concat(),
    };
    lines(
        &mut client,
        &(reply("*2\n", &push("c", "m"), ":1\n:1\n") + "+PONG\n"),
    );
    assert_eq!(client.ask("ZADD orders:2 1 a"), ":1");
    client.send_all(&["ZPOPMIN orders:2 1", "RPUSH orders:1 y"]);
    let popped = push("__keyevent@0__:zpopmin", "orders:2");
    lines(&mut client, &(reply("*1\n", &popped, "*2\n$1\na\n,1\n") + ":2\n"));
    assert_eq!(Client::holder(&gate, 6).ask("RPUSH orders:1 z"), ":3");
}

#[test]
fn the_gate_keeps_few_answers_of_its_own_for_a_client_that_does_not_read() {
    // Their responses have 26 MB.
    const COMMANDS: usize = 500_000;
    let (_server, gate) = start();
    let (mut client, before) = (Client::of(gate.port), gate.memory_kib("VmHWM"));
    client.send_bytes(&b"FENCE\r\n".repeat(COMMANDS));
    std::thread::sleep(Duration::from_secs(3));
    assert!(gate.growth_kib("VmHWM", before) < 12 * 1024);
    for _ in 0..COMMANDS {
        assert_eq!(
            client.line(),
            "-ERR wrong number of arguments for 'fence' command"
        );
    }
}

#[test]
fn monitoring_is_possible_and_nothing_else_beside_it() {
    let (_server, gate) = start();
    let mut client = Client::of(gate.port);
    assert_eq!(client.ask("MONITOR"), "+OK");
    assert_eq!(Client::holder(&gate, 1).ask("SET orders:1 x"), "+OK");
    while !client.reply().contains("orders:1") {}
    client.send("QUIT");
    while client.reply() != "END" {}
}

#[test]
fn typed_commands_are_fenced_like_all_others() {
    let (_server, gate) = start();
    let mut client = Client::of(gate.port);
    client.send_bytes(b"SET orders:1 x\r\n\r\nFENCE 3\nSET \"orders:1\" \"a b\"\r\nGET orders:1\r\nQUIT\r\n");
    assert_contains(&client.reply(), &["-FENCED missing token"]);
    assert_eq!(client.replies(5), ["+OK", "+OK", "a b", "+OK", "END"]);
    let mut client = Client::of(gate.port);
    client.send_bytes(b"POST / HTTP/1.1\r\nHost: x\r\n\r\nSET free:1 x\r\n");
    assert_contains(&client.reply(), &["-FENCED bad request: Protocol error"]);
    assert_eq!(client.reply(), "END");
    for bad in [
        &b"*3\r\n$3\r\nSET\r\n$8\r\norders:1\r\n$536870913\r\n"[..],
        b"*1048577\r\n",
        b"*1\r\n$-1\r\n",
    ] {
        let mut client = Client::of(gate.port);
        client.send_bytes(bad);
        assert_contains(&client.reply(), &["-FENCED bad request: Protocol error"]);
        assert_eq!(client.reply(), "END");
    }
}

#[test]
fn a_session_reads_the_same_however_it_is_cut() {
    let (_server, gate) = start();
    let mut session = Vec::new();
    for command in [
        "FENCE 3",
        "MULTI",
        "SET orders:1 a",
        "EXEC",
        "SET x 1",
        "GET orders:1",
        "PING",
    ] {
        session.extend(written(
            &command.split(' ').map(str::as_bytes).collect::<Vec<_>>(),
        ));
    }
    session.extend_from_slice(b"SET orders:1 'b c'\r\n");
    let run = |cuts: &[usize]| {
        let mut client = Client::of(gate.port);
        let mut from = 0;
        for cut in cuts.iter().chain([&session.len()]) {
            client.send_bytes(&session[from..*cut]);
            from = *cut;
        }
        client.replies(8)
    };
    let whole = run(&[]);
    assert_eq!((&*whole[3], &*whole[5], &*whole[7]), ("[+OK]", "a", "+OK"));
    for cut in 1..session.len() {
        assert_eq!(run(&[cut]), whole, "cut at {cut}");
    }
}

#[test]
fn ten_thousand_commands_in_a_pipeline_keep_their_order() {
    let (_server, gate) = start();
    let mut client = Client::holder(&gate, 1);
    let mut all = Vec::new();
    for n in 0..10_000 {
        all.extend(written(&[b"SET", b"orders:1", n.to_string().as_bytes()]));
        all.extend(written(&[b"GETDEL", b"orders:1"]));
    }
    client.send_bytes(&all);
    for n in 0..10_000 {
        assert_eq!(client.reply(), "+OK");
        assert_eq!(client.reply(), n.to_string());
    }
}

// ---- the gate's own connections to the server

#[test]
fn a_server_with_a_password_is_asked_with_the_gates_own() {
    let server = Server::with(&["requirepass a-secret-of-the-server"]);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("password");
    std::fs::write(&file, "a-secret-of-the-server\n").unwrap();
    let line = format!("password_file: {}", file.display());
    let gate = setup(RULES).upstream(&line).start(server.port);
    let mut client = Client::holder(&gate, 1);
    assert_contains(&client.ask("SET orders:1 x"), &["NOAUTH"]);
    assert_eq!(client.ask("AUTH a-secret-of-the-server"), "+OK");
    assert_eq!(client.ask("SET orders:1 x"), "+OK");
    let closed = setup(RULES).start(server.port);
    assert_contains(
        &Client::holder(&closed, 1).ask("SET orders:1 x"),
        &["-FENCED upstream unreachable", "NOAUTH"],
    );
}

#[test]
fn a_server_that_is_unavailable_or_comes_back_is_no_ones_end_but_its_connections() {
    let (server, gate) = start();
    let port = server.port;
    let mut client = Client::holder(&gate, 1);
    assert_eq!(client.ask("SET orders:1 x"), "+OK");
    drop(server);
    assert_eq!(client.reply(), "END");
    let mut client = Client::holder(&gate, 1);
    assert_eq!(client.ask("SET orders:1 x"), "END");
    gate.wait_for_log("upstream-unreachable");
    let again = Server::at(port, &[]);
    until(|| Client::holder(&gate, 1).ask("SET orders:1 x") == "+OK");
    drop(again);
}

#[test]
fn what_follows_a_transaction_or_a_database_that_can_not_be_had_reaches_nobody() {
    let (server, gate) = start();
    let port = server.port;
    drop(server);
    for first in ["MULTI", "SELECT 1"] {
        let mut client = Client::holder(&gate, 1);
        assert_eq!(client.ask(first), "END");
        let again = Server::at(port, &[]);
        client.send_all(&["SET orders:1 x", "EXEC"]);
        assert_eq!(client.reply(), "END", "after {first}");
        assert_eq!(again.client().ask("DBSIZE"), ":0", "after {first}");
    }
}

#[test]
fn a_rule_that_observes_refuses_nothing_and_counts() {
    let rules = "\n      - { name: orders, match: { keys: \"orders:{id}*\" }, resource: \"orders/{id}\", token: { connection: true }, mode: observe }\n";
    let (_server, gate) = start_with(setup(rules));
    assert_eq!(Client::holder(&gate, 2).ask("SET orders:1 b"), "+OK");
    assert_eq!(Client::holder(&gate, 1).ask("SET orders:1 a"), "+OK");
    assert_eq!(Client::of(gate.port).ask("SET orders:1 c"), "+OK");
    for decision in ["raised", "stale", "missing"] {
        let count = gate.metric(
            "fencegate_requests_total",
            &["observe", &format!("decision=\"{decision}\"")],
        );
        assert_eq!(count, 1.0, "{decision}");
    }
    let passed = gate.metric("fencegate_requests_total", &["decision=\"passed\""]);
    assert_eq!(passed, 0.0, "each counts once");
    gate.wait_for_log("observed: would be refused");
    for words in [
        "command=\"SET\"",
        "reason=\"stale-token\"",
        "highest=\"2\"",
        "reason=\"missing-token\"",
    ] {
        gate.wait_for_log(words);
    }
}

#[test]
fn explain_asks_the_server_which_keys_a_command_touches() {
    if lacks_before_7("the difference between read and written keys") {
        return;
    }
    let (_server, gate) = start();
    let explain = |words: &[&str]| {
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_fencegate"))
            .args(["explain", "-c"])
            .arg(gate.folder.path().join("fencegate.yaml"))
            .args(["--listener", "store"])
            .args(words)
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let text = explain(&["--token", "34", "COPY", "x", "orders:1"]);
    assert_contains(
        &text,
        &[
            "copy, a write",
            "x, read",
            "orders:1, written",
            "orders/1 by rule orders, token 34",
            "compared",
        ],
    );
    assert_contains(
        &explain(&["SET", "orders:1", "x"]),
        &["refused by rule orders (missing-token)"],
    );
    assert_contains(&explain(&["PING"]), &["passes"]);
    assert_contains(&explain(&["GET", "x"]), &["no write", "passes"]);
    assert_contains(&explain(&["FENCE", "3"]), &["handled by the gate"]);
    assert_contains(&explain(&["MULTI"]), &["begins a transaction"]);
    assert_contains(&explain(&["PSYNC", "?", "-1"]), &["reads all keys"]);
}

// ---- real clients

#[test]
fn redis_py_tells_its_token_and_sees_the_refusal() {
    let (_server, gate) = start();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/redis/redis_py.py");
    let folder = tempfile::tempdir().unwrap();
    let mut command = backends::program(&backends::python_with(&["redis"]), folder.path());
    command.arg(script).arg(gate.port.to_string());
    let said = backends::run(&mut command);
    said.assert_success();
    assert_eq!(said.out.trim(), "fine");
}

#[test]
fn redis_cli_and_redis_benchmark_work_through_the_gate() {
    let (_server, gate) = start();
    let folder = tempfile::tempdir().unwrap();
    let port = gate.port.to_string();
    let mut cli = backends::program("/usr/bin/redis-cli", folder.path());
    cli.args(["-p", &port, "SET", "free:1", "x"]);
    assert_eq!(backends::run(&mut cli).assert_success().out.trim(), "OK");
    let mut benchmark = backends::program("/usr/bin/redis-benchmark", folder.path());
    benchmark.args([
        "-p",
        &port,
        "-n",
        "2000",
        "-c",
        "10",
        "-P",
        "8",
        "-q",
        "SET",
        "free:__rand_int__",
        "x",
    ]);
    backends::run(&mut benchmark).assert_success();
}

// ---- random holders

/// Each write appends its token to the list of its key. In each list, the tokens must never get lower.
#[test]
fn appended_tokens_never_go_down_whatever_happens() {
    let (server, mut gate) = start_with(
        setup(RULES)
            .settle_after("300ms")
            .upstream("response_timeout: 200ms"),
    );
    let mut random_state = 0x9E37_79B9_7F4A_7C15_u64;
    let mut random_below = |below: u64| {
        random_state ^= random_state << 13;
        random_state ^= random_state >> 7;
        random_state ^= random_state << 17;
        random_state % below
    };
    let rounds: u64 = if gate::is_long_run() { 40 } else { 4 };
    for round in 0..rounds {
        let first = round * 100 + 1;
        let port = gate.port;
        let holders: Vec<_> = (0..6)
            .map(|n| (random_below(u64::MAX) | 1, first + n))
            .map(|(seed, token)| std::thread::spawn(move || write_until_refused(port, seed, token)))
            .collect();
        for _ in 0..3 {
            std::thread::sleep(Duration::from_millis(30 + random_below(60)));
            server.pause();
            std::thread::sleep(Duration::from_millis(random_below(300)));
            server.go_on();
        }
        if round % 2 == 1 {
            gate.kill();
            gate.start();
        }
        holders.into_iter().for_each(|holder| holder.join().unwrap());
        assert_lists_sorted(&server);
    }
}

fn assert_lists_sorted(server: &Server) {
    let mut client = server.client();
    for key in 0..3 {
        let list = client.ask(&format!("LRANGE orders:{key} 0 -1"));
        let tokens: Vec<u64> = list
            .trim_matches(['[', ']'])
            .split_whitespace()
            .map(|token| token.parse().unwrap())
            .collect();
        assert!(tokens.is_sorted(), "orders:{key}: {list}");
    }
}

/// One holder. It writes in several ways until its connection breaks or its time is over.
fn write_until_refused(port: u16, mut seed: u64, token: u64) {
    let Ok(socket) = std::net::TcpStream::connect(("127.0.0.1", port)) else {
        return;
    };
    drop(socket);
    let end = Instant::now() + TIMEOUT.min(Duration::from_millis(600));
    let mut client = Client::of(port);
    if client.ask(&format!("FENCE {token}")) != "+OK" {
        return;
    }
    while Instant::now() < end {
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        let push = format!("RPUSH orders:{} {token}", seed % 3);
        let count = match seed % 5 {
            0 | 1 => {
                client.send(&push);
                1
            }
            2 => {
                client.send_all(&[&push, &push, "PING", &push]);
                4
            }
            3 => {
                client.send_all(&["MULTI", &push, &push, "EXEC"]);
                4
            }
            _ => {
                let script = "return(redis.call('rpush',KEYS[1],ARGV[1]))";
                client.send(&format!("EVAL {script} 1 orders:{} {token}", seed % 3));
                1
            }
        };
        if client.replies(count).iter().any(|reply| reply == "END") {
            return;
        }
    }
}
