//! The parts of MySQL's protocol that PostgreSQL doesn't have.

use crate::databases::client::{DEPRECATE_EOF, Login, PACKET_MAX};
use crate::databases::database::{BLOCKED, Database, PKI, assert_error, insert, raise};
use crate::harness::gate::{Gate, wait_until, waiting};

#[test]
fn new_holder_waits_for_a_statement_that_it_may_not_stop() {
    let (db, gate) = start();
    let mut old = db.holder(&gate, 33);
    let lock = db.block(&mut old);
    let new = db.login(gate.port).user("other").token(34).spawn();
    wait_until("the new holder", || waiting(&gate) == 1);
    drop(lock);
    assert_eq!(new.join().unwrap().run("SELECT n FROM latch"), ["1"]);
    old.answer().unwrap();
    db.assert_refused(old.ask(BLOCKED), "stale-token");
}

#[test]
fn gate_with_its_own_user_stops_a_statement_without_a_login() {
    let db = Database::mysql();
    let plain = db
        .setup("")
        .upstream("username: boss")
        .upstream(&format!("password_file: {}", PKI.show("password")));
    for setup in [plain.clone(), plain.upstream(&PKI.upstream())] {
        let gate = setup.start(db.port);
        let mut old = db.holder(&gate, 33);
        let _lock = db.block(&mut old);
        raise(&gate, 34);
        db.assert_refused(old.answer(), "stale-token");
    }
}

#[test]
fn packets_around_the_largest_size_pass_in_both_directions() {
    let (db, gate) = start();
    let mut client = Login {
        flags: DEPRECATE_EOF,
        ..db.login(gate.port).token(33)
    }
    .open();
    // The query fills a packet exactly; the row does; the row begins like the end of a result.
    for len in [PACKET_MAX - 12, PACKET_MAX - 4, PACKET_MAX + 1] {
        let large = "x".repeat(len);
        assert!(client.run(&format!("SELECT '{large}' a")) == [large]);
    }
    raise(&gate, 34);
    db.assert_refused(client.ask(&" ".repeat(PACKET_MAX + 1)), "stale-token");
}

#[test]
fn command_is_in_flight_until_its_last_result() {
    let db = Database::mariadb_only();
    let gate = db.gate();
    db.direct().run(&format!(
        "CREATE PROCEDURE p() SQL SECURITY INVOKER BEGIN SELECT ''; SELECT 2; {BLOCKED}; END"
    ));
    for (token, flags) in [(1, 0), (3, DEPRECATE_EOF)] {
        let mut client = Login {
            flags,
            ..db.login(gate.port).token(token)
        }
        .open();
        assert_eq!(
            client.run("DO 1; CALL p(); SELECT n FROM writes; SELECT 3"),
            ["", "2", "3"]
        );
        assert_eq!(client.run("SELECT seq FROM seq_1_to_90000").len(), 90_000);
        assert_error(
            client.ask("SELECT 1; SELECT (SELECT 1 UNION SELECT seq) FROM seq_1_to_3"),
            "21000",
        );
        let _lock = db.lock_latch();
        client.send("DO 1; CALL p()");
        db.wait_until_blocked();
        db.holder(&gate, token + 1);
        db.assert_refused(client.answer(), "stale-token");
    }
}

#[test]
fn cursors_and_rare_commands_get_the_responses_of_the_server() {
    let db = Database::mariadb_only();
    let gate = db.gate();
    for (token, flags, eof) in [(1, 0, 1), (3, DEPRECATE_EOF, 0)] {
        let mut client = Login {
            flags,
            ..db.login(gate.port).token(token)
        }
        .open();
        // MariaDB takes the statement number ff ff ff ff for the statement that was prepared last.
        let commands: [(&str, u8, &[u8], usize); 11] = [
            (
                "prepare",
                0x16,
                b"SELECT seq FROM seq_1_to_3 WHERE ? = 'a'",
                3 + 2 * eof,
            ),
            ("long data", 0x18, b"\xff\xff\xff\xff\0\0a", 0),
            (
                "open a cursor",
                0x17,
                b"\xff\xff\xff\xff\x01\x01\0\0\0\0\x01\xfc\0",
                3,
            ),
            ("fetch", 0x1c, b"\xff\xff\xff\xff\x02\0\0\0", 3),
            ("fetch the rest", 0x1c, b"\xff\xff\xff\xff\x02\0\0\0", 2),
            ("reset", 0x1a, b"\xff\xff\xff\xff", 1),
            ("close", 0x19, b"\xff\xff\xff\xff", 0),
            ("field list", 0x04, b"writes\0", 2),
            ("statistics", 0x09, b"", 1),
            ("set option", 0x1b, b"\0\0", 1),
            ("ping", 0x0e, b"", 1),
        ];
        for (name, code, body, packets) in commands {
            client.command(code, body);
            for _ in 0..packets {
                client.packet().expect(name);
            }
        }
        let _lock = db.block(&mut client);
        db.holder(&gate, token + 1);
        db.assert_refused(client.answer(), "stale-token");
    }
}

