//! fencegate takes the certificates that a service's own client takes. Both try the rows of `certificates/table.txt`
//! at a real server. With `--nocapture`, the tests print what both have said.

use std::fs;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use fencegate::internals::config::EtcdTls;
use regex::Regex;
use tempfile::TempDir;

use crate::harness::backends::{free_port, installed};
use crate::harness::etcd::{Instance, raise, settings, wait_for};
use crate::harness::gate::{Setup, ask, program};
use crate::harness::locks::{Consul, Database, Kind, Kubernetes, PASSWORD, Service, oracle_program};
use crate::harness::poll::wait_for_start;
use crate::harness::processes::tied_to_thread;
use crate::harness::programs::with_clients;
use crate::locks::hold::run;

#[test]
fn usual_certificates_count_as_for_etcdctl_and_redis_cli() {
    let files = Files::new("short");
    etcd(&files);
    redis(&files, "TLSv1.2");
}

#[test]
#[ignore = "tries all rows"]
fn certificates_count_as_for_etcdctl() {
    etcd(&Files::new("all"));
}

#[test]
#[ignore = "tries all rows"]
fn certificates_count_as_for_redis_cli() {
    redis(&Files::new("all"), "TLSv1.3");
}

#[test]
#[ignore = "tries all rows"]
fn certificates_count_as_for_kubectl() {
    let files = Files::new("all");
    let Some((kubectl, cluster)) = Kubernetes::program("kubectl").zip(Kubernetes::start_with(&[
        &format!("--client-ca-file={}", files.path("ca.pem").display()),
        "--anonymous-auth=false",
    ])) else {
        return;
    };
    let port = cluster.port;
    let serve = |name: &str| {
        files.install(name, |file| cluster.pki.path(&format!("server.{file}")));
        files.wait_until_shown(name, port);
    };
    files.compare('k', serve, |ca, own| {
        let config = format!(
            "clusters: [{{name: a, cluster: {{server: 'https://localhost:{port}', certificate-authority: {ca}.pem}}}}]\n\
             users: [{{name: a, user: {{client-certificate: {own}.pem, client-key: {own}.key}}}}]\n\
             contexts: [{{name: a, context: {{cluster: a, user: a}}}}]\ncurrent-context: a\n"
        );
        fs::write(files.path("config"), config).unwrap();
        [
            files.run(&format!("{} --kubeconfig config get --raw /api", kubectl.display())),
            files.hold("", "kubernetes://default?kubeconfig=config"),
        ]
    });
}

#[test]
#[ignore = "tries all rows"]
fn certificates_count_as_for_consul() {
    let (files, port) = (Files::new("all"), free_port());
    let Some(consul) = Consul::program() else {
        return;
    };
    let serve = |name: &str| {
        let [ca, own] = ["ca", name].map(|name| files.path(name).display().to_string());
        Consul::start_with(&format!(
            "ports {{ https = {port} }}\nverify_incoming_https = true\n\
             ca_file = \"{ca}.pem\"\ncert_file = \"{own}.pem\"\nkey_file = \"{own}.key\""
        ))
    };
    files.compare('c', serve, |ca, own| {
        let variables = format!(
            "CONSUL_HTTP_SSL=true CONSUL_TLS_SERVER_NAME=localhost CONSUL_CACERT={ca}.pem \
             CONSUL_CLIENT_CERT={own}.pem CONSUL_CLIENT_KEY={own}.key"
        );
        [
            files.run(&format!(
                "{variables} {} kv put -http-addr=127.0.0.1:{port} a b",
                consul.display()
            )),
            files.hold(&variables, &format!("consul://127.0.0.1:{port}")),
        ]
    });
}

