//! The addresses in the replies of real servers.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;

use super::nodes::{Cluster, DEBIAN, KEYS, SLOTS, hold, listener, listeners, names};
use crate::harness::backends::{self, free_port};
use crate::harness::failover::{assert_has_primary, wait_for_upstream};
use crate::harness::gate::{Conn, Pki};
use crate::harness::redis::{
    Client, RULES, Server, assert_contains, lacks_before_7, newer_server, setup, until, written,
};

fn listings<'a>() -> impl Iterator<Item = &'a str> {
    let shards = (!lacks_before_7("CLUSTER SHARDS")).then_some("cluster shards");
    ["CLUSTER SLOTS", "CLUSTER NODES"].into_iter().chain(shards)
}

/// Asserts that the reply names the wanted ports and none of the hidden ones.
#[track_caller]
fn assert_leads(reply: &str, wanted: &[u16], hidden: &[u16]) {
    // An offset can be any number.
    let reply = reply
        .replace("offset :", "offset")
        .replace("offset=", "offset")
        .replace("offset:", "offset");
    assert!(
        wanted.iter().all(|port| names(&reply, *port)),
        "{wanted:?}: {reply}"
    );
    assert!(
        !hidden.iter().any(|port| names(&reply, *port)),
        "{hidden:?}: {reply}"
    );
}

fn assert_every_reply_names_listeners(program: &Path) {
    let cluster = Cluster::of(program, 4, |_| vec!["cluster-announce-hostname localhost".into()]);
    let real = cluster.ports();
    let all = listeners(setup(RULES), &real);
    let replicas = ["REPLICAS", "SLAVES"].map(|word| format!("CLUSTER {word} {}", cluster.ids[0]));
    let get = format!("GET {}", KEYS[1]);
    for endpoint in ["ip", "hostname", "unknown-endpoint"] {
        cluster.tell(
            0,
            &format!("CONFIG SET cluster-preferred-endpoint-type {endpoint}"),
        );
        for hello in ["HELLO 2", "HELLO 3"] {
            let mut client = all.holder(0, 1);
            client.ask(hello);
            client.send_all(&[
                "PING",
                &get,
                "GET free:{b}",
                "SSUBSCRIBE c",
                "SPUBLISH c x",
                "PING",
            ]);
            let moved = all.moved(1);
            assert_eq!(client.replies(6), ["+PONG", &moved, "x", &moved, &moved, "+PONG"]);
            let of_replica = [&*replicas[0], &replicas[1], "ROLE", "INFO replication"];
            let commands = listings().map(|command| (command, &all.ports[..]));
            for (command, wanted) in commands.chain(of_replica.map(|command| (command, &all.ports[3..]))) {
                assert_leads(&client.ask(command), wanted, &real);
                client.send_all(&["MULTI", "ECHO a", "FENCE 1", command, "ECHO b", "EXEC"]);
                assert_leads(&client.replies(6)[5], wanted, &real);
            }
            client.send_all(&["MULTI", &get, "EXEC"]);
            assert_eq!(client.replies(3)[1], moved);
        }
    }
    for command in ["ROLE", "INFO"] {
        assert_leads(
            &Client::of(all.ports[3]).ask(command),
            &all.ports[..1],
            &real[..1],
        );
    }

    // A script's error counts at any depth, and a text never does.
    let (mut client, text) = (
        all.holder(0, 1),
        format!("MOVED {} 127.0.0.1:{}", SLOTS[1], real[1]),
    );
    let script = b"return {{err=ARGV[1]}, ARGV[1]}";
    client.send("MULTI");
    client.send_bytes(&written(&[
        b"EVAL",
        script,
        b"1",
        KEYS[0].as_bytes(),
        text.as_bytes(),
    ]));
    client.send("EXEC");
    assert_eq!(client.replies(3)[2], format!("[[{} {text}]]", all.moved(1)));
    let nodes = cluster.nodes[0].client().ask("CLUSTER NODES");
    client.send_all(&["MULTI", "ROLE"]);
    client.send_bytes(&written(&[b"ECHO", nodes.as_bytes()]));
    client.send("EXEC");
    assert_contains(&client.replies(4)[3], &[&nodes]);

    // The replica has no listener here.
    let three = cluster.gate();
    for command in listings() {
        let reply = Client::of(three.ports[0]).ask(command);
        assert_leads(&reply, &three.ports, &real);
        assert!(!reply.contains(&cluster.ids[3]), "{reply}");
    }
    assert_eq!(Client::of(three.ports[0]).ask(&replicas[0]), "[]");
    three.gate.wait_for_log(&format!("127.0.0.1:{}", real[3]));
}

