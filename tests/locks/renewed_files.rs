//! The files for a lock service's TLS are renewed under a holder, a waiter and a gate. Each server demands a client
//! certificate, and is restarted, so that all need new connections.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rcgen::DnType;
use serde_json::json;
use tempfile::TempDir;

use crate::harness::backends::{free_port, installed};
use crate::harness::etcd::wait_for;
use crate::harness::gate::{Gate, Pki, RULE, Setup, ask, start_with};
use crate::harness::locks::{Consul, Kubernetes, PASSWORD, Service};
use crate::harness::poll::wait_for_start;
use crate::harness::processes::tied_to_thread;
use crate::locks::hold::hold;
use crate::locks::names::Running;

#[test]
fn etcd_gets_renewed_files_also_for_the_marks() {
    let (scene, port, peer) = (Scene::new(), free_port(), free_port());
    let serve = scene.server(
        port,
        format!(
            "etcd --listen-client-urls=https://127.0.0.1:{port} --advertise-client-urls=https://127.0.0.1:{port} \
             --listen-peer-urls=http://127.0.0.1:{peer} --cert-file=server.pem --key-file=server.key \
             --client-cert-auth --trusted-ca-file=ca.pem"
        ),
    );
    let [ca, cert, key] = scene.files();
    let store = format!(
        "{{ kind: etcd, endpoints: ['https://127.0.0.1:{port}'], tls: {{ ca_file: {ca}, cert_file: {cert}, key_file: {key} }} }}"
    );
    let url = format!("etcds://127.0.0.1:{port}?cacert={ca}&cert={cert}&key={key}");
    let setup = Setup {
        store,
        ..guarded(&url)
    };
    scene.assert_all_go_on(&url, setup, Holder::Survives, serve);
}

#[test]
fn redis_gets_renewed_files() {
    let (scene, port) = (Scene::new(), free_port());
    let serve = scene.server(
        port,
        format!(
            "redis-server --bind 127.0.0.1 --port 0 --tls-port {port} --appendonly yes --appendfsync always \
             --tls-cert-file server.pem --tls-key-file server.key --tls-ca-cert-file ca.pem"
        ),
    );
    let [ca, cert, key] = scene.files();
    let url = format!("rediss://127.0.0.1:{port}?ssl_ca_certs={ca}&ssl_certfile={cert}&ssl_keyfile={key}");
    scene.assert_all_go_on(&url, guarded(&url), Holder::Survives, serve);
}

#[test]
fn consul_gets_renewed_files() {
    let (scene, port) = (Scene::new(), free_port());
    if Consul::program().is_none() {
        return;
    }
    let mut consul = None;
    let serve = |pki: &Pki| {
        let [ca, own] = ["ca", "server"].map(|name| pki.show(name));
        drop(consul.take());
        consul = Consul::start_with(&format!(
            "ports {{ https = {port} }}\nverify_incoming_https = true\n\
             ca_file = \"{ca}.pem\"\ncert_file = \"{own}.pem\"\nkey_file = \"{own}.key\""
        ));
    };
    let url = format!("consul://127.0.0.1:{port}");
    let mut setup = guarded(&url);
    let names = ["CONSUL_CACERT", "CONSUL_CLIENT_CERT", "CONSUL_CLIENT_KEY"];
    setup.environment.extend(names.into_iter().zip(scene.files()));
    setup.environment.push(("CONSUL_HTTP_SSL", "true".into()));
    setup.rules = RULE.replace("Fencing-Token", "Fencing-Token, format: pair");
    scene.assert_all_go_on(&url, setup, Holder::MayLose, serve);
}

#[test]
fn postgres_gets_renewed_files() {
    let scene = Scene::new();
    let options = &["--ssl=on", "--ssl-cert-file=server.pem", "--ssl-ca-file=ca.pem"];
    let mut server = Service::postgres_with(options, &OF_SERVER.map(|name| scene.old.path(name)));
    let data = server.folder.path().join("data");
    fs::write(
        data.join("pg_hba.conf"),
        "hostssl all all all trust clientcert=verify-ca",
    )
    .unwrap();
    let [ca, cert, key] = scene.files();
    let url = format!(
        "postgres://me@127.0.0.1:{}/app?sslmode=verify-full&sslrootcert={ca}&sslcert={cert}&sslkey={key}",
        server.port
    );
    scene.assert_all_go_on(&url, guarded(&url), Holder::MayLose, |pki| {
        install(pki, &data);
        server.restart();
    });
}

#[test]
fn mariadb_gets_renewed_files() {
    let scene = Scene::new();
    let options = &["--ssl-cert=server.pem", "--ssl-key=server.key", "--ssl-ca=ca.pem"];
    let files = OF_SERVER.map(|name| scene.old.path(name));
    let mut server = Service::mariadb_with(options, &files, "ALTER USER me REQUIRE X509;\n");
    let [ca, cert, key] = scene.files();
    let url = format!(
        "mysql://me:{PASSWORD}@127.0.0.1:{}/app?ssl-mode=VERIFY_IDENTITY&ssl-ca={ca}&ssl-cert={cert}&ssl-key={key}",
        server.port
    );
    scene.assert_all_go_on(&url, guarded(&url), Holder::MayLose, |pki| {
        install(pki, &server.folder.path().join("data"));
        server.restart();
    });
}

