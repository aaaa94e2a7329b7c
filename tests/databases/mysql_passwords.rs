//! `caching_sha2_password` of Oracle's MySQL, while the server has not cached the password. Each test tries the
//! gate with and without TLS on each side.

use std::process::Command;

use mysql_async::prelude::Queryable;

use crate::databases::database::{BY_USER, Database, PKI, assert_error, output, raise};
use crate::databases::tls::with_tls;
use crate::harness::backends::{installed, python_with};
use crate::harness::gate::{Gate, fences, is_long_run, program};
use crate::harness::locks::zookeeper::SMALL_JVM;
use crate::harness::locks::{PASSWORD, oracle_program};
use crate::harness::pages::at;
use crate::harness::programs::{mariadb_11, with_clients};

#[test]
fn mysql_client_logs_in_under_hold() {
    at_each_gate(|db, gate, _| {
        let client = oracle_program("mysql").unwrap();
        let job = |options: &str| {
            let script = format!(
                "{PORT}; {client} --no-defaults -N -h127.0.0.1 -P$port -u$USER {options} -e '{WHO}' 2>&1"
            );
            under_hold(db, gate, "mysql://GATE", &script)
        };
        assert_error(job("-pwrong"), "Access denied");
        assert!(fences(gate).is_empty());
        for options in ["", "--get-server-public-key"] {
            assert_eq!(job(options).unwrap(), account(db));
        }
    });
}

#[test]
fn client_of_mariadb_11_logs_in_under_hold() {
    let Some(client) = mariadb_11() else { return };
    at_each_gate(|db, gate, _| {
        let job = |password: &str| {
            let script = format!("{PORT}; {client} -h127.0.0.1 -P$port -u$USER -p{password} -e '{WHO}' 2>&1");
            under_hold(db, gate, "mysql://GATE", &script)
        };
        assert_error(job("wrong"), "Access denied");
        assert_eq!(job(PASSWORD).unwrap(), account(db));
    });
}

#[test]
fn mysql_client_logs_in_at_the_gate_itself() {
    at_each_gate(|db, gate, _| {
        forget_passwords(db);
        let (port, user) = (gate.port, &db.name);
        let words =
            format!("--no-defaults -N -h127.0.0.1 -P{port} -u{user}+33 -p{PASSWORD} --get-server-public-key");
        let mut client = Command::new(oracle_program("mysql").unwrap());
        assert_eq!(
            output(client.args(words.split(' ')).args(["-e", WHO])).unwrap(),
            account(db)
        );
    });
}

#[test]
fn pymysql_logs_in_under_hold() {
    let code = "import os, sys, pymysql; c = pymysql.connect(host='127.0.0.1', port=int(sys.argv[1]), \
                user=os.environ['USER'], password=os.environ['MYSQL_PWD']).cursor(); \
                c.execute('SELECT current_user()'); print(c.fetchone()[0])";
    let python = python_with(&["pymysql"]);
    at_each_gate(|db, gate, _| {
        let script = format!("{PORT}; {python} -c \"{code}\" $port");
        assert_eq!(
            under_hold(db, gate, "mysql://GATE", &script).unwrap(),
            account(db)
        );
    });
}

#[test]
fn mysql2_logs_in_and_changes_its_user_under_hold() {
    let modules = installed(concat!(env!("CARGO_TARGET_TMPDIR"), "/pools-node/node_modules"));
    let code = "const {V, USER, MYSQL_PWD: password} = process.env; \
                require('mysql2/promise').createConnection({uri: V, user: USER, password, connectTimeout: 120000}) \
                .then(async (c) => { \
                await c.changeUser({user: USER + 'b', password}); \
                console.log((await c.query('SELECT current_user() u'))[0][0].u); await c.end(); })";
    at_each_gate(|db, gate, has_tls| {
        let url = match has_tls {
            true => r#"mysql://GATE?ssl={"rejectUnauthorized":false}"#,
            false => "mysql://GATE?allowPublicKeyRetrieval=true",
        };
        let script = format!("NODE_PATH={modules} node -e \"{code}\"");
        assert_eq!(
            under_hold(db, gate, url, &script).unwrap(),
            format!("{}b@%", db.name)
        );
    });
}

