//! In PostgreSQL, a message that may commit waits for the earlier responses, unless a login can end the session.

use crate::databases::client::{Client, extended, message};
use crate::databases::database::{Database, assert_error, insert};
use crate::databases::proof::with_user;
use crate::harness::round_trips::RoundTrips;

fn sync() -> Vec<u8> {
    message(b'S', "")
}

#[track_caller]
fn run(client: &mut Client, bytes: &[u8], responses: usize) {
    client.write(bytes);
    for _ in 0..responses {
        client.answer().unwrap();
    }
}

#[test]
fn only_commits_take_round_trips_and_only_without_a_login() {
    let db = Database::postgres();
    let trips = RoundTrips::to(db.port);
    let one = extended(&insert(1));
    let synced = [one.clone(), sync()].concat();
    let query = |sql: &str| db.direct().query(sql);
    // The bytes, their responses, and their round trips without a login.
    let pipelines = [
        ("one statement", synced.clone(), 1, 1),
        ("five queries", query(&insert(1)).repeat(5), 5, 5),
        ("five Syncs", synced.repeat(5), 5, 5),
        ("one Sync", [one.repeat(50), sync()].concat(), 1, 2),
        (
            "a transaction",
            [extended("BEGIN"), one.repeat(50), extended("COMMIT"), sync()].concat(),
            1,
            2,
        ),
        (
            "the start of one",
            [extended("BEGIN"), one.repeat(50), sync()].concat(),
            1,
            1,
        ),
        ("Syncs inside it", synced.repeat(50), 50, 1),
    ];
    let only_account = "name: all, match: { user: job }, resource: db, token: { SOURCE: fencegate.token }";
    for (setup, has_login) in [
        (db.setup(""), false),
        (with_user(db.setup("")), true),
        (db.setup_with(&[only_account]), true),
    ] {
        let gate = setup.start(trips.port);
        let client = &mut db.holder(&gate, 33);
        for (what, bytes, responses, count) in &pipelines {
            trips.assert_exactly(if has_login { 1 } else { *count }, what, || {
                run(client, bytes, *responses)
            });
        }
    }
}

#[test]
fn pipeline_that_is_held_back_gets_the_responses_of_a_direct_one() {
    let db = Database::postgres();
    let gate = db.gate();
    let (one, wrong) = (extended("SELECT 1"), extended("SELECT 1 / n FROM latch"));
    let query = |sql: &str| db.direct().query(sql);
    let (copy, done) = (
        "COPY writes FROM STDIN",
        [message(b'd', "1\n"), message(b'c', "")].concat(),
    );
    let pipelines = [
        vec![
            one.repeat(3),
            wrong.clone(),
            one.repeat(3),
            extended("COMMIT"),
            sync(),
        ],
        vec![wrong.clone(), query("SELECT 2"), query("SELECT 3"), sync()],
        // PostgreSQL 18 has an internal error if a Sync follows these queries.
        vec![one.clone(), query("SELECT 2"), query("SELECT 3")],
        vec![
            extended(""),
            extended("nonsense"),
            one.clone(),
            sync(),
            one.repeat(2),
            sync(),
        ],
        vec![query(copy), done.clone(), query(copy), done.clone()],
        vec![query("COPY nowhere FROM STDIN"), done.clone()],
        vec![one.clone(), extended(copy), sync(), done.clone(), sync()],
        vec![extended(copy), done.clone(), one.clone(), sync()],
        vec![one.repeat(2), message(b'H', ""), one.repeat(2), sync()],
    ];
    for pipeline in pipelines {
        let bytes = [pipeline.concat(), query("SELECT 'the end'")].concat();
        let [direct, through] = [db.direct(), db.holder(&gate, 33)].map(|mut client| {
            let mut responses = vec![client.write(&bytes).message()];
            while !matches!(responses.last(), Some(Ok((b'D', row))) if row.ends_with(b"the end")) {
                responses.push(client.message());
                assert!(responses.len() < 100, "{responses:?}");
            }
            responses
        });
        assert_eq!(through, direct);
    }
}

#[test]
fn sync_that_is_held_back_is_compared_when_it_is_sent_and_is_no_silence() {
    let db = Database::postgres();
    let gate = db
        .setup("")
        .listener("limits: { idle_timeout: 2s }")
        .start(db.port);
    let mut old = db.holder(&gate, 33);
    let slow = |seconds| {
        [
            extended(&insert(33)),
            extended(&format!("SELECT pg_sleep({seconds})")),
            sync(),
        ]
        .concat()
    };
    run(&mut old, &slow(3), 1);
    old.write(&slow(100));
    db.wait_for_sessions("wait_event = 'PgSleep'", "1");
    db.holder(&gate, 34).run(&insert(34));
    assert_error(old.answer(), "stale-token");
    assert_eq!(db.final_writes(), [33, 34]);
}
