//! Creates and starts a real PostgreSQL. The benches include this file too, so the caller owns the process.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The programs of one version.
#[derive(Clone)]
pub struct Postgres {
    pub programs: PathBuf,
    /// Makes the command for a program. PostgreSQL refuses to run as root.
    pub unprivileged: fn(&str) -> Command,
}

impl Postgres {
    /// Makes `data` in this folder. `method` is how the server checks passwords. `sql` has a statement on each line.
    pub fn create(&self, folder: &Path, admin: &str, password: &str, method: &str, sql: &str) {
        fs::write(folder.join("password"), password).unwrap();
        let options = format!("-D data -U {admin} -A {method} --pwfile password -E UTF8 --no-sync");
        assert_runs(
            self.command("initdb")
                .args(options.split(' '))
                .current_dir(folder),
        );
        // In the single-user mode, no server has to listen.
        fs::write(folder.join("first.sql"), sql).unwrap();
        let mut single = self.command("postgres");
        single.stdin(File::open(folder.join("first.sql")).unwrap());
        assert_runs(
            single
                .args(["--single", "-D", "data", "postgres"])
                .current_dir(folder),
        );
    }

    /// The server for the `data` in this folder, on loopback and without a Unix socket.
    pub fn server(&self, folder: &Path, port: u16) -> Command {
        let mut server = self.command("postgres");
        server.arg("-D").arg(folder.join("data"));
        server.args(["-k", "", "-h", "127.0.0.1", "-p", &port.to_string()]);
        server
    }

    /// The server listens before it takes logins.
    pub fn is_ready(&self, port: u16) -> bool {
        let mut probe = Command::new(self.programs.join("pg_isready"));
        probe.args(["-q", "-h", "127.0.0.1", "-p", &port.to_string()]);
        probe.status().unwrap().success()
    }

    fn command(&self, name: &str) -> Command {
        (self.unprivileged)(self.programs.join(name).to_str().unwrap())
    }
}

/// The folder with the programs of Debian's newest PostgreSQL.
pub fn newest_programs() -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
    let newest = versions.map(|entry| entry.unwrap().path()).max();
    newest.unwrap_or("/usr/lib/postgresql".into()).join("bin")
}

/// Runs a command that must succeed.
#[track_caller]
pub fn assert_runs(command: &mut Command) {
    let piped = command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = piped.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
}
