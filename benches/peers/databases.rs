//! The cases for PostgreSQL and MySQL. haproxy runs in TCP mode.

use std::fs::{self, File};
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use tempfile::{NamedTempFile, TempDir};

use crate::configs::PASSWORD;
use crate::options::is_selected;
use crate::postgres::{Postgres, newest_programs};
use crate::process::{Process, attempt, free_port, is_root, output, wait_until};
use crate::proxy::{Proxy, Setup};
use crate::table::Table;

const POSTGRES: &str = "    protocol: postgres
    rules:
      - { name: r, resource: db, token: { startup_option: fencegate.token } }
";
const MYSQL: &str = r"    protocol: mysql
    rules:
      - { name: r, resource: db, token: { user: true, pattern: '\+(\d+)$', strip: true } }
";

/// The name, the number of clients, the number of queries of each client in a turn, and the query.
type Case = (&'static str, usize, usize, &'static str);

/// Each large result has 10 MB.
const POSTGRES_CASES: [Case; 5] = [
    ("postgres-small-1", 1, 5000, "SELECT 1"),
    ("postgres-small-8", 8, 2000, "SELECT 1"),
    ("postgres-prepared-8", 8, 2000, "SELECT 1"),
    (
        "postgres-large-short-rows",
        1,
        5,
        "SELECT repeat('x', 100) FROM generate_series(1, 100000)",
    ),
    (
        "postgres-large-long-rows",
        1,
        10,
        "SELECT repeat('x', 10000) FROM generate_series(1, 1000)",
    ),
];
const MYSQL_CASES: [Case; 4] = [
    ("mysql-small-1", 1, 1500, "SELECT 1"),
    ("mysql-small-8", 8, 600, "SELECT 1"),
    (
        "mysql-large-short-rows",
        1,
        5,
        "SELECT repeat('x', 100) FROM seq_1_to_100000",
    ),
    (
        "mysql-large-long-rows",
        1,
        5,
        "SELECT repeat('x', 10000) FROM seq_1_to_1000",
    ),
];

pub fn measure(table: &mut Table) {
    if POSTGRES_CASES.iter().any(|case| is_selected(case.0)) {
        let (port, folder) = (free_port(), server_folder());
        let server = start_postgres(port, folder.path(), "scram-sha-256");
        let peers = ["haproxy", "haproxy-splice", "pgbouncer"];
        compare(
            table,
            &POSTGRES_CASES,
            &Setup::tcp(port, POSTGRES).start_all(&peers),
            pgbench,
        );
        server.stop();
    }
    if MYSQL_CASES.iter().any(|case| is_selected(case.0)) {
        let (port, folder) = (free_port(), server_folder());
        let _server = start_mariadb(port, folder.path());
        let peers = ["haproxy", "haproxy-splice"];
        compare(
            table,
            &MYSQL_CASES,
            &Setup::tcp(port, MYSQL).start_all(&peers),
            mariadb,
        );
    }
}

/// Makes the commands that run a case with a token. The path is a file for their SQL.
type Clients = fn(&Proxy, Case, u32, &Path) -> Vec<Command>;

fn compare(table: &mut Table, cases: &[Case], proxies: &[Proxy], commands: Clients) {
    let run = |proxy: &Proxy, case| {
        let script = NamedTempFile::new().unwrap();
        thread::scope(|scope| {
            for mut command in commands(proxy, case, 34, script.path()) {
                scope.spawn(move || output(command.stdout(Stdio::null())));
            }
        });
    };
    for &case @ (name, clients, queries, _) in cases.iter().filter(|case| is_selected(case.0)) {
        for proxy in proxies {
            // The first raise and pgbouncer's logins at the server are not measured.
            let warm_up = (name, clients, 1, "SELECT 1");
            run(proxy, warm_up);
            if proxy.candidate.refuses_stale_tokens() {
                let script = NamedTempFile::new().unwrap();
                let (_, stale) = attempt(&mut commands(proxy, warm_up, 33, script.path())[0]);
                assert!(stale.contains("stale-token"), "{stale}");
            }
        }
        let work = |proxy: &Proxy| {
            run(proxy, case);
            clients * queries
        };
        match name.contains("large") {
            true => table.compare(name, "query", proxies, work),
            false => table.compare_in_slices(name, "query", proxies, work),
        }
    }
}

