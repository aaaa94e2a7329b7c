//! After a lost reply or a crash, the gate ends the old session at the server, and the new holder needn't wait.
//!
//! `settle_after` is longer than any test's timeout, so a new holder that gets through has had proof.

mod other_urls;
mod running_on;

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use crate::harness::backends::free_port;
use crate::harness::gate::{Gate, Setup};
use crate::harness::redis::{Client, RULES, Server, assert_contains, newer_server, setup, until, waiting};
use crate::http::merges::assert_raise_waits;

/// A proxy that keeps a write with the word `HEADER_TIMEOUT_TEXT`, and breaks only the gate's side of that connection.
struct Trap {
    port: u16,
    server: Arc<AtomicU16>,
    kept: Arc<Mutex<Vec<Kept>>>,
}

/// A connection to the server, and the bytes for it.
type Kept = (TcpStream, Vec<u8>);

impl Trap {
    fn before(server: &Server) -> Trap {
        Trap::closing_on(server, "NOTHING AT ALL")
    }

    /// It also closes each connection that sends this word.
    fn closing_on(server: &Server, word: &'static str) -> Trap {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let trap = Trap {
            port: listener.local_addr().unwrap().port(),
            server: Arc::new(AtomicU16::new(server.port)),
            kept: Arc::default(),
        };
        let (server, kept) = (Arc::clone(&trap.server), Arc::clone(&trap.kept));
        thread::spawn(move || {
            for gate in listener.incoming().flatten() {
                let Ok(back) = TcpStream::connect(("127.0.0.1", server.load(Ordering::SeqCst))) else {
                    continue;
                };
                let (mut from, mut to) = (back.try_clone().unwrap(), gate.try_clone().unwrap());
                [&gate, &back]
                    .iter()
                    .for_each(|side| side.set_nodelay(true).unwrap());
                thread::spawn(move || {
                    let _ended = std::io::copy(&mut from, &mut to);
                    to.shutdown(Shutdown::Both)
                });
                let kept = Arc::clone(&kept);
                thread::spawn(move || carry(gate, back, word, &kept));
            }
        });
        trap
    }

    /// Delivers what it has kept. Returns once the server has run it, or has turned out to have closed the connection.
    fn deliver(&self, server: &Server) {
        let mut observer = server.client();
        for (mut back, bytes) in self.kept.lock().unwrap().drain(..) {
            let address = format!(" addr={} ", back.local_addr().unwrap());
            let _closed = back.write_all(&[&bytes[..], b"QUIT\r\n"].concat());
            until(|| !observer.ask("CLIENT LIST").contains(&address));
        }
    }
}

fn carry(mut gate: TcpStream, mut back: TcpStream, closes_on: &str, kept: &Mutex<Vec<(TcpStream, Vec<u8>)>>) {
    let mut bytes = [0; 4096];
    while let Ok(len @ 1..) = gate.read(&mut bytes) {
        let text = String::from_utf8_lossy(&bytes[..len]);
        if text.contains("LATE") {
            kept.lock().unwrap().push((back, bytes[..len].to_vec()));
            return drop(gate.shutdown(Shutdown::Both));
        }
        if text.contains(closes_on) || back.write_all(&bytes[..len]).is_err() {
            break;
        }
    }
    let _closed = back.shutdown(Shutdown::Both);
}

fn patient() -> Setup {
    setup(RULES).settle_after("1h")
}

fn findings(gate: &Gate, finding: &str) -> f64 {
    gate.metric("fencegate_proof_findings_total", &[finding])
}

/// A holder that has sent these commands first.
fn holder(gate: &Gate, token: u64, first: &[&str]) -> Client {
    let mut client = Client::of(gate.port);
    client.send_all(first);
    client.replies(first.len());
    assert_eq!(client.ask(&format!("FENCE {token}")), "+OK");
    client
}

fn lose_a_write(mut old: Client) {
    assert_eq!(old.ask("SET orders:1 LATE"), "END");
}

/// The new holder's write must wait.
fn assert_waits(gate: &Gate, mut new: Client) {
    new.send("SET orders:1 new");
    until(|| waiting(gate) == 1);
    assert_eq!(findings(gate, "gone"), 0.0);
}

/// Redis 6 can't take away a single subcommand.
const NO_KILL: &str = "-client +client|id +client|info +client|list +client|unblock";

#[test]
fn a_write_that_was_lost_without_proof_settles_only_by_time() {
    let server = Server::start();
    let trap = Trap::before(&server);
    let mut gate = patient().start(trap.port);
    let mut old = Client::holder(&gate, 1);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    gate.setup = patient().upstream("proof: false");
    gate.reload();
    lose_a_write(old);
    gate.setup = patient();
    gate.reload();
    assert_raise_waits(&gate, "orders/1", 2);
}

