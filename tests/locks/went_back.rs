//! A lock service whose tokens went back: the gate says so, and one reset lets the present holders in.

use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::harness::backends::{self, run};
use crate::harness::etcd::{Etcd, far_away};
use crate::harness::gate::{
    Conn, Gate, RULE, Reply, Setup, Stub, ask, fences, program, rule_with, start_with, wait_until,
};
use crate::harness::locks::{Consul, Database, Kind, PASSWORD, Service};
use crate::harness::poll::poll;
use crate::harness::redis::{Server, written};
use crate::http::standby::port_of;
use crate::locks::services::{Holder, Lock};

const SAID: &str = "tokens went back";

#[test]
fn restore_of_etcd_is_named_and_repaired_under_watch() {
    assert_restore_is_repaired("watch: true", None, false);
}

#[test]
fn restore_of_etcd_is_named_and_repaired_under_confirm_with_marks_in_etcd() {
    assert_restore_is_repaired("watch: false, confirm: true", Some("one"), false);
}

#[test]
fn restore_of_etcd_is_named_and_repaired_at_all_active_gates() {
    assert_restore_is_repaired("confirm: true", Some("all"), false);
}

#[test]
fn restore_of_etcd_is_found_by_a_gate_that_starts_after_it() {
    assert_restore_is_repaired("confirm: true", None, true);
}

fn assert_restore_is_repaired(keys: &str, active: Option<&str>, starts_later: bool) {
    let (mut etcd, stub, folder) = (Etcd::one(), Stub::start(), tempfile::tempdir().unwrap());
    let (url, backup) = (
        etcd.endpoint(0).replace("http", "etcd"),
        folder.path().join("backup"),
    );
    let marks = active.map(|active| (Etcd::one(), active));
    let start = |_| {
        let mut setup = setup(&url, keys);
        if let Some((marks, active)) = &marks {
            setup.store = format!(
                "{{ kind: etcd, endpoints: {:?}, active: {active} }}",
                marks.endpoints()
            );
        }
        setup.start(stub.port)
    };
    let mut gates: Vec<Gate> = (0..=usize::from(active == Some("all"))).map(start).collect();
    let take = |etcd: &Etcd, key: &str| etcd.control().create(&format!("locks/{key}"), "");
    etcd.snapshot(&backup);
    for n in 0..20 {
        etcd.control().create(&format!("filler/{n}"), "");
    }
    write(&gates[0], "other", 900).assert_ok();
    write(&gates[0], "brief/1", take(&etcd, "brief/1/a")).assert_ok();
    wait_until("the floor", || get(&gates[0], "floors")["floors"][0].is_object());
    write(&gates[0], "idle", take(&etcd, "idle/a")).assert_ok();
    let old = take(&etcd, "docs/a");
    for gate in &gates {
        write(gate, "docs", old).assert_ok();
        assert!(!is_explained(gate, "docs", old - 1) && !gate.log().contains(SAID));
    }

    if starts_later {
        assert_eq!(gates[0].stop(), Some(0));
    }
    etcd.restore(&backup, "restored");
    if starts_later {
        gates[0].start();
    }
    gates.iter().for_each(|gate| wait_for_alarm(gate, true));
    let (brief, present) = (take(&etcd, "brief/2/a"), take(&etcd, "docs/b"));
    for gate in &gates {
        assert!(is_explained(gate, "docs", present) && is_explained(gate, "brief/2", brief));
        assert!(!is_explained(gate, "other", 899));
        assert!(get(gate, "status")["locks"][0]["went_back"].is_string());
    }
    let lock = Lock {
        url: format!("{url}/locks/idle"),
        ttl: "50s",
        options: &[],
    };
    let place = format!("http://127.0.0.1:{}/idle/a", gates[0].port);
    for options in [["--via", &format!("URL={place}")], ["--claim", &place]] {
        let (code, said) = lock.run(&options, "curl -so /dev/null -X PUT -d a $URL");
        assert!(
            code == 76 && said.contains(SAID) && said.contains("reset-service"),
            "{said}"
        );
    }

    let (code, said) = reset(&gates[0], &["jobs"]);
    assert_eq!(code, 2, "{said}");
    for part in [
        "mark bucket/docs",
        "mark bucket/idle",
        "floor bucket/brief/*",
        "stopped?",
    ] {
        assert!(said.contains(part), "{said}");
    }
    assert!(is_explained(&gates[0], "docs", present));
    let (code, said) = reset(&gates[0], &["jobs", "--yes"]);
    assert!(
        code == 0 && said.contains("lowered 2 marks and 1 floor"),
        "{said}"
    );
    assert_eq!(
        get(&gates[0], "audit")
            .to_string()
            .matches("lock service jobs: restored")
            .count(),
        3
    );
    for gate in &mut gates {
        wait_for_alarm(gate, false);
        assert_eq!(gate.log().matches("a lock service's tokens went back").count(), 1);
        write(gate, "docs", present).assert_ok();
        write(gate, "brief/2", brief).assert_ok();
    }
    etcd.control().delete("locks/docs/b");
    let (next, idle) = (take(&etcd, "docs/c"), take(&etcd, "idle/c"));
    for gate in &mut gates {
        write(gate, "docs", next).assert_ok();
        assert_eq!(gate.stop(), Some(0));
        gate.start();
        write(gate, "idle", idle).assert_ok();
        write(gate, "docs", next).assert_ok();
        assert!(!is_explained(gate, "docs", present) && !is_explained(gate, "other", 899));
    }
}

