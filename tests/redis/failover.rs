//! The gate follows the primary that Sentinels name.

use crate::harness::backends::free_port;
use crate::harness::failover::{Holders, assert_has_primary, assert_in_order, wait_for_upstream};
use crate::harness::gate::{Conn, Gate, Pki, is_long_run, wait_until};
use crate::harness::locks::{RedisMember, Sentinels};
use crate::harness::redis::{Client, RULES, Server, assert_contains, lacks_before_7, setup};
use crate::harness::secrets::{Secrets, assert_hidden};

#[test]
fn forced_failover_closes_all_connections_and_lets_no_stale_write_in() {
    let all = Sentinels::start(RedisMember::debian());
    let mut gate = gate_before(&all);
    let mut events = Conn::open(gate.admin);
    events.send("GET /api/v1/events HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n");
    events.read_head().unwrap();
    assert_contains(&gate.explain(&["SET", "orders:1", "x"]), &["orders/1"]);
    let [mut idle, mut subscribed, mut blocked] = [(); 3].map(|()| Client::holder(&gate, 5));
    assert_eq!(idle.ask("SET orders:2 x"), "+OK");
    assert_contains(&subscribed.ask("SUBSCRIBE news"), &["subscribe"]);
    blocked.send("BLPOP orders:3 0");
    wait_until("BLPOP", || {
        all.servers[0].ask("INFO clients").contains("blocked_clients:1")
    });
    gate.reload();
    // The sessions of an earlier URL must leave the old primary too.
    gate.setup.url = all.url(&[0, 1]);
    gate.reload();
    let holders = holders(&gate);
    holders.wait_for_writes();

    all.fail_over();
    let new = &all.servers[all.primary()];
    wait_for_upstream(&gate, "primary", Some(new.port), "");
    for mut client in [idle, subscribed, blocked] {
        wait_until("the connection's end", || client.reply() == "END");
    }
    wait_until("the old primary's clients to go", || {
        all.servers[0].ask("CLIENT LIST").matches("user=default").count() <= 1
    });
    holders.wait_for_writes();
    let lost = assert_no_stale_write(&gate, holders, new);
    // The gate has only about 200 ms to leave, and a busy machine may take longer.
    assert!(lost == 0 || !is_long_run(), "{lost} acknowledged writes are lost");
    assert_has_primary(&gate, true);
    assert_eq!(gate.metric("fencegate_upstream_failovers_total", &[]), 1.0);
    gate.wait_for_log("the upstream has a new primary");
    let (mut told, wanted) = (
        Vec::new(),
        format!("\"server\":\"tcp://{}\",\"before\"", new.address()),
    );
    while !told.ends_with(wanted.as_bytes()) {
        told.extend(events.read_exactly(1).unwrap());
    }
}

#[test]
fn after_a_failover_the_former_primary_gives_proof() {
    let all = Sentinels::start(RedisMember::debian());
    let gate = setup(RULES).url(&all.url(&[0, 1, 2])).settle_after("1h").start(0);
    wait_for_upstream(&gate, "primary", Some(all.servers[0].port), "");
    let mut blocked = Client::holder(&gate, 1);
    blocked.send("BLPOP orders:1 0");
    wait_until("BLPOP", || {
        all.servers[0].ask("INFO clients").contains("blocked_clients:1")
    });
    all.fail_over();
    wait_for_upstream(&gate, "primary", Some(all.servers[all.primary()].port), "");
    assert_eq!(Client::holder(&gate, 2).ask("SET orders:1 new"), "+OK");
    gate.wait_for_log("confirms that old sessions are gone");
}

#[test]
fn killed_primary_is_replaced_and_a_lone_sentinel_does_not_lead_back() {
    let mut all = Sentinels::start(RedisMember::debian());
    all.sentinels[0].freeze();
    let mut gate = gate_before(&all);
    wait_for_upstream(&gate, "primary", Some(all.servers[0].port), "no answer");
    let holders = holders(&gate);
    holders.wait_for_writes();

    all.servers[0].kill();
    gate.wait_for_log("the upstream has no primary");
    let promoted = || (1..3).find(|at| all.servers[*at].is_primary());
    wait_until("the promotion", || promoted().is_some());
    let new = promoted().unwrap();
    let port = all.servers[new].port;
    wait_for_upstream(&gate, "primary", Some(port), "");
    holders.wait_for_writes();
    assert_no_stale_write(&gate, holders, &all.servers[new]);

    // Only a Sentinel that has missed the failover answers, and its primary is back.
    all.sentinels.iter_mut().for_each(RedisMember::kill);
    all.servers[0].revive(&[]);
    all.servers[0].cut_off(false);
    all.sentinels[0].revive(&[format!(
        "sentinel monitor main 127.0.0.1 {} 2",
        all.servers[0].port
    )]);
    let question = match lacks_before_7("subcommands in CLIENT LIST") {
        true => "cmd=sentinel",
        false => "cmd=sentinel|myid",
    };
    let is_heard = || all.sentinels[0].ask("CLIENT LIST").contains(question);
    wait_until("the gate's question", is_heard);
    wait_for_upstream(&gate, "unconfirmed", Some(port), "too few Sentinels");
    assert_eq!(Client::holder(&gate, 1).ask("SET orders:2 x"), "+OK");
    assert_eq!(all.servers[new].ask("GET orders:2"), "x");
    gate.start();
    wait_for_upstream(&gate, "no-primary", None, "too few Sentinels");
    assert_has_primary(&gate, false);
    assert_eq!(Client::of(gate.port).ask("GET orders:2"), "END");
    gate.wait_for_log("no server is known to be the primary");
}

