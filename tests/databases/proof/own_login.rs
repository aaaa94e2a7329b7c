//! A fault of the gate's own login is told before proof is needed.

use super::{add_user, with_user};
use crate::databases::database::{Database, PKI};
use crate::harness::gate::{Conn, Gate, api, ask, wait_until};
use crate::harness::locks::PASSWORD;

for_both!(
    wrong_password_and_missing_right_are_told_until_they_are_corrected,
    reload_warns_of_an_unknown_user,
    user_without_a_second_connection_is_told,
);

fn wrong_password_and_missing_right_are_told_until_they_are_corrected(db: &Database) {
    let (user, file) = (
        add_user(db, "own_user", ""),
        tempfile::NamedTempFile::new().unwrap(),
    );
    std::fs::write(&file, "not-the-right-password").unwrap();
    let setup = db.setup("").upstream(&format!("username: {user}"));
    let gate = setup
        .upstream(&format!("password_file: {:?}", file.path()))
        .start(db.port);
    assert_hint_is_reported(&gate, "check upstream.username, upstream.password_file");
    assert!(!gate.log().contains("not-the-right-password"));
    db.holder(&gate, 33).run("SELECT 1");

    std::fs::write(&file, PASSWORD).unwrap();
    let rights = match db.is_oracle {
        true => "CONNECTION_ADMIN, PROCESS ON *.*",
        false => db.pick(
            "pg_read_all_stats and pg_signal_backend",
            "CONNECTION ADMIN, PROCESS ON *.*",
        ),
    };
    assert_hint_is_reported(&gate, &format!("grant it {rights}"));
    let rights = rights.replace(" and", ",");
    let mut boss = db.direct();
    boss.run(&format!(
        "CREATE ROLE own_role; GRANT {rights} TO own_role; GRANT own_role TO {user}"
    ));
    let word = if db.is_oracle { "TO" } else { "FOR" };
    boss.run(db.pick("SELECT 1", &format!("SET DEFAULT ROLE own_role {word} {user}")));
    gate.wait_for_log("the gate's own login works again");
    assert!(api(&gate, "status")["listeners"][0]["trouble"].is_null());
}

fn reload_warns_of_an_unknown_user(db: &Database) {
    let mut gate = with_user(db.setup("")).start(db.port);
    assert_eq!(checked(&gate), "null");
    let password = format!("password_file: {:?}", PKI.path("password"));
    gate.setup = db.setup("").upstream("username: nobody").upstream(&password);
    wait_until("the warning", || {
        let (code, output) = gate.command("reload");
        assert_eq!(code, Some(0));
        output.contains("listener store: the gate's own user can't log in")
    });
    assert_hint_is_reported(&gate, "upstream.username");
}

/// The gate keeps one connection to ask for the server's role, and proof needs another. The first trial may come
/// before both, but the user also lacks its rights, so the next one follows soon.
fn user_without_a_second_connection_is_told(db: &Database) {
    let user = add_user(db, "limited_user", "");
    let limit = db.pick("CONNECTION LIMIT 1", "WITH MAX_USER_CONNECTIONS 1");
    db.direct().run(&format!("ALTER USER {user} {limit}"));
    let password = format!("password_file: {:?}", PKI.path("password"));
    let setup = db.setup("").upstream(&format!("username: {user}"));
    let gate = setup.upstream(&password).start(db.port);
    gate.wait_for_log("raise this user's limit of connections");
    assert_eq!(gate.metric("fencegate_upstream_trouble", &[]), 1.0);
}

#[track_caller]
fn assert_hint_is_reported(gate: &Gate, hint: &str) {
    gate.wait_for_log(hint);
    assert!(
        api(gate, "status")["listeners"][0]["trouble"]
            .to_string()
            .contains(hint)
    );
    assert_eq!(gate.metric("fencegate_upstream_trouble", &[]), 1.0);
    assert!(checked(gate).contains(hint));
    assert_eq!(ask("GET", "/readyz?upstreams").send(gate.admin).status, 200);
}

fn checked(gate: &Gate) -> String {
    let request = "POST /api/v1/upstreams/check HTTP/1.1\r\nHost: 127.0.0.1\r\n\
                   Content-Type: application/json\r\nContent-Length: 2\r\n\r\n{}";
    let reply = Conn::open(gate.admin).send(request).reply();
    reply.assert_ok().json()["upstreams"][0]["trouble"].to_string()
}
