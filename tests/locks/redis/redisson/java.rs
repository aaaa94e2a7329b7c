//! The real Redisson. `FENCEGATE_REDISSON` names another version.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use super::start_example;
use crate::harness::backends::installed;
use crate::harness::gate::wait_until;
use crate::harness::locks::{RedisCluster, RedisMember, Sentinels};
use crate::harness::pages;
use crate::harness::redis::Server;
use crate::locks::redis::{Job, assert_ends, hold};

#[test]
#[ignore = "fetches Redisson with Maven"]
fn redisson_and_hold_wait_for_each_other() {
    let url = |member: &RedisMember| format!("redis://{}", member.address());
    let servers = [(); 3].map(|()| RedisMember::new(RedisMember::debian(), &[]));
    let urls = servers.each_ref().map(url);
    assert_take_turns(Driver::direct("single", &urls[0]), &urls[0], &servers);
    let redlock = format!(
        "redis://{}",
        servers.each_ref().map(RedisMember::address).join(",")
    );
    assert_take_turns(Driver::direct("single", &urls.join(" ")), &redlock, &servers);
    let all = Sentinels::start(RedisMember::debian());
    assert_take_turns(
        Driver::direct("sentinel", &url(&all.sentinels[0])),
        &all.url(&[0, 1, 2]),
        &all.servers,
    );
    drop(all);
    let cluster = RedisCluster::start(RedisMember::debian());
    let seed = url(&cluster.nodes[0]);
    assert_take_turns(Driver::direct("cluster", &seed), &seed, &cluster.nodes);
}

fn assert_take_turns(mut redisson: Driver, plain: &str, servers: &[RedisMember]) {
    let url = format!("{plain}/?redisson=true");
    for name in ["nightly", "{shop}:weekly"] {
        // With this ttl, only the message of the release wakes Redisson in time.
        let job = Job::start(hold(&url, name).args(["--ttl", "10m"]));
        assert_eq!(redisson.ask("try", name), "false", "{url}");
        redisson.send("lock", name);
        let listens = |server: &RedisMember| {
            (server.ask("PUBSUB CHANNELS") + &server.ask("PUBSUB SHARDCHANNELS")).contains(name)
        };
        wait_until("Redisson's wait", || servers.iter().any(listens));
        assert!(
            redisson
                .responses
                .recv_timeout(Duration::from_millis(500))
                .is_err()
        );
        let (number, token) = (job.finish(), redisson.answer());
        // Redisson's Redlock has no token.
        assert!(token == (number + 1).to_string() || token == "locked", "{token}");
        for url in [plain, &url] {
            assert_ends(hold(url, name).arg("--try"), 75, &[]);
        }
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| Job::start(hold(&url, name).args(["--wait", "60s"])).finish());
            assert_eq!(redisson.ask("unlock", name), "unlocked");
            assert!(waiter.join().unwrap() > number + 1);
        });
    }
}

#[test]
#[ignore = "fetches Redisson with Maven"]
fn objects_work_as_without_a_gate_until_their_holder_is_stale() {
    let ((store, gate), other) = (start_example(), Server::start());
    let url = format!("redis://127.0.0.1:{}", other.port);
    let under_hold = || {
        let mut hold = hold(&url, "job");
        let via = format!("REDIS=redis://127.0.0.1:{}", gate.port);
        Driver::start(hold.args(["--ttl", "1h", "--via", &via, "--", "java"]), "single")
    };
    let mut direct = Driver::direct("single", &url);
    let names = ["orders:*", "orders:7:*", "{orders:8}:*"];
    let mut assert_works = |holder: &mut Driver| {
        for name in names {
            let done = holder.ask("work", name);
            assert!(!done.contains("failed"), "{done}");
            assert_eq!(done, direct.ask("work", name));
        }
    };
    let mut stale = under_hold();
    assert_works(&mut stale);
    assert_eq!(other.client().ask("DEL job"), ":1");
    let mut successor = under_hold();
    assert_works(&mut successor);
    assert_eq!(successor.finish(), Some(0));

    let changes = || {
        let facts = store.client().ask("INFO persistence");
        facts
            .lines()
            .find(|line| line.starts_with("rdb_changes"))
            .unwrap()
            .to_owned()
    };
    let before = changes();
    for name in names {
        let done = stale.ask("work", name);
        assert!(done.split(';').all(|step| step.ends_with("=stale")), "{done}");
    }
    assert_eq!(stale.finish(), Some(76));
    assert_eq!(changes(), before);
}

/// `Driver.java`. It is killed when it is dropped.
struct Driver {
    child: Child,
    responses: Receiver<String>,
}

impl Driver {
    fn direct(kind: &str, urls: &str) -> Driver {
        Driver::start(Command::new("java").env("REDIS", urls), kind)
    }

    fn start(java: &mut Command, kind: &str) -> Driver {
        java.args(JVM.split(' '))
            .args(["-cp", &CLASS_PATH, "Driver", kind]);
        let mut child = java.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (lines, (sender, responses)) = (BufReader::new(child.stdout.take().unwrap()).lines(), channel());
        std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Driver { child, responses }
    }

    fn ask(&mut self, command: &str, name: &str) -> String {
        self.send(command, name);
        self.answer()
    }

    fn send(&mut self, command: &str, name: &str) {
        writeln!(self.child.stdin.as_mut().unwrap(), "{command} {name}").unwrap();
    }

    fn answer(&self) -> String {
        self.responses.recv_timeout(Duration::from_secs(150)).unwrap()
    }

    fn finish(mut self) -> Option<i32> {
        self.child.wait().unwrap().code()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _has_ended = self.child.kill();
        self.child.wait().unwrap();
    }
}

static CLASS_PATH: LazyLock<String> = LazyLock::new(|| {
    let version = std::env::var("FENCEGATE_REDISSON").unwrap_or("4.9.0".into());
    let folder = format!("{}/redisson-{version}", env!("CARGO_TARGET_TMPDIR"));
    let class_path = format!("{folder}:{folder}/*");
    let (mut maven, mut javac) = (Command::new(installed("mvn")), Command::new(installed("javac")));
    maven
        .args([
            "-q",
            "-B",
            "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies",
        ])
        .env("MAVEN_OPTS", JVM);
    maven.args([
        format!("-Dredisson={version}"),
        format!("-DoutputDirectory={folder}"),
    ]);
    javac.args(["-cp", &class_path, "-d", &folder, "Driver.java"]);
    for mut step in [maven, javac] {
        let output = step.current_dir(pages::at("tests/locks/redis/redisson")).output();
        assert!(
            output.as_ref().is_ok_and(|output| output.status.success()),
            "{step:?}: {output:?}"
        );
    }
    class_path
});
const JVM: &str = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx256m";
