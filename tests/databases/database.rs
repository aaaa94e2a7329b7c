//! All tests share one server of each kind. Each test has its own database there, and its own gate.

use std::fmt::Debug;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, OnceLock};

use crate::databases::client::{CLOSED, Client, Login, Protocol, text};
use crate::harness::backends::installed;
use crate::harness::gate::{Front, Gate, Pki, Setup, TIMEOUT, wait_until};
use crate::harness::locks::{PASSWORD, Service, oracle_program, postgres_program, remove_at_exit};
use crate::harness::relay::Relay;

/// A database with an empty table `writes`, and a table `latch` with one row.
pub struct Database {
    pub name: String,
    pub port: u16,
    pub protocol: Protocol,
    pub is_oracle: bool,
}

impl Database {
    pub fn postgres() -> Database {
        static PORT: OnceLock<u16> = OnceLock::new();
        Database::new(Protocol::Postgres, *PORT.get_or_init(|| start_postgres().keep()))
    }

    /// At a server that no other test uses.
    pub fn own_postgres() -> (Service, Database) {
        let server = start_postgres();
        let db = Database::new(Protocol::Postgres, server.port);
        (server, db)
    }

    /// At MariaDB, or with `FENCEGATE_MYSQL=oracle` at Oracle's MySQL.
    pub fn mysql() -> Database {
        match std::env::var("FENCEGATE_MYSQL").as_deref() {
            Ok("oracle") => Database::oracle().expect("FENCEGATE_MYSQL needs Oracle's MySQL"),
            Ok("mariadb") | Err(_) => Database::mariadb_only(),
            Ok(other) => panic!("FENCEGATE_MYSQL is {other}, and has to be mariadb or oracle"),
        }
    }

    /// For a test that needs MariaDB's own SQL or commands.
    pub fn mariadb_only() -> Database {
        static PORT: OnceLock<u16> = OnceLock::new();
        Database::new(Protocol::Mysql, *PORT.get_or_init(|| start_mariadb().keep()))
    }

    /// At Oracle's MySQL. If that is not installed, it says that the test is skipped.
    pub fn oracle() -> Option<Database> {
        static PORT: OnceLock<u16> = OnceLock::new();
        let client = oracle_program("mysql")?;
        let mut db = Database::new(
            Protocol::Mysql,
            *PORT.get_or_init(|| start_oracle(&client).keep()),
        );
        db.is_oracle = true;
        Some(db)
    }

    fn new(protocol: Protocol, port: u16) -> Database {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let name = format!("test{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let db = Database {
            name,
            port,
            protocol,
            is_oracle: false,
        };
        db.outside().open().run(&format!("CREATE DATABASE {}", db.name));
        db.direct()
            .run("CREATE TABLE writes (n bigint); CREATE TABLE latch (n int); INSERT INTO latch VALUES (0)");
        db
    }

    pub fn pick<T>(&self, postgres: T, mysql: T) -> T {
        match self.protocol {
            Protocol::Postgres => postgres,
            Protocol::Mysql => mysql,
        }
    }

    /// A gate with one rule, which has these further keys. The resource is `db`.
    pub fn setup(&self, keys: &str) -> Setup {
        self.setup_with(&[&format!(
            "name: all, resource: db, token: {{ SOURCE: fencegate.token }}, {keys}"
        )])
    }

    /// A gate with these rules. A doubt lasts longer than the test, so a needless doubt makes the test fail.
    pub fn setup_with(&self, rules: &[&str]) -> Setup {
        let rules: Vec<_> = rules
            .iter()
            .map(|rule| format!("\n      - {{ {rule} }}"))
            .collect();
        Setup::rules(
            &rules
                .concat()
                .replace("SOURCE", self.pick("startup_option", "connection_attribute")),
        )
        .url("tcp://{host}:{port}")
        .listener(self.pick("protocol: postgres", "protocol: mysql"))
        .upstream("connect_timeout: 20s")
        .settle_after("10m")
        .front(Front::Http1)
    }

    pub fn gate(&self) -> Gate {
        self.setup("").start(self.port)
    }

    pub fn relay(&self) -> Relay {
        Relay::before(self.port, 1, 10 * TIMEOUT)
    }

    pub fn login(&self, port: u16) -> Login {
        Login {
            protocol: self.protocol,
            port,
            database: self.name.clone(),
            user: "job",
            password: PASSWORD,
            pairs: Vec::new(),
            header: Vec::new(),
            flags: 0,
        }
    }

    #[track_caller]
    pub fn holder(&self, gate: &Gate, token: u64) -> Client {
        self.login(gate.port).token(token).open()
    }

    /// A session that doesn't go through the gate.
    pub fn direct(&self) -> Client {
        self.login(self.port).user("boss").open()
    }

    fn outside(&self) -> Login {
        Login {
            database: "app".into(),
            ..self.login(self.port).user("boss")
        }
    }