#[test]
#[ignore = "tries all rows"]
fn certificates_count_as_for_psql() {
    let files = Files::new("all");
    let options = &["--ssl=on", "--ssl-cert-file=server.pem", "--ssl-ca-file=ca.pem"];
    let (kind, service) = (
        Kind::Postgres,
        Service::postgres_with(options, &files.of_server()),
    );
    let database = Database { kind, service };
    let serve = |name: &str| {
        files.install(name, |file| database.path(&format!("data/server.{file}")).into());
        // The server handles the signal before it takes the next connection.
        database.service.signal(libc::SIGHUP);
    };
    files.compare('p', serve, |ca, own| {
        let url = format!(
            "postgres://me:{PASSWORD}@localhost:{}/app?sslmode=verify-full&sslrootcert={ca}.pem&sslcert={own}.pem&sslkey={own}.key",
            database.port()
        );
        [files.run(&format!("psql -Xc SELECT {url}")), files.hold("", &url)]
    });
}

#[test]
#[ignore = "tries all rows"]
fn certificates_count_as_for_mysql() {
    let files = Files::new("all");
    let options = &["--ssl-cert=server.pem", "--ssl-key=server.key", "--ssl-ca=ca.pem"];
    let server = Service::oracle_with(options, &files.of_server(), "ALTER USER me REQUIRE X509;\n");
    let Some((mysql, server)) = oracle_program("mysql").zip(server) else {
        return;
    };
    let (folder, port) = (server.folder.path(), server.port);
    // The server opens its socket a moment after its port.
    wait_for_start("the socket of MySQL", || {
        UnixStream::connect(folder.join("socket")).is_ok()
    });
    let serve = |name: &str| {
        files.install(name, |file| folder.join(format!("data/server.{file}")));
        let mut reload = files.command(&format!(
            "{mysql} --no-defaults -uroot -S {}/socket -e",
            folder.display()
        ));
        // With an empty cache, the next login has to send the password itself.
        reload.arg("ALTER INSTANCE RELOAD TLS; FLUSH PRIVILEGES");
        assert_eq!(run(reload), (0, String::new()));
    };
    files.compare('m', serve, |ca, own| {
        let options =
            format!("ssl-mode=VERIFY_IDENTITY&ssl-ca={ca}.pem&ssl-cert={own}.pem&ssl-key={own}.key");
        let ours = files.hold(
            "",
            &format!("mysql://me:{PASSWORD}@localhost:{port}/app?{options}"),
        );
        let options = options.replace('&', " --");
        [
            files.run(&format!(
                "{mysql} --no-defaults --protocol=tcp -hlocalhost -P{port} -ume -p{PASSWORD} --{options}"
            )),
            ours,
        ]
    });
}

#[test]
#[ignore = "tries all rows"]
fn certificates_of_an_upstream_count_as_for_curl() {
    let (files, port) = (Files::new("all"), free_port());
    let serve = |name: &str| {
        let line = format!(
            "openssl s_server -www -accept 127.0.0.1:{port} -cert {name}.pem -cert_chain {name}.pem -key {name}.key \
             -verifyCAfile ca.pem -Verify 5 -verify_return_error"
        );
        files.serve(&line, port)
    };
    files.compare('h', serve, |ca, own| {
        let [ca, own] = [ca, own].map(|name| files.path(name).display().to_string());
        let url = format!("https://localhost:{port}");
        let tls = format!("tls: {{ ca_file: {ca}.pem, cert_file: {own}.pem, key_file: {own}.key }}");
        let config = format!(
            "store: {{ path: marks }}\nlisteners:\n- name: a\n  bind: 127.0.0.1:{}\n  \
             upstream: {{ url: '{url}', {tls} }}\n  rules: [{{ name: a, match: {{ path: /a }}, resource: a, token: {{ header: T }} }}]\n", free_port()
        );
        fs::write(files.path("fencegate.yaml"), config).unwrap();
        let ours = files.run(&format!("{} check --config fencegate.yaml", program().display())).and_then(|()| {
            let reply = Setup::default().url(&url).upstream(&tls).start(port).send(ask("GET", "/b/k"));
            (reply.status == 200).then_some(()).ok_or(String::from_utf8_lossy(&reply.body).into_owned())
        });
        [files.run(&format!("curl -sS --noproxy * --cacert {ca}.pem --cert {own}.pem --key {own}.key {url}")), ours]
    });
}

