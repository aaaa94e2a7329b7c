//! The gate follows the one host of a database that takes writes.

use std::mem::ManuallyDrop;
use std::process::Command;

use crate::databases::client::{Login, Protocol};
use crate::databases::database::Database as Shared;
use crate::harness::backends::free_port;
use crate::harness::etcd::Etcd;
use crate::harness::failover::{Holders, assert_has_primary, assert_in_order, wait_for_upstream};
use crate::harness::gate::sessions::wait_for_metric;
use crate::harness::gate::{Gate, Pki, Setup, program, wait_until};
use crate::harness::locks::{Database, Kind, PASSWORD};
use crate::harness::secrets::Secrets;

#[test]
fn promoted_standby_replaces_a_primary_that_still_runs() {
    let pair = Pair::start(Kind::Postgres);
    let (old, new) = (&pair.old, &pair.new);
    let mut gate = pair.gate();
    let holders = pair.holders(&gate);
    holders.wait_for_writes();
    let mut idle = login(old, gate.port).user("other").open();

    new.promote();
    wait_for_upstream(&gate, "primary", Some(new.port()), "timeline 1");
    wait_until("the session's end", || idle.is_closed());
    old.wait_for("SELECT count(*) FROM pg_stat_activity WHERE usename = 'job'", "0");
    holders.wait_for_writes();
    pair.assert_no_stale_write(&gate, holders);

    // A new gate sees which one is the newer, and doesn't go back when that is gone.
    gate.start();
    wait_for_upstream(&gate, "primary", Some(new.port()), "timeline 1");
    gate.reload();
    new.kill();
    wait_for_upstream(&gate, "no-primary", None, "timeline 1");
    assert_has_primary(&gate, false);
    shared(old).assert_refused(
        login(old, gate.port).token(1_000_000).try_open().map(drop),
        "upstream-unreachable",
    );
}

#[test]
fn no_start_goes_back_to_an_old_primary_until_an_operator_says_so() {
    let (pair, etcd) = (Pair::start(Kind::Postgres), Etcd::one());
    let in_etcd = |active: &str| {
        let mut setup = pair.setup();
        let endpoints = etcd.endpoints();
        setup.store =
            format!("{{ kind: etcd, endpoints: {endpoints:?}, prefix: /{active}/, active: {active} }}");
        setup
    };
    let mut gates = [pair.setup(), in_etcd("one"), in_etcd("all")].map(|setup| setup.start(0));
    // This gate never reaches the new primary.
    let cut_off = in_etcd("all")
        .url(&format!(
            "postgres://127.0.0.1:{},{}",
            free_port(),
            pair.old.address()
        ))
        .start(0);
    wait_for_upstream(&cut_off, "primary", Some(pair.old.port()), "");
    pair.new.promote();
    for gate in &gates {
        wait_for_upstream(gate, "primary", Some(pair.new.port()), "timeline 1");
    }
    pair.new.kill();
    for gate in &mut gates {
        wait_for_upstream(gate, "no-primary", None, "timeline 1");
        gate.stop();
        gate.start();
        wait_for_upstream(gate, "no-primary", None, "timeline 1");
    }
    wait_for_upstream(&cut_off, "no-primary", None, "--forget-primary");

    // Other addresses of the same servers change nothing.
    let [with_folder, ..] = &mut gates;
    with_folder.setup.url = with_folder.setup.url.replace("127.0.0.1", "localhost");
    with_folder.reload();
    wait_for_upstream(with_folder, "no-primary", None, "timeline 1");
    with_folder.setup.url = pair.setup().url;
    assert!(
        !with_folder
            .try_reload(&["--forget-primary", "other"])
            .status
            .success()
    );

    for gate in &mut gates {
        assert!(gate.try_reload(&["--forget-primary", "store"]).status.success());
        wait_for_upstream(gate, "primary", Some(pair.old.port()), "");
        gate.stop();
        gate.start();
        wait_for_upstream(gate, "primary", Some(pair.old.port()), "");
    }
    wait_for_upstream(&cut_off, "primary", Some(pair.old.port()), "");
    login(&pair.old, cut_off.port)
        .token(5)
        .open()
        .run("INSERT INTO writes (n) VALUES (5)");
}

#[test]
fn replaced_mariadb_is_not_used_after_a_restart_before_it_was_read_only() {
    let pair = Pair::start(Kind::Mysql);
    let (old, mut gate) = (&pair.old, pair.gate());
    old.service.signal(libc::SIGSTOP);
    wait_for_upstream(&gate, "unconfirmed", Some(old.port()), "");
    pair.new.promote();
    wait_for_upstream(&gate, "primary", Some(pair.new.port()), "");
    gate.stop();
    pair.new.kill();
    old.service.signal(libc::SIGCONT);
    gate.start();
    wait_for_upstream(&gate, "no-primary", None, "has been the primary after it");
    old.sql("SET GLOBAL read_only = ON");
    wait_for_upstream(&gate, "no-primary", None, "read_only is on");
    old.sql("SET GLOBAL read_only = OFF");
    wait_for_upstream(&gate, "primary", Some(old.port()), "");
}