#[test]
fn every_reply_of_redis_7_names_listeners() {
    if lacks_before_7("host names in a cluster") {
        return;
    }
    assert_every_reply_names_listeners(Path::new(DEBIAN));
}

#[test]
fn every_reply_of_a_newer_redis_names_listeners() {
    newer_server("redis-server").inspect(|program| assert_every_reply_names_listeners(program));
}

#[test]
fn every_reply_of_valkey_names_listeners() {
    newer_server("valkey-server").inspect(|program| assert_every_reply_names_listeners(program));
}

#[test]
fn a_primary_without_a_listener_is_an_error_until_a_reload_adds_one() {
    let cluster = Cluster::start();
    let real = cluster.ports();
    let mut two = listeners(setup(RULES), &real[..2]);
    let (mut client, get) = (two.holder(0, 1), format!("GET {}", KEYS[2]));
    let hint = format!("add a listener with upstream.url tcp://127.0.0.1:{}", real[2]);
    for command in [&*get].into_iter().chain(listings()) {
        client.send_all(&["PING", command, "ECHO behind"]);
        let replies = client.replies(3);
        assert_contains(
            &replies[1],
            &["-FENCED no listener for the node 127.0.0.1:", &hint],
        );
        assert_eq!([&replies[0], &replies[2]], ["+PONG", "behind"]);
    }
    two.gate.wait_for_log(&hint);
    let port = free_port();
    let third = listener(&two.gate.setup, port, real[2]);
    two.gate.setup.rules += &third.replace("protocol:", "advertise: \"gate.test:7\", protocol:");
    two.gate.reload();
    assert_eq!(client.ask(&get), format!("-MOVED {} gate.test:7", SLOTS[2]));
    two.gate.setup.rules = two.gate.setup.rules.replace("gate.test:7", "[::1]");
    two.gate.reload();
    assert_eq!(client.ask(&get), format!("-MOVED {} ::1:{port}", SLOTS[2]));
}

#[test]
fn a_node_is_found_by_a_name_or_by_its_id() {
    let cluster = Cluster::of(Path::new(DEBIAN), 3, |_| vec!["bind 127.0.0.1 127.0.0.2".into()]);
    let get = format!("GET {}", KEYS[1]);
    for host in ["localhost", "127.0.0.2"] {
        let all = listeners(
            setup(RULES).url(&format!("tcp://{host}:{{port}}")),
            &cluster.ports(),
        );
        assert_eq!(all.holder(0, 1).ask(&get), all.moved(1));
        for command in listings() {
            assert_leads(&all.holder(2, 1).ask(command), &all.ports, &cluster.ports());
        }
    }
}

#[test]
fn nodes_with_one_port_and_no_host_are_told_apart_by_the_slot() {
    if lacks_before_7("host names in a cluster") {
        return;
    }
    // Nobody listens at the port that they announce.
    let port = free_port();
    let lines = format!("cluster-announce-port {port}\ncluster-preferred-endpoint-type hostname");
    let cluster = Cluster::of(Path::new(DEBIAN), 3, |_| vec![lines.clone()]);
    let all = cluster.gate();
    let mut client = all.holder(0, 1);
    for at in [1, 2] {
        let get = format!("GET {}", KEYS[at]);
        assert_contains(&cluster.nodes[0].client().ask(&get), &[&format!(" ?:{port}")]);
        assert_eq!(client.ask(&get), all.moved(at));
    }
    cluster.open_slot(SLOTS[0], 0, 2);
    let ask = format!("-ASK {} 127.0.0.1:{}", SLOTS[0], all.ports[2]);
    assert_eq!(client.ask(&format!("GET {}", KEYS[0])), ask);
}

