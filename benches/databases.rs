//! Measures the processor time for a query in the gates for PostgreSQL and MySQL, compared with haproxy in TCP
//! mode and with pgbouncer: `cargo bench --bench databases`. Needs pgbouncer, and the packages of
//! `.ci/setup`. Words after `--` select the cases whose names contain them.

mod beside;
#[path = "../tests/harness/mod.rs"]
mod harness;

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use beside::{Proxy, compare, free_port, pinned};
use harness::backends::installed;
use harness::locks::{PASSWORD, Service, postgres_program};
use tempfile::NamedTempFile;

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
    ("postgres-small-1", 1, 3000, "SELECT 1"),
    ("postgres-small-8", 8, 600, "SELECT 1"),
    ("postgres-prepared-8", 8, 600, "SELECT 1"),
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
    ("mysql-small-1", 1, 3000, "SELECT 1"),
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

fn main() {
    if POSTGRES_CASES.iter().any(is_chosen) {
        let server = Service::postgres();
        let mut proxies = vec![Proxy::haproxy("haproxy", "", server.port), pgbouncer(server.port)];
        proxies.extend(Proxy::fencegates(POSTGRES, server.port));
        measure(&POSTGRES_CASES, &proxies, pgbench);
    }
    if MYSQL_CASES.iter().any(is_chosen) {
        let server = Service::mariadb();
        let mut proxies = vec![Proxy::haproxy("haproxy", "", server.port)];
        proxies.extend(Proxy::fencegates(MYSQL, server.port));
        measure(&MYSQL_CASES, &proxies, mariadb);
    }
}

fn is_chosen((name, ..): &Case) -> bool {
    let mut words = std::env::args()
        .skip(1)
        .filter(|word| !word.starts_with('-'))
        .peekable();
    words.peek().is_none() || words.any(|word| name.contains(&word))
}

fn measure(cases: &[Case], proxies: &[Proxy], load: fn(&Proxy, Case, &Path)) {
    let script = NamedTempFile::new().unwrap();
    for case @ (name, clients, queries, sql) in cases.iter().copied().filter(is_chosen) {
        // The first raise and pgbouncer's logins at the server are not measured.
        for proxy in proxies {
            load(proxy, (name, clients, 1, sql), script.path());
        }
        compare(name, "µs/query", proxies, |proxy| {
            proxy.cpu_during(|| load(proxy, case, script.path())) * 1e6 / (clients * queries) as f64
        });
    }
}

fn pgbench(proxy: &Proxy, (name, clients, queries, sql): Case, script: &Path) {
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
    run(Command::new(postgres_program("pgbench"))
        .args(options.split(' '))
        .arg(script)
        .arg("app")
        .env("PGPASSWORD", PASSWORD)
        .env("PGOPTIONS", "-c fencegate.token=34"));
}

fn mariadb(proxy: &Proxy, (_, clients, queries, sql): Case, script: &Path) {
    fs::write(script, format!("{sql};\n").repeat(queries)).unwrap();
    let user = if proxy.fences { "me+34" } else { "me" };
    let options = format!(
        "--no-defaults --quick --raw -h 127.0.0.1 -P {} -u {user} app",
        proxy.port
    );
    thread::scope(|scope| {
        for _ in 0..clients {
            scope.spawn(|| {
                run(Command::new("mariadb")
                    .args(options.split(' '))
                    .env("MYSQL_PWD", PASSWORD)
                    .stdin(File::open(script).unwrap()));
            });
        }
    });
}

/// Starts pgbouncer in session mode. It checks no passwords, because hashing them would count as its cost.
fn pgbouncer(server: u16) -> Proxy {
    let (port, folder) = (free_port(), tempfile::tempdir().unwrap());
    fs::set_permissions(&folder, Permissions::from_mode(0o755)).unwrap();
    let config = folder.path().join("pgbouncer.ini");
    let text = format!(
        "[databases]\napp = host=127.0.0.1 port={server} user=me password={PASSWORD}\n\
         [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n\
         ignore_startup_parameters = options\n"
    );
    fs::write(&config, text).unwrap();
    let mut command = pinned(installed("/usr/sbin/pgbouncer"));
    // pgbouncer refuses to run as root.
    if config.metadata().unwrap().uid() == 0 {
        command.args(["-u", "nobody"]);
    }
    Proxy::start("pgbouncer", port, command.arg(config), folder)
}

fn run(command: &mut Command) {
    assert!(
        command.stdout(Stdio::null()).status().unwrap().success(),
        "{command:?}"
    );
}
