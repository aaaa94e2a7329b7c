//! PostgreSQL, MariaDB and MySQL as an administrator sees them: statements, TLS, a Unix socket, and replicas.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::{
    PASSWORD, Service, as_nobody, assert_runs, create_postgres, folder, postgres_program, usual_postgres,
};
use crate::harness::backends::{free_port, installed};
use crate::harness::gate::{Pki, wait_until};
use crate::harness::poll::wait_for_start;
use crate::harness::postgres::Postgres;
use crate::harness::programs::has_from_conda;

/// A server with a user `me` and a database `app`.
pub struct Database {
    pub kind: Kind,
    pub service: Service,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Postgres,
    Mysql,
}

impl Database {
    /// PostgreSQL with TLS, and with a socket in its folder.
    pub fn postgres_with_tls(pki: &Pki) -> Database {
        let files = ["server.pem", "server.key", "ca.pem"].map(|name| pki.path(name));
        let options = &[
            "--ssl=on",
            "--ssl-cert-file=server.pem",
            "--ssl-ca-file=ca.pem",
            "-k",
            ".",
        ];
        Database::ready(Kind::Postgres, Service::postgres_with(options, &files))
    }

    pub fn mariadb_with_tls(pki: &Pki) -> Database {
        let files = ["server.pem", "server.key", "ca.pem"].map(|name| pki.path(name));
        let options = &[
            "--ssl-cert=server.pem",
            "--ssl-key=server.key",
            "--ssl-ca=ca.pem",
            "--maximum-wait-timeout=600",
        ];
        Database::ready(Kind::Mysql, Service::mariadb_with(options, &files, &admin()))
    }

    /// A server that can have replicas.
    pub fn primary(kind: Kind) -> Database {
        let options = &[
            "--log-bin=log",
            "--log-slave-updates",
            "--slave-exec-mode=IDEMPOTENT",
        ];
        let start = format!("SET sql_log_bin = 0;\n{}", admin());
        let service = match kind {
            Kind::Postgres => Service::postgres(),
            Kind::Mysql => Service::mariadb_with(options, &[], &start),
        };
        Database::ready(kind, service)
    }

    /// A replica of `primary`, which it reaches at the port `link`.
    pub fn replica(primary: &Database, link: u16) -> Database {
        if primary.kind == Kind::Postgres {
            return Database::standby(free_port(), link);
        }
        let mut replica = Database::primary(Kind::Mysql);
        replica.follow(primary, link);
        replica
    }

    /// Becomes a replica, also if it was killed or has been a primary.
    pub fn follow(&mut self, primary: &Database, link: u16) {
        if self.kind == Kind::Postgres {
            self.kill();
            *self = Database::standby(self.port(), link);
            return;
        }
        self.service.restart();
        let position = primary.sql("SELECT @@gtid_binlog_pos");
        self.wait_until_ready();
        self.sql(&format!(
            "SET GLOBAL read_only = ON, server_id = {}; STOP SLAVE; RESET MASTER; \
             SET GLOBAL gtid_slave_pos = '{position}'; CHANGE MASTER TO master_host = '127.0.0.1', \
             master_port = {link}, master_user = 'admin', master_password = '{PASSWORD}', \
             master_use_gtid = slave_pos; START SLAVE",
            self.port()
        ));
        self.wait_for("SHOW STATUS LIKE 'Slave_running'", "Slave_running\tON");
    }

    pub fn promote(&self) {
        self.sql(match self.kind {
            Kind::Postgres => "SELECT pg_promote()",
            Kind::Mysql => "STOP SLAVE; RESET SLAVE ALL; SET GLOBAL read_only = OFF",
        });
    }

    /// The PostgreSQL in `target/tmp/postgresql`, if there is one.
    pub fn postgres_from_conda() -> Option<Database> {
        let postgres = Postgres {
            programs: from_conda("postgresql")?,
            unprivileged: as_nobody,
        };
        let folder = folder();
        create_postgres(&postgres, &folder, "trust");
        let service = Service::run_postgres(postgres, folder, free_port(), &[]);
        Some(Database::ready(Kind::Postgres, service))
    }