#[test]
fn nodes_that_announce_listeners_are_left_as_they_are() {
    if lacks_before_7("a change of cluster-announce-port while it runs") {
        return;
    }
    let cluster = Cluster::start();
    let real = cluster.ports();
    // The third node has a gate of its own, and the first gate has to find that out.
    let (first, second) = (
        listeners(setup(RULES), &real[..2]),
        listeners(setup(RULES), &real[2..]),
    );
    let ports = [first.ports[0], first.ports[1], second.ports[0]];
    for (at, port) in ports.iter().enumerate() {
        cluster.tell(at, &format!("CONFIG SET cluster-announce-port {port}"));
    }
    cluster.until_all("CLUSTER NODES", |nodes| {
        ports.iter().all(|port| names(nodes, *port))
    });
    for command in [
        "CLUSTER SLOTS",
        "CLUSTER SHARDS",
        "GET orders:{c}",
        "GET orders:{a}",
    ] {
        assert_eq!(
            first.holder(0, 1).ask(command),
            cluster.nodes[0].client().ask(command)
        );
    }
    assert_leads(&second.holder(0, 1).ask("CLUSTER NODES"), &ports, &real);
}

#[test]
fn a_cluster_with_tls_ports_works_also_under_hold() {
    let (pki, tls_ports) = (Pki::new(), [free_port(), free_port(), free_port()]);
    let (cert, key) = (pki.show("server.pem"), pki.show("server.key"));
    let lines = |at| {
        let port = tls_ports[at];
        vec![format!(
            "tls-port {port}\ntls-cert-file {cert}\ntls-key-file {key}\ntls-auth-clients no"
        )]
    };
    let cluster = Cluster::of(Path::new(DEBIAN), 3, lines);
    let secured = setup(RULES).upstream(&pki.upstream());
    let plain = listeners(secured.clone(), &tls_ports);
    for command in listings() {
        let hidden = [&cluster.ports()[..], &tls_ports].concat();
        assert_leads(&plain.holder(0, 1).ask(command), &plain.ports, &hidden);
    }
    // Replies have the listeners' IP address, and their certificate doesn't.
    pki.issue("named", &["localhost"]);
    let all = listeners(secured.listener(&pki.listener("named")), &tls_ports);
    // Each listener first parses its server's table of commands. `hold` waits only five seconds for a handshake.
    for (port, key) in all.ports.iter().zip(KEYS) {
        let mut conn = Conn::open_tls(*port, &pki.client(None));
        conn.send(written(&[b"GET", key.as_bytes()]))
            .read_exactly(1)
            .unwrap();
    }
    let url = format!(
        "rediss://localhost:{}?ssl_ca_certs={}",
        all.ports[0],
        pki.show("ca.pem")
    );
    let script = format!(
        "for key in {}; do redis-cli -c -p $P SET $key x; done",
        KEYS.join(" ")
    );
    assert_eq!(
        backends::run(&mut hold(1, &url, &script)).assert_success().out,
        "OK\nOK\nOK\n"
    );
}

#[test]
fn hold_opens_a_port_for_each_listener_and_closes_them_all() {
    let cluster = Cluster::start();
    let all = cluster.gate();
    let mut command = hold(
        5,
        &format!("redis://127.0.0.1:{}", all.ports[0]),
        "echo $P; exec cat",
    );
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let line = BufReader::new(child.stdout.take().unwrap()).lines().next();
    let mut local: Vec<u16> = vec![line.unwrap().unwrap().parse().unwrap()];
    let mut client = Client::of(local[0]);
    for key in &KEYS[1..] {
        let moved = client.ask(&format!("SET {key} x"));
        local.push(moved.rsplit(':').next().unwrap().parse().unwrap());
    }
    let hidden = [&all.ports[..], &cluster.ports()].concat();
    let mut other = Client::of(local[2]);
    for command in listings() {
        assert_leads(&other.ask(command), &local, &hidden);
        other.send_all(&["MULTI", "FENCE 5", "ECHO a", command, "EXEC"]);
        assert_leads(&other.replies(5)[4], &local, &hidden);
    }
    assert_eq!(other.ask(&format!("SET {} x", KEYS[2])), "+OK");
    assert_contains(
        &all.holder(2, 4).ask(&format!("SET {} x", KEYS[2])),
        &["stale token 4 < 5"],
    );
    drop(child.stdin.take());
    assert!(child.wait().unwrap().success());
    assert_eq!(other.reply(), "END");
    assert!(
        local
            .iter()
            .all(|port| TcpStream::connect(("127.0.0.1", *port)).is_err())
    );

    // The servers stand in for a gate that doesn't translate.
    let url = format!("redis://127.0.0.1:{}", cluster.nodes[0].port);
    let said = backends::run(&mut hold(5, &url, "redis-cli -c -p $P SET orders:{c} past"));
    assert_contains(&said.err, &["it is no listener of fencegate"]);
    assert_eq!(cluster.nodes[1].client().ask("GET orders:{c}"), "nil");
}

