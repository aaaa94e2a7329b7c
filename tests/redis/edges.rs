//! Special cases of the Redis protocol: clients without a login, clients that want no replies, half-sent
//! commands when the gate stops, renamed commands, and a server with TLS.

use std::time::{Duration, Instant};

use crate::harness::gate::{Gate, Pki, TIMEOUT, sleep_until};
use crate::harness::redis::{
    Client, RULES, Server, aborts_at_misplaced_commands, assert_contains, fences, lacks_before_7, setup,
    start, start_with, until, waiting, written,
};

#[test]
fn a_large_value_that_turned_stale_takes_no_other_command_of_its_pipeline_with_it() {
    let (server, gate) = start_with(setup(RULES).settle_after("30s"));
    let mut old = Client::holder(&gate, 1);
    let mut new = Client::holder(&gate, 2);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    assert_eq!(new.ask("PING"), "+PONG");
    assert_eq!(new.ask("GET free:1"), "nil");
    // The server reads nothing for a while, so that a long queue of commands builds up.
    server.pause();
    let value = vec![b'v'; 60_000];
    for _ in 0..100 {
        old.send_bytes(&written(&[b"SET", b"orders:1", &value]));
    }
    let large = vec![b'l'; 3_000_000];
    let command = written(&[b"SET", b"orders:2", &large]);
    let (half, rest) = command.split_at(command.len() / 2);
    let mut both = [half.to_vec(), rest.to_vec()];
    std::thread::scope(|scope| {
        let [half, rest] = &mut both;
        let sender = &mut old;
        let sending = scope.spawn(move || {
            sender.send_bytes(half);
            sender.send_bytes(rest);
            sender.send("GET orders:1");
            sender.replies(100)
        });
        // The gate sees this command at once, but its response comes only when the server works again. By then,
        // the large command was either sent or is refused.
        new.send("SET orders:2 b");
        until(|| {
            fences(&gate)
                .iter()
                .any(|fence| fence["resource"] == "orders/2" && fence["highest"] == "2")
        });
        server.go_on();
        let replies = sending.join().unwrap();
        assert!(replies.iter().all(|reply| reply == "+OK"), "{:?}", replies.last());
    });
    assert_eq!(new.reply(), "+OK");
    let reply = old.reply();
    if reply != "+OK" {
        assert_contains(&reply, &["-FENCED stale token 1 < 2", "resource=orders/2"]);
    }
    assert_eq!(server.client().ask("GET orders:2"), "b");
}

/// A server can be busy with a long script, for example. The gate sends some commands of its own: for a new
/// client, and to learn the keys of a command. It must wait for their replies as long as a client would.
#[test]
fn a_server_that_is_busy_for_long_makes_clients_wait_and_refuses_them_nothing() {
    let (server, gate) = start_with(setup(RULES).upstream("response_timeout: 30s"));
    let mut known = Client::of(gate.port);
    assert_eq!(known.ask("RPUSH free:1 b"), ":1");
    server.pause();
    let mut new = Client::of(gate.port);
    new.send("SET free:2 b");
    known.send("SORT free:1 ALPHA STORE free:3");
    sleep_until(Instant::now() + Duration::from_secs(7));
    server.go_on();
    assert_eq!(known.reply(), ":1", "{}", gate.log());
    assert_eq!(new.reply(), "+OK", "{}", gate.log());
}

#[test]
fn a_server_that_says_nothing_for_response_timeout_is_not_waited_for() {
    let (server, gate) = start_with(setup(RULES).upstream("response_timeout: 2s"));
    server.pause();
    assert_eq!(Client::of(gate.port).ask("SET free:1 b"), "END");
    gate.wait_for_log("upstream-unreachable");
    gate.wait_for_log("within 2s");
    server.go_on();
    until(|| Client::of(gate.port).ask("SET free:1 b") == "+OK");
}

/// A server with a password, and a gate that knows the password.
fn start_with_password(rules: &str, lines: &[&str]) -> (Server, Gate) {
    let server = Server::with(&[&["requirepass sesame"], lines].concat());
    let password = server.folder.path().join("password");
    std::fs::write(&password, "sesame\n").unwrap();
    let gate = setup(rules)
        .upstream(&format!("password_file: \"{}\"", password.display()))
        .start(server.port);
    (server, gate)
}