    pub fn writes(&self) -> Vec<u64> {
        let rows = self.direct().run("SELECT n FROM writes ORDER BY n");
        rows.iter().map(|n| n.parse().unwrap()).collect()
    }

    /// The rows of `writes` after the server has ended all sessions of the gate.
    pub fn final_writes(&self) -> Vec<u64> {
        self.wait_for_sessions(self.pick("usename = 'job'", "user = 'job'"), "0");
        self.writes()
    }

    /// [`BLOCKED`] waits until the returned session is dropped.
    pub fn lock_latch(&self) -> Client {
        let mut client = self.direct();
        client.run("BEGIN; UPDATE latch SET n = -1");
        client
    }

    /// Lets the client run [`BLOCKED`], which waits until the returned session is dropped.
    pub fn block(&self, client: &mut Client) -> Client {
        let lock = self.lock_latch();
        client.send(BLOCKED);
        self.wait_until_blocked();
        lock
    }

    /// [`BLOCKED`] in a form that PostgreSQL goes on with after a request to cancel it.
    pub fn uncancellable(&self) -> String {
        let again =
            |sql: &str| format!("LOOP BEGIN {sql}; EXIT; EXCEPTION WHEN query_canceled THEN END; END LOOP");
        // PostgreSQL signals the process and then its group. The second signal can hit the inner handler.
        let caught = format!("DO $$ BEGIN {}; END $$", again(&again(BLOCKED)));
        self.pick(&caught[..], BLOCKED).to_owned()
    }

    pub fn wait_until_blocked(&self) {
        self.wait_for_sessions(self.pick("wait_event_type = 'Lock'", "state = 'Updating'"), "1");
    }

    pub fn wait_for_sessions(&self, condition: &str, count: &str) {
        let sessions = self.pick(
            "pg_stat_activity WHERE datname",
            "information_schema.processlist WHERE db",
        );
        let sql = format!(
            "SELECT count(*) FROM {sessions} = '{}' AND {condition}",
            self.name
        );
        let mut client = self.direct();
        wait_until(&sql, || client.run(&sql) == [count]);
    }

    /// Asserts that this is the gate's error for this reason, with the documented SQLSTATE.
    #[track_caller]
    pub fn assert_refused<T: Debug>(&self, result: Result<T, String>, reason: &str) {
        let state = match reason {
            "draining" | "not-owner" | "upstream-unreachable" => "57P03",
            "upstream-failed" | "upstream-timeout" => "08007",
            "bad-request" => "08P01",
            _ => "ZF001",
        };
        assert_error(
            result,
            &format!("{} fencegate: {reason}", self.pick(state, "45000")),
        );
    }

    /// Asserts that an outage with this reason has ended the session. PostgreSQL's client gets the gate's error.
    /// MySQL's client only loses its connection, so the gate's log must have the reason.
    #[track_caller]
    pub fn assert_outage<T: Debug>(&self, gate: &Gate, result: Result<T, String>, reason: &str) {
        match self.protocol {
            Protocol::Postgres => self.assert_refused(result, reason),
            Protocol::Mysql => {
                assert_error(result, CLOSED);
                gate.wait_for_log(reason);
            }
        }
    }

    /// A program with the environment that libpq needs to log in with this token.
    pub fn program(&self, program: &str, port: u16, token: u64) -> Command {
        let mut command = Command::new("timeout");
        command.args(["300", installed(program)]).envs([
            ("PGHOST", "127.0.0.1"),
            ("PGPORT", &port.to_string()),
            ("PGDATABASE", &self.name),
            ("PGUSER", "me"),
            ("PGPASSWORD", PASSWORD),
            ("PGOPTIONS", &format!("-c fencegate.token={token}")),
            ("LC_ALL", "C"),
        ]);
        command
    }

    pub fn psql(&self, port: u16, token: u64, options: &str, sql: &str) -> Result<String, String> {
        output(
            self.program(&postgres_program("psql"), port, token)
                .args(["-XAtq", "-d", options, "-c", sql]),
        )
    }

    /// Runs MariaDB's client. It needs the rule [`BY_USER`].
    pub fn mariadb(&self, port: u16, token: u64, options: &str, sql: &str) -> Result<String, String> {
        let words = format!(
            "--no-defaults -N -h127.0.0.1 -P{port} -ume+{token} -p{PASSWORD} --skip-ssl-verify-server-cert {options} {} -e",
            self.name
        );
        output(
            self.program("mariadb", port, token)
                .args(words.split_whitespace())
                .arg(sql),
        )
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // An empty database of PostgreSQL takes 7 MB.
        if self.protocol == Protocol::Postgres
            && let Ok(mut client) = self.outside().try_open()
        {
            client.send(&format!("DROP DATABASE {} (FORCE)", self.name));
        }
    }
}

pub fn insert(n: u64) -> String {
    format!("INSERT INTO writes VALUES ({n})")
}

