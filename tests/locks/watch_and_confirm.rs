//! The key `locks`: the gate shuts out a holder that is gone, and lets only the present holder raise a mark.

use std::process::Command;

use etcd_client::{Txn, TxnOp};

use crate::harness::backends::installed;
use crate::harness::etcd::{Etcd, Forwarder, Mode};
use crate::harness::gate::{
    Conn, Gate, RULE, Reply, Setup, Stub, api, ask, fences, is_long_run, program, start_with, wait_until,
};
use crate::harness::locks::{Consul, PASSWORD, Service};
use crate::harness::redis::{self, Client, Server};
use crate::locks::names::{assert_observer_finds, assert_writes_only_docs};
use crate::locks::services::{Holder, Lock};

#[test]
fn etcd_guards_its_resources() {
    let mut etcd = Etcd::one();
    let guarded = Guarded::new(&url_of(&etcd.endpoint(0)), "/");
    guarded.assert_all(&|signal| etcd.signal(0, signal));
    etcd.kill(0);
    etcd.run(0);
    etcd.wait_until_ready();
    guarded.assert_hand_over();
}

#[test]
fn zookeeper_guards_its_resources() {
    assert_guards(Service::zookeeper(), "zookeeper://HOST", "/");
}

#[test]
fn postgres_guards_its_resources() {
    assert_guards(
        Service::postgres(),
        &format!("postgres://me:{PASSWORD}@HOST/app"),
        "?lock=",
    );
}

#[test]
fn mariadb_guards_its_resources() {
    assert_guards(
        Service::mariadb(),
        &format!("mysql://me:{PASSWORD}@HOST/app"),
        "?lock=",
    );
}

#[test]
fn consul_guards_its_resources() {
    let Some(consul) = Consul::start() else { return };
    Guarded::new(&format!("consul://127.0.0.1:{}", consul.port), "/")
        .assert_all(&|signal| consul.stop(signal == libc::SIGSTOP));
}

#[test]
fn one_redis_server_and_most_of_three_guard_their_resources() {
    for count in [1, 3] {
        let servers: Vec<Server> = (0..count).map(|_| Server::start()).collect();
        let hosts: Vec<String> = servers
            .iter()
            .map(|server| format!("127.0.0.1:{}", server.port))
            .collect();
        let signal = |signal| {
            servers.iter().take(2).for_each(if signal == libc::SIGSTOP {
                Server::pause
            } else {
                Server::go_on
            })
        };
        Guarded::new(&format!("redis://{}", hosts.join(",")), "/").assert_all(&signal);
    }
}

#[test]
fn a_command_confirms_a_term_and_its_failure_ends_none() {
    let (_stub, gate) = start_with(setup("exec:cat term-$(basename $FENCEGATE_LOCK)", true));
    let term = gate.folder.path().join("term-docs");
    std::fs::write(&term, "7").unwrap();
    let detail = write(&gate, 8).assert_status(403, "unknown-token").json()["detail"].to_string();
    let explained = gate.explain(&["PUT", "/docs/a", "-H", "Fencing-Token: 8"]);
    assert!(detail.contains("locks/docs") && explained.contains("locks/docs"));
    write(&gate, 7).assert_ok();
    std::fs::remove_file(&term).unwrap();
    write(&gate, 9).assert_status(503, "store-unavailable");
    write(&gate, 7).assert_ok();
    std::fs::write(&term, "9").unwrap();
    wait_for_mark(&gate, 8);
    write(&gate, 9).assert_ok();
}

#[test]
fn a_waiter_raises_nothing_and_its_leaving_does_not_end_the_holder() {
    let etcd = Etcd::one();
    let (_stub, gate) = start_with(setup(&url_of(&etcd.endpoint(0)), true));
    let [holder, impatient, next] = ["c", "b", "a"].map(|place| enqueue(&etcd, place));
    write(&gate, holder).assert_ok();
    write(&gate, impatient).assert_status(403, "unknown-token");
    write(&gate, next).assert_status(403, "unknown-token");
    etcd.control().delete("locks/docs/b");
    write(&gate, holder).assert_ok();
    etcd.control().delete("locks/docs/c");
    wait_for_mark(&gate, holder + 1);
    write(&gate, impatient).assert_status(403, "unknown-token");
    write(&gate, next).assert_ok();
}

