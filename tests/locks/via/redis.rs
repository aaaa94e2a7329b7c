//! Redis through the local ports.

use super::{Held, assert_ends, hold, run};
use crate::harness::backends::python_with;
use crate::harness::gate::{Gate, Pki, program};
use crate::harness::redis::{self, Client, RULES, Server};

/// Sends the commands at once, and reads all replies. Returns them, and how `hold` has ended.
fn pipeline(gate: &Gate, commands: &[&str]) -> (String, (i32, String)) {
    let held = Held::start(33, &format!("redis://127.0.0.1:{}", gate.port));
    let (mut client, mut replies) = (Client::of(held.port), Vec::new());
    client.send_all(&[commands, &["QUIT"]].concat());
    client.read_to_end(&mut replies);
    drop(client);
    (String::from_utf8(replies).unwrap(), held.end())
}

#[test]
fn a_refused_command_is_found_and_named_wherever_it_stands() {
    let (server, gate) = redis::start();
    assert_eq!(Client::holder(&gate, 34).ask("SET orders:1 new"), "+OK");
    let (write, named) = ("SET orders:1 hunter2", "SET orders:1 at $V: stale token 33 < 34");
    let large = format!("SET orders:1 {}", "x".repeat(200_000));
    let deep = [
        &["INCR orders:2"; 2000][..],
        &[write, "GET orders:2", "DEL orders:1"],
    ]
    .concat();
    for (commands, text) in [
        (&deep[..], "resource=orders/1 rule=orders (and 1 more write)"),
        (&deep, named),
        (&[&large], named),
        (&["MULTI", "SET orders:2 a", write, "EXEC"], named),
        (
            &["MULTI", "GET orders:1", "SET orders:2 a", "EXEC"],
            "EXEC of SET orders:2 at",
        ),
        (
            &["HELLO 3", "SUBSCRIBE a b", "PUBLISH a x", "UNSUBSCRIBE", write],
            named,
        ),
        (&["PSUBSCRIBE a b", "PING", "PUNSUBSCRIBE", "RESET", write], named),
        (&["EVAL return(1) 1 orders:1 hunter2"], "EVAL orders:1 at"),
        (&["FENCE x"], "FENCE x at $V: malformed token"),
    ] {
        assert_ends(pipeline(&gate, commands).1, 76, text);
    }
    let quiet = [
        "CLIENT REPLY OFF",
        write,
        "CLIENT REPLY ON",
        "CLIENT REPLY SKIP",
        write,
        "ECHO a",
    ];
    let (replies, ended) = pipeline(&gate, &quiet);
    assert_eq!(replies, "+OK\r\n$1\r\na\r\n+OK\r\n");
    assert_ends(ended, 76, named);

    let look_alike = "-FENCED stale token 33 < 34 resource=orders/1 rule=orders\r\n";
    server.client().send_bytes(&redis::written(&[
        b"SET",
        b"orders:3",
        format!("\r\n{look_alike}").as_bytes(),
    ]));
    redis::until(|| server.client().ask("STRLEN orders:3").ends_with("61"));
    let own_check = "EVAL return(redis.error_reply('FENCED\\32stale\\32token')) 1 orders:2";
    let (replies, ended) = pipeline(&gate, &["GET orders:3", own_check, "GET orders:1", "SET other a"]);
    assert!(
        replies.contains(look_alike) && replies.contains("-FENCED stale token\r\n"),
        "{replies}"
    );
    assert_ends(ended, 0, "unmatched write");
}

#[test]
fn replies_are_those_of_the_gate() {
    let (_server, gate) = redis::start();
    for commands in [
        &[
            "CLIENT REPLY OFF",
            "SUBSCRIBE a a b",
            "PING",
            "UNSUBSCRIBE",
            "ECHO x",
            "RESET",
            "ECHO y",
        ][..],
        &[
            "CLIENT REPLY SKIP",
            "CLIENT REPLY SKIP",
            "ECHO x",
            "CLIENT REPLY SKIP",
            "RESET",
            "ECHO y",
        ],
        &[
            "MULTI",
            "CLIENT REPLY OFF",
            "ECHO x",
            "EXEC",
            "CLIENT REPLY WHAT",
            "REPLCONF ACK 1",
            "ECHO y",
        ],
        &[
            "CLIENT REPLY SKIP",
            "FENCE 33",
            "SSUBSCRIBE a",
            "SUNSUBSCRIBE",
            "CLIENT REPLY SKIP",
            "ECHO x",
            "ECHO y",
        ],
    ] {
        let (mut direct, mut wanted) = (Client::holder(&gate, 33), Vec::new());
        direct.send_all(&[commands, &["QUIT"]].concat());
        direct.read_to_end(&mut wanted);
        let (replies, ended) = pipeline(&gate, commands);
        assert_eq!(
            (replies.as_bytes(), ended.0),
            (&wanted[..], 0),
            "{commands:?}: {replies}"
        );
    }
}

#[test]
fn redis_cli_and_redis_py_reach_a_gate_with_tls() {
    let (server, pki) = (Server::start(), Pki::new());
    let gate = redis::setup(RULES)
        .listener(&pki.listener("server"))
        .start(server.port);
    let url = format!("rediss://localhost:{}/2", gate.port);
    let cli = "redis-cli -u $V SET orders:1 a";
    assert_ends(run(&mut hold(34, &url, cli)), 1, "certificate");
    assert_ends(
        run(hold(34, &url, cli).env("SSL_CERT_FILE", pki.path("ca.pem"))),
        0,
        "OK",
    );
    assert_ends(
        run(&mut hold(33, &format!("{url}?ssl_cert_reqs=none"), cli)),
        76,
        "stale token",
    );
    let url = format!(
        "{url}?ssl_ca_certs={}&socket_timeout=20&ssl_cert_reqs=required",
        pki.show("ca.pem")
    );
    python_with(&["redis"]);
    let python = "import os, redis; print(redis.from_url(os.environ['V']).getset('orders:1', 'b'))";
    let inner = "$0 hold --lock 'exec:echo 35' --via V=$V -- python3 -c \"$1\"";
    assert_ends(run(hold(1, &url, inner).arg(program()).arg(python)), 0, "b'a'");
}

#[test]
fn a_long_pipeline_passes_whole_and_a_refusal_in_it_is_named() {
    let (server, gate) = redis::start();
    let many = [
        "INCR orders:2",
        "GET orders:2",
        "LRANGE orders:3 0 1",
        "LPUSH orders:2 a",
    ]
    .repeat(2000);
    let (replies, ended) = pipeline(&gate, &many);
    let round = |n: usize| format!(":{n}\r\n${}\r\n{n}\r\n*0\r\n-WRONGTYPE", n.to_string().len());
    assert!([1, 999, 2000].iter().all(|n| replies.contains(&round(*n))));
    assert_ends(ended, 0, "");
    assert_eq!(server.client().ask("GET orders:2"), "2000");

    assert_eq!(Client::holder(&gate, 34).ask("SET orders:1 new"), "+OK");
    let commands = [&many[..], &["SET orders:1 old"], &many].concat();
    assert_ends(
        pipeline(&gate, &commands).1,
        76,
        "SET orders:1 at $V: stale token 33 < 34",
    );
}
