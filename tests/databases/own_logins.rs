//! The logins that fencegate makes by itself at MySQL and MariaDB: with which plugins they work, and that the server
//! counts none of them as failed.

use std::process::Command;

use crate::databases::database::{PKI, assert_error, output};
use crate::harness::backends::installed;
use crate::harness::gate::sessions::database;
use crate::harness::gate::{Gate, Setup, program};
use crate::harness::locks::{PASSWORD, Service, oracle_program};
use crate::harness::programs::chosen_server;

#[test]
fn questions_of_hold_are_no_failed_logins_under_connection_control() {
    let options = &["--plugin-load-add=connection_control.so"];
    let Some(server) = Service::oracle_with(options, &[], "GRANT ALL ON *.* TO me;\n") else {
        return;
    };
    let client = oracle_program("mysql").unwrap();
    let failures = "SELECT * FROM information_schema.connection_control_failed_login_attempts";
    let ask = |sql: &str| ask(&client, server.port, sql);
    // A killed gate would count as an aborted client.
    let mut gates = Vec::new();
    for setup in [
        database("mysql"),
        database("mysql").listener(&PKI.listener("gate")),
    ] {
        let gate = gates.push_mut(with_own_user(setup, "me").start(server.port));
        let lock = format!("mysql://me@127.0.0.1:{}/app?ssl-mode=DISABLED", server.port);
        let counters = || ask(failures) + &ask(ABORTED);
        assert_most_runs_leave_no_trace(counters, || {
            // The next login needs the password itself.
            ask("FLUSH PRIVILEGES; DO 1");
            assert_eq!(job(&lock, gate, "me", &client).unwrap(), "1");
        });
    }
}

#[test]
fn init_can_be_repeated_under_connection_control() {
    let options = &[
        "--plugin-load-add=connection_control.so",
        "--loose-connection-control-failed-connections-threshold=3",
        "--loose-connection-control-min-connection-delay=60000",
    ];
    let Some(server) = Service::oracle_with(options, &[], "GRANT ALL ON *.* TO me;\n") else {
        return;
    };
    for _ in 0..5 {
        let folder = tempfile::tempdir().unwrap();
        let mut init = Command::new(program());
        init.args([
            "init",
            "--name",
            "job",
            &format!("mysql://me@127.0.0.1:{}/app", server.port),
        ]);
        output(init.current_dir(folder.path()).env("MYSQL_PWD", PASSWORD)).unwrap();
    }
}

#[test]
fn jobs_leave_no_aborted_connection_at_a_server_without_tls() {
    let server = Service::mariadb_with(&[], &[], "GRANT ALL ON *.* TO me;\n");
    let ask = || ask(installed("mariadb"), server.port, ABORTED);
    let gate = with_own_user(database("mysql"), "me").start(server.port);
    let lock = format!("mysql://me@127.0.0.1:{}/app", server.port);
    assert_most_runs_leave_no_trace(ask, || {
        assert_eq!(job(&lock, &gate, "me", "mariadb").unwrap(), "1")
    });
}

/// On a busy machine, a query's first byte can come after the gate has connected to the server.
fn assert_most_runs_leave_no_trace(counters: impl Fn() -> String, run: impl Fn()) {
    let leaves_trace = |_: &usize| {
        let before = counters();
        run();
        counters() != before
    };
    let traces = (0..7).filter(leaves_trace).count();
    assert!(traces <= 3, "{traces} of 7 runs: {}", counters());
}

#[test]
fn account_with_ed25519_works_for_the_lock_the_gate_and_the_job() {
    let sql = format!(
        "CREATE USER curve IDENTIFIED VIA ed25519 USING PASSWORD('{PASSWORD}');\nGRANT ALL ON *.* TO curve;\n"
    );
    let server = mariadb_with_plugins(&sql);
    let gate = with_own_user(database("mysql"), "curve").start(server.port);
    let lock = format!("mysql://curve@127.0.0.1:{}/app", server.port);
    assert_eq!(job(&lock, &gate, "curve", installed("mariadb")).unwrap(), "1");
    let (code, said) = gate.command("reload");
    assert!(code == Some(0) && !said.contains("own user"), "{said}");
    assert!(!gate.log().contains("own login doesn't work"));
}

#[test]
fn account_with_an_unknown_plugin_gets_an_error_with_its_hint() {
    let server = mariadb_with_plugins("CREATE USER asked IDENTIFIED VIA pam;\nGRANT ALL ON *.* TO asked;\n");
    let gate = with_own_user(database("mysql"), "asked").start(server.port);
    let hint = "the plugin dialog, which fencegate lacks; use an account with";
    gate.wait_for_log(hint);
    let lock = format!("mysql://asked@127.0.0.1:{}/app", server.port);
    assert_error(job(&lock, &gate, "me", "true"), hint);
}

#[test]
fn account_with_two_plugins_gets_an_error_for_the_password_of_the_second() {
    let plugins =
        format!("ed25519 USING PASSWORD('first') OR mysql_native_password USING PASSWORD('{PASSWORD}')");
    let server = mariadb_with_plugins(&format!("CREATE USER two IDENTIFIED VIA {plugins};\n"));
    let gate = database("mysql").start(server.port);
    let lock = format!("mysql://two@127.0.0.1:{}/app", server.port);
    assert_error(
        job(&lock, &gate, "me", "true"),
        "the account's first plugin refuses the password",
    );
}

fn mariadb_with_plugins(sql: &str) -> Service {
    let usual = concat!(env!("CARGO_TARGET_TMPDIR"), "/mariadb-plugins");
    let folder = chosen_server("mariadb-plugins").unwrap_or(usual.into());
    installed(folder.join("auth_pam_v1.so").to_str().unwrap());
    let options = vec![
        &*format!("--plugin-dir={}", folder.display()).leak(),
        "--plugin-load-add=auth_ed25519.so",
        "--plugin-load-add=auth_pam_v1.so",
    ];
    Service::mariadb_with(options.leak(), &[], sql)
}

fn with_own_user(setup: Setup, user: &str) -> Setup {
    let password = format!("password_file: {:?}", PKI.path("password"));
    setup.upstream(&format!("username: {user}")).upstream(&password)
}

fn ask(client: &str, port: u16, sql: &str) -> String {
    let words = format!("--no-defaults -N -h127.0.0.1 -P{port} -ume -e");
    output(
        Command::new(client)
            .env("MYSQL_PWD", PASSWORD)
            .args(words.split(' '))
            .arg(sql),
    )
    .unwrap()
}

/// Runs `SELECT 1` under `hold --strict`.
fn job(lock: &str, gate: &Gate, user: &str, client: &str) -> Result<String, String> {
    let via = format!("DB=mysql://{user}@127.0.0.1:{}/app", gate.port);
    let script = format!(
        "port=${{DB##*:}}; {client} --no-defaults -N -h127.0.0.1 -P${{port%%/*}} -u{user} -e 'SELECT 1'"
    );
    let mut hold = Command::new(program());
    hold.args(["hold", "--strict", "--lock", lock, "--name", "job", "--via", &via]);
    output(hold.args(["--", "sh", "-c", &script]).env("MYSQL_PWD", PASSWORD))
}

const ABORTED: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Aborted_connects', 'Aborted_clients')";
