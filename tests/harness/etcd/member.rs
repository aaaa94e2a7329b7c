//! Members of an etcd cluster. They have their own folder and ports, and are killed when they are dropped.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, GetOptions, TlsOptions, Txn, TxnOp};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::peers::Peers;
use super::{TIMEOUT, wait_for};
use crate::harness::backends::{free_port, installed};
use crate::harness::poll::{PAUSE_MAX, retry};
use crate::harness::processes::{send_signal, tied_to_thread};

/// The options of a cluster.
#[derive(Clone, Default)]
pub struct Setup {
    pub members: usize,
    /// Another etcd than the usual one.
    pub program: Option<PathBuf>,
    pub flags: Vec<String>,
    /// If this is set, clients connect by TLS and use these options.
    pub tls: Option<TlsOptions>,
    pub user: Option<(String, String)>,
    /// A folder that has a database already.
    pub data: Option<PathBuf>,
    /// The members talk through a network that can be cut.
    pub has_network: bool,
}

impl Setup {
    pub fn members(members: usize) -> Setup {
        Setup {
            members,
            ..Setup::default()
        }
    }

    pub fn flag(mut self, flag: &str) -> Setup {
        self.flags.push(flag.to_owned());
        self
    }

    pub fn with_network(mut self) -> Setup {
        self.has_network = true;
        self
    }

    pub fn start(self) -> Etcd {
        Etcd::start(self)
    }
}

const STARTS_MAX: u32 = 5;

/// A running cluster.
pub struct Etcd {
    folder: TempDir,
    pub setup: Setup,
    pub members: Vec<Member>,
    network: Option<Arc<Peers>>,
}

pub struct Member {
    pub client_port: u16,
    pub(super) peer_port: u16,
    name: String,
    child: Option<Child>,
}

impl Etcd {
    pub fn one() -> Etcd {
        Setup::members(1).start()
    }

    fn start(mut setup: Setup) -> Etcd {
        for _ in 0..STARTS_MAX {
            let mut etcd = Etcd::assemble(setup);
            if etcd.comes_up() {
                return etcd;
            }
            setup = std::mem::take(&mut etcd.setup);
        }
        panic!("etcd ended at its start, {STARTS_MAX} times");
    }

    fn assemble(setup: Setup) -> Etcd {
        // In memory if possible: these tests don't need a durable disk.
        let shm = Path::new("/dev/shm");
        let folder = if shm.is_dir() {
            TempDir::new_in(shm)
        } else {
            TempDir::new()
        }
        .unwrap();
        let members = (0..setup.members.max(1)).map(|n| Member {
            client_port: free_port(),
            peer_port: free_port(),
            name: format!("m{n}"),
            child: None,
        });
        let members: Vec<Member> = members.collect();
        let ports: Vec<u16> = members.iter().map(|member| member.peer_port).collect();
        let mut etcd = Etcd {
            folder,
            members,
            network: setup.has_network.then(|| Peers::before(&ports)),
            setup,
        };
        for n in 0..etcd.members.len() {
            etcd.run(n);
        }
        etcd
    }

    /// Waits until all members answer. False if one has exited, for example because another process has taken
    /// its port.
    fn comes_up(&mut self) -> bool {
        let mut ready = 0;
        wait_for("etcd to answer or exit", || {
            let ended = |member: &mut Member| {
                let child = member.child.as_mut().expect("the member was not started");
                child
                    .try_wait()
                    .expect("can't read the state of the child process")
                    .is_some()
            };
            if self.members.iter_mut().any(ended) {
                return Some(false);
            }
            while ready < self.members.len() && self.control_of(ready).try_get("ready").is_ok() {
                ready += 1;
            }
            (ready == self.members.len()).then_some(true)
        })
    }

