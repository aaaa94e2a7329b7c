//! `fencegate init`. `init.py` follows what it prints on several hosts, up to a passing `verify`.

use std::fs;

use super::{Job, on_several_hosts};
use crate::harness::backends::{free_port, run};
use crate::harness::gate::{self, Pki, Setup, start_with};
use crate::harness::locks::{Database, PASSWORD, Service};
use crate::harness::programs::{mariadb_11, python_with};

#[test]
fn the_printed_steps_protect_mariadb_and_webdav() {
    on_several_hosts("init.py", "mariadb_and_webdav");
}

#[test]
fn a_client_of_mariadb_11_gets_tls_on_a_safe_way_and_else_the_hint() {
    python_with(&["MySQLdb"]);
    if mariadb_11().is_some() {
        on_several_hosts("mariadb_tls.py", "each_way");
    }
}

#[test]
fn bypass_takes_mariadbs_automatic_certificate_unless_the_url_asks_for_a_check() {
    on_several_hosts("mariadb_tls.py", "automatic_certificate");
}

#[test]
fn the_printed_steps_protect_redis_alone_with_sentinel_and_as_a_cluster() {
    on_several_hosts("init.py", "redis");
}

#[test]
fn it_only_reads_and_overwrites_nothing() {
    let (job, (store, gate)) = (Job::new(), start_with(Setup::default()));
    let file = job.locks.folder.path().join("fence.yaml");
    let init = |urls: &str| run(&mut job.command(&format!("init {urls}")));
    let good = format!("http://127.0.0.1:{}/orders", store.port);
    let wrong = [
        (format!("http://127.0.0.1:{}/orders", gate.port), "this is a gate"),
        (
            format!("redis://:{PASSWORD}@127.0.0.1:{}", free_port()),
            "refused",
        ),
        (format!("postgres://me:{PASSWORD}/x@127.0.0.1/app"), "%2F"),
        (format!("{good}{{a}}"), "by hand"),
        (format!("{good}/inner/"), "name only one"),
        ("orders".into(), "no URL"),
    ];
    for (url, hint) in wrong {
        let output = init(&format!("{good} {url}"));
        assert!(
            output.assert_failure().err.contains(hint) && !output.err.contains(PASSWORD),
            "{output:?}"
        );
        assert!(!file.exists());
    }
    init(&good).assert_success();
    fs::write(&file, "mine").unwrap();
    assert!(init(&good).assert_failure().err.contains("-o"));
    assert_eq!(fs::read_to_string(&file).unwrap(), "mine");
    assert!(store.look(|seen| {
        seen.arrived
            .iter()
            .all(|request| ["GET", "HEAD", "OPTIONS"].contains(&&*request.method))
    }));
}

#[test]
fn an_applications_url_is_taken_and_its_password_stays_out() {
    let (job, store) = (Job::new(), Service::postgres());
    let urls = [
        format!(
            "postgresql+psycopg://me:{PASSWORD}@localhost:{}/app?sslmode=disable",
            store.port
        ),
        format!(
            "jdbc:postgresql://127.0.0.1:{}/app?user=me&password={PASSWORD}",
            store.port
        ),
    ];
    for (at, url) in urls.iter().enumerate() {
        let output = run(job
            .command(&format!("init {url} -o {at}.yaml"))
            .env_remove("PGPASSWORD"));
        let printed = &output.assert_success().out;
        assert!(printed.contains("Put them back"), "{printed}");
        assert!(
            printed.contains(&format!("DATABASE_URL={}", url.split("//").next().unwrap())),
            "{printed}"
        );
        let file = fs::read_to_string(job.locks.folder.path().join(format!("{at}.yaml"))).unwrap();
        assert!(!format!("{output:?}{file}").contains(PASSWORD), "{printed}{file}");
        assert_eq!(
            run(&mut job.command(&format!("check -c {at}.yaml")))
                .assert_success()
                .err,
            ""
        );
    }
}

#[test]
fn the_gate_gets_tls_where_the_certificate_can_be_checked() {
    let (job, pki) = (Job::new(), Pki::new());
    for store in [
        Database::postgres_with_tls(&pki),
        Database::mariadb_with_tls(&pki),
    ] {
        let init = |query: &str| {
            let _is_first = fs::remove_file(job.locks.folder.path().join("fence.yaml"));
            run(&mut job.command(&format!(
                "init {}://me@{}/app{query}",
                store.scheme(),
                store.address()
            )))
        };
        let file = || fs::read_to_string(job.locks.folder.path().join("fence.yaml")).unwrap();
        let output = init("?sslmode=prefer");
        assert!(
            output.assert_success().out.contains("without TLS") && output.err.is_empty(),
            "{output:?}"
        );
        assert_eq!(
            init(&format!("?sslrootcert={}", pki.show("ca.pem")))
                .assert_success()
                .err,
            ""
        );
        assert!(file().to_lowercase().contains("mode=verify"), "{}", file());
        let words = format!(
            "init -o {0}.yaml {0}://me@{1}/app",
            store.scheme(),
            store.address()
        );
        run(job.command(&words).env("SSL_CERT_FILE", pki.path("ca.pem"))).assert_success();
        let written = job.locks.folder.path().join(format!("{}.yaml", store.scheme()));
        assert!(fs::read_to_string(written).unwrap().contains("ca_file"));
        if store.scheme() == "mysql" {
            let output = init(&format!(
                "?ssl-mode=VERIFY_IDENTITY&ssl-ca={}",
                pki.show("ca.pem")
            ));
            // Twice for the lock, and once for --store.
            assert_eq!(
                output
                    .assert_success()
                    .out
                    .matches("?ssl-mode=VERIFY_IDENTITY&ssl-ca=")
                    .count(),
                3
            );
            store.sql("ALTER USER me REQUIRE SSL");
            assert!(init("").assert_failure().err.contains("sslrootcert=FILE"));
        }
    }
}

#[test]
fn oracles_mysql_is_found_and_checked_with_its_own_certificate_and_a_first_login() {
    let far = "CREATE USER far ACCOUNT LOCK;";
    let Some(store) = Service::oracle_with(&[], &[], far) else {
        return;
    };
    let (job, address) = (Job::new(), format!("127.0.0.1:{}/app", store.port));
    assert!(
        run(&mut job.command(&format!("init mysql://me@{address}")))
            .assert_success()
            .out
            .contains("Found MySQL")
    );
    let gate = gate::sessions::database("mysql").start(store.port);
    let words = format!(
        "--via A=mysql://me@127.0.0.1:{}/app --store mysql://far@{address}",
        gate.port
    );
    job.verify(&words)
        .assert_passes("direct-write")
        .assert_passes("proof");
}