#[test]
fn many_resets_share_their_round_trips_to_etcd() {
    const MARKS: i64 = 300;
    for active in ["one", "all"] {
        let (etcd, stub) = (Etcd::one(), Stub::start());
        let far = far_away(port_of(&etcd.endpoint(0)), Duration::from_millis(20));
        let mut setup = setup(&etcd.endpoint(0).replace("http", "etcd"), "watch: false");
        setup.store = format!("{{ kind: etcd, endpoints: ['http://127.0.0.1:{far}'], active: {active} }}");
        let gate = setup.start(stub.port);
        std::thread::scope(|scope| {
            for first in 0..30 {
                let (gate, folders) = (&gate, (first..MARKS).step_by(30));
                scope.spawn(move || {
                    folders.for_each(|n| _ = write(gate, &format!("docs{n}"), 90_000).assert_ok())
                });
            }
        });
        let before = etcd.control().revision();
        let (code, said) = reset(&gate, &["jobs", "--yes"]);
        assert!(code == 0 && said.contains("lowered 300 marks"), "{said}");
        let transactions = etcd.control().revision() - before;
        assert!(transactions < MARKS / 3, "{active}: {transactions}");
        let trail = get(&gate, "audit?limit=1000").to_string();
        assert_eq!(trail.matches("lock service jobs: restored").count() as i64, MARKS);
        write(&gate, "docs299", 50_000).assert_ok();
    }
}

#[test]
fn restores_of_zookeeper_are_found_without_a_job() {
    let mut server = Service::zookeeper();
    let url = format!("zookeeper://127.0.0.1:{}", server.port);
    assert_restores_are_found(&url, RULE, &mut |restores| {
        let script = if restores {
            "rm -r data && cp -a backup data"
        } else {
            "cp -a data backup"
        };
        run(backends::program("/bin/sh", server.folder.path()).args(["-c", script])).assert_success();
        if restores {
            server.restart();
        }
    });
}

#[test]
fn restores_of_consul_are_found_without_a_job() {
    let Some(consul) = Consul::start() else { return };
    let (url, mut backup) = (format!("consul://127.0.0.1:{}", consul.port), Vec::new());
    assert_restores_are_found(
        &url,
        &RULE.replace("Fencing-Token", "Fencing-Token, format: pair"),
        &mut |restores| match restores {
            true => {
                _ = ask("PUT", "/v1/snapshot")
                    .body(backup.clone())
                    .send(consul.port)
                    .assert_ok()
            }
            false => backup = ask("GET", "/v1/snapshot").send(consul.port).body,
        },
    );
}

/// `backup` takes a backup, or restores it.
fn assert_restores_are_found(url: &str, rule: &str, backup: &mut dyn FnMut(bool)) {
    let entry = |name, folder| {
        format!("{{ name: {name}, url: '{url}', lock: locks/{folder}, resource: bucket/{folder} }}")
    };
    let locks = format!("locks: [{}, {}]", entry("jobs", "docs"), entry("others", "other"));
    let (_stub, mut gate) = start_with(Setup::rules(rule).top(&locks));
    let lock = Lock {
        url: format!("{url}/locks/docs"),
        ttl: "50s",
        options: &[],
    };
    let job = |gate: &Gate| {
        let via = format!("URL=http://127.0.0.1:{}/docs/a", gate.port);
        lock.run(
            &["--via", &via],
            "echo $FENCING_TOKEN; curl -so /dev/null -X PUT -d a $URL",
        )
    };
    job(&gate);
    backup(false);
    for restarts in [false, true] {
        let jobs: Vec<_> = (0..15).map(|_| job(&gate)).collect();
        assert!(jobs.iter().all(|(code, _)| *code == 0), "{jobs:?}");
        assert!(!is_explained(&gate, "docs", jobs[0].1.lines().next().unwrap()));
        assert!(reset(&gate, &["jobs", "--yes"]).1.contains("lowered 0 marks"));
        backup(true);
        if restarts {
            gate.stop();
            gate.start();
        }
        wait_for_alarm(&gate, true);
        let (code, said) = job(&gate);
        assert!(code == 76 && said.contains(SAID), "{said}");
        let (code, listed) = reset(&gate, &["jobs", "--yes"]);
        assert!(
            code == 0 && listed.contains("entry others has the same service. Reset it too, if you haven't"),
            "{listed}"
        );
        wait_for_alarm(&gate, false);
        assert!(!is_explained(&gate, "docs", said.lines().next().unwrap()));
    }
}