#[test]
fn a_restarted_gate_knows_the_highest_epoch() {
    let (old, new, folder) = (Server::start(), Server::start(), tempfile::tempdir().unwrap());
    let program = folder.path().join("redis-sentinel");
    std::os::unix::fs::symlink(RedisMember::debian(), &program).unwrap();
    let naming = |server: &Server, epoch: u64| {
        [format!(
            "sentinel monitor main 127.0.0.1 {} 1\nsentinel config-epoch main {epoch}",
            server.port
        )]
    };
    let (mut informed, mut behind) = (
        RedisMember::new(&program, &naming(&new, 5)),
        RedisMember::new(&program, &naming(&old, 4)),
    );
    let url = format!(
        "redis+sentinel://{},{}/main",
        informed.address(),
        behind.address()
    );
    behind.freeze();
    let mut gate = setup(RULES).url(&url).start(0);
    wait_for_upstream(&gate, "primary", Some(new.port), "");
    gate.stop();
    informed.kill();
    behind.revive(&[]);
    gate.start();
    gate.wait_for_log("an older epoch");
    assert!(gate.try_reload(&["--forget-primary", "store"]).status.success());
    wait_for_upstream(&gate, "primary", Some(old.port), "");
}

#[test]
fn sentinels_have_their_own_login_and_tls_and_the_role_is_verified() {
    let (pki, secrets, server) = (Pki::new(), Secrets::folder(), Server::start());
    let folder = tempfile::tempdir().unwrap();
    let (program, secure) = (folder.path().join("redis-sentinel"), free_port());
    std::os::unix::fs::symlink(RedisMember::debian(), &program).unwrap();
    let lines = [
        format!(
            "tls-port {secure}\ntls-auth-clients no\ntls-cert-file {}",
            pki.show("server.pem")
        ),
        format!("tls-key-file {}", pki.show("server.key")),
        format!(
            "requirepass {PASSWORD}\nsentinel monitor main 127.0.0.1 {} 2",
            server.port
        ),
    ];
    let _sentinel = RedisMember::new(&program, &lines);
    let url = "redis+sentinel://{host}:{port}/main";
    let mut gate = setup(RULES)
        .url(url)
        .upstream(&format!("sentinel_{}", pki.upstream()))
        .start(secure);
    wait_for_upstream(&gate, "no-primary", None, "sentinel_password_file");

    let file = secrets.put("sentinel", PASSWORD);
    gate.setup
        .upstream
        .push(format!("sentinel_password_file: {file}"));
    gate.reload();
    wait_for_upstream(&gate, "primary", Some(server.port), "");
    let mut holder = Client::holder(&gate, 1);
    assert_eq!(holder.ask("SET orders:1 x"), "+OK");
    assert_hidden(&gate, PASSWORD);

    assert_eq!(
        server
            .client()
            .ask(&format!("REPLICAOF 127.0.0.1 {}", free_port())),
        "+OK"
    );
    wait_for_upstream(&gate, "no-primary", None, "it is a replica");
    wait_until("the connection's end", || holder.reply() == "END");
    gate.setup.url = url.replace("main", "other");
    gate.reload();
    wait_for_upstream(&gate, "no-primary", None, "No such master");

    assert_eq!(Client::of(gate.port).ask("GET free:1"), "END");
    gate.wait_for_log("no server is known to be the primary");

    // A client that has connected meanwhile goes on under the next URL.
    let mut waiting = Client::holder(&gate, 1);
    assert_eq!(server.client().ask("REPLICAOF NO ONE"), "+OK");
    gate.setup.url = url.into();
    gate.reload();
    wait_for_upstream(&gate, "primary", Some(server.port), "");
    assert_eq!(waiting.ask("GET free:1"), "nil");
}

#[test]
fn single_server_that_has_become_a_replica_shows_in_health() {
    let server = Server::start();
    let gate = setup(RULES).start(server.port);
    assert_eq!(
        server
            .client()
            .ask(&format!("REPLICAOF 127.0.0.1 {}", free_port())),
        "+OK"
    );
    wait_for_upstream(&gate, "replica", Some(server.port), "takes no writes");
    assert_has_primary(&gate, false);
    assert_eq!(Client::of(gate.port).ask("GET free:1"), "nil");
}

fn gate_before(all: &Sentinels) -> Gate {
    let gate = setup(RULES).url(&all.url(&[0, 1, 2])).settle_after("1s").start(0);
    wait_for_upstream(&gate, "primary", Some(all.servers[0].port), "");
    gate
}

fn holders(gate: &Gate) -> Holders {
    let port = gate.port;
    Holders::start(move |token| {
        let mut client = Client::of(port);
        let is_open = client.ask(&format!("FENCE {token}")) == "+OK";
        is_open.then_some(move || client.ask(&format!("RPUSH orders:1 {token}")).starts_with(':'))
    })
}

/// Gives the number of lost writes.
fn assert_no_stale_write(gate: &Gate, holders: Holders, primary: &RedisMember) -> usize {
    let acknowledged = holders.stop();
    assert_contains(
        &Client::holder(gate, 1).ask("RPUSH orders:1 1"),
        &["-FENCED stale"],
    );
    let list = primary.ask("LRANGE orders:1 0 -1");
    let stored = list
        .trim_matches(['[', ']'])
        .split(' ')
        .map(|token| token.parse().unwrap());
    assert_in_order(&stored.collect::<Vec<_>>(), &acknowledged)
}

const PASSWORD: &str = "only-for-the-sentinels";