#[test]
fn who_is_not_authenticated_can_not_make_the_gate_keep_much() {
    let (_server, gate) = start_with_password(RULES, &[]);
    let before = gate.memory_kib("VmHWM:");
    for first in ["fence", "mset", "nosuch"] {
        let mut client = Client::of(gate.port);
        client.send_bytes(&unfinished_command(first));
        assert_contains(
            &client.reply(),
            &["-FENCED bad request: Protocol error: unauthenticated multibulk length"],
        );
        assert_eq!(client.reply(), "END");
    }
    let kept = gate.growth_kib("VmHWM:", before);
    assert!(kept < 8_000, "{kept} KiB");
    // After its login, a client may send a large command, even as its first one.
    let mut client = Client::of(gate.port);
    assert_eq!(client.ask("AUTH sesame"), "+OK");
    assert_eq!(client.ask("FENCE 1"), "+OK");
    let value = vec![b'v'; 100_000];
    let large = written(&[
        b"MSET",
        b"orders:1",
        &value,
        b"orders:2",
        &value,
        b"orders:1",
        b"x",
    ]);
    client.send_bytes(&large);
    assert_eq!(client.reply(), "+OK");
    assert_eq!(client.ask("RESET"), "+RESET");
    client.send_bytes(&unfinished_command("mset"));
    assert_contains(&client.reply(), &["unauthenticated"]);
}

/// The first 999,001 words of a command with a million words.
fn unfinished_command(first: &str) -> Vec<u8> {
    let mut bytes = format!("*1000000\r\n${}\r\n{first}\r\n", first.len()).into_bytes();
    bytes.extend(b"$8\r\norders:1\r\n".repeat(999_000));
    bytes
}

#[test]
fn nobody_raises_who_has_not_given_the_servers_password() {
    let (_server, gate) = start_with_password(RULES, &[]);
    let mut stranger = Client::holder(&gate, 5_000);
    for command in [
        "SET orders:1 x",
        "GET orders:1",
        "SET free:1 x",
        "MULTI",
        "EVAL return(1) 1 orders:1",
    ] {
        assert_contains(&stranger.ask(command), &["-NOAUTH Authentication required."]);
    }
    let mut holder = Client::of(gate.port);
    holder.send_all(&["AUTH sesame", "FENCE 3", "SET orders:1 x", "SET free:1 y"]);
    assert_eq!(holder.replies(4), ["+OK", "+OK", "+OK", "+OK"]);
    assert_eq!(stranger.ask("AUTH sesame"), "+OK");
    assert_eq!(
        stranger.ask("SET orders:1 z"),
        "+OK",
        "the client still has its token after the login"
    );
    assert_contains(&holder.ask("SET orders:1 x"), &["-FENCED stale token 3 < 5000"]);
}

#[test]
fn a_first_command_that_is_large_passes_where_the_server_asks_for_no_password() {
    let (server, gate) = start_with(setup(RULES));
    let mut client = Client::of(gate.port);
    let value = vec![b'v'; 100_000];
    let mut bytes = written(&[b"FENCE", b"3"]);
    bytes.extend(written(&[b"MSET", b"orders:1", &value, b"orders:2", &value]));
    client.send_bytes(&bytes);
    assert_eq!(client.replies(2), ["+OK", "+OK"]);
    assert_eq!(server.client().ask("STRLEN orders:2"), ":100000");
}

#[test]
fn a_client_without_replies_gets_none_for_a_transaction_or_a_name_either() {
    let (server, gate) = start();
    let mut client = Client::of(gate.port);
    client.send_all(&[
        "CLIENT REPLY OFF",
        "CLIENT SETNAME fencing-token=4",
        "HELLO 2",
        "SELECT 0",
        "MULTI",
        "SET orders:1 a",
        "EXEC",
        "MULTI",
        "DISCARD",
        "CLIENT REPLY ON",
        "CLIENT REPLY SKIP",
        "MULTI",
        "SET orders:1 b",
        "EXEC",
        "CLIENT REPLY OFF",
        "RESET",
        "PING",
        "CLIENT REPLY SKIP",
        "RESET",
        "ECHO last",
    ]);
    assert_eq!(
        client.replies(6),
        ["+OK", "+QUEUED", "[+OK]", "+RESET", "+PONG", "last"]
    );
    assert_eq!(server.client().ask("GET orders:1"), "b");
}