#[test]
fn hold_names_a_cause_that_comes_after_its_first_refusal() {
    let (_stub, gate) = start_with(setup("exec:cat token || echo 9", "watch: false, confirm: true"));
    write(&gate, "docs", 9).assert_ok();
    std::fs::write(gate.folder.path().join("token"), "3").unwrap();
    let via = format!("URL=http://127.0.0.1:{}/docs/a", gate.port);
    let script = "until curl -s -X PUT -d a $URL | grep -q 'went back'; do sleep 0.2; done";
    let (_, said) = super::hold::run(super::hold::hold("exec:echo 3", &["--via", &via], script));
    assert!(said.contains("reset-service"), "{said}");
}

/// Here an old holder raises the mark. The watch does that too, if it sees the end of such a holder late.
#[test]
fn alarm_stays_while_the_mark_rises_and_ends_when_the_tokens_catch_up() {
    let (_stub, gate) = start_with(setup("exec:cat token || echo 3", "watch: true"));
    write(&gate, "docs", 9).assert_ok();
    wait_for_alarm(&gate, true);
    write(&gate, "docs", 10).assert_ok();
    // The gate looks once a second.
    for _ in 0..10 {
        assert!(is_explained(&gate, "docs", 3));
        std::thread::sleep(Duration::from_millis(200));
    }
    assert_eq!(gate.log().matches("a lock service's tokens went back").count(), 1);

    std::fs::write(gate.folder.path().join("token"), "20").unwrap();
    wait_for_alarm(&gate, false);
    write(&gate, "docs", 20).assert_ok();
    assert!(!is_explained(&gate, "docs", 10));
}

/// These tokens follow the clock. They go back only if the lost ones were ahead of it.
#[test]
fn restore_of_a_table_in_postgres_is_named_and_repaired() {
    let db = Database::primary(Kind::Postgres);
    let url = format!("postgres://me:{PASSWORD}@{}/app", db.address());
    let lock = Lock {
        url: format!("{url}?lock=locks/docs"),
        ttl: "50s",
        options: &[],
    };
    assert_eq!(lock.run(&[], "true").0, 0);
    db.sql("CREATE TABLE backup AS TABLE fencegate_locks; UPDATE fencegate_locks SET epoch = 2 * epoch");
    assert_short_job_is_let_in_again(&url, &lock, &|| {
        db.sql("DELETE FROM fencegate_locks; INSERT INTO fencegate_locks TABLE backup");
    });
}

#[test]
fn loss_of_the_keys_in_redis_is_named_and_repaired() {
    let server = Server::start();
    let url = format!("redis://127.0.0.1:{}", server.port);
    let lock = Lock {
        url: format!("{url}/locks/docs"),
        ttl: "50s",
        options: &[],
    };
    assert_eq!(lock.run(&[], "true").0, 0);
    let ahead =
        b"for _, key in ipairs(redis.call('KEYS', '*')) do redis.pcall('INCRBY', key, '1000000000000') end";
    let mut client = server.client();
    client.send_bytes(&written(&[b"EVAL", ahead, b"0"]));
    client.reply();
    assert_short_job_is_let_in_again(&url, &lock, &|| drop(server.client().ask("FLUSHALL")));
}

