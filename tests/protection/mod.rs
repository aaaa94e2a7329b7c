//! Seeing that a job is protected: the warnings of `hold`, `--strict`, `verify` and `init`, with real stores.

mod access;
mod addresses;
mod changes;
mod direct;
mod guard;
mod guides;
mod healthy;
mod hosted;
mod init;
mod lock_down;
mod moving_names;
mod no_guess;
mod other_hosts;
mod other_stores;
mod own_rules;
mod paused_upload;
mod profiles;
mod reads_and_writes;
mod roles;
mod same_data;
mod second_job;
mod strict;
mod verify_http;
mod verify_lock;
mod verify_sessions;
mod web_servers;

use std::process::Command;

use serde_json::Value;

use crate::harness::backends::{ACCESS_KEY, ProgramOutput, SECRET_KEY, installed, program, python_with, run};
use crate::harness::locks::PASSWORD;
use crate::harness::programs::{has_from_conda, python, with_clients};
use crate::harness::skips::assert_passed_or_skipped;
use crate::harness::{gate, pages, redis};

/// A job's lock service and its environment.
struct Job {
    locks: redis::Server,
}

/// The output of `verify --json` for one place.
#[derive(Debug)]
struct Verified {
    output: ProgramOutput,
    place: Value,
}

impl Job {
    fn new() -> Job {
        Job {
            locks: redis::Server::with(&["appendonly yes", "appendfsync always"]),
        }
    }

    fn command(&self, words: &str) -> Command {
        let mut command = program(gate::program().to_str().unwrap(), self.locks.folder.path());
        command.args(words.split_whitespace()).envs([
            ("PGPASSWORD", PASSWORD),
            ("MYSQL_PWD", PASSWORD),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ]);
        command
    }

    fn lock(&self) -> String {
        format!("--lock redis://127.0.0.1:{} --name nightly", self.locks.port)
    }

    fn hold(&self, words: &str, script: &str) -> ProgramOutput {
        run(self
            .command(&format!("hold {} {words} -- sh -c", self.lock()))
            .arg(with_clients(script)))
    }

    fn verify(&self, words: &str) -> Verified {
        self.verify_only(&format!("{} --yes {words}", self.lock()))
    }

    fn verify_only(&self, words: &str) -> Verified {
        let output = run(&mut self.command(&format!("verify --json {words}")));
        assert!(!format!("{output:?}").contains(PASSWORD), "{output:?}");
        let json: Value = serde_json::from_str(&output.out).unwrap_or_else(|_| panic!("{output:?}"));
        assert_eq!(json["ok"], output.code == Some(0), "{output:?}");
        assert_eq!(json["places"].as_array().unwrap().len(), 1, "{output:?}");
        Verified {
            output,
            place: json["places"][0].clone(),
        }
    }
}

impl Verified {
    #[track_caller]
    fn assert_check(&self, check: &str, result: &str, words: &str) -> &Self {
        let mut all = self.place["checks"].as_array().unwrap().iter();
        let found = all.find(|one| one["check"] == check).unwrap();
        assert!(
            found["result"] == result && found["detail"].as_str().unwrap().contains(words),
            "{found}\n{}",
            self.output.out
        );
        self
    }

    #[track_caller]
    fn assert_fails(&self, check: &str, hint: &str) {
        self.assert_check(check, "fails", hint);
        assert_eq!(self.output.code, Some(1));
    }

    #[track_caller]
    fn assert_passes(&self, check: &str) -> &Self {
        self.output.assert_success();
        assert_eq!(self.place["left"], serde_json::json!([]));
        self.assert_check(check, "ok", "")
    }
}

/// The `--via` for the folder or the bucket `orders`.
fn orders(port: u16) -> String {
    format!("--via STORE=http://127.0.0.1:{port}/orders")
}

/// A scene that needs these programs from conda-forge.
fn with_programs(programs: &[&str], script: &str, scene: &str) {
    if has_from_conda(programs) {
        on_several_hosts(script, scene);
    }
}

fn with_minio(script: &str, scene: &str) {
    with_programs(&["minio-server/bin/minio"], script, scene);
}

fn on_several_hosts(script: &str, scene: &str) {
    for program in OF_SCENES {
        installed(program);
    }
    python_with(&["boto3", "psycopg", "psycopg2", "pymysql", "redis"]);
    let output = run(Command::new(python())
        .arg("-B")
        .arg(pages::at("tests/protection").join(script))
        .args([scene, env!("CARGO_TARGET_TMPDIR")])
        .arg(gate::program())
        .env("PYTHONPATH", pages::at("tests/chaos")));
    assert_passed_or_skipped(&output);
}

/// The scenes start their programs from shell scripts, so each scene asks for the programs of all.
const OF_SCENES: [&str; 13] = [
    "/usr/bin/curl",
    "/usr/bin/etcd",
    "/usr/bin/etcdctl",
    "/usr/bin/jq",
    "/usr/bin/mariadb-dump",
    "/usr/bin/openssl",
    "/usr/bin/rclone",
    "/usr/bin/redis-server",
    "/usr/lib/nginx/modules/ngx_http_dav_ext_module.so",
    "/usr/lib/postgresql",
    "/usr/sbin/apache2",
    "/usr/sbin/mariadbd",
    "/usr/sbin/pgbouncer",
];
