//! Real lock services, each with its own folder and port.

mod consul;
mod consul_datacenter;
mod database;
pub mod kubernetes;
mod oracle;
mod pgbouncer;
mod redis;
pub mod zookeeper;

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

use tempfile::TempDir;

pub use self::consul::Consul;
pub use self::consul_datacenter::Datacenter;
pub use self::database::{Database, Kind};
pub use self::kubernetes::Kubernetes;
pub use self::oracle::oracle_program;
pub use self::redis::{RedisCluster, RedisMember, Sentinels};
use crate::harness::backends::{free_port, installed};
use crate::harness::poll::{START_MAX, wait_for_start, wait_until_listening};
use crate::harness::postgres::{Postgres, assert_runs, newest_programs};
use crate::harness::processes::try_signal;
use crate::harness::programs::chosen_server;

/// A running lock service. It is killed when it is dropped.
pub struct Service {
    pub port: u16,
    pub folder: TempDir,
    child: Child,
    begin: Box<dyn Fn() -> Command + Send + Sync>,
}

/// The password of the database users.
pub const PASSWORD: &str = "s3cret";
/// With the default type, a killed server would leave files in `/dev/shm`.
const SMALL_POSTGRES: [&str; 2] = ["--shared_buffers=16MB", "--dynamic_shared_memory_type=mmap"];

impl Service {
    /// PostgreSQL with a user `me` that owns a database `app`.
    pub fn postgres() -> Service {
        Service::postgres_with(&[], &[])
    }

    /// Like [`Service::postgres`], with more options, and more files in the data folder.
    pub fn postgres_with(options: &'static [&str], files: &[PathBuf]) -> Service {
        static TEMPLATE: OnceLock<TempDir> = OnceLock::new();
        let folder = folder();
        let data = folder.path().join("data");
        let init = |template: &TempDir| create_postgres(&usual_postgres(), template, "scram-sha-256");
        copy_template(&TEMPLATE, init, &data);
        copy_for_server(files, &data);
        Service::run_postgres(usual_postgres(), folder, free_port(), options)
    }

    fn run_postgres(postgres: Postgres, folder: TempDir, port: u16, options: &'static [&str]) -> Service {
        let path = folder.path().to_owned();
        let programs = postgres.clone();
        let service = Service::start(folder, port, move || {
            let mut server = programs.server(&path, port);
            server.args(SMALL_POSTGRES).args(options);
            server
        });
        wait_for_start("PostgreSQL", || postgres.is_ready(port));
        service
    }

    /// MariaDB with a user `me` and a database `app`.
    pub fn mariadb() -> Service {
        Service::mariadb_with(&[], &[], "")
    }

    /// Like [`Service::mariadb`], with more options, more files in the data folder, and SQL for the start.
    pub fn mariadb_with(options: &'static [&str], files: &[PathBuf], sql: &str) -> Service {
        static TEMPLATE: OnceLock<TempDir> = OnceLock::new();
        let folder = folder();
        let (data, socket) = (folder.path().join("data"), folder.path().join("socket"));
        let users = folder.path().join("users.sql");
        // At its start, MariaDB deletes all temporary tables in this folder, also those of other servers.
        let own_tmpdir = format!("--tmpdir={}", folder.path().display());
        copy_template(&TEMPLATE, init_mariadb, &data);
        copy_for_server(files, &data);
        let text = format!(
            "CREATE DATABASE IF NOT EXISTS app;\nCREATE USER IF NOT EXISTS me IDENTIFIED BY '{PASSWORD}';\n\
             GRANT ALL ON app.* TO me;\n{sql}"
        );
        fs::write(&users, text).unwrap();
        let port = free_port();
        let begin = move || {
            let mut server = as_nobody("/usr/sbin/mariadbd");
            server
                .args(["--no-defaults", "--bind-address=127.0.0.1", "--skip-name-resolve"])
                .arg(format!("--port={port}"))
                .arg(format!("--datadir={}", data.display()))
                .arg(format!("--socket={}", socket.display()))
                .arg(format!("--init-file={}", users.display()))
                .args([SMALL_LOG, &own_tmpdir])
                .args(options);
            server
        };
        Service::start(folder, port, begin)
    }

    /// A ZooKeeper that accepts session timeouts from 1 s to 60 s.
    pub fn zookeeper() -> Service {
        let folder = folder();
        let port = free_port();
        let config = folder.path().join("zoo.cfg");
        let text = format!(
            "tickTime=500\nmaxSessionTimeout=60000\ndataDir={}\nclientPort={port}\n\
             clientPortAddress=127.0.0.1\nadmin.enableServer=false\npreAllocSize=256\nforceSync=no\n",
            folder.path().join("data").display()
        );
        fs::write(&config, text).unwrap();
        let begin = move || {
            let mut server = as_nobody("/usr/bin/java");
            server
                .args(zookeeper::SMALL_JVM)
                .args(["-cp", installed("/usr/share/java/zookeeper.jar")])
                .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
                .arg(&config);
            server
        };
        Service::start(folder, port, begin)
    }

    fn start(folder: TempDir, port: u16, begin: impl Fn() -> Command + Send + Sync + 'static) -> Service {
        let mut service = Service {
            port,
            folder,
            child: begin().spawn().unwrap(),
            begin: Box::new(begin),
        };
        service.wait();
        service
    }