#[test]
fn hung_primary_is_left_and_its_open_write_is_in_doubt() {
    let pair = Pair::start(Kind::Postgres);
    let mut gate = pair.gate();
    gate.setup.settle_after = "10m".into();
    gate.reload();
    let mut holder = login(&pair.old, gate.port).token(5).open();
    holder.send("INSERT INTO writes (n) SELECT 5 FROM pg_sleep(600)");
    pair.old.wait_for(
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
        "1",
    );
    pair.old.service.signal(libc::SIGSTOP);
    wait_for_upstream(&gate, "unconfirmed", Some(pair.old.port()), "no answer");

    pair.new.promote();
    shared(&pair.old).assert_refused(holder.answer(), "upstream-failed");
    wait_for_metric(&gate, "fencegate_in_doubt_writes", &[], 1.0);
    wait_for_upstream(&gate, "primary", Some(pair.new.port()), "no answer");
    login(&pair.new, gate.port)
        .token(5)
        .open()
        .run("INSERT INTO writes (n) VALUES (5)");
}

#[test]
fn mariadb_is_followed_through_a_switch_over_and_two_primaries_stop_the_gate() {
    let pair = Pair::start(Kind::Mysql);
    let (old, new) = (&pair.old, &pair.new);
    let mut gate = pair.gate();
    let holders = pair.holders(&gate);
    holders.wait_for_writes();

    old.sql("SET GLOBAL read_only = ON");
    wait_for_upstream(&gate, "no-primary", None, "read_only is on");
    let count = "SELECT count(*) FROM writes";
    new.wait_for(count, &old.sql(count));
    new.promote();
    wait_for_upstream(&gate, "primary", Some(new.port()), "");
    holders.wait_for_writes();
    assert_eq!(pair.assert_no_stale_write(&gate, holders), 0, "writes are lost");

    // The statement of an older holder is stopped on the new primary.
    let mut older = login(new, gate.port).token(1_000_000).open();
    older.send("SELECT SLEEP(600)");
    new.wait_for(
        "SELECT count(*) FROM information_schema.processlist WHERE state = 'User sleep'",
        "1",
    );
    let mut newer = login(new, gate.port).token(1_000_001).open();

    old.sql("SET GLOBAL read_only = OFF");
    wait_for_upstream(&gate, "no-primary", None, "both take writes");
    wait_until("the session's end", || newer.is_closed());
    gate.start();
    wait_for_upstream(&gate, "no-primary", None, "both take writes");
    old.kill();
    wait_for_upstream(&gate, "primary", Some(new.port()), "nothing listens");
}

#[test]
fn each_host_needs_a_certificate_for_its_own_name() {
    let (pki, secrets) = (Pki::new(), Secrets::folder());
    pki.issue("server", &["localhost"]);
    for server in [
        Database::postgres_with_tls(&pki),
        Database::mariadb_with_tls(&pki),
    ] {
        add_users(&server);
        // The first host of the URL has another name than the one that runs.
        let hosts = format!("127.0.0.1:{},localhost:{}", free_port(), server.port());
        let mut gate = setup(&server, &hosts, &secrets)
            .upstream(&pki.upstream())
            .start(0);
        gate.wait_for_log("the upstream has a primary");
        assert_eq!(login(&server, gate.port).token(1).open().run("SELECT 7"), ["7"]);
        gate.setup.url = gate.setup.url.replace("localhost", "127.0.0.1");
        gate.reload();
        wait_for_upstream(&gate, "no-primary", None, "certificate");
    }
}

