//! Idle connections of an older holder that take all of `upstream.max_connections` can't keep a new holder out.

use crate::harness::gate::{Gate, Setup};
use crate::harness::redis::{Client, Server, assert_contains, setup, start_with, until};

const RULES: &str = r#"
      - { name: orders, match: { keys: "orders:{id}" }, resource: "orders/{id}", token: { connection: true } }
      - { name: pooled, scope: transaction, match: { keys: "pooled:{id}" }, resource: "pooled/{id}", token: { connection: true } }
"#;

fn limited(rules: &str, max_connections: usize) -> Setup {
    let mut setup = setup(rules);
    setup.upstream.retain(|key| !key.starts_with("connect_timeout"));
    let setup = setup.upstream("connect_timeout: 2s");
    setup.upstream(&format!("max_connections: {max_connections}"))
}

fn start_with_password(max_connections: usize) -> (Server, Gate) {
    let server = Server::with(&["requirepass secret"]);
    let password = server.folder.path().join("password");
    std::fs::write(&password, "secret\n").unwrap();
    let key = format!("password_file: \"{}\"", password.display());
    let gate = limited(RULES, max_connections).upstream(&key).start(server.port);
    (server, gate)
}

/// Sends commands, which semicolons separate, in one write. Returns the last reply.
fn run(client: &mut Client, commands: &str) -> String {
    let commands: Vec<&str> = commands.split("; ").collect();
    client.send_all(&commands);
    // `CLIENT REPLY SKIP` and the command behind it have no replies.
    let skips = commands.iter().filter(|command| command.ends_with("SKIP"));
    client.replies(commands.len() - 2 * skips.count()).pop().unwrap()
}

fn once(gate: &Gate, commands: &str) -> String {
    run(&mut Client::of(gate.port), commands)
}

/// On a loaded machine, older connections can need longer than `connect_timeout` to close.
fn enter(gate: &Gate, commands: &str) -> Client {
    let mut entered = None;
    until(|| {
        let reply = run(entered.insert(Client::of(gate.port)), commands);
        assert!(!reply.contains("stale"), "{reply}");
        !reply.starts_with('-') && reply != "END"
    });
    entered.unwrap()
}

/// There are more holders than spare connections, so each has to give its spare connection back.
#[test]
fn new_holders_take_the_places_of_idle_older_ones() {
    let ways = [
        "CLIENT SETNAME fencing-token=#; SET orders:1 #",
        "CLIENT REPLY SKIP; FENCE # HOLDER a; CLIENT REPLY SKIP; FENCE #; SET orders:1 #",
        "HELLO 3 SETNAME fencing-token=#; INFO server; GET nobodys; GET orders:1; SET orders:1 #",
        "FENCE #; MULTI; SET orders:1 #; EXEC",
    ];
    for login in ["", "AUTH secret; "] {
        let (server, gate) = match login {
            "" => start_with(limited(RULES, 1)),
            _ => start_with_password(1),
        };
        let mut old = enter(&gate, &format!("{login}FENCE 33; SET orders:1 33"));
        for (token, way) in (34..42).zip(ways.iter().cycle()) {
            let token = token.to_string();
            let new = enter(&gate, &format!("{login}{}", way.replace('#', &token)));
            assert_eq!(old.reply(), "END");
            assert_eq!(run(&mut server.client(), &format!("{login}GET orders:1")), token);
            old = new;
        }
        let stale = once(&gate, &format!("{login}FENCE 33; SET orders:1 33"));
        assert_contains(&stale, &["-FENCED stale token"]);
    }
}

#[test]
fn a_client_without_the_password_raises_and_closes_nothing() {
    let (_server, gate) = start_with_password(2);
    let mut old = enter(&gate, "AUTH secret; FENCE 33; SET orders:1 a");
    let mut present = enter(&gate, "AUTH secret; FENCE 34; SET orders:1 b");
    for commands in ["FENCE 34; SET orders:1 c", "AUTH wrong; FENCE 99; SET orders:1 c"] {
        assert_contains(&once(&gate, commands), &["-NOAUTH"]);
    }
    assert_eq!(old.ask("PING"), "+PONG");
    assert_eq!(present.ask("SET orders:1 d"), "+OK");
    // The present holder's second connection raises nothing, and gets the place all the same.
    enter(&gate, "AUTH secret; FENCE 34; SET orders:1 e");
    assert_eq!(old.reply(), "END");
}

#[test]
fn connections_that_have_other_work_stay() {
    let kinds = [
        ("GET orders:2", "SET orders:2 a", "+OK"),
        ("MSET orders:1 a orders:2 a", "SET orders:2 a", "+OK"),
        (
            "MGET orders:3 orders:4 orders:5 orders:6",
            "SET orders:3 a",
            "+OK",
        ),
        ("FENCE 35", "PING", "+PONG"),
        ("MULTI", "DISCARD", "+OK"),
        ("SUBSCRIBE news", "PING", "[pong ]"),
        ("MULTI; FENCE 33; SET pooled:1 a; EXEC", "PING", "+PONG"),
    ];
    let (server, gate) = start_with(limited(RULES, kinds.len()));
    let mut old = kinds.map(|(work, ..)| enter(&gate, &format!("FENCE 33; SET orders:1 a; {work}")));
    // `overloaded` would say that the token has not counted.
    let both = "FENCE 34; MULTI; FENCE 34; MSET orders:1 b pooled:1 b; EXEC";
    assert_contains(&once(&gate, both), &["-FENCED draining"]);
    for commands in ["FENCE 34; SET orders:1 b", "GET nobodys", "SUBSCRIBE news"] {
        assert_contains(&once(&gate, commands), &["-FENCED overloaded"]);
    }
    assert_eq!(server.client().ask("GET orders:1"), "a");
    for (client, (work, command, reply)) in old.iter_mut().zip(kinds) {
        assert_eq!(client.ask(command), reply, "{work}");
    }
}

#[test]
fn a_spare_connection_that_gets_no_place_is_closed() {
    let (_server, gate) = start_with(limited(RULES, 1));
    let mut old = enter(&gate, "FENCE 33; SET orders:1 a");
    let mut silent = [(); 4].map(|()| enter(&gate, "CLIENT SETNAME silent"));
    for client in &mut silent {
        assert_eq!(client.reply(), "END");
    }
    let mut refused = Client::holder(&gate, 32);
    assert_contains(&refused.ask("SET orders:1 b"), &["-FENCED stale token"]);
    assert_eq!(refused.reply(), "END");
    assert_eq!(old.ask("SET orders:1 c"), "+OK");
}

#[test]
fn a_listener_for_pools_has_no_spare_connections() {
    let (_server, gate) = start_with(limited(crate::redis::transactions::ORDERS, 1));
    let mut pooled = enter(&gate, "MULTI; FENCE 33; SET orders:1 a; EXEC");
    assert_contains(&once(&gate, "HELLO 3"), &["-FENCED overloaded"]);
    assert_eq!(pooled.ask("PING"), "+PONG");
}