    fn wait(&mut self) {
        wait_until_listening(&mut self.child, self.port, START_MAX, || {
            "the lock service".into()
        });
    }

    /// Sends the signal to the server and its children: PostgreSQL has a child process for each connection.
    pub fn signal(&self, signal: i32) {
        let pid = self.child.id();
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
        let children = children.split_whitespace().filter_map(|pid| pid.parse().ok());
        for pid in [pid.cast_signed()].into_iter().chain(children) {
            // A child may have just exited.
            try_signal(pid, signal);
        }
    }

    /// Lets the server run until the test program ends, so that tests can share it. Returns its port.
    pub fn keep(self) -> u16 {
        let pid = self.child.id();
        // Oracle's MySQL can hang if its files vanish during a slow shutdown.
        let script = format!("kill -QUIT {pid}; sleep 1; kill -KILL {pid}; rm -rf \"$0\"");
        at_exit(&script, self.folder.path());
        std::mem::ManuallyDrop::new(self).port
    }

    /// Kills the server and starts it again on the same folder.
    pub fn restart(&mut self) {
        self.signal(libc::SIGKILL);
        self.child.wait().unwrap();
        self.child = (self.begin)().spawn().unwrap();
        self.wait();
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.signal(libc::SIGKILL);
        let _ended = self.child.wait();
    }
}

/// Runs a shell script, with `path` as `$0`, when the test program has ended. Rust never drops a `static`.
#[allow(clippy::zombie_processes, reason = "the shell ends after this program")]
fn at_exit(script: &str, path: &Path) {
    let mut shell = Command::new("/bin/sh");
    shell
        .arg("-c")
        .arg(format!("read -r _; {script}"))
        .arg(path)
        .process_group(0);
    shell
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    // The system closes the pipe when this program ends, even if it is killed.
    std::mem::forget(shell.spawn().unwrap().stdin.take());
}

/// Removes the folder when the test program has ended.
pub fn remove_at_exit(folder: &Path) {
    at_exit("rm -rf \"$0\"", folder);
}

/// Only the server may read the copies: PostgreSQL refuses a key that others can read.
fn copy_for_server(files: &[PathBuf], folder: &Path) {
    for file in files {
        let copy = folder.join(file.file_name().unwrap());
        fs::copy(file, &copy).unwrap();
        fs::set_permissions(&copy, fs::Permissions::from_mode(0o600)).unwrap();
        if is_root() {
            chown(&copy, Some(NOBODY), Some(NOBODY)).unwrap();
        }
    }
}

/// Gives a server a copy of the folder `data` that `init` makes. That takes seconds, so it runs only once.
fn copy_template(template: &OnceLock<TempDir>, init: impl FnOnce(&TempDir), data: &Path) {
    let template = template.get_or_init(|| {
        let folder = folder();
        remove_at_exit(folder.path());
        init(&folder);
        folder
    });
    assert_runs(
        as_nobody("/bin/cp")
            .args(["-r", "--sparse=always"])
            .arg(template.path().join("data"))
            .arg(data),
    );
}

fn init_mariadb(folder: &TempDir) {
    // Most tests also use the client.
    installed("mariadb");
    let path = folder.path().display();
    assert_runs(
        as_nobody("/usr/bin/mariadb-install-db")
            .args(["--no-defaults", "--skip-test-db", "--debug-no-sync", SMALL_LOG])
            .args([format!("--tmpdir={path}"), format!("--datadir={path}/data")]),
    );
}

fn create_postgres(postgres: &Postgres, folder: &TempDir, method: &str) {
    let sql = format!("CREATE USER me PASSWORD '{PASSWORD}'\nCREATE DATABASE app OWNER me\n");
    postgres.create(folder.path(), "postgres", PASSWORD, method, &sql);
}

fn usual_postgres() -> Postgres {
    Postgres {
        programs: postgres_programs(),
        unprivileged: as_nobody,
    }
}

/// The folder of the chosen PostgreSQL, or of the newest installed one.
fn postgres_programs() -> PathBuf {
    chosen_server("pg_isready").map_or_else(newest_programs, |probe| probe.parent().unwrap().to_owned())
}

/// The path of a program of that PostgreSQL.
pub fn postgres_program(name: &str) -> String {
    installed(postgres_programs().join(name).to_str().unwrap()).into()
}

/// A temporary folder that the servers may write to.
fn folder() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    if is_root() {
        chown(folder.path(), Some(NOBODY), Some(NOBODY)).unwrap();
    }
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
    folder
}

/// A command that doesn't run as root: databases refuse that.
fn as_nobody(program: &str) -> Command {
    // `CommandExt::uid` needs a `fork`, which copies the large test program.
    let mut command = Command::new(installed("/usr/bin/setpriv"));
    if is_root() {
        command.args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")]);
        command.arg("--clear-groups");
    }
    command
        .arg(installed(program))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0);
    command.current_dir("/").env_remove("PGPASSWORD");
    command
}

fn is_root() -> bool {
    Path::new("/proc/self")
        .metadata()
        .is_ok_and(|about| std::os::unix::fs::MetadataExt::uid(&about) == 0)
}

const SMALL_LOG: &str = "--innodb-log-file-size=8M";
const NOBODY: u32 = 65534;