    /// Starts a member on its existing database.
    pub fn run(&mut self, n: usize) {
        let cluster: Vec<String> = self
            .members
            .iter()
            .enumerate()
            .map(|(n, m)| format!("{}={}", m.name, self.peer_url(n)))
            .collect();
        let scheme = self.scheme();
        let member = &self.members[n];
        let peer = format!("http://127.0.0.1:{}", member.peer_port);
        let client = format!("{scheme}://127.0.0.1:{}", member.client_port);
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.folder.path().join(format!("{}.log", member.name)))
            .unwrap();
        let mut command = tied_to_thread(self.program());
        command
            .args(["--name", &member.name, "--data-dir"])
            .arg(self.data(n))
            .args([
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ])
            .args([
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &self.peer_url(n),
            ])
            .args(["--initial-cluster", &cluster.join(",")])
            .args(["--heartbeat-interval", "50", "--election-timeout", "500"])
            // With the default cost, a login can take seconds on a busy machine.
            .arg("--bcrypt-cost=4")
            .args(&self.setup.flags)
            .env("ETCD_UNSUPPORTED_ARCH", std::env::consts::ARCH)
            .env("GOGC", "400")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        self.members[n].child = Some(command.spawn().unwrap());
    }

    pub fn program(&self) -> PathBuf {
        self.setup
            .program
            .clone()
            .unwrap_or_else(|| installed("etcd").into())
    }

    /// Where the other members reach this one.
    fn peer_url(&self, n: usize) -> String {
        let port = self
            .network
            .as_ref()
            .map_or(self.members[n].peer_port, |network| network.ports[n]);
        format!("http://127.0.0.1:{port}")
    }

    /// Cuts a member off from the others, but not from its clients. `None` ends that.
    pub fn cut_off(&self, member: Option<usize>) {
        self.network
            .as_ref()
            .expect("Setup::with_network")
            .cut_off(member);
    }

    pub fn wait_until_ready(&self) {
        for n in 0..self.members.len() {
            // A new client each time: the login of a member that still catches up may be outdated.
            if let Err(error) = retry(TIMEOUT, PAUSE_MAX, || self.control_of(n).try_get("ready")) {
                panic!("etcd doesn't answer: {error}\n{}", self.log(n));
            }
        }
    }

    pub fn log(&self, n: usize) -> String {
        std::fs::read_to_string(self.folder.path().join(format!("m{n}.log"))).unwrap_or_default()
    }

    pub fn data(&self, n: usize) -> PathBuf {
        match &self.setup.data {
            Some(data) => data.clone(),
            None => self.folder.path().join(format!("data{n}")),
        }
    }

    /// A path in the cluster's temporary folder.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn scheme(&self) -> &'static str {
        if self.setup.tls.is_some() { "https" } else { "http" }
    }

    pub fn endpoint(&self, n: usize) -> String {
        format!("{}://127.0.0.1:{}", self.scheme(), self.members[n].client_port)
    }

    pub fn endpoints(&self) -> Vec<String> {
        (0..self.members.len()).map(|n| self.endpoint(n)).collect()
    }

    pub fn signal(&self, n: usize, signal: i32) {
        let child = self.members[n].child.as_ref().expect("the member does not run");
        send_signal(child.id().cast_signed(), signal);
    }

    pub fn stop(&self, n: usize) {
        self.signal(n, libc::SIGSTOP);
    }

    pub fn resume(&self, n: usize) {
        self.signal(n, libc::SIGCONT);
    }

    pub fn kill(&mut self, n: usize) {
        if let Some(mut child) = self.members[n].child.take() {
            let _ = child.kill();
            child.wait().unwrap();
        }
    }

    /// A direct client of the first member.
    pub fn control(&self) -> Control {
        self.control_of(0)
    }

    pub fn control_of(&self, n: usize) -> Control {
        Control::new(&self.endpoint(n), self.setup.tls.clone(), self.setup.user.clone())
    }

    /// The number of the member that is the leader now.
    pub fn leader(&self) -> usize {
        wait_for("a leader", || {
            (0..self.members.len()).find(|n| {
                let control = self.control_of(*n);
                control
                    .run(async |mut client| client.status().await)
                    .is_ok_and(|status| status.leader() == status.header().unwrap().member_id())
            })
        })
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for n in 0..self.members.len() {
            self.kill(n);
        }
    }
}

/// A client of one member. Tests use it to read and change keys directly.
pub struct Control {
    runtime: Runtime,
    endpoint: String,
    tls: Option<TlsOptions>,
    user: Option<(String, String)>,
    client: RefCell<Option<Client>>,
}