#[test]
fn a_half_command_and_one_that_waits_unfenced_do_not_hold_up_a_stop() {
    let (_server, mut gate) = start_with(setup(RULES).top("shutdown_timeout: 60s"));
    let mut half = Client::holder(&gate, 1);
    half.send_bytes(b"*3\r\n$3\r\nSET\r\n$8\r\norders:1\r\n$5\r\nab");
    let mut reads = Client::of(gate.port);
    reads.send("XREAD BLOCK 0 STREAMS log $");
    let mut waits = Client::of(gate.port);
    assert_eq!(waits.ask("PING"), "+PONG");
    waits.send("WAIT 1 0");
    let begun = Instant::now();
    assert_eq!(gate.stop(), Some(0));
    assert!(begun.elapsed() < TIMEOUT);
    assert_eq!(
        [half.reply(), reads.reply(), waits.reply()],
        ["END", "END", "END"]
    );
}

#[test]
fn an_exec_by_another_name_does_not_pass_inside_a_transaction() {
    let server = Server::with(&["rename-command EXEC finish", "rename-command DISCARD drop"]);
    let gate = setup(RULES)
        .listener("unmatched: { writes: pass }")
        .start(server.port);
    let mut client = Client::holder(&gate, 1);
    assert_eq!(client.ask("MULTI"), "+OK");
    assert_eq!(client.ask("SET orders:1 x"), "+QUEUED");
    assert_contains(&client.ask("finish"), &["-ERR unknown command 'finish'"]);
    assert_eq!(server.client().ask("GET orders:1"), "nil");
}

#[test]
fn a_server_with_tls_is_reached_by_clients_that_know_nothing_of_it() {
    let pki = Pki::new();
    let (_server, port) = Server::behind_tls(&pki);
    let gate = setup(RULES).upstream(&pki.upstream()).start(port);
    let mut old = Client::holder(&gate, 1);
    let value = vec![b'v'; 3_000_000];
    old.send_bytes(&written(&[b"SET", b"orders:1", &value]));
    assert_eq!(old.reply(), "+OK");
    old.send_all(&["STRLEN orders:1", "MULTI", "SET orders:1 x", "EXEC"]);
    assert_eq!(old.replies(4), [":3000000", "+OK", "+QUEUED", "[+OK]"]);
    let mut new = Client::holder(&gate, 2);
    assert_eq!(new.ask("GET orders:1"), "x");
    assert_contains(&old.ask("SET orders:1 late"), &["-FENCED stale token 1 < 2"]);
    // The gate refuses a server whose certificate authority it doesn't know.
    let stranger = Pki::new();
    let gate = setup(RULES).upstream(&stranger.upstream()).start(port);
    assert_eq!(Client::of(gate.port).ask("PING"), "END");
    gate.wait_for_log("upstream-unreachable");
    gate.wait_for_log("certificate");
}

#[test]
fn what_a_transaction_holds_beside_writes_is_the_servers_to_answer() {
    if aborts_at_misplaced_commands() {
        return;
    }
    let (server, gate) = start();
    let mut client = Client::holder(&gate, 3);
    client.send_all(&[
        "MULTI",
        "SET orders:1 a",
        "PING",
        "GET free:1",
        "MULTI",
        "ECHO x",
        "EXEC",
    ]);
    let replies = client.replies(7);
    assert_eq!(replies[..4], ["+OK", "+QUEUED", "+QUEUED", "+QUEUED"]);
    assert_contains(&replies[4], &["-ERR MULTI calls can not be nested"]);
    assert_eq!(replies[5..], ["+QUEUED", "[+OK +PONG nil x]"]);
    client.send_all(&[
        "WATCH orders:1",
        "MULTI",
        "WATCH orders:2",
        "SET orders:1 b",
        "DISCARD",
    ]);
    let replies = client.replies(5);
    assert_contains(&replies[2], &["-ERR WATCH inside MULTI is not allowed"]);
    assert_eq!(replies[4], "+OK");
    // If the token becomes stale inside a transaction, nothing of the transaction takes effect.
    client.send_all(&["MULTI", "SET orders:1 c", "PING"]);
    assert_eq!(client.replies(3), ["+OK", "+QUEUED", "+QUEUED"]);
    let mut new = Client::holder(&gate, 4);
    assert_eq!(new.ask("SET orders:1 new"), "+OK");
    assert_contains(&client.ask("SET orders:1 d"), &["-FENCED stale token 3 < 4"]);
    assert_contains(&client.ask("EXEC"), &["-EXECABORT"]);
    assert_eq!(client.ask("PING"), "+PONG");
    assert_eq!(server.client().ask("GET orders:1"), "new");
}