/// Raises the mark of `db` as an operator, and waits until it is saved.
#[track_caller]
pub fn raise(gate: &Gate, token: u64) {
    gate.raise("db", token);
}

/// The standard output of a program, or all its output if it fails.
pub fn output(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output().unwrap();
    match output.status.success() {
        true => Ok(text(&output.stdout).trim().into()),
        false => Err(text(&output.stdout) + &text(&output.stderr)),
    }
}

#[track_caller]
pub fn assert_error<T: Debug>(result: Result<T, String>, part: &str) {
    let error = result.unwrap_err();
    assert!(error.contains(part), "{part:?} is not in: {error}");
}

pub const BLOCKED: &str = "UPDATE latch SET n = n + 1";
pub const BY_USER: &str = r"name: all, resource: db, token: { user: true, pattern: '\+(\d+)$', strip: true }";
pub const BY_TLV: &str = "name: all, resource: { proxy_tlv: 0xE0 }, token: { proxy_tlv: 0xE1 }";

/// The servers have the certificate `server`. The folder also has a certificate `gate` and a file `password`.
pub static PKI: LazyLock<Pki> = LazyLock::new(|| {
    let pki = Pki::new();
    remove_at_exit(&pki.path(""));
    pki.issue("gate", &["localhost", "127.0.0.1"]);
    std::fs::write(pki.path("password"), PASSWORD).unwrap();
    std::fs::write(pki.path("pg_hba.conf"), "host all all all md5\n").unwrap();
    pki
});

/// The user `me` logs in with SCRAM. The others use MD5, which takes less time.
fn start_postgres() -> Service {
    let options = &[
        "--fsync=off",
        "--autovacuum=off",
        "--max_connections=300",
        "--max_wal_size=64MB",
        "--password_encryption=md5",
        // A session with `synchronous_commit = on` waits for this standby for ever.
        "--synchronous_standby_names=absent",
        "--synchronous_commit=local",
        "--ssl=on",
        "--ssl_cert_file=server.pem",
    ];
    let files = ["server.pem", "server.key", "pg_hba.conf"].map(|name| PKI.path(name));
    let server = Service::postgres_with(options, &files);
    let users =
        ["job", "other", "boss"].map(|user| format!("CREATE USER {user} SUPERUSER PASSWORD '{PASSWORD}';"));
    let url = format!("postgres://postgres:{PASSWORD}@127.0.0.1:{}/app", server.port);
    let sql = users.concat() + "ALTER USER me SUPERUSER";
    output(Command::new(postgres_program("psql")).args(["-X", "-c", &sql, &url])).unwrap();
    server
}

/// Only the user `boss` may stop the statements of other users.
fn start_mariadb() -> Service {
    let options = &[
        "--max-allowed-packet=64M",
        "--max-connections=300",
        "--innodb-flush-log-at-trx-commit=0",
        "--innodb-file-per-table=0",
        "--debug-no-sync",
        "--ssl-cert=server.pem",
        "--ssl-key=server.key",
    ];
    let users = [
        ("me", "`test%`", ""),
        ("job", "`test%`", ""),
        ("other", "`test%`", ""),
        ("boss", "*", "WITH GRANT OPTION"),
    ]
    .map(|(user, databases, more)| {
        format!("GRANT ALL ON {databases}.* TO {user} IDENTIFIED BY '{PASSWORD}' {more};\n")
    });
    let files = ["server.pem", "server.key"].map(|name| PKI.path(name));
    Service::mariadb_with(options, &files, &users.concat())
}

/// It has the users of [`start_mariadb`]. Their passwords are in the server's cache, so that [`Client`] can log in without
/// TLS. A test must not empty the whole cache with `FLUSH PRIVILEGES`.
fn start_oracle(client: &str) -> Service {
    let options = &[
        "--max-connections=300",
        "--innodb-flush-log-at-trx-commit=0",
        "--innodb-file-per-table=0",
        "--skip-log-bin",
        "--local-infile",
        "--ssl-cert=server.pem",
        "--ssl-key=server.key",
    ];
    let users = format!(
        "CREATE USER job IDENTIFIED BY '{PASSWORD}', other IDENTIFIED BY '{PASSWORD}', boss IDENTIFIED BY '{PASSWORD}';\n\
         GRANT ALL ON `test%`.* TO me, job, other;\nGRANT ALL ON *.* TO boss WITH GRANT OPTION;\n"
    );
    let files = ["server.pem", "server.key"].map(|name| PKI.path(name));
    let server = Service::oracle_with(options, &files, &users).unwrap();
    let port = server.port;
    for user in ["me", "job", "other", "boss"] {
        let words = format!("--no-defaults -h127.0.0.1 -P{port} -u{user} -p{PASSWORD} -e DO(1)");
        output(Command::new(client).args(words.split(' '))).unwrap();
    }
    server
}
