//! A server below the supported versions gets one warning, and still does its work.
//!
//! The servers are real, and a relay replaces the version in their responses.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::thread::spawn;

use regex::bytes::Regex;
use serde_json::json;

use crate::databases::database::{Database, insert};
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, Setup, Stub, program, wait_until};
use crate::harness::locks::{Consul, PASSWORD, Service};
use crate::harness::redis::{self, Client, RULES, Server};

const WARNING: &str = "and fencegate supports";

/// The group of each pattern is the start of a version. The other text takes its place, filled up with zeros.
type Disguise = (&'static str, &'static str);
const REDIS_5: Disguise = (r"redis_version:(\d+\.\d+)", "5.");
const POSTGRES_12: Disguise = (r"server_version\x00(\d+)", "12");
const MARIADB_10_4: Disguise = (r"(1\d\.\d+\.\d+)-MariaDB", "10.4.");
const ETCD_3_3: Disguise = (r"\x12[\x05\x06](3\.\d)\.\d", "3.3");
const CONSUL_1_0: Disguise = (r#""Version": ?"(1\.\d+)\."#, "1.");
const ZOOKEEPER_3_5: Disguise = (r"Zookeeper version: (3\.\d)", "3.5");

#[test]
fn the_gate_warns_once_of_an_old_redis() {
    let server = Server::start();
    for (port, warnings) in [(server.port, 0), (disguised(server.port, REDIS_5), 1)] {
        let gate = redis::setup(RULES).start(port);
        for token in [33, 34] {
            assert_eq!(Client::holder(&gate, token).ask("SET orders:1 x"), "+OK");
        }
        assert_gate_warns(&gate, warnings, &format!("127.0.0.1:{port} is Redis 5.0"));
    }
}

#[test]
fn the_gate_warns_once_of_an_old_database() {
    for (db, disguise, name) in [
        (Database::postgres(), POSTGRES_12, "PostgreSQL 12."),
        (Database::mariadb_only(), MARIADB_10_4, "MariaDB 10.4."),
    ] {
        for (port, warnings) in [(db.port, 0), (disguised(db.port, disguise), 1)] {
            let gate = db.setup("").start(port);
            for token in [33, 34] {
                db.holder(&gate, token).run(&insert(token));
            }
            assert_gate_warns(&gate, warnings, &format!("127.0.0.1:{port} is {name}"));
        }
    }
}

#[test]
fn the_gate_and_hold_warn_once_of_an_old_etcd() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let port = disguised(etcd.members[0].client_port, ETCD_3_3);
    let store = format!("{{ kind: etcd, endpoints: [\"http://127.0.0.1:{port}\"] }}");
    let setup = Setup {
        store,
        ..Setup::default()
    };
    let gate = setup.start(stub.port);
    assert_gate_warns(&gate, 1, "is etcd 3.3.");
    assert_hold_warns(&format!("etcd://127.0.0.1:{port}/job"), "is etcd 3.3.");
}

#[test]
fn hold_warns_once_of_an_old_redis() {
    let server = Server::start();
    let port = disguised(server.port, REDIS_5);
    assert_hold_warns(&format!("redis://127.0.0.1:{port}/job"), "is Redis 5.0");
}

#[test]
fn hold_warns_once_of_an_old_mariadb() {
    let server = Service::mariadb();
    let port = disguised(server.port, MARIADB_10_4);
    let url = format!("mysql://me@127.0.0.1:{port}/app?lock=job&ssl-mode=DISABLED");
    assert_hold_warns(&url, "is MariaDB 10.4.");
}

#[test]
fn hold_warns_once_of_an_old_zookeeper() {
    let server = Service::zookeeper();
    let port = disguised(server.port, ZOOKEEPER_3_5);
    assert_hold_warns(&format!("zookeeper://127.0.0.1:{port}/job"), "is ZooKeeper 3.5.");
}

#[test]
fn hold_warns_once_of_an_old_consul() {
    let Some(consul) = Consul::start() else { return };
    // An old agent lacks this header.
    let port = disguised(consul.port, (r"X-Consul-(Default)-Acl", ""));
    let port = disguised(port, CONSUL_1_0);
    assert_hold_warns(&format!("consul://127.0.0.1:{port}/job"), "is Consul 1.0.");
}