#[test]
fn a_hello_is_the_servers_to_answer_and_its_user_and_name_are_heard() {
    let rules = RULES.replace(
        "{ connection: true }, drain_timeout",
        "{ connection: true, pattern: 'holder-(\\d+)' }, drain_timeout",
    );
    let (server, gate) = start_with_password(&rules, &["user worker on >secret ~* &* +@all"]);
    let mut client = Client::of(gate.port);
    let direct = |command: &str| server.client().ask(command);
    for command in [
        "GET free:1",
        "HELLO 3",
        "HELLO 4",
        "HELLO x",
        "HELLO 3 AUTH worker wrong",
        "HELLO 3 AUTH worker",
        "HELLO 2 SETNAME holder-7",
        "AUTH wrong",
        "AUTH worker wrong SETNAME",
    ] {
        assert_eq!(client.ask(command), direct(command), "{command}");
    }
    assert_contains(
        &client.ask("HELLO 3 AUTH worker secret SETNAME holder-8"),
        &["proto :3"],
    );
    assert_eq!(client.ask("SET orders:1 a"), "+OK");
    assert_eq!(client.ask("GET orders:9"), "nil");
    assert_contains(&client.ask("HELLO 2"), &["[server ", "proto :2"]);
    assert_eq!(
        client.ask("SET orders:1 b"),
        "+OK",
        "a HELLO without SETNAME keeps the name"
    );
    let mut old = Client::of(gate.port);
    assert_contains(
        &old.ask("HELLO 3 AUTH worker secret SETNAME holder-7"),
        &["proto :3"],
    );
    assert_contains(&old.ask("SET orders:1 late"), &["-FENCED stale token 7 < 8"]);
}

#[test]
fn every_type_of_either_version_passes_as_it_is() {
    let (server, gate) = start_with(setup(RULES).listener("unmatched: { writes: pass }"));
    for version in ["HELLO 2", "HELLO 3"] {
        let (mut through, mut direct) = (Client::of(gate.port), server.client());
        through.ask(version);
        direct.ask(version);
        for kind in [
            "string", "integer", "double", "null", "array", "set", "map", "bignum", "true", "false",
            "verbatim",
        ] {
            let command = format!("DEBUG PROTOCOL {kind}");
            assert_eq!(through.ask(&command), direct.ask(&command), "{version} {kind}");
            assert_eq!(through.ask("PING"), "+PONG", "{version} {kind}");
        }
    }
    // These types arrive in addition to a reply.
    for kind in ["attrib", "push"] {
        let (mut through, mut direct) = (Client::of(gate.port), server.client());
        let mut whole = [Vec::new(), Vec::new()];
        for (client, bytes) in [&mut through, &mut direct].into_iter().zip(&mut whole) {
            client.send_all(&["HELLO 3", &format!("DEBUG PROTOCOL {kind}"), "PING", "QUIT"]);
            client.read_to_end(bytes);
        }
        let after_hello = |bytes: &[u8]| {
            let text = String::from_utf8_lossy(bytes).into_owned();
            text[text.find("modules").unwrap()..].to_owned()
        };
        assert_eq!(after_hello(&whole[0]), after_hello(&whole[1]), "{kind}");
        assert!(after_hello(&whole[0]).ends_with("+PONG\r\n+OK\r\n"), "{kind}");
    }
}

