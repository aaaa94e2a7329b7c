//! Runs every file in `config/recipes`, and the manual's recipe for kazoo. Kafka and HDFS are replaced by
//! scripts that print their responses; `.ci/clusters` has the real ones. Each recipe has two contenders, and only the one with the lock may get a
//! number.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use crate::harness::backends::{ProgramOutput, program, python_with, run};
use crate::harness::etcd::{self, Etcd};
use crate::harness::gate::{self, start_with, wait_until};
use crate::harness::locks::{Consul, PASSWORD, Service, postgres_program};
use crate::harness::pages::{at, blocks, page, section};
use crate::harness::programs::{with_clients, write_script};
use crate::harness::redis::Server;
use tempfile::TempDir;

fn recipe(name: &str) -> String {
    page(&format!("config/recipes/{name}"))
}

/// Runs a script in this folder, with these variables. It finds programs in the folder first.
fn shell(folder: &TempDir, script: &str, variables: &[(&str, String)]) -> ProgramOutput {
    let path = format!("{}:/usr/bin:/bin", folder.path().display());
    let mut shell = program("/bin/sh", folder.path());
    shell
        .args(["-ec", with_clients(script)])
        .env("PATH", path)
        .envs(variables.iter().map(|(name, value)| (name, value)));
    run(&mut shell)
}

/// Runs a script, and returns the fencing token that it has set.
#[track_caller]
fn token_of(folder: &TempDir, script: &str, variables: &[(&str, String)]) -> u64 {
    let printed = shell(folder, &format!("{script}\necho \"$FENCING_TOKEN\""), variables);
    let last = printed.assert_success().out.lines().last().unwrap();
    // Of a pair, the first number is enough: it grows here.
    last.split('.')
        .next()
        .unwrap()
        .parse()
        .unwrap_or_else(|_| panic!("{printed:?}"))
}

/// Writes a program that prints this text.
fn fake_program(folder: &TempDir, name: &str, text: &str) {
    let script = format!("#!/bin/sh\ncat <<'END'\n{text}\nEND\n");
    write_script(&folder.path().join(name), &script);
}

/// Asserts that a recipe fails and leaves no number, also in a shell that goes on after an error.
#[track_caller]
fn assert_no_number(folder: &TempDir, script: &str, variables: &[(&str, String)]) {
    let script = format!("set +e\n{script}\nfailed=$?\nprintf %s \"$FENCING_TOKEN\"\nexit $failed");
    assert_eq!(shell(folder, &script, variables).assert_failure().out, "");
}

/// A program that has taken a lock or waits for it. It ends when its input is closed.
struct Contender(Child);

impl Contender {
    fn start(command: &mut Command, input: &str) -> Contender {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        child.stdin.as_mut().unwrap().write_all(input.as_bytes()).unwrap();
        Contender(child)
    }

    /// Waits for the first line that is not empty.
    #[track_caller]
    fn number(&mut self) -> u64 {
        let mut lines = BufReader::new(self.0.stdout.as_mut().unwrap())
            .lines()
            .map(Result::unwrap);
        lines
            .find(|line| !line.is_empty())
            .expect("the recipe prints a number")
            .parse()
            .unwrap()
    }
}

impl Drop for Contender {
    fn drop(&mut self) {
        // This closes the input first.
        let _ended = self.0.wait();
    }
}

fn folder_with_report() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("report.csv"), "1;2").unwrap();
    folder
}

