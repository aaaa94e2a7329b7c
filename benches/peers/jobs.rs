//! A hundred jobs at one server: the file that `init --add` makes for them, its memory, and the connections of the
//! idle gate. Each listener has the same `upstream.username`.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use regex::{Captures, Regex};
use tempfile::TempDir;

use crate::accounts::{Client, Redis};
use crate::configs::PASSWORD;
use crate::databases::{server_folder, start_mariadb, start_postgres};
use crate::options::{Candidate, cache, candidates, is_selected};
use crate::postgres::newest_programs;
use crate::process::{Process, free_port, output};
use crate::table::{Table, in_turns};

const JOBS: usize = 100;
/// The gate asks a single server for the first time after 5 s.
const SETTLING: Duration = Duration::from_secs(7);
const CONNECTIONS: &str = "connections of the idle gate";

pub fn measure(table: &mut Table) {
    if is_selected("jobs-100-postgres") {
        postgres(table, "jobs-100-postgres");
    }
    if is_selected("jobs-100-mysql") {
        let (port, folder) = (free_port(), server_folder());
        let _server = start_mariadb(port, folder.path());
        let keys = format!(
            "protocol: mysql, upstream: {{ url: 'tcp://127.0.0.1:{port}', username: me, password_file: password }}, \
             rules: [{{ name: r, resource: db, token: {{ connection_attribute: fencing_token }} }}]"
        );
        count_connections(table, "jobs-100-mysql", port, &keys, |_| ());
    }
    if is_selected("jobs-100-redis") {
        let port = free_port();
        let _server = crate::redis::server(port);
        let keys = format!(
            "protocol: redis, upstream: {{ url: 'tcp://127.0.0.1:{port}' }}, \
             rules: [{{ name: r, match: {{ keys: '*' }}, resource: keys, token: {{ connection: true }} }}]"
        );
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        // A listener opens its control connection for its first client.
        let write =
            |port| runtime.block_on(async { Redis::connect(port, true).await.deposit(0, 1).await.unwrap() });
        count_connections(table, "jobs-100-redis", port, &keys, write);
    }
}

/// One turn of a gate. Memory is in MB.
struct Turn {
    at_start: f64,
    connections: f64,
    after_reload: f64,
}

fn postgres(table: &mut Table, case: &str) {
    let (port, folder) = (free_port(), server_folder());
    let server = start_postgres(port, folder.path(), "scram-sha-256");
    let mut psql = Command::new(newest_programs().join("psql"));
    psql.arg(format!("postgres://me:{PASSWORD}@127.0.0.1:{port}/postgres"));
    psql.args(["-v", "ON_ERROR_STOP=1"]);
    psql.args(["-c", &format!("CREATE USER gate PASSWORD '{PASSWORD}'")]);
    for job in 0..JOBS {
        psql.args(["-c", &format!("CREATE USER job{job} PASSWORD '{PASSWORD}'")]);
        psql.args(["-c", &format!("CREATE DATABASE db{job} OWNER job{job}")]);
    }
    output(&mut psql);

    let builds = candidates(&[]);
    let files: Vec<_> = builds
        .iter()
        .map(|build| (build, File::by_init(build, port)))
        .collect();
    let texts: Vec<_> = files.iter().map(|(_, file)| vec![&file.text]).collect();
    table.add(case, "rules that deny", &builds, &texts, |text| {
        text.matches("action: deny").count() as f64
    });
    table.add(case, "KiB of the file", &builds, &texts, |text| {
        text.len() as f64 / 1024.0
    });
    let turns = in_turns(&files, |(build, file)| {
        let gate = file.serve(build);
        sleep(SETTLING);
        let (at_start, connections) = (gate.resident_kib() / 1024.0, connections_to(port));
        output(file.command(build).args(["reload", "-c", FILE]));
        sleep(Duration::from_secs(1));
        Turn {
            at_start,
            connections,
            after_reload: gate.resident_kib() / 1024.0,
        }
    });
    table.add(case, CONNECTIONS, &builds, &turns, |turn| turn.connections);
    table.add(case, "MB at the start", &builds, &turns, |turn| turn.at_start);
    table.add(case, "MB after a reload", &builds, &turns, |turn| {
        turn.after_reload
    });
    // An orderly stop would first sync the files of all these databases.
    server.signal(libc::SIGQUIT);
    server.wait();
}