#[test]
fn a_replica_of_valkey_redirects_to_the_listener_of_its_primary() {
    let Some(program) = newer_server("valkey-server") else {
        return;
    };
    let primary = Server::of(&program, free_port(), &[]);
    let replica = Server::of(
        &program,
        free_port(),
        &[&format!("replicaof localhost {}", primary.port)],
    );
    let both = listeners(setup(RULES), &[replica.port, primary.port]);
    let mut client = both.holder(0, 1);
    assert_eq!(client.ask("CLIENT CAPA redirect"), "+OK");
    assert_eq!(
        client.ask("SET orders:1 x"),
        format!("-REDIRECT 127.0.0.1:{}", both.ports[1])
    );
    let alone = listeners(setup(RULES), &[replica.port]);
    assert_contains(
        &alone.holder(0, 1).ask("ROLE"),
        &["[slave no-listener.invalid :0 "],
    );
}

#[test]
fn health_tells_a_replica_from_a_cluster_or_a_node_that_is_down() {
    let mut cluster = Cluster::of(Path::new(DEBIAN), 4, |_| vec!["cluster-node-timeout 3000".into()]);
    let port = cluster.nodes[3].port;
    let gate = setup(RULES).start(port);
    wait_for_upstream(&gate, "cluster-replica", Some(port), "");
    assert_has_primary(&gate, true);
    drop(cluster.nodes.remove(1));
    wait_for_upstream(&gate, "no-primary", Some(port), "its cluster is down");
    drop(cluster);
    wait_for_upstream(&gate, "no-primary", Some(port), "nothing listens there");
    assert_has_primary(&gate, false);
}

#[test]
fn sentinel_gives_no_address_through_a_listener() {
    let primary = Server::start();
    let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
    // A server that has this name is a Sentinel.
    let program = folder.path().join("redis-sentinel");
    std::os::unix::fs::symlink(DEBIAN, &program).unwrap();
    let _sentinel = Server::of(
        &program,
        port,
        &[&format!("sentinel monitor main 127.0.0.1 {} 1", primary.port)],
    );
    let open = setup(RULES).listener("unmatched: { writes: pass }");
    let both = listeners(open, &[port, primary.port]);
    let hint = [
        "-FENCED not allowed",
        "Connect to the listener as to a plain server",
    ];
    for at in [0, 1] {
        for command in [
            "get-master-addr-by-name main",
            "MASTERS",
            "replicas main",
            "SENTINELS main",
        ] {
            assert_contains(&both.holder(at, 1).ask(&format!("SENTINEL {command}")), &hint);
        }
    }
    for command in ["SUBSCRIBE a +switch-master", "PSUBSCRIBE *"] {
        assert_contains(&both.holder(0, 1).ask(command), &hint);
        assert_contains(&both.holder(1, 1).ask(command), &["subscribe "]);
    }
    assert_contains(
        &both.gate.explain(&["--listener", "store", "SENTINEL", "masters"]),
        &hint[1..],
    );
    until(|| names(&both.holder(0, 1).ask("INFO sentinel"), both.ports[1]));

    // The listener of a service is that of its present primary.
    let (mut setup, follower) = (setup(RULES), free_port());
    setup.rules += &listener(
        &setup.clone().url("redis+sentinel://{host}:{port}/main"),
        follower,
        port,
    );
    let gate = setup.start(port);
    until(|| names(&Client::of(gate.port).ask("INFO sentinel"), follower));
}