#[test]
#[ignore = "starts the API server four times"]
fn kubernetes_gets_renewed_files() {
    let scene = Scene::new();
    let Some(cluster) = Kubernetes::start() else {
        return;
    };
    let [ca, cert, key] = scene.files();
    let config = cluster.kubeconfig_with("job", &json!({ "client-certificate": cert, "client-key": key }));
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replace(&cluster.pki.show("ca.pem"), &ca)).unwrap();
    let url = format!("kubernetes://default?kubeconfig={config}");
    scene.assert_all_go_on(&url, guarded(&url), Holder::MayLose, |pki| {
        install(pki, &cluster.pki.path(""));
        cluster.restart();
    });
}

/// Two authorities, and a folder for the clients whose files are links, as in a volume of Kubernetes.
struct Scene {
    old: Pki,
    new: Pki,
    folder: TempDir,
}

/// What a restart of the server does to a holder.
#[derive(Clone, Copy, PartialEq)]
enum Holder {
    Survives,
    MayLose,
}

impl Scene {
    fn new() -> Scene {
        let [old, new] = [Pki::new(), Pki::new()];
        for pki in [&old, &new] {
            pki.issue_with("client", &[], |own| {
                own.distinguished_name
                    .push(DnType::OrganizationName, "system:masters");
            });
        }
        let folder = tempfile::tempdir().unwrap();
        let scene = Scene { old, new, folder };
        scene.link("data", &scene.old.path(""));
        OF_CLIENT
            .iter()
            .for_each(|name| scene.link(name, &Path::new("data").join(name)));
        scene
    }

    fn files(&self) -> [String; 3] {
        OF_CLIENT.map(|name| self.folder.path().join(name).display().to_string())
    }

    fn link(&self, name: &str, target: &Path) {
        let next = self.folder.path().join("next");
        symlink(target, &next).unwrap();
        fs::rename(next, self.folder.path().join(name)).unwrap();
    }

    /// Starts this command line anew at each call, with the files of an authority.
    fn server(&self, port: u16, line: String) -> impl FnMut(&Pki) + use<> {
        let (folder, mut server) = (tempfile::tempdir().unwrap(), None);
        move |pki| {
            drop(server.take());
            install(pki, folder.path());
            let mut words = line.split_whitespace();
            let mut command = tied_to_thread(installed(words.next().unwrap()));
            command.args(words).current_dir(&folder);
            server = Some(Running(
                command
                    .stdout(Stdio::null())
                    .stderr(Stdio::null())
                    .spawn()
                    .unwrap(),
            ));
            wait_for_start(&line, || TcpStream::connect(("127.0.0.1", port)).is_ok());
        }
    }

    fn assert_all_go_on(&self, url: &str, setup: Setup, holder: Holder, mut serve: impl FnMut(&Pki)) {
        serve(&self.old);
        let variables = setup.environment.clone();
        let (_stub, gate) = start_with(setup);
        let during = |name: &str, renew: &mut dyn FnMut()| {
            let ttl = if holder == Holder::Survives { "60s" } else { "15s" };
            let job = || {
                let options = ["--name", &format!("job-{name}"), "--ttl", ttl, "--wait", "150s"];
                let mut job = hold(url, &options, "echo $FENCING_TOKEN; exec cat");
                job.envs(variables.clone());
                Running::start(job)
            };
            let mut first = job();
            assert_confirmed(&gate, name, &first.line());
            let mut waiter = job();
            // Nothing shows that it has begun to wait.
            std::thread::sleep(Duration::from_secs(3));
            renew();
            assert!(first.finish() == Some(0) || holder == Holder::MayLose);
            assert_confirmed(&gate, &format!("{name}-b"), &waiter.line());
            assert_eq!(waiter.finish(), Some(0));
        };
        during("half", &mut || {
            self.link("client.pem", &self.new.path("client.pem"));
            serve(&self.old);
        });
        self.link("client.pem", Path::new("data/client.pem"));
        during("authority", &mut || {
            serve(&self.new);
            // The clients get their files later than the server.
            std::thread::sleep(Duration::from_secs(2));
            self.link("data", &self.new.path(""));
        });
    }
}

/// A gate in which the lock `job-NAME` guards the buckets `NAME` and `NAME-b`, each by a client of its own. The
/// second one has no mark from before a restart that has lost the locks.
fn guarded(url: &str) -> Setup {
    let entry = |name: &str, end: &str| {
        format!(
            "{{ name: {name}{end}, url: '{url}', lock: job-{name}, resource: bucket/{name}{end}, confirm: true }}"
        )
    };
    let all = ["half", "authority"].map(|name| format!("{}, {}", entry(name, ""), entry(name, "-b")));
    Setup::default().top(&format!("locks: [{}]", all.join(", ")))
}

#[track_caller]
fn assert_confirmed(gate: &Gate, bucket: &str, token: &str) {
    let response = wait_for("the lock service", || {
        let reply = gate.send(ask("PUT", &format!("/{bucket}/a")).token(token).body("text"));
        (reply.status != 503).then_some(reply)
    });
    response.assert_ok();
}

/// Overwrites a server's files, so that they keep their owner.
fn install(pki: &Pki, folder: &Path) {
    for name in OF_SERVER {
        fs::write(folder.join(name), fs::read(pki.path(name)).unwrap()).unwrap();
    }
}

const OF_SERVER: [&str; 3] = ["ca.pem", "server.pem", "server.key"];
const OF_CLIENT: [&str; 3] = ["ca.pem", "client.pem", "client.key"];