/// Each listener has these `keys`. `visit` gets each one's port.
fn count_connections(table: &mut Table, case: &str, server: u16, keys: &str, visit: impl Fn(u16)) {
    let (admin, ports) = (free_port(), [(); JOBS].map(|()| free_port()));
    let mut text = format!(
        "version: 2\nstore: {{ kind: memory }}\nadmin: {{ bind: '127.0.0.1:{admin}' }}\nlisteners:\n"
    );
    for port in ports {
        writeln!(text, "  - {{ name: l{port}, bind: '127.0.0.1:{port}', {keys} }}").unwrap();
    }
    let (builds, file) = (candidates(&[]), File::new(new_folder(), text, admin));
    let counts = in_turns(&builds, |build| {
        let _gate = file.serve(build);
        ports.into_iter().for_each(&visit);
        sleep(SETTLING);
        connections_to(server)
    });
    table.add(case, CONNECTIONS, &builds, &counts, |count| *count);
}

/// A configuration in a folder of its own.
struct File {
    folder: TempDir,
    text: String,
    admin: u16,
}

const FILE: &str = "fence.yaml";

impl File {
    fn new(folder: TempDir, text: String, admin: u16) -> File {
        fs::write(folder.path().join(FILE), &text).unwrap();
        fs::write(folder.path().join("password"), PASSWORD).unwrap();
        File { folder, text, admin }
    }

    /// The file of `init` and `init --add`, with free ports and the gate's own user.
    fn by_init(build: &Candidate, server: u16) -> File {
        let folder = new_folder();
        for job in 0..JOBS {
            let mut init = command_in(folder.path(), build);
            init.arg("init").args((job > 0).then_some("--add"));
            init.args(["--name", &format!("job{job}")]);
            init.arg(format!("postgres://job{job}@127.0.0.1:{server}/db{job}"));
            output(init.env("PGPASSWORD", PASSWORD));
        }
        let text = fs::read_to_string(folder.path().join(FILE)).unwrap();
        let text = text.replace(
            "upstream: { ",
            "upstream: { username: gate, password_file: password, ",
        );
        assert_eq!(text.matches("username: gate").count(), JOBS, "{text}");
        let bind = Regex::new(r#"bind: "127\.0\.0\.1:\d+""#).unwrap();
        let text = bind.replace_all(&text, |_: &Captures<'_>| {
            format!("bind: '127.0.0.1:{}'", free_port())
        });
        let admin = free_port();
        let admin_keys = format!("admin: {{ bind: '127.0.0.1:{admin}' }}\nlocks:");
        let text = Regex::new(r"(?s)admin:.*?\nlocks:")
            .unwrap()
            .replace(&text, admin_keys);
        File::new(folder, text.into_owned(), admin)
    }

    fn command(&self, build: &Candidate) -> Command {
        command_in(self.folder.path(), build)
    }

    /// Returns when all listeners serve.
    fn serve(&self, build: &Candidate) -> Process {
        let gate = Process::listening(self.command(build).args(["serve", "-c", FILE]), self.admin);
        output(self.command(build).args(["fences", "list", "-c", FILE]));
        gate
    }
}

fn new_folder() -> TempDir {
    tempfile::tempdir_in(cache()).unwrap()
}

fn command_in(folder: &Path, build: &Candidate) -> Command {
    let mut command = Command::new(std::path::absolute(&build.program).unwrap());
    command.current_dir(folder);
    command
}

/// Nothing but the gate connects to the server at that time.
fn connections_to(port: u16) -> f64 {
    let sockets =
        output(Command::new("ss").args(["-Htn", "state", "established", &format!("dport = :{port}")]));
    sockets.lines().count() as f64
}