#[test]
fn scripts_by_their_hash_and_functions_are_fenced_by_the_keys_that_they_declare() {
    if lacks_before_7("functions") {
        return;
    }
    let (server, gate) = start();
    let mut client = Client::holder(&gate, 3);
    let sha = client.ask("SCRIPT LOAD return(redis.call('set',KEYS[1],'s'))");
    assert_eq!(sha.len(), 40);
    assert_eq!(client.ask(&format!("EVALSHA {sha} 1 orders:1")), "+OK");
    let library = "#!lua name=tests\nredis.register_function('put', function(keys) return redis.call('set', keys[1], 'f') end)\n\
                   redis.register_function{function_name='look', callback=function() return 1 end, flags={'no-writes'}}";
    let load = written(&[b"FUNCTION", b"LOAD", library.as_bytes()]);
    client.send_bytes(&load);
    assert_contains(&client.reply(), &["-FENCED unmatched write"]);
    let mut past = server.client();
    past.send_bytes(&load);
    assert_eq!(past.reply(), "tests");
    assert_eq!(client.ask("FCALL put 1 orders:1"), "+OK");
    assert_eq!(client.ask("FCALL_RO look 0"), ":1");
    for command in [&format!("EVALSHA {sha} 0")[..], "FCALL look 0"] {
        assert_contains(&client.ask(command), &["-FENCED not allowed", "rule=scripts"]);
    }
    let mut old = Client::holder(&gate, 2);
    for command in [
        &format!("EVALSHA {sha} 1 orders:1")[..],
        "FCALL put 1 orders:1",
        "FCALL_RO look 1 orders:1",
    ] {
        assert_contains(&old.ask(command), &["-FENCED stale token 2 < 3"]);
    }
    assert_eq!(past.ask("GET orders:1"), "f");
}

#[test]
fn a_server_at_a_socket_in_the_file_system_is_fenced_alike() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("redis.sock");
    let server = Server::with(&[&format!("unixsocket {}", path.display())]);
    until(|| path.exists());
    let gate = setup(RULES)
        .url(&format!("unix:{}", path.display()))
        .start(server.port);
    let mut old = Client::holder(&gate, 1);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    old.send("BLPOP orders:1:queue 0");
    until(|| server.client().ask("INFO clients").contains("blocked_clients:1"));
    let mut new = Client::holder(&gate, 2);
    assert_eq!(new.ask("SET orders:1 b"), "+OK");
    assert_contains(&old.reply(), &["-FENCED stale token 1 < 2"]);
}

/// A TLS record is built before the socket accepts it. If a command in the record becomes stale before the
/// record is sent, the record must not be sent. And a command that was sent must not be reported as refused.
#[test]
fn what_stands_in_a_record_of_tls_that_was_not_taken_goes_nowhere_once_it_is_stale() {
    take_over_behind_full_tls_socket(12_000, 1_000);
    take_over_behind_full_tls_socket(1_200, 10_000);
}

fn take_over_behind_full_tls_socket(pushes: usize, value_len: usize) {
    let pki = Pki::new();
    let (server, port) = Server::behind_tls(&pki);
    let gate = setup(RULES)
        .settle_after("30s")
        .upstream(&pki.upstream())
        .start(port);
    let mut old = Client::holder(&gate, 1);
    let mut new = Client::holder(&gate, 2);
    assert_eq!(old.ask("GET orders:1"), "nil");
    assert_eq!(new.ask("GET free:1"), "nil");
    server.pause();
    let padding = vec![b'p'; value_len];
    let mut row = written(&[b"RPUSH", b"orders:1", &padding]).repeat(pushes);
    // A command without a fence after all the fenced ones.
    row.extend(written(&[b"ECHO", &[b'e'; 100_000]]));
    let (pushed, replies) = std::thread::scope(|scope| {
        let sender = &mut old;
        let sending = scope.spawn(move || {
            sender.send_bytes(&row);
            let mut replies = Vec::new();
            while replies.len() <= pushes && replies.last().is_none_or(|last| last != "END") {
                replies.push(sender.reply());
            }
            replies
        });
        // Waits until the sockets to the server are full, and the next commands are blocked.
        let mut before = 0.0;
        until(|| {
            std::thread::sleep(std::time::Duration::from_millis(200));
            let now = gate.metric("fencegate_in_flight_writes", &[]);
            std::mem::replace(&mut before, now) == now && now > 100.0
        });
        new.send("RPUSH orders:1 new");
        until(|| waiting(&gate) == 1);
        server.go_on();
        let pushed = new.reply();
        (pushed, sending.join().unwrap())
    });
    let applied = replies.iter().filter(|reply| reply.starts_with(':')).count();
    assert_eq!(pushed, format!(":{}", applied + 1), "{:?}", replies.last());
    assert_eq!(server.client().ask("LLEN orders:1"), format!(":{}", applied + 1));
    assert_eq!(server.client().ask("LINDEX orders:1 -1"), "new");
}