fn etcd(files: &Files) {
    let (port, peer) = (free_port(), free_port());
    // etcd reads its files at each handshake that names a host.
    let serve = |name: &str| files.install(name, |file| files.path(&format!("etcd.{file}")));
    serve("server");
    let line = format!(
        "etcd --listen-client-urls=https://127.0.0.1:{port} --advertise-client-urls=https://127.0.0.1:{port} \
         --listen-peer-urls=http://127.0.0.1:{peer} --cert-file=etcd.pem --key-file=etcd.key --client-cert-auth \
         --trusted-ca-file=ca.pem"
    );
    let _server = files.serve(&line, port);
    let etcdctl = |ca: &str, own: &str| {
        let line = format!(
            "etcdctl --endpoints=https://localhost:{port} --cacert={ca}.pem --cert={own}.pem --key={own}.key get a"
        );
        // etcdctl repeats a refused handshake until its time is over.
        files.run(&format!("{line} --command-timeout=1s"))
    };
    wait_for_start("etcd", || etcdctl("ca", "client").is_ok());
    files.compare('e', serve, |ca, own| {
        let url = format!("etcds://localhost:{port}?cacert={ca}.pem&cert={own}.pem&key={own}.key");
        [etcdctl(ca, own), files.hold("", &url)]
    });

    serve("self");
    let for_marks = |own: &str| {
        let mut settings = settings(vec![format!("https://localhost:{port}")]);
        let pair = ["pem", "key"].map(|file| files.path(&format!("{own}.{file}")));
        settings.tls = Some(EtcdTls {
            ca_file: Some(files.path("self.pem")),
            pair: Some(pair.into()),
            server_name: None,
        });
        settings
    };
    let (_instance, owner) = Instance::owning(for_marks("v1"));
    owner.make(raise("a", 1)).unwrap();
    for (own, cause) in [("v1-expired", "client certificate"), ("locked", "passphrase")] {
        let refused = Instance::start(for_marks(own));
        wait_for(cause, || {
            refused
                .agent
                .status()
                .unreachable
                .filter(|said| said.contains(cause))
        });
    }
}

fn redis(files: &Files, version: &str) {
    let port = free_port();
    let serve = |name: &str| {
        let line = format!(
            "redis-server --bind 127.0.0.1 --port 0 --tls-port {port} --tls-protocols {version} --appendonly yes \
             --appendfsync always --tls-cert-file {name}.pem --tls-key-file {name}.key --tls-ca-cert-file ca.pem"
        );
        files.serve(&line, port)
    };
    files.compare('r', serve, |ca, own| {
        let url = format!(
            "rediss://localhost:{port}?ssl_ca_certs={ca}.pem&ssl_certfile={own}.pem&ssl_keyfile={own}.key"
        );
        let line = format!(
            "redis-cli -h localhost -p {port} --tls --cacert {ca}.pem --cert {own}.pem --key {own}.key PING"
        );
        [files.run(&line), files.hold("", &url)]
    });
}

/// The folder that `make.sh` has filled. All programs run in it.
struct Files {
    folder: TempDir,
    is_short: bool,
}

/// A failure has what the program has printed.
type Outcome = Result<(), String>;

impl Files {
    fn new(rows: &str) -> Files {
        installed("openssl");
        let (folder, is_short) = (tempfile::tempdir().unwrap(), rows == "short");
        let files = Files { folder, is_short };
        fs::copy(format!("{SOURCES}/make.sh"), files.path("make.sh")).unwrap();
        files.run(&format!("bash make.sh {rows}")).unwrap();
        files
    }

