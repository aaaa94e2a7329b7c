//! Oracle's MySQL, which `.ci/setup` installs into `target/tmp/mysql-server`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use tempfile::TempDir;

use super::{PASSWORD, Service, as_nobody, assert_runs, copy_for_server, copy_template, folder};
use crate::harness::backends::free_port;
use crate::harness::programs::{chosen_server, has_from_conda};

impl Service {
    /// Like [`Service::mariadb_with`]. `None` if Oracle's MySQL is not installed.
    pub fn oracle_with(options: &'static [&str], files: &[PathBuf], sql: &str) -> Option<Service> {
        static TEMPLATE: OnceLock<TempDir> = OnceLock::new();
        let program = oracle_program("mysqld")?;
        let (folder, port) = (folder(), free_port());
        let path = folder.path().display().to_string();
        let users = format!(
            "CREATE DATABASE IF NOT EXISTS app;\nCREATE USER IF NOT EXISTS me IDENTIFIED BY '{PASSWORD}';\n\
             GRANT ALL ON app.* TO me;\n{sql}"
        );
        fs::write(folder.path().join("users.sql"), users).unwrap();
        let init = format!("--init-file={path}/users.sql");
        let server = move |path: &str| {
            let mut server = as_nobody(&program);
            server.args(["--no-defaults", "--bind-address=127.0.0.1", "--mysqlx=OFF"]);
            server.args(["--innodb-redo-log-capacity=16M", "--innodb-doublewrite=OFF"]);
            server.args(["--innodb-flush-method=nosync", "--skip-name-resolve"]);
            // A login may wait for the RSA key of a gate that is not optimised.
            server.arg("--connect-timeout=120");
            server.args([
                format!("--datadir={path}/data"),
                format!("--socket={path}/socket"),
                format!("--port={port}"),
            ]);
            server
        };
        let initialize = |template: &TempDir| {
            assert_runs(server(template.path().to_str().unwrap()).arg("--initialize-insecure"));
            // Each server makes its own UUID.
            fs::remove_file(template.path().join("data/auto.cnf")).unwrap();
        };
        copy_template(&TEMPLATE, initialize, &folder.path().join("data"));
        copy_for_server(files, &folder.path().join("data"));
        let begin = move || {
            let mut server = server(&path);
            server.arg(&init).args(options);
            server
        };
        Some(Service::start(folder, port, begin))
    }
}

/// The path of a program of Oracle's MySQL, if it is installed. If not, this says that the test is skipped.
pub fn oracle_program(name: &str) -> Option<String> {
    if let Some(chosen) = chosen_server(name) {
        return Some(chosen.display().to_string());
    }
    if !has_from_conda(&[&format!("mysql-server/bin/{name}")]) {
        return None;
    }
    let programs = Path::new(env!("CARGO_TARGET_TMPDIR")).join("mysql-server/bin");
    Some(programs.join(name).canonicalize().unwrap().display().to_string())
}