/// An `MSET` with one key for each of this number of resources.
fn mset(resources: usize) -> Vec<u8> {
    let keys: Vec<String> = (0..resources).map(|n| format!("orders:{n}")).collect();
    let mut words: Vec<&[u8]> = vec![b"MSET"];
    for key in &keys {
        words.extend([key.as_bytes(), b"v"]);
    }
    written(&words)
}

#[test]
fn a_command_or_a_transaction_on_more_than_10000_resources_is_refused() {
    let (server, gate) = start();
    let mut client = Client::holder(&gate, 3);
    client.send_bytes(&mset(10_001));
    assert_contains(
        &client.reply(),
        &["-FENCED bad request", "more than 10000 resources"],
    );
    // On a busy machine, so many raises can take longer than `drain_timeout`. They then go on in the background. If they
    // are not saved yet, the client loses its connection, as in any outage of the marks.
    let reply = (0..6).find_map(|_| {
        client = Client::holder(&gate, 3);
        client.send_bytes(&mset(10_000));
        let is_late = |reply: &str| reply.starts_with("-FENCED draining") || reply == "END";
        Some(client.reply()).filter(|reply| !is_late(reply))
    });
    assert_eq!(reply.as_deref(), Some("+OK"));
    assert_eq!(server.client().ask("DBSIZE"), ":10000");
    client.send("MULTI");
    client.send_bytes(&mset(10_000));
    client.send("SET orders:one-more v");
    assert_eq!(client.replies(2), ["+OK", "+QUEUED"]);
    assert_contains(
        &client.reply(),
        &["-FENCED bad request", "more than 10000 resources"],
    );
    assert_contains(&client.ask("EXEC"), &["-EXECABORT"]);
    client.send("MULTI");
    client.send_bytes(&mset(10_000));
    client.send_all(&["SET orders:1 w", "EXEC"]);
    assert_eq!(client.replies(4), ["+OK", "+QUEUED", "+QUEUED", "[+OK +OK]"]);
}

#[test]
fn a_client_that_leaves_while_it_waits_gives_its_place_to_another() {
    let rules = RULES.replace("drain_timeout: 10s", "drain_timeout: 60s");
    let (server, gate) = start_with(setup(&rules).listener("limits: { max_waiting: 1 }"));
    let mut old = Client::holder(&gate, 3);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    let mut first = Client::holder(&gate, 4);
    let mut next = Client::holder(&gate, 5);
    for client in [&mut first, &mut next] {
        assert_eq!(client.ask("GET free:1"), "nil");
    }
    server.pause();
    old.send("SET orders:1 b");
    until(|| fences(&gate).iter().any(|fence| fence["in_flight"] == 1));
    first.send("SET orders:1 c");
    until(|| waiting(&gate) == 1);
    drop(first);
    until(|| waiting(&gate) == 0);
    next.send("SET orders:1 d");
    until(|| waiting(&gate) == 1);
    server.go_on();
    assert_eq!(next.reply(), "+OK");
    assert_eq!(server.client().ask("GET orders:1"), "d");
}