#[test]
fn after_a_lost_reply_the_new_holder_goes_on_and_the_late_write_does_not_land() {
    let newer = ["redis-server", "valkey-server"]
        .into_iter()
        .filter_map(newer_server);
    for server in newer
        .map(|program| Server::of(&program, free_port(), &[]))
        .chain([Server::start()])
    {
        let trap = Trap::before(&server);
        let gate = patient().start(trap.port);
        let mut bystander = Client::holder(&gate, 1);
        assert_eq!(bystander.ask("SET orders:2 a"), "+OK");
        lose_a_write(Client::holder(&gate, 1));
        assert_eq!(Client::holder(&gate, 2).ask("SET orders:1 new"), "+OK");
        trap.deliver(&server);
        assert_eq!(bystander.ask("SET orders:2 b"), "+OK");
        assert_eq!(server.client().ask("GET orders:1"), "new");
        assert_eq!(findings(&gate, "gone"), 1.0);
        assert_eq!(gate.metric("fencegate_in_doubt_writes", &[]), 0.0);
        gate.wait_for_log("confirms that old sessions are gone");
    }
}

#[test]
fn the_gate_learns_who_a_connection_is_in_every_state_and_the_client_notices_nothing() {
    let server = Server::with(&["requirepass secret"]);
    let trap = Trap::before(&server);
    let password = server.folder.path().join("password");
    std::fs::write(&password, "secret").unwrap();
    let gate = patient()
        .upstream(&format!("password_file: {}", password.display()))
        .start(trap.port);
    let (auth, set) = ("AUTH secret", "SET orders:1 a");
    let openings: [(&[&str], &[&str]); 7] = [
        (
            &[auth, "MULTI", set, "EXEC"],
            &["+OK", "+OK", "+QUEUED", "+QUEUED", "[+OK +OK]"],
        ),
        (&[auth, "ECHO x", set, "ECHO y"], &["+OK", "x", "+OK", "+OK", "y"]),
        (&["HELLO 3 AUTH default secret", set], &["proto :3", "+OK", "+OK"]),
        (
            &[auth, "CLIENT REPLY OFF", set, "CLIENT REPLY ON"],
            &["+OK", "+OK"],
        ),
        (&[auth, "CLIENT REPLY SKIP", set, "ECHO x"], &["+OK", "+OK", "x"]),
        (
            &["MULTI", set, auth, set],
            &["-NOAUTH", "+OK", "-NOAUTH", "+OK", "+OK"],
        ),
        (
            &[auth, "SUBSCRIBE c", set, "RESET", auth],
            &[
                "+OK",
                "subscribe",
                "+OK",
                "-ERR Can't execute 'set'",
                "+RESET",
                "+OK",
            ],
        ),
    ];
    for (token, (commands, replies)) in (1..).zip(openings) {
        // The token comes just before the write, so that the gate has no reason to ask earlier.
        let fence = format!("FENCE {token}");
        let at = commands.iter().position(|command| *command == set).unwrap();
        let mut client = Client::of(gate.port);
        client.send_all(&[&commands[..at], &[&fence], &commands[at..]].concat());
        for reply in replies {
            assert_contains(&client.reply(), &[reply]);
        }
        assert_eq!(client.ask(&fence), "+OK");
        lose_a_write(client);
    }
    assert_eq!(holder(&gate, 9, &[auth]).ask(set), "+OK");
}

#[test]
fn the_gates_question_does_not_use_up_client_caching() {
    let server = Server::start();
    let gate = patient().start(server.port);
    let mut client = Client::of(gate.port);
    assert_contains(&client.ask("HELLO 3"), &["proto :3"]);
    assert_eq!(client.ask("CLIENT TRACKING on OPTIN"), "+OK");
    client.send_all(&["CLIENT CACHING yes", "MULTI", "GET other", "EXEC"]);
    assert_eq!(client.replies(4), ["+OK", "+OK", "+QUEUED", "[nil]"]);
    assert_eq!(server.client().ask("SET other x"), "+OK");
    assert_eq!(client.reply(), ">[invalidate [other]]");
}

#[test]
fn a_reader_without_a_token_is_not_asked() {
    let server = Server::start();
    let gate = patient().start(server.port);
    assert_eq!(Client::of(gate.port).ask("GET orders:1"), "nil");
    assert!(!server.client().ask("INFO commandstats").contains("client|id"));
}

#[test]
fn the_new_holders_login_gives_proof_where_the_gate_has_no_rights() {
    let server = Server::with(&[
        "user default on nopass +command +ping",
        "user job on >pw ~* +@all",
    ]);
    let trap = Trap::before(&server);
    let gate = patient().start(trap.port);
    lose_a_write(holder(&gate, 1, &["AUTH job pw"]));
    gate.wait_for_log("+info +client|kill");
    let mut new = holder(&gate, 2, &["HELLO 2 AUTH job pw"]);
    new.send_all(&["MULTI", "SET orders:1 new", "EXEC"]);
    assert_eq!(new.replies(3), ["+OK", "+QUEUED", "[+OK]"]);
}