#[test]
fn check_says_what_several_servers_need() {
    let folder = tempfile::tempdir().unwrap();
    for (protocol, upstream, says) in [
        ("postgres", "url: 'postgres://a,b', username: gate", "ok"),
        ("postgres", "url: 'postgres://a,b'", "add username"),
        ("mysql", "url: 'mysql://gate@a,b'", "use the keys username"),
        (
            "mysql",
            "url: 'postgres://a,b', username: gate",
            "mysql://HOST:PORT,HOST:PORT",
        ),
        (
            "mysql",
            "url: 'mysql://a,127.0.0.1:7000', username: gate",
            "own address",
        ),
        (
            "redis",
            "url: 'redis+sentinel://a,b,c/main', sentinel_tls: false",
            "ok",
        ),
        ("redis", "url: 'redis+sentinel://a,b,c'", "MASTER_NAME"),
        (
            "redis",
            "url: 'tcp://a:1', sentinel_tls: true",
            "needs a url such as",
        ),
        (
            "redis",
            "url: 'sentinel://a/main', sentinel_username: u",
            "sentinel_password_file too",
        ),
    ] {
        let rule = match protocol {
            "redis" => "match: { keys: a }, token: { connection: true }",
            _ => "token: { proxy_tlv: 0xE1 }",
        };
        let text = format!(
            "store: {{ kind: memory }}\nlisteners:\n- {{ name: a, bind: '127.0.0.1:7000', protocol: {protocol}, \
             upstream: {{ {upstream} }}, rules: [{{ name: a, resource: a, {rule} }}] }}\n"
        );
        let path = folder.path().join("fencegate.yaml");
        std::fs::write(&path, text).unwrap();
        let output = Command::new(program())
            .args(["check", "-c"])
            .arg(path)
            .output()
            .unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            said.contains(says) && output.status.success() == (says == "ok"),
            "{upstream}: {said}"
        );
    }
}

/// A primary with an empty table `writes`, and its replica.
struct Pair {
    old: Database,
    new: Database,
    secrets: Secrets,
}

impl Pair {
    fn start(kind: Kind) -> Pair {
        let old = Database::primary(kind);
        add_users(&old);
        let new = Database::replica(&old, old.port());
        login(&old, old.port())
            .open()
            .run("CREATE TABLE writes (id serial, n bigint)");
        new.wait_for("SELECT count(*) FROM writes", "0");
        let secrets = Secrets::folder();
        Pair { old, new, secrets }
    }

    fn setup(&self) -> Setup {
        let hosts = format!("{},{}", self.new.address(), self.old.address());
        setup(&self.old, &hosts, &self.secrets)
    }

    fn gate(&self) -> Gate {
        let gate = self.setup().start(0);
        wait_for_upstream(&gate, "primary", Some(self.old.port()), "");
        gate
    }

    fn holders(&self, gate: &Gate) -> Holders {
        let login = login(&self.old, gate.port);
        Holders::start(move |token| {
            let mut client = login.clone().token(token).try_open().ok()?;
            Some(move || {
                client
                    .ask(&format!("INSERT INTO writes (n) VALUES ({token})"))
                    .is_ok()
            })
        })
    }

    /// Gives the number of lost writes.
    fn assert_no_stale_write(&self, gate: &Gate, holders: Holders) -> usize {
        let acknowledged = holders.stop();
        shared(&self.new).assert_refused(
            login(&self.new, gate.port).token(1).try_open().map(drop),
            "stale-token",
        );
        let rows = self.new.sql("SELECT n FROM writes ORDER BY id");
        let stored: Vec<u64> = rows.lines().map(|n| n.parse().unwrap()).collect();
        assert_in_order(&stored, &acknowledged)
    }
}

/// The gate asks as the user `me`, which has no special rights.
fn setup(server: &Database, hosts: &str, secrets: &Secrets) -> Setup {
    let rules = [
        "name: free, match: { user: other }, resource: free, token: { SOURCE: fencegate.token }, missing: pass",
        "name: all, resource: db, token: { SOURCE: fencegate.token }",
    ];
    let mut setup = shared(server).setup_with(&rules).settle_after("1s");
    setup.upstream = vec![
        "username: me".into(),
        format!("password_file: {}", secrets.put("password", PASSWORD)),
    ];
    setup.url(&format!("{}://{hosts}", server.scheme()))
}

/// It is never dropped, because that would drop its database.
fn shared(server: &Database) -> ManuallyDrop<Shared> {
    ManuallyDrop::new(Shared {
        name: "app".into(),
        port: server.port(),
        is_oracle: false,
        protocol: match server.kind {
            Kind::Postgres => Protocol::Postgres,
            Kind::Mysql => Protocol::Mysql,
        },
    })
}

/// The tests' client knows no SCRAM, so it needs users of its own in PostgreSQL.
fn add_users(server: &Database) {
    if server.kind == Kind::Postgres {
        server.sql(&format!(
            "SET password_encryption = md5; CREATE USER job SUPERUSER PASSWORD '{PASSWORD}'; \
             CREATE USER other PASSWORD '{PASSWORD}'; \
             COPY (VALUES ('host all,replication all 127.0.0.1/32 md5')) TO '{}'; SELECT pg_reload_conf()",
            server.path("data/pg_hba.conf")
        ));
    }
}

fn login(server: &Database, port: u16) -> Login {
    let shared = shared(server);
    shared.login(port).user(shared.pick("job", "me"))
}