/// A relay can't change what TLS carries.
#[test]
fn hold_warns_once_of_an_old_kubernetes_with_a_stub() {
    let body = json!({ "gitVersion": "v1.18.8" }).to_string();
    let port = serve(move |mut client| {
        let mut request = [0; 4096];
        while let Ok(1..) = client.read(&mut request) {
            let is_known = request.starts_with(b"GET /version ");
            let (status, len) = (if is_known { 200 } else { 503 }, body.len());
            _ = write!(
                client,
                "HTTP/1.1 {status} -\r\nContent-Length: {len}\r\n\r\n{body}"
            );
        }
    });
    let config = json!({
        "clusters": [{ "name": "test", "cluster": { "server": format!("http://127.0.0.1:{port}") } }],
        "contexts": [{ "name": "test", "context": { "cluster": "test" } }],
        "current-context": "test",
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, config.to_string()).unwrap();
    let url = format!("kubernetes://default/job?kubeconfig={}", file.path().display());
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut waiting = hold(&url, "true").stderr(log.reopen().unwrap()).spawn().unwrap();
    let printed = || std::fs::read_to_string(&log).unwrap();
    wait_until("the warning", || printed().contains("is Kubernetes 1.18.8"));
    waiting.kill().unwrap();
    waiting.wait().unwrap();
    assert_eq!(printed().matches(WARNING).count(), 1, "{}", printed());
}

#[track_caller]
fn assert_gate_warns(gate: &Gate, warnings: usize, text: &str) {
    if warnings > 0 {
        gate.wait_for_log(text);
    }
    // The log is written in order.
    gate.signal(libc::SIGTERM);
    gate.wait_for_log("stopping");
    assert_eq!(gate.log().matches(WARNING).count(), warnings, "{}", gate.log());
}

/// Some servers are asked beside the job, so the job waits for the warning.
#[track_caller]
fn assert_hold_warns(url: &str, text: &str) {
    let log = tempfile::NamedTempFile::new().unwrap();
    let path = log.path().display();
    let script = format!("for _ in $(seq 150); do grep -q '{WARNING}' {path} && break; sleep 0.1; done");
    let status = hold(url, &script).stderr(log.reopen().unwrap()).status().unwrap();
    let printed = std::fs::read_to_string(&log).unwrap();
    assert!(status.success() && printed.contains(text), "{printed}");
    assert_eq!(printed.matches(WARNING).count(), 1, "{printed}");
}

fn hold(url: &str, script: &str) -> Command {
    let mut command = Command::new(program());
    command
        .args(["hold", "--no-via", "--wait", "60s", "--lock", url])
        .args(["--", "sh", "-c", script])
        .env("MYSQL_PWD", PASSWORD)
        .stdin(Stdio::null());
    command
}

/// The port of a relay to the server at `port`.
fn disguised(port: u16, (pattern, version): Disguise) -> u16 {
    let pattern = Regex::new(pattern).unwrap();
    serve(move |mut client| {
        let mut server = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let (mut from_client, mut to_server) = (client.try_clone().unwrap(), server.try_clone().unwrap());
        spawn(move || {
            _ = std::io::copy(&mut from_client, &mut to_server);
            _ = to_server.shutdown(Shutdown::Write);
        });
        let mut bytes = vec![0; 1 << 16];
        while let Ok(len @ 1..) = server.read(&mut bytes) {
            let found = pattern.captures_iter(&bytes[..len]);
            let places: Vec<_> = found.map(|found| found.get(1).unwrap().range()).collect();
            for place in places {
                let filled = format!("{version:0<len$}", len = place.len());
                bytes[place].copy_from_slice(filled.as_bytes());
            }
            _ = client.write_all(&bytes[..len]);
        }
        _ = client.shutdown(Shutdown::Both);
    })
}

/// Gives each connection a thread, until the test program ends. Returns the port.
fn serve(handle: impl Fn(TcpStream) + Clone + Send + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    spawn(move || {
        for client in listener.incoming().flatten() {
            let handle = handle.clone();
            spawn(move || handle(client));
        }
    });
    port
}