fn pgbench(proxy: &Proxy, (name, clients, queries, sql): Case, token: u32, script: &Path) -> Vec<Command> {
    fs::write(script, sql).unwrap();
    let mode = if name.contains("prepared") {
        "prepared"
    } else {
        "simple"
    };
    let options = format!(
        "-n -h 127.0.0.1 -p {} -U me -M {mode} -c {clients} -t {queries} -f",
        proxy.port
    );
    let mut command = Command::new(newest_programs().join("pgbench"));
    command.args(options.split(' ')).arg(script).arg("postgres");
    command.env("PGPASSWORD", PASSWORD);
    command.env("PGOPTIONS", format!("-c fencegate.token={token}"));
    vec![command]
}

fn mariadb(proxy: &Proxy, (_, clients, queries, sql): Case, token: u32, script: &Path) -> Vec<Command> {
    fs::write(script, format!("{sql};\n").repeat(queries)).unwrap();
    let user = if proxy.candidate.fences() {
        &format!("me+{token}")
    } else {
        "me"
    };
    let options = format!(
        "--no-defaults --quick --raw -h 127.0.0.1 -P {} -u {user} app",
        proxy.port
    );
    let client = |_| {
        let mut command = Command::new("mariadb");
        command.args(options.split(' ')).env("MYSQL_PWD", PASSWORD);
        command.stdin(File::open(script).unwrap());
        command
    };
    (0..clients).map(client).collect()
}

/// `method` is how the server checks passwords.
pub fn start_postgres(port: u16, folder: &Path, method: &str) -> Process {
    start_postgres_with(port, folder, method, None)
}

/// The server loads this library before all others.
pub fn start_postgres_with(port: u16, folder: &Path, method: &str, library: Option<&Path>) -> Process {
    let postgres = Postgres {
        programs: newest_programs(),
        unprivileged,
    };
    postgres.create(folder, "me", PASSWORD, method, "");
    let mut command = postgres.server(folder, port);
    command.envs(library.map(|library| ("LD_PRELOAD", library)));
    let server = Process::listening(command.current_dir(folder), port);
    wait_until("PostgreSQL", || postgres.is_ready(port));
    server
}

pub fn start_mariadb(port: u16, folder: &Path) -> Process {
    let sql = format!(
        "CREATE DATABASE app;\nCREATE USER me IDENTIFIED BY '{PASSWORD}';\nGRANT ALL ON app.* TO me;\n\
         GRANT PROCESS, CONNECTION ADMIN ON *.* TO me;\n"
    );
    fs::write(folder.join("users.sql"), sql).unwrap();
    let path = folder.display();
    let options = format!(
        "--no-defaults --datadir={path}/data --tmpdir={path} --innodb-log-file-size=8M --skip-name-resolve"
    );
    let mut install = unprivileged("/usr/bin/mariadb-install-db");
    output(
        install
            .args(options.split(' '))
            .arg("--skip-test-db")
            .current_dir(folder),
    );
    let options = format!(
        "{options} --bind-address=127.0.0.1 --port={port} --max-connections=6000 \
         --socket={path}/socket --init-file={path}/users.sql"
    );
    let mut server = unprivileged("/usr/sbin/mariadbd");
    Process::listening(server.args(options.split(' ')).current_dir(folder), port)
}

/// Not in `/tmp`, because that may be in memory, where a commit costs nothing.
pub fn server_folder() -> TempDir {
    let folder = tempfile::tempdir_in("/var/tmp").unwrap();
    if is_root() {
        chown(&folder, Some(NOBODY), Some(NOBODY)).unwrap();
    }
    folder
}

/// A command that doesn't run as root, because the databases refuse that.
fn unprivileged(program: &str) -> Command {
    let mut command = Command::new(program);
    if is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

const NOBODY: u32 = 65534;
