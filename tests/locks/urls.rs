//! A lock's URL keeps its key, so that two versions of `hold` exclude each other, and no message shows its password.

use crate::harness::etcd::Etcd;
use crate::harness::redis::Server;
use crate::locks::hold::{hold, run};

/// What follows the host, and the lock that it names.
const NAMES: [(&str, &str); 13] = [
    ("/job", "job"),
    ("/2/job", "2/job"),
    ("/0", "0"),
    ("/job?db=2", "job?db=2"),
    ("/2?lock=job", "2?lock=job"),
    ("?db=2/job", "job"),
    ("/job#a", "job#a"),
    ("//job/", "/job/"),
    ("/a/../b/./c", "a/../b/./c"),
    ("/a%2Fb%20c+d e", "a/b c+d e"),
    ("/Näme@host:1", "Näme@host:1"),
    ("/{a}b", "{a}b"),
    ("/job ", "job "),
];

#[test]
fn urls_of_redis_keep_their_database_and_key() {
    let server = Server::start();
    let script = format!(
        "redis-cli -p {} --raw KEYS '*' | grep -v :fencing-token",
        server.port
    );
    for (rest, name) in NAMES {
        let url = format!("redis://127.0.0.1:{}{rest}", server.port);
        let output = hold(&url, &["--try"], &script).output().unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            format!("{name}\n"),
            "{output:?}"
        );
    }
}

#[test]
fn urls_of_etcd_keep_their_prefix() {
    let etcd = Etcd::one();
    let endpoint = etcd.endpoint(0);
    let script = format!("ETCDCTL_API=3 etcdctl --endpoints {endpoint} get --prefix --keys-only ''");
    for (rest, name) in NAMES {
        let url = endpoint.replace("http://", "etcd://") + rest;
        let output = hold(&url, &["--try"], &script).output().unwrap();
        let key = String::from_utf8_lossy(&output.stdout);
        assert_eq!(
            key.rsplit_once('/').map(|(prefix, _)| prefix),
            Some(name),
            "{output:?}"
        );
    }
}

#[test]
fn the_warning_of_a_doubtful_url_offers_a_form_that_takes_the_meant_lock() {
    let server = Server::start();
    let service = format!("redis://127.0.0.1:{}", server.port);
    for doubtful in ["/2/job", "/job?db=2"] {
        let (code, printed) = run(hold(&format!("{service}{doubtful}"), &[], "true"));
        assert!(
            code == 0 && printed.contains("/2 --name nightly"),
            "{code}: {printed}"
        );
    }
    let script = format!("[ $(redis-cli -p {} -n 2 EXISTS job) = 1 ]", server.port);
    for database in ["/2", "/?db=2", "?db=2"] {
        let (code, printed) = run(hold(&format!("{service}{database}"), &["--name", "job"], &script));
        assert!(code == 0 && !printed.contains("--name"), "{code}: {printed}");
    }
}

#[test]
fn the_gate_shows_no_piece_of_a_password_either() {
    for url in [
        "redis://me:1?hunter/swordfish@h/0",
        "postgres://me:1/hunter?swordfish=x@h/app",
    ] {
        let said = fencegate::internals::locks::ServiceUrl::parse(url).unwrap_err();
        assert!(!said.contains("hunter") && !said.contains("swordfish"), "{said}");
    }
}

#[test]
fn no_piece_of_a_password_with_a_plain_slash_is_shown() {
    // Up to the slash, the last two look like a host and a port on this machine.
    for login in [
        "me:hunter/swordfish",
        "localhost:1/swordfish",
        "me:hunter@127.0.0.9:1/swordfish",
    ] {
        for scheme in [
            "etcd",
            "zookeeper",
            "consul",
            "redis",
            "rediss",
            "postgres",
            "mysql",
        ] {
            let url = format!("{scheme}://{login}@127.0.0.1:1/app?lock=nightly");
            let (code, printed) = run(hold(&url, &["--wait", "100ms"], "true"));
            let pieces = ["hunter", "swordfish", "localhost:1", "127.0.0.9"];
            let is_shown = pieces.iter().any(|piece| printed.contains(piece));
            assert!(code == 125 && !is_shown, "{url}: {code}: {printed}");
        }
    }
}