#[test]
fn unknown_commands_and_replication_leave_nothing_in_flight() {
    let (db, gate) = start();
    for code in [0x12, 0x77] {
        db.holder(&gate, 33).command(code, [0; 10]).answer().unwrap_err();
    }
    raise(&gate, 34);
}

#[test]
fn upload_may_have_more_packets_than_sequence_numbers() {
    let (db, gate) = start();
    let mut client = db.holder(&gate, 33);
    client
        .begin_upload(&format!("{:01000}\n", 7).repeat(1200))
        .unwrap();
    client.end_upload().unwrap();
    raise(&gate, 34);
    assert_eq!(db.writes(), [7; 1200]);
}

#[test]
fn cut_upload_into_a_table_without_transactions_ends_before_the_new_holder_reads() {
    let (db, gate) = start();
    let mut old = db.holder(&gate, 33);
    old.run("ALTER TABLE writes ENGINE = MyISAM");
    old.begin_upload(&"33\n".repeat(30_000)).unwrap();
    let seen = db.holder(&gate, 34).run("SELECT n FROM writes").len();
    assert_eq!(db.final_writes().len(), seen);
}

#[test]
fn change_of_user_is_a_new_login() {
    let (db, gate) = start();
    let other = || db.login(gate.port).user("other");
    let (mut client, mut old) = (db.holder(&gate, 33), db.holder(&gate, 33));
    client.run(&format!("BEGIN; {}", insert(33)));
    client.change_user(&other().token(34)).unwrap();
    db.assert_refused(old.change_user(&other().token(33)), "stale-token");
    for (login, error) in [
        (other(), "missing-token"),
        (other().token(33), "stale-token"),
        (
            Login {
                password: "wrong",
                ..other().token(99)
            },
            "28000",
        ),
    ] {
        let mut failed = db.holder(&gate, 34);
        assert_error(failed.change_user(&login), error);
        assert!(failed.is_closed());
    }
    assert_eq!(client.run("COMMIT; SELECT current_user()"), ["other@%"]);
    assert!(db.writes().is_empty());
}

#[test]
fn reset_of_the_connection_keeps_the_token() {
    let (db, gate) = start();
    let mut client = db.holder(&gate, 33);
    client.command(0x1f, "").answer().unwrap();
    client.run(&insert(33));
    raise(&gate, 34);
    db.assert_refused(client.command(0x1f, "").answer(), "stale-token");
}

#[test]
fn change_to_the_database_of_another_resource_is_refused() {
    let (db, other) = (Database::mysql(), Database::mysql());
    let gate = db
        .setup_with(&["name: all, resource: '{database}', token: { SOURCE: fencegate.token }"])
        .start(db.port);
    let mut client = db.holder(&gate, 33);
    client.command(0x02, &db.name).answer().unwrap();
    assert_error(client.command(0x02, &other.name).answer(), "45000 fencegate: ");
    assert_eq!(client.run("SELECT database()"), [db.name.as_str()]);
}

#[test]
fn client_that_insists_on_compression_gets_an_error() {
    let (db, gate) = start();
    for flags in [1 << 5, 1 << 26] {
        db.assert_refused(
            Login {
                flags,
                ..db.login(gate.port).token(33)
            }
            .try_open(),
            "bad-request",
        );
    }
}

fn start() -> (Database, Gate) {
    let db = Database::mysql();
    let gate = db.gate();
    (db, gate)
}