impl Control {
    pub fn new(endpoint: &str, tls: Option<TlsOptions>, user: Option<(String, String)>) -> Control {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        Control {
            runtime,
            endpoint: endpoint.to_owned(),
            tls,
            user,
            client: RefCell::new(None),
        }
    }

    pub fn run<T>(
        &self,
        work: impl AsyncFnOnce(Client) -> Result<T, etcd_client::Error>,
    ) -> Result<T, String> {
        self.runtime.block_on(async {
            let known = self.client.borrow().clone();
            let client = match known {
                Some(client) => client,
                None => {
                    let mut options = ConnectOptions::new()
                        .with_connect_timeout(Duration::from_secs(2))
                        .with_timeout(Duration::from_secs(5))
                        .with_auto_token_refresh(true);
                    if let Some(tls) = &self.tls {
                        options = options.with_tls(tls.clone());
                    }
                    if let Some((name, password)) = &self.user {
                        options = options.with_user(name, password);
                    }
                    Client::connect([&self.endpoint], Some(options))
                        .await
                        .map_err(|error| error.to_string())?
                }
            };
            self.client.replace(Some(client.clone()));
            work(client).await.map_err(|error| error.to_string())
        })
    }

    /// Repeats the request until it succeeds.
    #[track_caller]
    pub fn must<T>(&self, work: impl AsyncFn(Client) -> Result<T, etcd_client::Error>) -> T {
        wait_for("etcd to answer", || self.run(&work).ok())
    }

    pub fn try_get(&self, key: &str) -> Result<Option<String>, String> {
        self.run(async |mut client| client.get(key, None).await)
            .map(|response| {
                let kv = response.kvs().first();
                kv.map(|kv| String::from_utf8(kv.value().to_vec()).unwrap())
            })
    }

    #[track_caller]
    pub fn get(&self, key: &str) -> Option<String> {
        self.try_get(key).unwrap()
    }

    #[track_caller]
    pub fn put(&self, key: &str, value: &str) {
        self.must(async |mut client| client.put(key, value, None).await);
    }

    /// Creates a key and returns its revision. etcd's own revision may be higher, because gates write too.
    #[track_caller]
    pub fn create(&self, key: &str, value: &str) -> i64 {
        self.put(key, value);
        self.must(async |mut client| client.get(key, None).await).kvs()[0].create_revision()
    }

    #[track_caller]
    pub fn delete(&self, key: &str) {
        self.must(async |mut client| client.delete(key, None).await);
    }

    /// Revokes the lease to which a key is attached.
    #[track_caller]
    pub fn revoke_lease_of(&self, key: &str) {
        let lease = self.lease_of(key);
        self.must(async |mut client| client.lease_revoke(lease).await);
    }

    /// Takes the keys `all:alive/` off their leases. Otherwise a gate that is cut off is retired within 5 s.
    #[track_caller]
    pub fn prevent_retirement(&self, prefix: &str) {
        let all = || Some(GetOptions::new().with_prefix());
        let alive = self.must(async |mut client| client.get(format!("{prefix}all:alive/"), all()).await);
        assert!(alive.count() > 0, "no gate is active below {prefix}");
        for gate in alive.kvs() {
            self.must(async |mut client| client.put(gate.key(), gate.value(), None).await);
        }
    }

    /// Writes many keys with one value.
    #[track_caller]
    pub fn put_all(&self, keys: &[String], value: &str) {
        for part in keys.chunks(128) {
            let puts: Vec<_> = part.iter().map(|key| TxnOp::put(&**key, value, None)).collect();
            self.must(async |mut client| client.txn(Txn::new().and_then(puts.clone())).await);
        }
    }

    /// The lease to which a key is attached.
    #[track_caller]
    pub fn lease_of(&self, key: &str) -> i64 {
        let response = self.must(async |mut client| client.get(key, None).await);
        response.kvs()[0].lease()
    }

    #[track_caller]
    pub fn count(&self, prefix: &str) -> i64 {
        let options = GetOptions::new().with_prefix().with_count_only();
        self.must(async |mut client| client.get(prefix, Some(options.clone())).await)
            .count()
    }

    #[track_caller]
    pub fn revision(&self) -> i64 {
        let response = self.must(async |mut client| client.get("x", None).await);
        response.header().unwrap().revision()
    }
}