#[test]
fn the_gates_user_vouches_for_a_client_that_may_not_send_info() {
    let server = Server::with(&[
        "user default on nopass +command +info +client|list +client|kill",
        // Before version 7, @dangerous has all of CLIENT.
        "user job on >pw ~* +@all -@dangerous +client|info",
        "user plain on >pw ~* +set",
    ]);
    // The server sees the address of the trap, which only the first user can find out.
    let trap = Trap::before(&server);
    let gate = patient().start(trap.port);
    lose_a_write(holder(&gate, 1, &["AUTH job pw"]));
    let mut plain = holder(&gate, 2, &["AUTH plain pw"]);
    assert_eq!(plain.ask("SET orders:1 new"), "+OK");
    gate.wait_for_log("may not send INFO");

    let gate = patient().start(server.port);
    let mut plain = holder(&gate, 1, &["AUTH plain pw"]);
    assert_eq!(plain.ask("SET orders:1 a"), "+OK");
    plain.send("SET orders:1 b");
    assert_eq!(plain.reply(), "+OK");
    assert!(!gate.log().contains("may not send INFO"));
}

#[test]
fn without_the_right_to_kill_the_new_holder_waits() {
    let server = Server::with(&[&format!("user default on nopass ~* +@all {NO_KILL}")]);
    let trap = Trap::before(&server);
    let gate = patient().start(trap.port);
    lose_a_write(Client::holder(&gate, 1));
    gate.wait_for_log("+info +client|kill");
    let mut new = Client::holder(&gate, 2);
    new.send("SET orders:1 new");
    until(|| waiting(&gate) == 1);
    assert_eq!(server.client().ask("ACL SETUSER default +client|kill"), "+OK");
    assert_eq!(new.reply(), "+OK", "the gate tries again");
    assert_eq!(gate.log().matches("there is no proof").count(), 1);
}

#[test]
fn another_server_gives_no_proof_and_loses_no_client() {
    let (first, second) = (Server::start(), Server::start());
    let trap = Trap::before(&first);
    let gate = patient().start(trap.port);
    let mut old = Client::holder(&gate, 1);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    let id = old.ask("CLIENT ID");
    let mut namesake = std::iter::repeat_with(|| second.client())
        .take(1000)
        .find_map(|mut client| (client.ask("CLIENT ID") == id).then_some(client))
        .unwrap();
    trap.server.store(second.port, Ordering::SeqCst);
    lose_a_write(old);
    gate.wait_for_log("another one answers at its address");
    assert_waits(&gate, Client::holder(&gate, 2));
    assert_eq!(namesake.ask("PING"), "+PONG");
}

#[test]
fn a_proxy_that_closes_on_the_question_costs_no_client_its_connection() {
    let server = Server::start();
    let trap = Trap::closing_on(&server, "CLIENT");
    let gate = patient().start(trap.port);
    let mut old = Client::holder(&gate, 1);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    gate.wait_for_log("it closes a connection that sends CLIENT ID");
    lose_a_write(old);
    assert_waits(&gate, Client::holder(&gate, 2));
}

#[test]
fn with_proof_false_the_server_is_asked_nothing() {
    let server = Server::start();
    let trap = Trap::before(&server);
    let gate = patient().upstream("proof: false").start(trap.port);
    lose_a_write(Client::holder(&gate, 1));
    assert_waits(&gate, Client::holder(&gate, 2));
    assert!(!server.client().ask("INFO commandstats").contains("client|"));
}

#[test]
fn a_script_that_outlasts_settle_after_holds_the_new_holder_back() {
    let server = Server::with(&["lua-time-limit 10"]);
    let trap = Trap::before(&server);
    let gate = setup(RULES).settle_after("100ms").start(trap.port);
    let (mut old, mut new) = (Client::holder(&gate, 1), Client::holder(&gate, 2));
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    assert_eq!(new.ask("SET orders:2 a"), "+OK");
    let (mut runner, mut admin) = (server.client(), server.client());
    runner.send("EVAL while(true)do\tend 0");
    until(|| admin.ask("PING").starts_with("-BUSY"));
    lose_a_write(old);
    new.send("SET orders:1 new");
    gate.wait_for_log("an old session is still alive");
    assert_eq!(waiting(&gate), 1);
    assert_eq!(admin.ask("SCRIPT KILL"), "+OK");
    assert_eq!(new.reply(), "+OK");
    trap.deliver(&server);
    assert_eq!(admin.ask("GET orders:1"), "new");
}

