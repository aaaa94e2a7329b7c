//! Sessions of an older holder that take all of `upstream.max_connections` can't keep a new holder out.

use crate::databases::client::{Client, Login};
use crate::databases::database::{Database, assert_error, insert};
use crate::harness::gate::{Gate, Setup, wait_until};

for_both!(
    new_holders_log_in_although_older_sessions_have_all_connections,
    wrong_password_at_a_full_gate_closes_nothing,
    full_gate_takes_no_more_sessions_than_max_connections,
    pool_gets_no_spare_connection,
);

/// There are more holders than spare connections, so each has to give its spare connection back.
fn new_holders_log_in_although_older_sessions_have_all_connections(db: &Database) {
    let gate = start(db, 1);
    let mut old = db.holder(&gate, 33);
    for token in 34..40 {
        old.run(&format!("BEGIN; {}", insert(token)));
        let new = enter(&db.login(gate.port).token(token));
        db.assert_refused(old.ask("COMMIT"), "stale-token");
        old = new;
    }
    assert!(db.writes().is_empty());
}

fn wrong_password_at_a_full_gate_closes_nothing(db: &Database) {
    let gate = start(db, 2);
    let mut old = [(); 2].map(|()| db.holder(&gate, 33));
    let stranger = Login {
        password: "wrong",
        ..db.login(gate.port).token(99)
    };
    assert_error(stranger.try_open(), db.pick("28P01", "28000"));
    for session in &mut old {
        session.run(&insert(33));
    }
    enter(&db.login(gate.port).token(34));
}

fn full_gate_takes_no_more_sessions_than_max_connections(db: &Database) {
    let gate = start(db, 2);
    let mut old = [(); 2].map(|()| db.holder(&gate, 33));
    let login = || db.login(gate.port);
    assert_error(login().token(33).try_open(), "fencegate: overloaded");
    assert_error(login().token(32).try_open(), "fencegate: stale-token");
    // The holder of another resource closes no session. `overloaded` would say that its token did not count.
    assert_error(login().user("other").token(7).try_open(), "fencegate: draining");
    for session in &mut old {
        session.run(&insert(33));
    }
}

fn pool_gets_no_spare_connection(db: &Database) {
    let gate = limited(db.pooled_setup(""), 2).start(db.port);
    let _pool = [(); 2].map(|()| db.login(gate.port).open());
    assert_error(db.login(gate.port).try_open(), "fencegate: overloaded");
}

/// On a loaded machine, the older sessions can need longer than `connect_timeout` to close.
fn enter(login: &Login) -> Client {
    let mut client = None;
    wait_until("the new holder", || {
        let opened = login.try_open();
        client = opened
            .inspect_err(|error| assert!(error.contains("fencegate: draining"), "{error}"))
            .ok();
        client.is_some()
    });
    client.unwrap()
}

fn start(db: &Database, max_connections: usize) -> Gate {
    let setup = db.setup_with(&["name: all, resource: '{user}', token: { SOURCE: fencegate.token }"]);
    limited(setup, max_connections).start(db.port)
}

fn limited(mut setup: Setup, max_connections: usize) -> Setup {
    setup.upstream.retain(|key| !key.starts_with("connect_timeout"));
    let setup = setup.upstream("connect_timeout: 2s");
    setup.upstream(&format!("max_connections: {max_connections}"))
}