fn etcd_variables(etcd: &Etcd) -> [(&'static str, String); 2] {
    [
        ("ETCDCTL_API", "3".into()),
        ("ETCDCTL_ENDPOINTS", etcd.endpoint(0)),
    ]
}

#[test]
fn every_recipe_has_a_test() {
    let tests = include_str!("documentation.rs");
    for file in fs::read_dir(at("config/recipes")).unwrap() {
        let name = file.unwrap().file_name();
        assert!(tests.contains(&format!("recipe({name:?})")), "{name:?}");
    }
}

#[test]
fn a_job_that_waits_for_etcdctl_lock_sends_nothing() {
    let etcd = Etcd::one();
    let (stub, gate) = start_with(gate::Setup::default());
    let folder = folder_with_report();
    let script = recipe("etcd-lock.sh").replace("127.0.0.1:8080", &format!("127.0.0.1:{}", gate.port));
    let start = |script: &str| {
        let mut shell = program("/bin/sh", folder.path());
        Contender::start(shell.args(["-ec", script]).envs(etcd_variables(&etcd)), "")
    };
    let mut first = start(&script.replace(
        "    curl",
        "    echo $FENCING_TOKEN; while [ ! -e go ]; do sleep 0.05; done; curl",
    ));
    let number = first.number();
    let second = start(&script);
    wait_until("the second job", || etcd.control().count("nightly/") == 2);
    let early = stub.tokens();
    fs::write(folder.path().join("go"), "").unwrap();
    drop((first, second));
    let tokens = stub.tokens();
    assert!(
        early.is_empty() && tokens.len() == 2 && tokens[0] == number && number < tokens[1],
        "{tokens:?}"
    );
}

#[test]
fn a_job_under_etcdctl_lock_reads_its_own_number() {
    let etcd = Etcd::one();
    let (stub, gate) = start_with(gate::Setup::default());
    let folder = folder_with_report();
    let script = recipe("etcd-lock.sh").replace("127.0.0.1:8080", &format!("127.0.0.1:{}", gate.port));
    let run = || shell(&folder, &script, &etcd_variables(&etcd));
    run().assert_success();
    run().assert_success();
    assert_eq!(stub.content("/reports/today").as_deref(), Some("1;2"));
    let tokens = stub.tokens();
    assert!(tokens.len() == 2 && tokens[0] < tokens[1], "{tokens:?}");
    gate.send(gate::ask("PUT", "/reports/today").token(1_000_000).body("v"))
        .assert_ok();
    run().assert_failure();
}

#[test]
fn each_service_gives_its_number_to_its_own_tools() {
    let folder = tempfile::tempdir().unwrap();
    let etcd = Etcd::one();
    let script = recipe("etcd-key.sh");
    let first = token_of(&folder, &script, &etcd_variables(&etcd));
    assert_no_number(&folder, &script, &etcd_variables(&etcd));
    etcd.control().delete("nightly-key");
    assert!(first < token_of(&folder, &script, &etcd_variables(&etcd)));

    let redis = Server::start();
    let script = recipe("redis.sh").replace("redis-cli", &format!("redis-cli -p {}", redis.port));
    let first = token_of(&folder, &script, &[]);
    assert_no_number(&folder, &script, &[]);
    redis.client().ask("DEL nightly");
    assert!(first < token_of(&folder, &script, &[]));
    // redis-cli prints an error in the place of the reply.
    redis.client().ask("CONFIG SET requirepass secret");
    assert_no_number(&folder, &script, &[]);
}

#[test]
fn consul_gives_its_number_to_curl() {
    let Some(consul) = Consul::start() else { return };
    let folder = tempfile::tempdir().unwrap();
    let address = [("CONSUL_HTTP_ADDR", format!("http://127.0.0.1:{}", consul.port))];
    let script = recipe("consul.sh");
    let first = token_of(&folder, &script, &address);
    assert_no_number(&folder, &script, &address);
    consul.delete("jobs/nightly");
    assert!(first < token_of(&folder, &script, &address));
}

#[test]
fn zookeeper_gives_no_number_to_a_client_that_gave_up() {
    let (zookeeper, folder) = (Service::zookeeper(), tempfile::tempdir().unwrap());
    let block = blocks(section(&page("docs/lock-services.md"), "## ZooKeeper")).remove(0);
    let script = block
        .text
        .replace("127.0.0.1:2181", &format!("127.0.0.1:{}", zookeeper.port));
    let kazoo = |script: &str| {
        let mut python = program(&python_with(&["kazoo"]), folder.path());
        python.args([
            "-uc",
            &format!("{script}\nimport sys\nsys.stdin.read()\nclient.stop()\n"),
        ]);
        python
    };
    let mut first = Contender::start(&mut kazoo(&script), "");
    let number = first.number();
    let mut second = Contender::start(&mut kazoo(&script), "");
    let impatient = script.replace("acquire()", "acquire(blocking=False)");
    assert_eq!(run(&mut kazoo(&impatient)).assert_success().out, "");
    drop(first);
    assert!(number < second.number());
}

/// While one client of a database has the lock, another one waits for it in vain with `impatient`. Both go on
/// after an error.
fn assert_only_the_holder_is_counted(client: impl Fn() -> Command, recipe: &str, impatient: &str) {
    let output_of = |sql: &str| {
        let mut contender = Contender::start(&mut client(), sql);
        drop(contender.0.stdin.take());
        std::io::read_to_string(contender.0.stdout.as_mut().unwrap()).unwrap()
    };
    let mut first = Contender::start(&mut client(), recipe);
    let number = first.number();
    assert!(number > 1, "the recipe prints {number} before its number");
    assert_eq!(output_of(impatient).trim(), "");
    assert_eq!(
        output_of("SELECT epoch FROM fencegate_locks;"),
        format!("{number}\n")
    );
    let mut second = Contender::start(&mut client(), recipe);
    drop(first);
    assert!(number < second.number());
}

#[test]
fn postgres_gives_no_number_after_a_timeout() {
    let (server, folder) = (Service::postgres(), tempfile::tempdir().unwrap());
    let psql = || {
        let mut psql = program(&postgres_program("psql"), folder.path());
        psql.args([
            "-h",
            "127.0.0.1",
            "-p",
            &server.port.to_string(),
            "-U",
            "me",
            "-d",
            "app",
            "-Atq",
        ]);
        psql.env("PGPASSWORD", PASSWORD);
        psql
    };
    let recipe = recipe("postgres.sql");
    assert_only_the_holder_is_counted(psql, &recipe, &format!("SET statement_timeout = 500;\n{recipe}"));
}

#[test]
fn mysql_gives_no_number_after_a_timeout() {
    let (server, folder) = (Service::mariadb(), tempfile::tempdir().unwrap());
    let mariadb = || {
        let mut client = program("/usr/bin/mariadb", folder.path());
        client.args([
            "--no-defaults",
            "-h",
            "127.0.0.1",
            "-P",
            &server.port.to_string(),
            "-u",
            "me",
        ]);
        client
            .args(["-N", "--unbuffered", "--force", "app"])
            .env("MYSQL_PWD", PASSWORD);
        client
    };
    let recipe = recipe("mysql.sql");
    assert_only_the_holder_is_counted(
        mariadb,
        &recipe,
        &recipe.replace("'nightly', 10)", "'nightly', 0)"),
    );
}

#[test]
fn a_leader_reads_its_number_from_etcd_and_from_stubs_of_the_other_tools() {
    let folder = tempfile::tempdir().unwrap();
    let etcd = etcd::Setup::members(2).start();
    let script = recipe("raft-term.sh");
    let on = |member: usize| {
        [
            ("ETCDCTL_API", "3".into()),
            ("ETCDCTL_ENDPOINTS", etcd.endpoint(member)),
        ]
    };
    // On a busy machine the leader can change at any time.
    wait_until("one member with a term and one without", || {
        let [a, b] = [0, 1].map(|member| shell(&folder, &script, &on(member)));
        let (leader, follower) = if etcd.leader() == 0 { (a, b) } else { (b, a) };
        leader.out.trim().parse::<u64>().is_ok() && follower.code != Some(0) && follower.out.is_empty()
    });

    let nobody = [
        ("ETCDCTL_API", "3".into()),
        ("ETCDCTL_ENDPOINTS", "127.0.0.1:1".into()),
        ("ETCDCTL_COMMAND_TIMEOUT", "100ms".into()),
    ];
    assert_eq!(shell(&folder, &script, &nobody).code, Some(75));

    let node = |id: &str| [("NODE_ID", id.to_owned())];
    fake_program(
        &folder,
        "kafka-metadata-quorum.sh",
        "ClusterId:              fMCL8kv1SWm87L_Md-I2hg\nLeaderId:               3\n\
         LeaderEpoch:            12\nHighWatermark:          10",
    );
    let script = recipe("kafka-controller.sh");
    assert_eq!(shell(&folder, &script, &node("3")).assert_success().out, "12\n");
    assert_eq!(shell(&folder, &script, &node("1")).assert_failure().out, "");
    fake_program(&folder, "kafka-metadata-quorum.sh", "");
    assert_no_number(&folder, &script, &node("0"));

    let topic = r#"[{"partitions": [{"partition_index": 0, "leader_id": 3, "leader_epoch": 7}]}]"#;
    fake_program(&folder, "kafka-python", topic);
    let script = recipe("kafka-partition.sh");
    assert_eq!(shell(&folder, &script, &node("3")).assert_success().out, "7\n");
    assert_eq!(shell(&folder, &script, &node("1")).assert_failure().out, "");

    let nodes = [("JOURNAL_NODES", "a b".to_owned())];
    let script = recipe("hdfs-namenode.sh");
    for (state, since, leads) in [
        ("active", 0, true),
        ("standby", 0, false),
        ("active", 1_u64 << 50, false),
    ] {
        let bean = format!(r#""State": "{state}", "LastHATransitionTime": {since}, "LastPromisedEpoch": 9"#);
        fake_program(&folder, "curl", &format!(r#"{{"beans": [{{{bean}}}]}}"#));
        let response = shell(&folder, &script, &nodes);
        assert_eq!(
            (response.code == Some(0), response.out.ends_with("9\n")),
            (leads, leads)
        );
    }
}