#[test]
fn a_stop_waits_for_proof_and_is_clean() {
    let server = Server::start();
    let trap = Trap::before(&server);
    let mut gate = patient().start(trap.port);
    let mut old = Client::holder(&gate, 1);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    server.pause();
    lose_a_write(old);
    gate.signal(libc::SIGTERM);
    gate.wait_for_log("stopping");
    server.go_on();
    assert_eq!(gate.wait().code(), Some(0));
}

#[test]
fn after_kill_9_the_next_run_ends_the_old_session() {
    let server = Server::start();
    let trap = Trap::before(&server);
    let mut gate = patient().start(trap.port);
    // This run can't end the session itself.
    assert_eq!(
        server.client().ask(&format!("ACL SETUSER default {NO_KILL}")),
        "+OK"
    );
    lose_a_write(Client::holder(&gate, 1));
    let mut open = Client::holder(&gate, 1);
    assert_eq!(open.ask("SET orders:2 a"), "+OK");
    gate.kill();
    assert_eq!(server.client().ask("ACL SETUSER default +client|kill"), "+OK");
    gate.start();
    assert_eq!(
        Client::holder(&gate, 2).ask("MSET orders:1 new orders:2 new"),
        "+OK"
    );
    trap.deliver(&server);
    assert_eq!(server.client().ask("GET orders:1"), "new");
}

#[test]
fn after_kill_9_a_former_name_waits_for_the_upstream_that_has_served_it_last() {
    let (first, second) = (Server::start(), Server::start());
    let mut gate = patient().start(first.port);
    gate.setup.url = format!("tcp://127.0.0.1:{}", second.port);
    gate.setup.rules = RULES.replace("orders/{id}", "bills/{id}");
    gate.reload();
    let mut old = Client::holder(&gate, 1);
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    gate.kill();
    assert_eq!(
        second.client().ask(&format!("ACL SETUSER default {NO_KILL}")),
        "+OK"
    );
    gate.setup.rules = RULES.into();
    gate.start();
    gate.wait_for_log("+info +client|kill");
    let mut new = Client::holder(&gate, 2);
    new.send("SET orders:1 new");
    // The restart keeps both names, and the write waits under each.
    until(|| waiting(&gate) == 2);
    assert_eq!(findings(&gate, "gone"), 0.0);
}

#[test]
fn a_missing_right_and_a_wrong_password_of_the_gates_user_are_told_at_once() {
    let server = Server::with(&["user gate on >pw +command +info +multi +discard"]);
    let password = server.folder.path().join("password");
    std::fs::write(&password, "pw").unwrap();
    let gate = patient()
        .upstream("username: gate")
        .upstream(&format!("password_file: {}", password.display()))
        .start(server.port);
    let error = || gate.metric("fencegate_upstream_trouble", &[]);
    gate.wait_for_log("grant it +client|kill and +client|unblock");
    assert_eq!(error(), 1.0);
    assert_eq!(
        server
            .client()
            .ask("ACL SETUSER gate +client|kill +client|unblock -multi"),
        "+OK"
    );
    gate.wait_for_log("the gate's own login works again");
    assert_eq!(error(), 0.0);
    std::fs::write(&password, "wrong").unwrap();
    gate.reload();
    gate.wait_for_log("it refuses the login; check upstream.username and upstream.password_file");
    until(|| error() == 1.0);
}

#[test]
fn a_report_on_proof_waits_for_the_reply_that_shows_the_clients_login() {
    let server = Server::start();
    let gate = patient().start(server.port);
    let mut client = Client::holder(&gate, 1);
    assert_eq!(client.ask("SET orders:1 x"), "+OK");
    assert_eq!(client.ask("RESET"), "+RESET");
    client.send_all(&["PING", "FENCE REPORT PROOF"]);
    let replies = client.replies(2);
    assert_eq!(replies[0], "+PONG");
    assert_contains(&replies[1], &["may%20send%20CLIENT%20KILL"]);
}

#[test]
fn a_connection_gets_proof_although_the_gates_own_login_has_failed_at_first() {
    let server = Server::with(&["user gate off >pw ~* +@all"]);
    let password = server.folder.path().join("password");
    std::fs::write(&password, "pw").unwrap();
    let gate = patient()
        .upstream("username: gate")
        .upstream(&format!("password_file: {}", password.display()))
        .start(server.port);
    let mut client = Client::holder(&gate, 1);
    assert_contains(&client.ask("SET orders:1 x"), &["upstream unreachable"]);
    assert_eq!(server.client().ask("ACL SETUSER gate on"), "+OK");
    assert_eq!(client.ask("SET orders:1 x"), "+OK");
    assert_contains(&client.ask("FENCE REPORT PROOF"), &["may%20send%20CLIENT%20KILL"]);
}