#[test]
fn a_successor_with_the_number_of_the_watch_is_logged_and_confirmed_once() {
    let mut etcd = Etcd::one();
    let (_stub, gate) = start_with(setup(&url_of(&etcd.endpoint(0)), true));
    let [holder, next] = ["a", "b"].map(|place| enqueue(&etcd, place));
    write(&gate, holder).assert_ok();
    etcd.control().delete("locks/docs/a");
    gate.wait_for_log("the holder has lost its lock");
    write(&gate, next).assert_ok();
    gate.wait_for_log(&format!("taken over resource=\"bucket/docs\" token={next} "));
    etcd.kill(0);
    write(&gate, next).assert_ok();
}

#[test]
fn a_holder_that_left_during_a_partition_is_shut_out_after_it() {
    let etcd = Etcd::one();
    let network = Forwarder::before(etcd.endpoint(0).rsplit(':').next().unwrap().parse().unwrap());
    let mut holder = enqueue(&etcd, "a");
    let (_stub, gate) = start_with(setup(&url_of(&network.endpoint()), false));
    wait_for_service(&gate, true);
    for mode in [Mode::HoldResponses, Mode::Cut] {
        write(&gate, holder).assert_ok();
        network.set(mode);
        wait_for_service(&gate, false);
        etcd.control().delete("locks/docs/a");
        let next = enqueue(&etcd, "a");
        if mode == Mode::Cut {
            etcd.control()
                .must(async |mut client| client.compact(next, None).await);
        }
        write(&gate, holder).assert_ok();
        network.set(Mode::Pass);
        wait_for_mark(&gate, holder + 1);
        holder = next;
    }
}

#[test]
fn a_mark_of_the_watch_needs_a_confirmation_also_after_a_restart() {
    let etcd = Etcd::one();
    let (_stub, mut gate) = start_with(setup(&url_of(&etcd.endpoint(0)), true));
    let holder = enqueue(&etcd, "a");
    write(&gate, holder).assert_ok();
    wait_for_watch(&etcd);
    etcd.control().delete("locks/docs/a");
    wait_for_mark(&gate, holder + 1);
    assert_eq!(gate.stop(), Some(0));
    gate.start();
    wait_until("the first news", || write(&gate, holder + 1).status == 403);
    write(&gate, enqueue(&etcd, "b")).assert_ok();
}

#[test]
fn with_all_gates_active_a_holder_is_shut_out_and_confirmed_at_each() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let start = || {
        let store = format!("{{ kind: etcd, endpoints: {:?}, active: all }}", etcd.endpoints());
        let gate = Setup {
            store,
            ..setup(&url_of(&etcd.endpoint(0)), true)
        }
        .start(stub.port);
        wait_until("readiness", || {
            ask("GET", "/readyz").send(gate.admin).status == 200
        });
        wait_for_service(&gate, true);
        gate
    };
    let (mut first, second) = (start(), start());
    let [holder, _, next, last] = ["a", "x", "b", "c"].map(|place| enqueue(&etcd, place));
    write(&second, next).assert_status(403, "unknown-token");
    write(&first, holder).assert_ok();
    etcd.control().delete("locks/docs/x");
    etcd.control().delete("locks/docs/a");
    wait_for_mark(&second, holder + 1);
    wait_until("the refusal", || write(&second, holder).status == 412);
    let raiser = |gate: &Gate| api(gate, "fences?resource=bucket/docs")["fences"][0]["raised_by"].clone();
    wait_until("the raiser of the mark", || raiser(&first) == "watch");
    write(&second, holder + 1).assert_status(403, "unknown-token");
    write(&first, next).assert_ok();
    // No gate uses the resource when this holder goes.
    assert_eq!(first.stop(), Some(0));
    let third = start();
    etcd.control().delete("locks/docs/b");
    wait_for_mark(&third, next + 1);
    write(&third, next).assert_status(412, "stale-token");
    wait_until("the raiser of the mark", || raiser(&third) == "watch");
    write(&third, last).assert_ok();
    // The only gate that has used this resource goes before its holder.
    let (holder, mut third) = (etcd.control().create("locks/other/a", ""), third);
    let write_other = |gate: &Gate| gate.send(ask("PUT", "/other/report").token(holder).body("text"));
    write_other(&third).assert_ok();
    assert_eq!(third.stop(), Some(0));
    etcd.control().delete("locks/other/a");
    wait_until("the watch", || {
        fences(&second)[1]["highest"].as_str() == Some(&(holder + 1).to_string())
    });
    write_other(&second).assert_status(412, "stale-token");
}