#[test]
fn jdbc_logs_in_under_hold() {
    at_each_gate(|db, gate, has_tls| {
        // Each start of Java takes seconds.
        if has_tls || is_long_run() {
            let class = at("tests/databases/Login.java");
            let options =
                SMALL_JVM.join(" ") + " -cp " + installed("/usr/share/java/mariadb-java-client.jar");
            let script = format!("java {options} {}", class.display());
            assert_eq!(
                under_hold(db, gate, "jdbc:mariadb://GATE", &script).unwrap(),
                account(db)
            );
        }
    });
}

#[test]
fn change_of_user_works_without_tls_before_a_server_with_tls() {
    let Some(db) = Database::oracle() else { return };
    let gate = start(&db, None, true);
    forget_passwords(&db);
    let (name, port) = (&db.name, gate.port);
    let url = format!("mysql://{name}%2B33:{PASSWORD}@127.0.0.1:{port}?prefer_socket=false");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let who: Option<String> = runtime.unwrap().block_on(async {
        let mut session = mysql_async::Conn::from_url(url).await.unwrap();
        let other = mysql_async::ChangeUserOpts::new().with_user(Some(format!("{name}b+34")));
        session.change_user(other).await.unwrap();
        session.query_first(WHO).await.unwrap()
    });
    assert_eq!(who.unwrap(), format!("{name}b@%"));
}

#[test]
fn own_user_of_the_gate_stops_a_statement() {
    let Some(db) = Database::oracle() else { return };
    for to_server in [false, true] {
        forget_passwords(&db);
        db.direct()
            .run(&format!("GRANT CONNECTION_ADMIN ON *.* TO {}", db.name));
        let gate = with_tls(db.setup(""), None, to_server)
            .upstream(&format!("username: {}", db.name))
            .upstream(&format!("password_file: {}", PKI.show("password")))
            .start(db.port);
        let mut old = db.holder(&gate, 33);
        let _lock = db.block(&mut old);
        raise(&gate, 34);
        db.assert_refused(old.answer(), "stale-token");
    }
}

/// `check` also learns whether the listener has TLS.
fn at_each_gate(check: impl Fn(&Database, &Gate, bool)) {
    let Some(db) = Database::oracle() else { return };
    for certificate in [None, Some("gate")] {
        for to_server in [false, true] {
            println!(
                "TLS to the gate: {}, to the server: {to_server}",
                certificate.is_some()
            );
            check(&db, &start(&db, certificate, to_server), certificate.is_some());
        }
    }
}

/// A login without a database has its token in the user's name.
fn start(db: &Database, certificate: Option<&str>, to_server: bool) -> Gate {
    let by_hold = format!(
        "name: held, match: {{ database: {} }}, resource: db, token: {{ SOURCE: fencing_token }}",
        db.name
    );
    with_tls(db.setup_with(&[&by_hold, BY_USER]), certificate, to_server).start(db.port)
}

/// Runs a shell script with the token 33, after the server has forgotten the passwords.
fn under_hold(db: &Database, gate: &Gate, url: &str, script: &str) -> Result<String, String> {
    forget_passwords(db);
    let via = format!("V={url}").replace("GATE", &format!("127.0.0.1:{}/{}", gate.port, db.name));
    let mut hold = Command::new("timeout");
    hold.arg("300").arg(program());
    hold.args(["hold", "--ttl", "10m", "--lock", "exec:echo 33", "--via", &via]);
    hold.envs([("USER", &*db.name), ("MYSQL_PWD", PASSWORD)]);
    output(hold.args(["--", "sh", "-c", with_clients(script)]))
}

/// Makes the test's two users anew. One has the name of its database, and the other has a `b` behind it.
fn forget_passwords(db: &Database) {
    let name = &db.name;
    db.direct().run(&format!(
        "DROP USER IF EXISTS {name}, {name}b; \
         CREATE USER {name} IDENTIFIED BY '{PASSWORD}', {name}b IDENTIFIED BY '{PASSWORD}'; \
         GRANT ALL ON {name}.* TO {name}, {name}b"
    ));
}

fn account(db: &Database) -> String {
    format!("{}@%", db.name)
}

const WHO: &str = "SELECT current_user()";
/// Reads the local port from the job's URL.
const PORT: &str = "port=${V##*:}; port=${port%%/*}";
