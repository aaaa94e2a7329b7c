//! Work that goes on after its client is gone or has a reply: in a module's thread, or behind a proxy.
//!
//! Unless a test sets `settle_after`, that time is longer than the test.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use crate::harness::backends::free_port;
use crate::harness::gate::{Gate, Setup, TIMEOUT};
use crate::harness::pages;
use crate::harness::programs::c_compiler;
use crate::harness::redis::{
    Client, RULES, Server, assert_contains, lacks_before_7, newer_server, setup, until,
};
use crate::harness::relay::Relay;

#[test]
fn after_a_lost_reply_the_new_holder_waits_for_a_modules_thread() {
    let newer = ["redis-server", "valkey-server"]
        .into_iter()
        .filter_map(newer_server);
    let newer = newer.map(|program| Server::of(&program, free_port(), &[]));
    for server in newer.chain([Server::start()]) {
        load(&server);
        let relay = Relay::before(server.port, 1, TIMEOUT);
        let gate = patient().start(relay.port);
        let mut old = holder(&gate);
        begin(&server, &mut old, "THREADS.SET");
        relay.cut(1);
        assert_eq!(old.reply(), "END");
        assert_outwaits_the_thread(&gate, &server);
        gate.wait_for_log("there is no proof");
        assert_contains(&gate.log(), &["add threads to upstream.proof_covers"]);
    }
}

#[test]
fn after_a_crash_a_module_counts_that_is_newer_than_the_session() {
    let server = Server::start();
    let mut gate = patient().start(server.port);
    let mut old = holder(&gate);
    load(&server);
    begin(&server, &mut old, "THREADS.SET");
    gate.kill();
    gate.start();
    assert_outwaits_the_thread(&gate, &server);
    gate.wait_for_log("add threads to upstream.proof_covers");
}

#[test]
fn a_command_that_the_gate_unblocks_stays_in_doubt_also_after_a_crash() {
    if lacks_before_7("the flag blocking for a module's command") {
        return;
    }
    for proof in ["proof: true", "proof: false"] {
        let server = with_module();
        let mut gate = patient().upstream(proof).start(server.port);
        let mut old = holder(&gate);
        begin(&server, &mut old, "THREADS.BSET");
        assert_waits(&gate);
        assert_contains(&old.reply(), &["-FENCED upstream", "may still carry it out"]);
        assert_eq!([old.ask("QUIT"), old.reply()], ["+OK", "END"]);
        // This session's record is saved behind all changes to the old one's.
        assert_eq!(Client::holder(&gate, 1).ask("SET orders:2 a"), "+OK");
        gate.kill();
        gate.start();
        assert_outwaits_the_thread(&gate, &server);
    }
}

#[test]
fn a_command_without_a_fence_that_a_stop_unblocks_may_still_run_too() {
    if lacks_before_7("the flag blocking for a module's command") {
        return;
    }
    let server = with_module();
    let rules = RULES.replace("drain_timeout: 10s", "mode: observe");
    let gate = setup(&rules).start(server.port);
    let mut client = holder(&gate);
    begin(&server, &mut client, "THREADS.BSET");
    gate.signal(libc::SIGTERM);
    assert_contains(&client.reply(), &["-FENCED upstream", "may still carry it out"]);
}

#[test]
fn a_command_that_another_client_unblocks_stays_in_doubt() {
    let server = with_module();
    let gate = patient().start(server.port);
    let mut old = holder(&gate);
    let id = old.ask("CLIENT ID");
    begin(&server, &mut old, "THREADS.SET");
    assert_eq!(
        server.client().ask(&format!("CLIENT UNBLOCK {} ERROR", &id[1..])),
        ":1"
    );
    assert_contains(&old.reply(), &["-UNBLOCKED"]);
    assert_outwaits_the_thread(&gate, &server);
}

#[test]
fn a_thread_that_a_script_or_a_transaction_has_started_stays_in_doubt() {
    let ways: [&[&str]; 2] = [
        &["EVAL return(redis.call('THREADS.SET',KEYS[1])) 1 orders:1"],
        &["MULTI", "GET orders:1", "THREADS.SET orders:1", "EXEC"],
    ];
    for commands in ways {
        let server = with_module();
        let gate = patient().start(server.port);
        let mut old = holder(&gate);
        old.send_all(commands);
        assert_contains(
            &old.replies(commands.len()).concat(),
            &["Blocking module command"],
        );
        assert_outwaits_the_thread(&gate, &server);
        gate.wait_for_log("an answered write may still take effect");
    }
}

#[test]
fn a_modules_own_reply_and_an_unblocked_blpop_leave_no_doubt() {
    if lacks_before_7("the flag blocking for a module's command") {
        return;
    }
    let server = with_module();
    let gate = patient().start(server.port);
    let mut old = holder(&gate);
    assert_eq!(server.client().ask("SET go 1"), "+OK");
    assert_eq!(old.ask("THREADS.BSET orders:1"), "+OK");
    old.send("BLPOP orders:1:list 0");
    until(|| server.client().ask("INFO clients").contains("blocked_clients:1"));
    assert_eq!(Client::holder(&gate, 34).ask("SET orders:1 new"), "+OK");
    assert_contains(&old.reply(), &["stale token"]);
}