#[test]
fn many_locks_need_one_watch_and_get_no_marks() {
    let etcd = Etcd::one();
    let control = etcd.control();
    for batch in 0..if is_long_run() { 1000 } else { 60 } {
        let puts: Vec<_> = (0..100)
            .map(|n| TxnOp::put(format!("locks/{batch}-{n}/a"), "", None))
            .collect();
        control.must(async |mut client| client.txn(Txn::new().and_then(puts.clone())).await);
    }
    let holder = enqueue(&etcd, "a");
    let (_stub, gate) = start_with(setup(&url_of(&etcd.endpoint(0)), false));
    wait_for_watch(&etcd);
    write(&gate, holder).assert_ok();
    control.delete("locks/0-0/a");
    control.delete("locks/docs/a");
    wait_for_mark(&gate, holder + 1);
    assert_eq!(fences(&gate).len(), 1);
    println!("the gate has {} KiB", gate.memory_kib("VmRSS"));
}

#[test]
fn a_reload_turns_confirm_on_for_an_open_redis_connection() {
    let (_server, gate) = redis::start();
    let mut client = Client::holder(&gate, 7);
    let file = gate.folder.path().join("fencegate.yaml");
    let locks = "\nlocks: [{ name: jobs, url: 'exec:echo 5', lock: leader, resource: 'orders/{id}', confirm: true }]\n";
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + locks).unwrap();
    gate.signal(libc::SIGHUP);
    gate.wait_for_log("the configuration was read again");
    redis::assert_contains(&client.ask("SET orders:1 x"), &["FENCED", "unknown token"]);
    assert_eq!(Client::holder(&gate, 5).ask("SET orders:1 x"), "+OK");
}

#[test]
fn locks_that_could_not_work_are_refused_with_their_place() {
    let mistakes = [
        (
            "url: 'etcd://me:hidden@h/name', lock: l, resource: 'bucket/{b}'",
            "must not name a lock",
        ),
        (
            "url: 'redis://me:hid/den@h', lock: l, resource: 'bucket/{b}'",
            "locks[0].url",
        ),
        (
            "url: 'etcd://h', lock: 'l/{x}', resource: 'bucket/{b}'",
            "{x} must also be in the resource",
        ),
        (
            "url: 'etcd://h', lock: l, resource: 'buckets/{b}'",
            "no rule names a resource like",
        ),
        (
            "url: 'consul://h', lock: l, resource: 'bucket/{b}'",
            "needs format: pair",
        ),
    ];
    for (keys, expected) in mistakes {
        let file = tempfile::NamedTempFile::new().unwrap();
        let listener =
            "listeners:\n  - name: l\n    bind: 127.0.0.1:1\n    upstream: { url: 'http://h' }\n    rules:";
        std::fs::write(
            &file,
            format!("locks: [{{ name: jobs, {keys} }}]\n{listener}{RULE}"),
        )
        .unwrap();
        let output = Command::new(program())
            .args(["check", "-c"])
            .arg(file.path())
            .output()
            .unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(
            error.contains(expected) && error.contains(":1:") && !error.contains(":hid"),
            "{error}"
        );
    }
}

fn assert_guards(mut service: Service, url: &str, before_lock: &str) {
    let mut guarded = Guarded::new(
        &url.replace("HOST", &format!("127.0.0.1:{}", service.port)),
        before_lock,
    );
    guarded.assert_all(&|signal| service.signal(signal));
    service.restart();
    wait_until("the service", || guarded.lock.run(&[], "true").0 == 0);
    guarded.assert_hand_over();
    if before_lock == "?lock=" {
        for options in [&["--lease"][..], &[]] {
            guarded.lock.options = options;
            guarded.assert_hand_over();
        }
    }
}

/// A gate that watches and confirms, and the lock of its bucket `docs`.
struct Guarded {
    gate: Gate,
    url: String,
    lock: Lock,
    _stub: Stub,
}

impl Guarded {
    fn new(url: &str, before_lock: &str) -> Guarded {
        let (_stub, gate) = start_with(setup(url, true));
        Guarded {
            gate,
            url: url.to_owned(),
            lock: Lock {
                url: format!("{url}{before_lock}locks/docs"),
                ttl: "50s",
                options: &[],
            },
            _stub,
        }
    }