/// After half a command, the server would read anything that follows on this connection as the rest of the
/// command.
#[test]
fn nothing_follows_a_command_that_was_cut_in_the_middle_also_if_it_waited_already() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("redis.sock");
    // A Unix socket accepts about 200 KB from the gate while the server reads nothing.
    let server = Server::with(&[&format!("unixsocket {}", path.display())]);
    until(|| path.exists());
    // On a busy machine, the script below takes many seconds.
    let gate = setup(&RULES.replace("drain_timeout: 10s", "drain_timeout: 60s"))
        .settle_after("60s")
        .url(&format!("unix:{}", path.display()))
        .start(server.port);
    let mut other = Client::holder(&gate, 1);
    assert_eq!(other.ask("SET orders:2 a"), "+OK");
    let mut old = Client::holder(&gate, 2);
    assert_eq!(old.ask("RPUSH orders:1 first"), ":1");
    let mut new = Client::holder(&gate, 3);
    assert_eq!(new.ask("GET free:1"), "nil");
    server.pause();
    other.send("SET orders:2 b");
    until(|| gate.metric("fencegate_in_flight_writes", &[]) == 1.0);
    let value = "v".repeat(90_000);
    let push = |value: &str| written(&[b"RPUSH", b"orders:1", value.as_bytes()]);
    // The server is busy with this script while the gate admits the last command.
    let slow = b"local i = 0 while i < 3e7 do i = i + 1 end return redis.call('RPUSH', KEYS[1], 'slow')";
    let slow = written(&[b"EVAL", slow, b"1", b"orders:1"]);
    let mut row = [push(&value), slow, push(&value), push(&value[..55_000])].concat();
    // This command waits for the other client's write. It is long enough to complete the value that was cut.
    row.extend(written(&[b"SET", b"orders:2", &[b'w'; 50_000]]));
    old.send_bytes(&row);
    until(|| waiting(&gate) == 1);
    new.send("RPUSH orders:1 new");
    until(|| waiting(&gate) == 2);
    server.go_on();
    let mut pushed = 1;
    let last = loop {
        match old.reply() {
            reply if reply.starts_with(':') => pushed += 1,
            reply => break reply,
        }
    };
    assert_contains(&last, &["-FENCED stale token 2 < 3", "resource=orders/1"]);
    assert_eq!(old.reply(), "END");
    assert_eq!(new.reply(), format!(":{}", pushed + 1));
    let list = server.client().ask("LRANGE orders:1 0 -1");
    assert_eq!(list.replace(&value, "value"), "[first value slow value new]");
    assert_eq!(server.client().ask("GET orders:2"), "b");
}

/// Redis closes connections that were idle for its `timeout`. This can hit the connection on which the gate
/// unblocks clients.
#[test]
fn a_blocking_pop_is_ended_also_after_the_server_has_closed_what_was_idle() {
    let server = Server::with(&["timeout 4"]);
    let gate = setup(RULES).settle_after("60s").start(server.port);
    let mut new = Client::holder(&gate, 2);
    let mut old = Client::holder(&gate, 1);
    assert_eq!(old.ask("GET free:1"), "nil");
    old.send("BLPOP orders:1:queue 0");
    let ids = || -> Vec<String> {
        let list = server.client().ask("CLIENT LIST");
        let ids = list.split_whitespace().filter(|word| word.starts_with("id="));
        ids.map(str::to_owned).collect()
    };
    assert_eq!(new.ask("GET free:1"), "nil");
    until(|| server.client().ask("CLIENT LIST").contains("cmd=blpop"));
    let first = ids();
    // The new holder's connection stays open, because it is used.
    until(|| {
        assert_eq!(new.ask("GET free:1"), "nil");
        std::thread::sleep(Duration::from_millis(100));
        // Only those of the two clients are left. The gate may have opened new ones.
        ids().iter().filter(|id| first.contains(id)).count() == 2
    });
    // Otherwise the server may close the unblocked client as idle before it replies. That leaves a doubt.
    assert_eq!(server.client().ask("CONFIG SET timeout 0"), "+OK");
    let begun = Instant::now();
    assert_eq!(new.ask("SET orders:1 a"), "+OK");
    assert!(begun.elapsed() < TIMEOUT / 2, "{}", gate.log());
    assert_contains(&old.reply(), &["-FENCED stale token 1 < 2"]);
}