    /// `serve` lets the server show a certificate. `attempt` gets the names of the trusted certificate and of the
    /// client's, and returns the outcomes of the service's own client and of fencegate.
    fn compare<S>(
        &self,
        service: char,
        serve: impl Fn(&str) -> S,
        attempt: impl Fn(&str, &str) -> [Outcome; 2],
    ) {
        let table = fs::read_to_string(format!("{SOURCES}/table.txt")).unwrap();
        let rows = table
            .lines()
            .filter(|row| row.starts_with('*') || (row.starts_with('.') && !self.is_short));
        let rows = rows.map(|row| row.split_whitespace().collect::<Vec<_>>());
        let rows: Vec<_> = rows
            .filter(|row| row[0].len() == 1 || row[0].contains(service))
            .collect();
        assert!(!rows.is_empty());
        let mut wrong = Vec::new();
        for group in rows.chunk_by(|one, next| one[1] == next[1]) {
            let _server = serve(group[0][1]);
            for row in group {
                let (is_taken, differs) = (row[4].contains(service), row[5].contains(service));
                let [mut theirs, ours] = attempt(row[2], row[3]);
                // On a busy machine, etcdctl's time may be too short.
                for _ in 0..20 {
                    if is_taken != differs
                        && theirs
                            .as_ref()
                            .is_err_and(|said| said.contains("deadline exceeded"))
                    {
                        [theirs, _] = attempt(row[2], row[3]);
                    }
                }
                let line = format!(
                    "{service} {}: fencegate {ours:?}, own client {theirs:?}",
                    row[1..4].join(" ")
                );
                println!("{line}");
                let cause = Regex::new(&row[6..].join(" ")).unwrap();
                let is_right = ours.map_or_else(|said| !is_taken && cause.is_match(&said), |()| is_taken);
                if !is_right || theirs.is_ok() != (is_taken != differs) {
                    wrong.push(line);
                }
            }
        }
        assert!(wrong.is_empty(), "against the table:\n! {}", wrong.join("\n! "));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn of_server(&self) -> [PathBuf; 3] {
        ["server.pem", "server.key", "ca.pem"].map(|name| self.path(name))
    }

    /// Overwrites a server's key and certificate. `place` gets the file's extension.
    fn install(&self, name: &str, place: impl Fn(&str) -> PathBuf) {
        for file in ["key", "pem"] {
            fs::write(
                place(file),
                fs::read(self.path(&format!("{name}.{file}"))).unwrap(),
            )
            .unwrap();
        }
    }

    fn wait_until_shown(&self, name: &str, port: u16) {
        let (_, wanted) = run(self.command(&format!("openssl x509 -in {name}.pem")));
        wait_for_start("the new certificate", || {
            std::thread::sleep(Duration::from_millis(200));
            run(self.command(&format!("openssl s_client -connect 127.0.0.1:{port}")))
                .1
                .contains(&wanted)
        });
    }

    /// The line may begin with variables. The program has no terminal at which it could ask for a passphrase.
    fn command(&self, line: &str) -> Command {
        let mut command = tied_to_thread("setsid");
        command
            .arg("env")
            .args(with_clients(line).split_whitespace())
            .current_dir(&self.folder);
        command
    }

    fn run(&self, line: &str) -> Outcome {
        let (code, printed) = run(self.command(line));
        (code == 0).then_some(()).ok_or(printed)
    }

    fn hold(&self, variables: &str, url: &str) -> Outcome {
        self.run(&format!(
            "{variables} {} hold --try --lock {url} --name job -- true",
            program().display()
        ))
    }

    fn serve(&self, line: &str, port: u16) -> Server {
        installed(line.split(' ').next().unwrap());
        let mut command = self.command(line);
        let mut server = Server(
            command
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        );
        wait_for_start(line, || {
            assert_eq!(server.0.try_wait().unwrap(), None, "{line}");
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        server
    }
}

/// It is killed when it is dropped.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/locks/certificates");