    fn assert_all(&self, signal: &dyn Fn(i32)) {
        let gate = &self.gate;
        let past = Holder::start(&self.lock);
        let token = past.words[0].clone();
        assert_eq!(past.finish(), 0);
        self.answered(&token).assert_status(403, "unknown-token");
        assert!(fences(gate).is_empty());
        self.assert_hand_over();

        let holder = Holder::start(&self.lock);
        let token = holder.words[0].clone();
        self.answered(&token).assert_ok();
        signal(libc::SIGSTOP);
        write(gate, plus(&token, 5)).assert_status(503, "store-unavailable");
        wait_for_service(gate, false);
        write(gate, &token).assert_ok();
        signal(libc::SIGCONT);
        self.answered(&plus(&token, 5))
            .assert_status(403, "unknown-token");
        write(gate, &token).assert_ok();
        holder.finish();
        wait_for_mark(gate, plus(&token, 1));

        assert_writes_only_docs(gate, &self.lock.url, &[]);
        let encoded = self.lock.url.replace("locks/docs", "odd%2Fa%20B,%25=%C3%A4+/");
        assert_observer_finds(&self.url, &encoded, &[]);
        assert_observer_finds(&self.url, &self.url, &["--name", "odd/%41 ?#"]);

        let config = Conn::open(gate.admin)
            .send("GET /api/v1/config HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
            .reply()
            .json()
            .to_string();
        assert!(config.contains("locks/{bucket}") && !(config + &gate.log()).contains(PASSWORD));
    }

    /// The test borrows the holder's number, and that is confirmed too.
    fn assert_hand_over(&self) {
        let holder = Holder::start(&self.lock);
        let token = holder.words[0].clone();
        self.answered(&plus(&token, 1000))
            .assert_status(403, "unknown-token");
        self.answered(&token).assert_ok();
        assert_eq!(holder.finish(), 0);
        wait_for_mark(&self.gate, plus(&token, 1));
        write(&self.gate, &token).assert_status(412, "stale-token");
        self.answered(&plus(&token, 1))
            .assert_status(403, "unknown-token");
    }

    /// Writes again while the service can't be asked.
    fn answered(&self, token: &str) -> Reply {
        let mut reply = None;
        wait_until("the lock service", || {
            reply.insert(write(&self.gate, token)).status != 503
        });
        reply.unwrap()
    }
}

fn setup(url: &str, confirm: bool) -> Setup {
    let format = if url.starts_with("consul") {
        "pair"
    } else {
        "integer"
    };
    Setup::rules(&RULE.replace("Fencing-Token", &format!("Fencing-Token, format: {format}")))
        .top(&format!("locks: [{{ name: jobs, url: '{url}', lock: 'locks/{{bucket}}', resource: 'bucket/{{bucket}}', confirm: {confirm} }}]"))
}

fn write(gate: &Gate, token: impl ToString) -> Reply {
    gate.send(ask("PUT", "/docs/report").token(token.to_string()).body("text"))
}

/// Adds to a number, or to the second half of a pair.
fn plus(token: &str, more: u64) -> String {
    let (epoch, counter) = token.split_at(token.find('.').map_or(0, |at| at + 1));
    format!("{epoch}{}", counter.parse::<u64>().unwrap() + more)
}

#[track_caller]
fn wait_for_mark(gate: &Gate, mark: impl ToString) {
    wait_until("the watch", || fences(gate)[0]["highest"] == mark.to_string());
}

#[track_caller]
fn wait_for_service(gate: &Gate, is_up: bool) {
    wait_until("the metric", || {
        (gate.metric("fencegate_lock_service_up", &["jobs"]) > 0.0) == is_up
    });
}

/// Waits until etcd has exactly one watch.
fn wait_for_watch(etcd: &Etcd) {
    let metrics = || {
        Command::new(installed("curl"))
            .arg(etcd.endpoint(0) + "/metrics")
            .output()
            .unwrap()
            .stdout
    };
    wait_until("one watch", || {
        String::from_utf8_lossy(&metrics()).contains("mvcc_watcher_total 1\n")
    });
}

/// Takes a place in the queue of the lock, and returns its number.
fn enqueue(etcd: &Etcd, place: &str) -> i64 {
    etcd.control().create(&format!("locks/docs/{place}"), "")
}

fn url_of(endpoint: &str) -> String {
    endpoint.replace("http://", "etcd://")
}