#[test]
fn the_time_or_proof_covers_ends_the_wait() {
    if lacks_before_7("the flag blocking for a module's command") {
        return;
    }
    for setup in [
        patient().settle_after("200ms"),
        patient().upstream("proof_covers: [threads]"),
    ] {
        let server = with_module();
        let mut gate = setup.start(server.port);
        let mut old = holder(&gate);
        begin(&server, &mut old, "THREADS.BSET");
        let mut new = Client::holder(&gate, 34);
        assert_eq!(new.ask("SET orders:1 new"), "+OK");
        gate.kill();
        gate.start();
        assert_eq!(Client::holder(&gate, 35).ask("SET orders:1 new"), "+OK");
    }
}

#[test]
fn a_server_that_hides_its_modules_gives_no_proof() {
    let server = Server::with(&[
        "rename-command HELLO \"\"",
        "user default on nopass ~* +@all -module",
    ]);
    let gate = crashed(patient(), server.port);
    assert_waits(&gate);
    gate.wait_for_log("doesn't list its modules");
    assert_eq!(server.client().ask("ACL SETUSER default +module"), "+OK");
    assert_eq!(Client::holder(&gate, 34).ask("SET orders:1 new"), "+OK");
}

#[test]
fn a_stub_for_redis_enterprise_or_another_product_gives_no_proof() {
    let zeros = format!("redis_build_id:{}", "0".repeat(40));
    for (line, name) in [(&*zeros, "enterprise"), ("dragonfly_version:df-v1", "dragonfly")] {
        let server = Server::start();
        let port = adding_to_info(server.port, line);
        let mut gate = crashed(patient().upstream("proof_covers: [other]"), port);
        assert_waits(&gate);
        gate.wait_for_log("there is no proof");
        if !lacks_before_7("subcommands in its statistics") {
            let has_killed = server.client().ask("INFO commandstats").contains("client|kill");
            assert_eq!(has_killed, name != "enterprise");
        }
        gate.setup.upstream = vec![format!("proof_covers: [{name}]")];
        gate.reload();
        assert_eq!(Client::holder(&gate, 34).ask("SET orders:1 new"), "+OK");
    }
}

fn patient() -> Setup {
    setup(RULES).settle_after("1h")
}

fn with_module() -> Server {
    let server = Server::start();
    load(&server);
    server
}

fn load(server: &Server) {
    let module = server.folder.path().join("module.so");
    let mut compiler = c_compiler();
    compiler.args(["-pthread", "-o"]).arg(&module);
    compiler.arg(pages::at("tests/harness/redis_thread_module.c"));
    assert!(compiler.status().unwrap().success());
    assert_eq!(
        server.client().ask(&format!("MODULE LOAD {}", module.display())),
        "+OK"
    );
}

/// Holder 33, whose session is recorded.
fn holder(gate: &Gate) -> Client {
    let mut old = Client::holder(gate, 33);
    assert_eq!(old.ask("SET orders:1 old"), "+OK");
    old
}

/// A gate whose run before was killed with an open session.
fn crashed(setup: Setup, port: u16) -> Gate {
    let mut gate = setup.start(port);
    let _old = holder(&gate);
    gate.kill();
    gate.start();
    gate
}

fn begin(server: &Server, client: &mut Client, command: &str) {
    client.send(&format!("{command} orders:1"));
    let mut direct = server.client();
    until(|| direct.ask("GET begun") == "1");
}

#[track_caller]
fn assert_waits(gate: &Gate) {
    assert_eq!(gate.try_raise("orders/1", 34, "500ms").status, 503);
}

/// The raise must wait, and the thread shows that it was still able to write.
#[track_caller]
fn assert_outwaits_the_thread(gate: &Gate, server: &Server) {
    assert_waits(gate);
    let mut direct = server.client();
    assert_eq!(
        [direct.ask("GET orders:1"), direct.ask("SET go 1")],
        ["old", "+OK"]
    );
    until(|| direct.ask("GET orders:1") == "late");
}

/// The port of a proxy that writes this line over the first lines of `INFO server`.
fn adding_to_info(server: u16, line: &str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, line) = (listener.local_addr().unwrap().port(), format!("{line}\r\n#"));
    thread::spawn(move || {
        for mut gate in listener.incoming().flatten() {
            let Ok(mut back) = TcpStream::connect(("127.0.0.1", server)) else {
                return;
            };
            let (mut from, mut to) = (gate.try_clone().unwrap(), back.try_clone().unwrap());
            thread::spawn(move || {
                let _ended = std::io::copy(&mut from, &mut to);
                to.shutdown(Shutdown::Both)
            });
            let (line, mut bytes) = (line.clone(), vec![0; 1 << 16]);
            thread::spawn(move || {
                while let Ok(len @ 1..) = back.read(&mut bytes) {
                    if let Some(at) = memchr::memmem::find(&bytes[..len], b"redis_git_sha1:") {
                        bytes[at..at + line.len()].copy_from_slice(line.as_bytes());
                    }
                    let _closed = gate.write_all(&bytes[..len]);
                }
            });
        }
    });
    port
}
