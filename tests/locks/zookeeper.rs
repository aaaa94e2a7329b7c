//! ZooKeeper with the locks of other libraries, with logins, and with a chroot.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::harness::etcd::{Forwarder, Mode};
use crate::harness::gate::{Gate, RULE, Reply, Setup, Stub, ask, fences, program, start_with, wait_until};
use crate::harness::locks::zookeeper::{Zookeeper, ZookeeperClient, port_of};
use crate::locks::services::{Holder, Lock};

#[test]
fn zookeeper_works_with_other_libraries_logins_and_a_chroot() {
    let server = Zookeeper::start(1, 0, "tickTime=2000\n4lw.commands.whitelist=srvr,conf\n");
    let hosts = server.hosts(&[0]);
    let mut curator = ZookeeperClient::curator(&hosts);
    let mut scene = Scene {
        kazoo: ZookeeperClient::kazoo(&hosts),
        gate: Guard::new(&format!("zookeeper://{hosts}")),
        hosts,
    };
    scene.assert_kazoo_is_seen();
    scene.assert_others_wait_for_hold(&mut curator);
    scene.assert_curator_is_seen(&mut curator);
    scene.assert_hold_goes_behind_a_recipe_that_ignores_it(&mut curator);
    scene.assert_unknown_nodes_are_not_free();
    scene.assert_locks_and_barriers_below_are_no_holders();
    scene.assert_a_login_shuts_nobody_out();
    scene.assert_the_path_is_a_chroot();
    scene.assert_settings_are_named();
}

#[test]
fn a_url_of_zookeeper_has_nothing_that_is_ignored() {
    for (url, expected) in [
        ("zookeeper://127.0.0.1:1/app?timeout=5", "has no options"),
        ("zookeeper+ssl://127.0.0.1:1", "begins with zookeeper://"),
        ("zookeeper://127.0.0.1:1/a/../b", "chroot"),
    ] {
        let (code, printed) = run(hold(url).args(["--name", "job", "--try"]));
        assert!(code == 125 && printed.contains(expected), "{url}: {printed}");
    }
}

#[test]
#[ignore = "starts two servers"]
fn zookeeper_that_refuses_every_session_or_lock_is_reported_with_the_hint() {
    let sasl = "enforce.auth.enabled=true\nenforce.auth.schemes=digest\n";
    let local = "tickTime=2000\ninitLimit=10\nsyncLimit=5\nlocalSessionsEnabled=true\n";
    for (voters, settings, hint) in [
        (1, sasl, "ZOOKEEPER_AUTH"),
        (2, local, "localSessionsUpgradingEnabled"),
    ] {
        let servers = Zookeeper::start(voters, 0, settings);
        let (code, printed) =
            run(hold(&format!("zookeeper://{}/job", servers.hosts(&[0]))).args(["--wait", "20s"]));
        assert!(code == 125 && printed.contains(hint), "{printed}");
    }
}