    /// Oracle's MySQL in `target/tmp/mysql-server`, if there is one. It makes its own certificates.
    pub fn mysql_from_conda() -> Option<Database> {
        let service = Service::oracle_with(&[], &[], &admin())?;
        Some(Database::ready(Kind::Mysql, service))
    }

    pub fn port(&self) -> u16 {
        self.service.port
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port())
    }

    pub fn scheme(&self) -> &'static str {
        match self.kind {
            Kind::Postgres => "postgres",
            Kind::Mysql => "mysql",
        }
    }

    /// A path in the server's folder.
    pub fn path(&self, name: &str) -> String {
        self.service.folder.path().join(name).display().to_string()
    }

    /// The database's own client. It reads statements from its input, and prints only values.
    pub fn client(&self, user: &str) -> Command {
        let port = self.port().to_string();
        let mut client = match self.kind {
            Kind::Postgres => Command::new(postgres_program("psql")),
            Kind::Mysql => Command::new(installed("mariadb")),
        };
        match self.kind {
            Kind::Postgres => client.args(["-XAtq", "-h", "127.0.0.1", "-p", &port, "-U", user, "-d", "app"]),
            Kind::Mysql => client.args([
                "--no-defaults",
                "-Nn",
                "--default-character-set=utf8mb4",
                "-S",
                &self.path("socket"),
                "-u",
                user,
                "app",
            ]),
        };
        client.envs([("PGPASSWORD", PASSWORD), ("MYSQL_PWD", PASSWORD)]);
        client
    }

    /// Runs statements as the administrator.
    #[track_caller]
    pub fn sql(&self, statements: &str) -> String {
        self.try_sql(statements)
            .unwrap_or_else(|error| panic!("{statements}: {error}"))
    }

    pub fn try_sql(&self, statements: &str) -> Result<String, String> {
        let output = match self.kind {
            Kind::Postgres => self.client("postgres").args(["-c", statements]).output(),
            Kind::Mysql => self.client("admin").args(["-e", statements]).output(),
        };
        let output = output.unwrap();
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    }

    #[track_caller]
    pub fn wait_for(&self, question: &str, response: &str) {
        wait_until(question, || {
            let is_there = self.try_sql(question).is_ok_and(|said| said == response);
            if !is_there {
                // Each query is a process and a login.
                std::thread::sleep(std::time::Duration::from_millis(200));
            }
            is_there
        });
    }

    pub fn kill(&self) {
        self.service.signal(libc::SIGKILL);
        wait_until("the server's end", || {
            std::net::TcpStream::connect(self.address()).is_err()
        });
    }

    fn standby(port: u16, link: u16) -> Database {
        let folder = folder();
        let source = format!("host=127.0.0.1 port={link} user=postgres password={PASSWORD}");
        let mut copy = as_nobody(&postgres_program("pg_basebackup"));
        assert_runs(
            copy.args([
                "-R",
                "--no-sync",
                "--no-manifest",
                "-c",
                "fast",
                "-d",
                &source,
                "-D",
            ])
            .arg(folder.path().join("data")),
        );
        Database::ready(
            Kind::Postgres,
            Service::run_postgres(usual_postgres(), folder, port, &[]),
        )
    }

    fn wait_until_ready(&self) {
        wait_for_start("the database", || self.try_sql("SELECT 1").is_ok());
    }

    fn ready(kind: Kind, service: Service) -> Database {
        let database = Database { kind, service };
        database.wait_until_ready();
        database
    }
}

fn admin() -> String {
    format!(
        "CREATE USER IF NOT EXISTS admin IDENTIFIED BY '{PASSWORD}';\nGRANT ALL ON *.* TO admin WITH GRANT OPTION;\n"
    )
}

fn from_conda(package: &str) -> Option<PathBuf> {
    let programs = format!("{package}/bin");
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(&programs);
    has_from_conda(&[&programs]).then(|| path.canonicalize().unwrap())
}
