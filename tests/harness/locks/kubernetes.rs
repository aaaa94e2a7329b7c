//! One real kube-apiserver on an etcd of its own. Its tests are skipped where it is not installed.
//!
//! A start costs seconds of CPU. So a test runs its scenarios [`side_by_side`] on one server, each with its own Lease.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::backends::free_port;
use crate::harness::etcd::{Etcd, wait_for};
use crate::harness::gate::{Conn, Pki, Reply, ask};
use crate::harness::poll::{START_MAX, poll};
use crate::harness::processes::{send_signal, tied_to_thread};
use crate::harness::programs::chosen_server;
use crate::harness::skips::skip_without_conda;

/// A running API server. All Leases of these functions are in the namespace `default`.
///
/// Its processes are killed when it is dropped, and when the thread ends that has started or restarted it.
pub struct Kubernetes {
    pub port: u16,
    /// Also the folder for all files. The server accepts the client certificates of this authority.
    pub pki: Pki,
    server: Mutex<Option<Process>>,
    flags: Vec<String>,
    etcd_port: u16,
    _etcd: Mutex<Etcd>,
}

/// A program of Kubernetes. It is killed when it is dropped.
pub struct Process {
    pub child: Child,
    log: PathBuf,
}

/// A part of a test, with its name.
pub type Scenario = (&'static str, fn(&Kubernetes));

/// Runs each scenario in a thread of its own, and fails if one fails. `SCENARIO=TEXT` chooses by name.
pub fn side_by_side(cluster: &Kubernetes, scenarios: &[Scenario]) {
    let chosen = std::env::var("SCENARIO").unwrap_or_default();
    let waiting = Mutex::new(scenarios.iter().filter(|(name, _)| name.contains(&chosen)));
    let next = || waiting.lock().unwrap().next();
    let failed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..SCENARIOS_AT_ONCE {
            scope.spawn(|| {
                while let Some((name, scenario)) = next() {
                    let thread = std::thread::Builder::new().name((*name).into());
                    let running = thread.spawn_scoped(scope, move || scenario(cluster)).unwrap();
                    if running.join().is_err() {
                        failed.lock().unwrap().push(*name);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "these scenarios have failed: {failed:?}");
}

/// With many more, the API server of a busy machine needs longer for an answer than the scenarios' leases last.
const SCENARIOS_AT_ONCE: usize = 4;

impl Kubernetes {
    /// The token that may do everything.
    pub const ADMIN: &str = "admin-5d0e3b524c8f";

    /// `None` if the test is skipped. It serves only the core API, Leases and RBAC.
    pub fn start() -> Option<Kubernetes> {
        Kubernetes::start_with(&[LEAN])
    }

    /// With all usual API groups, unless these flags say otherwise.
    pub fn start_with(flags: &[&str]) -> Option<Kubernetes> {
        Kubernetes::program("kube-apiserver")?;
        let (pki, etcd) = (Pki::new(), Etcd::one());
        pki.issue("accounts", &[]);
        fs::write(
            pki.path("users.csv"),
            format!("{},admin,1,system:masters\n", Kubernetes::ADMIN),
        )
        .unwrap();
        let cluster = Kubernetes {
            port: free_port(),
            pki,
            server: Mutex::new(None),
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            etcd_port: etcd.members[0].client_port,
            _etcd: Mutex::new(etcd),
        };
        cluster.kubeconfig_with("admin", &json!({ "token": Kubernetes::ADMIN }));
        cluster.run();
        Some(cluster)
    }

    /// The program that `.ci/setup` has installed, or the one in `PATH`. Without both, the test is skipped.
    pub fn program(name: &str) -> Option<PathBuf> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let found = ["server", "client", "helm"]
            .into_iter()
            .map(|package| format!("{}/kubernetes-{package}/bin", env!("CARGO_TARGET_TMPDIR")).into())
            .chain(std::env::split_paths(&path))
            .map(|folder: PathBuf| folder.join(name))
            .find(|program| program.is_file());
        let found = chosen_server(name).or(found);
        if found.is_none() {
            skip_without_conda(name);
        }
        found
    }

    /// Starts the server on its existing data, and waits until it is ready.
    pub fn run(&self) {
        let (port, file) = (self.port, |name| self.pki.show(name));
        let mut arguments = vec![
            Kubernetes::program("kube-apiserver")
                .unwrap()
                .display()
                .to_string(),
            format!("--etcd-servers=http://127.0.0.1:{}", self.etcd_port),
            format!("--secure-port={port}"),
            format!("--tls-cert-file={}", file("server.pem")),
            format!("--tls-private-key-file={}", file("server.key")),
            format!("--client-ca-file={}", file("ca.pem")),
            format!("--token-auth-file={}", file("users.csv")),
            format!("--service-account-key-file={}", file("accounts.pem")),
            format!("--service-account-signing-key-file={}", file("accounts.key")),
            format!("--service-account-issuer=https://127.0.0.1:{port}"),
        ];
        arguments.extend(FLAGS.split_whitespace().map(str::to_owned));
        arguments.extend(self.flags.iter().cloned());
        let mut server = self.spawn("kube-apiserver", &arguments);
        poll("kube-apiserver", START_MAX, || {
            assert_eq!(server.child.try_wait().unwrap(), None, "{}", server.log());
            std::thread::sleep(Duration::from_millis(400));
            let is_ok = |path| {
                self.try_request("GET", path, &Value::Null)
                    .is_ok_and(|reply| reply.status == 200)
            };
            (is_ok("/readyz") && is_ok("/api/v1/namespaces/default")).then_some(())
        });
        *self.server.lock().unwrap() = Some(server);
    }

    pub fn kill(&self) {
        self.server.lock().unwrap().take();
    }

    pub fn restart(&self) {
        self.kill();
        self.run();
    }

    /// Lets etcd forget all versions before the present one. The server's cache has them until a restart.
    pub fn compact(&self) {
        let list = self.request("GET", LEASES, &Value::Null).assert_ok().json();
        let body = json!({ "revision": version(&list).to_string(), "physical": true });
        ask("POST", "/v3/kv/compaction")
            .body(body.to_string())
            .send(self.etcd_port)
            .assert_ok();
    }

    /// A request of the administrator. `PATCH` takes a merge patch.
    #[track_caller]
    pub fn request(&self, method: &str, path: &str, body: &Value) -> Reply {
        self.try_request(method, path, body).unwrap()
    }

    pub fn try_request(&self, method: &str, path: &str, body: &Value) -> io::Result<Reply> {
        let kind = if method == "PATCH" {
            "merge-patch+json"
        } else {
            "json"
        };
        let request = ask(method, path)
            .field("Authorization", format!("Bearer {}", Kubernetes::ADMIN))
            .field("Content-Type", format!("application/{kind}"))
            .body(if body.is_null() {
                String::new()
            } else {
                body.to_string()
            });
        let mut conn = Conn::try_open_tls(self.port, &self.pki.client(None))?;
        conn.try_send(request.bytes())?;
        conn.try_reply(false)
    }

    #[track_caller]
    fn done(&self, method: &str, path: &str, body: &Value) -> Value {
        let reply = self.request(method, path, body);
        assert!(reply.status < 300, "{method} {path}: {}", reply.json());
        reply.json()
    }

    /// The Lease, or `Null` if there is none.
    pub fn lease(&self, name: &str) -> Value {
        let reply = self.request("GET", &format!("{LEASES}/{name}"), &Value::Null);
        if reply.status == 404 {
            Value::Null
        } else {
            reply.assert_ok().json()
        }
    }

    /// The holder's identity, or an empty text.
    pub fn holder(&self, name: &str) -> String {
        self.lease(name)["spec"]["holderIdentity"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }

    /// Makes the Lease or replaces its `spec`, whoever holds it. Returns the version of that write.
    pub fn put_lease(&self, name: &str, spec: &Value) -> u64 {
        loop {
            let mut lease = self.lease(name);
            lease["metadata"]["name"] = name.into();
            lease["spec"] = spec.clone();
            let reply = self.request("PUT", &format!("{LEASES}/{name}"), &lease);
            if reply.status != 409 {
                assert!(reply.status < 300, "{}", reply.json());
                return version(&reply.json());
            }
        }
    }

    /// Returns the version of that write.
    pub fn patch_lease(&self, name: &str, patch: &Value) -> u64 {
        version(&self.done("PATCH", &format!("{LEASES}/{name}"), patch))
    }

    pub fn delete_lease(&self, name: &str) {
        self.done("DELETE", &format!("{LEASES}/{name}"), &Value::Null);
    }

    /// The path of the administrator's kubeconfig.
    pub fn kubeconfig(&self) -> String {
        self.pki.show("admin.kubeconfig")
    }

    /// Writes a kubeconfig with this `user`, and returns its path.
    pub fn kubeconfig_with(&self, name: &str, user: &Value) -> String {
        self.kubeconfig_through(name, user, self.port)
    }

    /// Like [`Kubernetes::kubeconfig_with`], for a relay on this port.
    pub fn kubeconfig_through(&self, name: &str, user: &Value, port: u16) -> String {
        let cluster = json!({ "server": format!("https://127.0.0.1:{port}"), "certificate-authority": self.pki.show("ca.pem") });
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{ "name": "test", "cluster": cluster }],
            "users": [{ "name": "test", "user": user }],
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "test" } }],
            "current-context": "test",
        });
        let path = self.pki.show(&format!("{name}.kubeconfig"));
        fs::write(&path, config.to_string()).unwrap();
        path
    }

    /// The URL of a Lease for the administrator. With an empty name, it is the URL of the service.
    pub fn url(&self, name: &str) -> String {
        format!("kubernetes://default/{name}?kubeconfig={}", self.kubeconfig())
    }

    /// Makes a service account that has these verbs for these Leases, or for all if none is named. Returns the path
    /// of its kubeconfig, which reads the token from the file `NAME.token`.
    pub fn account(&self, name: &str, verbs: &[&str], leases: &[&str]) -> String {
        let (metadata, rbac) = (
            json!({ "name": name }),
            "/apis/rbac.authorization.k8s.io/v1/namespaces/default",
        );
        let rule = json!({ "apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": verbs, "resourceNames": leases });
        let binding = json!({
            "metadata": metadata,
            "roleRef": { "kind": "Role", "name": name },
            "subjects": [{ "kind": "ServiceAccount", "name": name, "namespace": "default" }],
        });
        self.done("POST", ACCOUNTS, &json!({ "metadata": metadata }));
        self.done(
            "POST",
            &format!("{rbac}/roles"),
            &json!({ "metadata": metadata, "rules": [rule] }),
        );
        self.done("POST", &format!("{rbac}/rolebindings"), &binding);
        let review = json!({ "spec": {
            "user": format!("system:serviceaccount:default:{name}"),
            "resourceAttributes": {
                "namespace": "default", "group": "coordination.k8s.io", "resource": "leases", "verb": verbs[0], "name": leases.first(),
            },
        } });
        wait_for("the Role to count", || {
            let response = self.done(
                "POST",
                "/apis/authorization.k8s.io/v1/subjectaccessreviews",
                &review,
            );
            (response["status"]["allowed"] == true).then_some(())
        });
        let file = self.pki.show(&format!("{name}.token"));
        fs::write(&file, self.token(name)).unwrap();
        self.kubeconfig_with(name, &json!({ "tokenFile": file }))
    }

    /// A new token of a service account.
    pub fn token(&self, account: &str) -> String {
        let response = self.done(
            "POST",
            &format!("{ACCOUNTS}/{account}/token"),
            &json!({ "spec": {} }),
        );
        response["status"]["token"].as_str().unwrap().to_owned()
    }

    /// The program and the arguments of a client-go elector. Its identity is `HOSTNAME_UUID`. It renews twice a
    /// second, and exits if it can't for two thirds of `seconds`, which must be 2 or more.
    pub fn scheduler_arguments(&self, lease: &str, seconds: u64) -> Vec<String> {
        vec![
            Kubernetes::program("kube-scheduler")
                .unwrap()
                .display()
                .to_string(),
            format!("--kubeconfig={}", self.kubeconfig()),
            "--secure-port=0".into(),
            format!("--leader-elect-resource-name={lease}"),
            "--leader-elect-resource-namespace=default".into(),
            format!("--leader-elect-lease-duration={seconds}s"),
            format!("--leader-elect-renew-deadline={}ms", seconds * 667),
            "--leader-elect-retry-period=500ms".into(),
        ]
    }

    /// It needs a server with all API groups: `start_with(&[])`.
    pub fn scheduler(&self, lease: &str, seconds: u64) -> Process {
        self.spawn("kube-scheduler", &self.scheduler_arguments(lease, seconds))
    }

    /// Starts a program with an empty environment. It is killed when the calling thread ends.
    pub fn spawn(&self, name: &str, arguments: &[String]) -> Process {
        let log = tempfile::Builder::new()
            .prefix(name)
            .tempfile_in(self.pki.path(""))
            .unwrap();
        let (file, log): (File, PathBuf) = log.keep().unwrap();
        let mut command = tied_to_thread(&arguments[0]);
        command
            .args(&arguments[1..])
            .env_clear()
            .env("HOME", self.pki.path(""))
            .env("GOGC", "400")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(file);
        Process {
            child: command.spawn().unwrap(),
            log,
        }
    }
}

impl Process {
    pub fn signal(&self, signal: i32) {
        send_signal(self.child.id().cast_signed(), signal);
    }

    pub fn pause(&self, paused: bool) {
        self.signal(if paused { libc::SIGSTOP } else { libc::SIGCONT });
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _may_have_ended = self.child.kill();
        let _ended = self.child.wait();
    }
}

/// The `resourceVersion` of an object.
#[track_caller]
pub fn version(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap()
}

pub const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
pub const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const FLAGS: &str = "--bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
    --authorization-mode=RBAC --service-cluster-ip-range=127.77.0.0/24 --disable-admission-plugins=ServiceAccount \
    --enable-priority-and-fairness=false --profiling=false";
const LEAN: &str = "--runtime-config=apps/v1=false,batch/v1=false,autoscaling/v1=false,autoscaling/v2=false,\
    certificates.k8s.io/v1=false,events.k8s.io/v1=false";