#[test]
#[ignore = "takes minutes"]
fn zookeeper_may_need_a_second_for_each_response() {
    for voters in [1, 3] {
        let servers = Zookeeper::start(voters, 0, "tickTime=2000\ninitLimit=10\nsyncLimit=5\n");
        let wires = servers
            .members
            .iter()
            .map(|member| Forwarder::before(member.port));
        let wires: Vec<Forwarder> = wires.collect();
        wires
            .iter()
            .for_each(|wire| wire.set(Mode::LateResponses(Duration::from_secs(1))));
        let hosts: Vec<String> = wires
            .iter()
            .map(|wire| format!("127.0.0.1:{}", port_of(wire)))
            .collect();
        let url = format!("zookeeper://me:secret@{}/jobs/slow", hosts.join(","));
        let mut holder = hold(&url);
        holder
            .args(["--", "sh", "-c", "echo; sleep 40"])
            .stdout(Stdio::piped());
        let mut holder = holder.spawn().unwrap();
        std::io::Read::read_exact(holder.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        let (code, printed) = run(hold(&url).arg("--try"));
        assert_eq!(code, 75, "{printed}");
        assert!(holder.wait().unwrap().success());
    }
}

struct Scene {
    hosts: String,
    kazoo: ZookeeperClient,
    gate: Guard,
}

impl Scene {
    fn assert_kazoo_is_seen(&mut self) {
        for recipe in ["Lock", "WriteLock", "ReadLock"] {
            self.kazoo
                .ask(&format!("(held := zk.{recipe}('/locks/{recipe}')).acquire()"));
            self.assert_is_seen(recipe, |scene| scene.kazoo.ask("held.release()"));
        }
        self.kazoo
            .ask("(held := zk.Election('/locks/Election').lock).acquire()");
        self.assert_is_seen("Election", |scene| scene.kazoo.ask("held.release()"));
        self.kazoo.ask("zk.create('/locks/single', ephemeral=True)");
        self.assert_is_seen("single", |scene| scene.kazoo.ask("zk.delete('/locks/single')"));
    }

    fn assert_curator_is_seen(&mut self, curator: &mut ZookeeperClient) {
        let recipes = "mutex read write semaphore latch selector zookeeper-lock zookeeper-election";
        for recipe in recipes.split(' ') {
            assert_eq!(curator.ask(&format!("{recipe} /locks/{recipe}")), "true");
            self.assert_is_seen(recipe, |_| curator.ask("release -"));
        }
    }

    /// Another library has the lock until `release`.
    fn assert_is_seen(&mut self, name: &str, release: impl FnOnce(&mut Scene) -> String) {
        let number: u64 = self
            .kazoo
            .ask(&format!("oldest('/locks/{name}')"))
            .parse()
            .unwrap();
        let (code, printed) = run(self.hold(name).arg("--try"));
        assert!(
            code == 75 && printed.contains(&format!("is {number}")),
            "{name}: {printed}"
        );
        self.gate
            .answered(name, number + 1)
            .assert_status(403, "unknown-token");
        self.gate.answered(name, number).assert_ok();
        release(self);
        wait_until(name, || self.gate.mark(name) == Some(number + 1));
        assert_eq!(run(self.hold(name).arg("--try")).0, 0, "{name}");
    }

    fn assert_others_wait_for_hold(&mut self, curator: &mut ZookeeperClient) {
        let holder = Holder::start(&self.lock("mine"));
        for recipe in ["Lock", "WriteLock", "ReadLock"] {
            let is_taken = format!("zk.{recipe}('/locks/mine').acquire(blocking=False)");
            assert_eq!(self.kazoo.ask(&is_taken), "False", "{recipe}");
        }
        assert_eq!(curator.ask("mutex /locks/mine"), "false");
        assert_eq!(holder.finish(), 0);
        // Neither of them waits for a `hold` that comes later.
        self.kazoo.ask("(held := zk.Lock('/locks/mine')).acquire()");
        self.kazoo
            .ask("(second := zk.Lock('/locks/mine'), zk.handler.spawn(second.acquire))");
        self.wait_for_nodes("mine", 2);
        let mut waiter = self.waiter("mine", 4);
        self.kazoo.ask("held.release()");
        wait_until("kazoo's turn", || self.kazoo.ask("second.is_acquired") == "True");
        self.kazoo.ask("second.release()");
        assert!(waiter.wait().unwrap().success());
    }

    fn assert_hold_goes_behind_a_recipe_that_ignores_it(&mut self, curator: &mut ZookeeperClient) {
        let holder = Holder::start(&self.lock("late"));
        let mut waiter = self.waiter("late", 4);
        assert_eq!(curator.ask("latch /locks/late"), "true");
        assert_eq!(holder.finish(), 0);
        let first = "min(zk.get_children('/locks/late'), key=lambda name: name[-10:])";
        wait_until("the move to the end", || self.kazoo.ask(first).contains("latch-"));
        self.wait_for_nodes("late", 3);
        assert_eq!(waiter.try_wait().unwrap(), None);
        curator.ask("release -");
        assert!(waiter.wait().unwrap().success());
    }

    fn assert_unknown_nodes_are_not_free(&mut self) {
        for (name, is_ephemeral) in [("odd", "True"), ("stray", "False")] {
            let holder = Holder::start(&self.lock(name));
            let number: u64 = holder.words[0].parse().unwrap();
            self.gate.answered(name, number).assert_ok();
            self.kazoo.ask(&format!(
                "zk.create('/locks/{name}/owner', ephemeral={is_ephemeral})"
            ));
            assert_eq!(holder.finish(), 0);
            self.gate
                .write(name, number + 1)
                .assert_status(503, "store-unavailable");
            assert_eq!(self.gate.mark(name), Some(number));
            // This comes last. It deletes its two nodes one by one, and the second alone looks like a newer holder.
            let (code, printed) = run(self.hold(name).arg("--try"));
            assert!(code == 75 && printed.contains("/owner"), "{printed}");
            self.kazoo.ask(&format!("zk.delete('/locks/{name}/owner')"));
            wait_until(name, || self.gate.mark(name) == Some(number + 1));
        }
    }

    fn assert_locks_and_barriers_below_are_no_holders(&mut self) {
        let holders = ["outer/block-0", "outer/leases"].map(|name| Holder::start(&self.lock(name)));
        self.kazoo
            .ask("(held := zk.Lock('/locks/outer/kazoo')).acquire() and held.release()");
        let mut party = Command::new(program());
        party.args(["hold", "--parties", "1", "--barrier", &self.lock("outer").url]);
        assert_eq!(run(&mut party).0, 0);
        let (code, printed) = run(self.hold("outer").arg("--try"));
        assert_eq!(code, 0, "{printed}");
        assert_eq!(holders.map(Holder::finish), [0, 0]);
    }

    fn assert_a_login_shuts_nobody_out(&mut self) {
        let hosts = self.hosts.clone();
        let as_user = |login: &str, path: &str| {
            run(hold(&format!("zookeeper://{hosts}/{path}"))
                .arg("--try")
                .env("ZOOKEEPER_AUTH", login))
        };
        let with_login = |path: &str| Lock {
            url: format!("zookeeper://ann:d%C3%A9j%C3%A0%20vu@{hosts}/{path}"),
            ttl: "30s",
            options: &[],
        };
        let holder = Holder::start(&with_login("fresh/locks/job"));
        assert_eq!(as_user("bob:b", "fresh/locks/job").0, 75);
        assert_eq!(as_user("", "fresh/locks/other").0, 0);
        let gate = Guard::new(&format!("zookeeper://{hosts}/fresh"));
        gate.answered("job", holder.words[0].parse().unwrap()).assert_ok();
        assert_eq!(holder.finish(), 0);

        let users = "[make_digest_acl(*user, all=True) for user in [('ann', 'déjà vu'), ('bob', 'b')]]";
        self.kazoo.ask(&format!("zk.create('/team', acl={users})"));
        let holder = Holder::start(&with_login("team/job"));
        assert_eq!(as_user("ann:déjà vu", "team/job").0, 75);
        assert_eq!(as_user("bob:b", "team/job").0, 75);
        for path in ["team/job", "team/other"] {
            let (code, printed) = as_user("ann:wr0ng", path);
            assert!(code == 125 && printed.contains("ZOOKEEPER_AUTH"), "{printed}");
            assert!(!printed.contains("wr0ng"));
        }
        assert_eq!(holder.finish(), 0);

        // The right to use one lock is enough.
        self.kazoo.ask("zk.create('/given/job', makepath=True)");
        self.kazoo
            .ask("zk.set_acls('/given', [make_acl('world', 'anyone', read=True)])");
        assert_eq!(as_user("", "given/job").0, 0);
    }

    fn assert_the_path_is_a_chroot(&mut self) {
        let holder = Holder::start(&self.lock("app/locks/job"));
        let root = format!("zookeeper://{}/locks/app/", self.hosts);
        assert_eq!(run(hold(&root).args(["--name", "locks/job", "--try"])).0, 75);
        let (gate, number) = (Guard::new(&root), holder.words[0].parse().unwrap());
        gate.answered("job", number).assert_ok();
        assert_eq!(holder.finish(), 0);
        wait_until("the watch", || gate.mark("job") == Some(number + 1));
    }

    fn assert_settings_are_named(&mut self) {
        let (code, printed) = run(self.hold("job").args(["--ttl", "40s"]));
        assert!(code == 125 && printed.contains("maxSessionTimeout"), "{printed}");
        assert_eq!(run(self.hold("job").args(["--ttl", "39s"])).0, 0);
        let (code, printed) = run(&mut hold(&format!("zookeeper://{},127.0.0.1:1/job", self.hosts)));
        assert!(code == 0 && printed.contains("standalone"), "{printed}");
        if std::env::temp_dir().starts_with("/tmp") {
            self.gate.gate.wait_for_log("dataDir=/tmp/");
        }
    }

    /// A `hold` in the queue, which then has so many nodes.
    fn waiter(&mut self, name: &str, nodes: usize) -> Child {
        let waiter = self
            .hold(name)
            .args(["--wait", "30s", "--", "true"])
            .spawn()
            .unwrap();
        self.wait_for_nodes(name, nodes);
        waiter
    }

    fn wait_for_nodes(&mut self, name: &str, nodes: usize) {
        let count = format!("len(zk.get_children('/locks/{name}'))");
        wait_until("the queue", || self.kazoo.ask(&count) == nodes.to_string());
    }

    fn lock(&self, name: &str) -> Lock {
        Lock {
            url: format!("zookeeper://{}/locks/{name}", self.hosts),
            ttl: "30s",
            options: &[],
        }
    }

    fn hold(&self, name: &str) -> Command {
        hold(&self.lock(name).url)
    }
}

/// A gate at which the lock `locks/NAME` guards the bucket `NAME`.
pub struct Guard {
    gate: Gate,
    _stub: Stub,
}

impl Guard {
    pub fn new(url: &str) -> Guard {
        let keys = "lock: 'locks/{bucket}', resource: 'bucket/{bucket}', confirm: true";
        let locks = format!("locks: [{{ name: jobs, url: '{url}', {keys} }}]");
        let (_stub, gate) = start_with(Setup::rules(RULE).top(&locks));
        Guard { gate, _stub }
    }

    pub fn write(&self, name: &str, token: u64) -> Reply {
        let request = ask("PUT", &format!("/{name}/report"));
        self.gate.send(request.token(token).body("text"))
    }

    /// Writes again while the service can't be asked.
    pub fn answered(&self, name: &str, token: u64) -> Reply {
        let mut reply = None;
        wait_until("the lock service", || {
            reply.insert(self.write(name, token)).status != 503
        });
        reply.unwrap()
    }

    pub fn mark(&self, name: &str) -> Option<u64> {
        let mut all = fences(&self.gate).into_iter();
        let fence = all.find(|fence| fence["resource"] == format!("bucket/{name}"))?;
        fence["highest"].as_str()?.parse().ok()
    }
}

pub fn hold(url: &str) -> Command {
    let mut command = Command::new(program());
    command.args(["hold", "--lock", url]).stdin(Stdio::null());
    command
}

/// Runs `true` under the lock. Returns the exit code and the messages.
pub fn run(hold: &mut Command) -> (i32, String) {
    let output = hold.args(["--", "true"]).output().unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8(output.stderr).unwrap(),
    )
}