fn assert_short_job_is_let_in_again(url: &str, lock: &Lock, restore: &dyn Fn()) {
    let (_stub, gate) = start_with(setup(url, "confirm: true"));
    let place = format!("http://127.0.0.1:{}/docs/a", gate.port);
    let job = || lock.run(&["--claim", &place], "true");
    assert_eq!(job().0, 0);
    restore();
    assert_eq!(job().0, 76);
    wait_for_alarm(&gate, true);
    assert!(job().1.contains(SAID));
    let holder = Holder::start(lock);
    let token = holder.words[0].clone();
    let (code, said) = reset(&gate, &["jobs", "--yes"]);
    assert!(code == 0 && said.contains(&format!("-> {token}")), "{said}");
    write(&gate, "docs", &token).assert_ok();
    wait_for_alarm(&gate, false);
    holder.finish();
    assert_eq!(job().0, 0);
    assert!(!is_explained(&gate, "docs", &token));
}

#[test]
fn stale_holder_lagging_answer_and_operators_raise_give_no_alarm() {
    let (_stub, gate) = start_with(setup(
        "exec:echo >> asked; cat lag && rm lag || echo 7",
        "watch: false, confirm: true",
    ));
    let file = |name| gate.folder.path().join(name);
    write(&gate, "docs", 7).assert_ok();
    gate.raise("bucket/idle", 8);
    std::fs::write(file("lag"), "6").unwrap();
    wait_until("four looks", || {
        assert!(!is_explained(&gate, "docs", 6) && !is_explained(&gate, "idle", 7));
        std::fs::read(file("asked")).unwrap().len() > 5
    });
    assert!(!gate.log().contains("went back"));
    assert!(reset(&gate, &["jobs"]).1.contains("sees no sign"));
}

#[test]
fn reset_leaves_what_is_not_the_services_alone_or_is_unknown() {
    let locks = "locks: [{ name: jobs, url: 'exec:false', lock: l, resource: bucket/docs }]";
    let (stub, gate) = start_with(Setup::rules(&rule_with(RULE, "forget_after: 1s")).top(locks));
    write(&gate, "idle", 9).assert_ok();
    wait_until("the floor", || get(&gate, "floors")["floors"][0].is_object());
    let (code, said) = reset(&gate, &["jobs", "--yes"]);
    assert!(code == 1 && said.contains("floor bucket/*: 9 stays"), "{said}");
    write(&gate, "idle", 8).assert_status(412, "stale-token");
    assert!(reset(&gate, &["job", "--yes"]).1.contains("jobs"));

    let gate = Setup::rules(RULE).top(locks).start(stub.port);
    write(&gate, "docs", 9).assert_ok();
    assert_eq!(reset(&gate, &["jobs", "--yes"]).0, 1);
    assert_eq!(fences(&gate)[0]["mark"], "9");
}

fn setup(url: &str, keys: &str) -> Setup {
    let rules = "
      - { name: other, match: { path: '/other/a' }, resource: other, token: { header: Fencing-Token } }
      - { name: brief, match: { path: '/brief/{id}/a' }, resource: 'bucket/brief/{id}', token: { header: Fencing-Token }, forget_after: 1s }";
    Setup::rules(&format!("{rules}{RULE}")).top(&format!(
        "locks: [{{ name: jobs, url: '{url}', lock: 'locks/{{b}}', resource: 'bucket/{{b}}', {keys} }}, \
         {{ name: others, url: 'exec:echo 900', lock: other, resource: other }}]"
    ))
}

/// Writes again while the gate or the service is not ready.
fn write(gate: &Gate, folder: &str, token: impl ToString) -> Reply {
    let mut reply = None;
    let request = || {
        ask("PUT", &format!("/{folder}/a"))
            .token(token.to_string())
            .body("text")
    };
    wait_until("an answer", || reply.insert(gate.send(request())).status != 503);
    reply.unwrap()
}

/// Whether the refusal of this stale token says that the tokens went back.
#[track_caller]
fn is_explained(gate: &Gate, folder: &str, token: impl ToString) -> bool {
    write(gate, folder, token)
        .assert_status(412, "stale-token")
        .json()["detail"]
        .to_string()
        .contains(SAID)
}

#[track_caller]
/// A restarted ZooKeeper listens long before it serves, and the gate's first attempt may have to time out.
fn wait_for_alarm(gate: &Gate, is_on: bool) {
    poll("the metric", Duration::from_secs(90), || {
        ((gate.metric("fencegate_lock_service_went_back", &["jobs"]) > 0.0) == is_on).then_some(())
    });
}

fn get(gate: &Gate, path: &str) -> Value {
    let head = format!("GET /api/v1/{path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n");
    Conn::open(gate.admin).send(&head).reply().json()
}

fn reset(gate: &Gate, arguments: &[&str]) -> (i32, String) {
    let output = Command::new(program())
        .args(["fences", "reset-service", "--reason", "restored", "--admin"])
        .arg(format!("http://127.0.0.1:{}", gate.admin))
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}
