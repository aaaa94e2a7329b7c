//! The *draft*: the configuration that `fencegate init` is about to write, with its secret files and the instructions
//! that `init` prints afterwards. The code for each store adds its listeners and rules to the [`ConfigDraft`].
//!
//! A draft is usually for one *job*: a user's program that writes under a lock, and that `fencegate hold` runs. The
//! *lock-down* of a store closes it to writes that don't pass the gate.
//!
//! All paths in a draft are absolute, so the configuration means the same from any working folder.

mod adding;
mod edit;
mod error;
pub(crate) mod existing;
mod resources;
mod role;
mod service;
mod steps;
mod tls;
mod unit;
mod yaml;

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

use ipnet::IpNet;

pub(crate) use self::adding::RulePosition;
pub(crate) use self::edit::ConfigEdit;
pub(crate) use self::error::NewDraftError;
use self::existing::{ExistingConfig, RuleOwner};
use self::resources::DraftResources;
pub(crate) use self::resources::RuleTarget;
pub(crate) use self::role::RoleArgs;
use self::steps::NextSteps;
pub(crate) use self::steps::{LockSuggestion, ProxySetup, StartAction, run_line, shell_quote};
use self::tls::GateTls;
pub(crate) use self::unit::{UNIT_FILE, UNIT_LOG, UNIT_MARKS, UNIT_VARIABLES};
pub(crate) use self::yaml::{Yaml, yaml};
use super::guard::{RowPattern, TableName};
use crate::base::context::ContextError;
use crate::base::lock_down::LockDown;
use crate::endpoint::Endpoint;

pub(crate) struct ConfigDraft {
    /// The absolute path of the configuration.
    file: String,
    /// The configuration's path without its extension. The paths of the secret files begin with it.
    stem: String,
    pub(crate) options: InitOptions,
    /// The `store.id` of a new file, which identifies the gate's stored tokens.
    pub(crate) marks_id: Option<String>,
    /// The key `env_file` of the job's file, which `hold -f` reads (`unit.rs`).
    pub(crate) env_file: Option<String>,
    /// The address at which the jobs reach the gate.
    pub(crate) ip: IpAddr,
    pub(crate) tls: Option<GateTls>,
    pub(crate) existing: ExistingConfig,
    /// Whether the existing file has other stores of this job.
    pub(crate) is_known_job: bool,
    /// Whether a new listener uses the role for S3 that the options name.
    pub(crate) uses_role: bool,
    /// The ports and the names that are in use already.
    taken: HashSet<String>,
    admin: Yaml,
    listeners: Vec<Yaml>,
    /// The names of the new listeners.
    new_listener_names: Vec<String>,
    /// The edits of existing listeners.
    changes: Vec<ConfigEdit>,
    /// The names of the existing listeners that get more rules.
    extended_listeners: Vec<String>,
    /// The path of the file with the lock-down's secret, if this draft has added that file.
    new_referer_file: Option<String>,
    pub(crate) resources: DraftResources,
    /// The secret files to write, each as its path and its content.
    pub(crate) secrets: Vec<(String, String)>,
    /// The reads that must succeed through a temporary gate before the configuration is written.
    pub(crate) trial_reads: Vec<TrialRead>,
    pub(crate) steps: NextSteps,
}

/// A read of one folder, bucket or database that `init` makes twice: directly, and through a temporary gate.
pub(crate) struct TrialRead {
    /// The name of the listener that the read goes through.
    pub(crate) listener: String,
    /// The URL that the job will give to `--via`.
    pub(crate) via: String,
    /// The store's own URL with the job's login, for the direct read.
    pub(crate) store: Endpoint,
    /// The `Host` field of the job's requests. `None` if it is the address of `hold`'s local port.
    pub(crate) host: Option<String>,
}

/// The options of `init`.
#[derive(Default)]
pub(crate) struct InitOptions {
    pub(crate) lock_name: Option<String>,
    /// The networks of the hosts on which the jobs run (`--jobs`).
    pub(crate) jobs: Vec<IpNet>,
    /// The files with the gate's certificate and its key.
    pub(crate) tls: Option<(PathBuf, PathBuf)>,
    /// The tables of `--guard`. If there are any, the draft is for a service whose transactions send their own
    /// tokens.
    pub(crate) guards: Vec<(TableName, RowPattern)>,
    /// The value of `--lock-down`. With `None`, `init` chooses by what it finds at each store.
    pub(crate) lock_down: Option<LockDown>,
    pub(crate) role: RoleArgs,
    /// Whether the gate will run as the systemd service (`--service`).
    pub(crate) is_for_unit: bool,
}

impl InitOptions {
    fn owner(&self) -> RuleOwner {
        match &self.lock_name {
            _ if !self.guards.is_empty() => RuleOwner::Service,
            Some(lock) => RuleOwner::Lock(lock.clone()),
            None => RuleOwner::Unnamed,
        }
    }
}

impl ConfigDraft {
    /// Begins the draft of a new configuration file.
    pub(crate) fn new(output: &Path, options: InitOptions) -> Result<ConfigDraft, NewDraftError> {
        let mut draft = ConfigDraft::empty(output, options)?;
        draft.admin = draft.admin()?;
        Ok(draft)
    }

    fn empty(output: &Path, mut options: InitOptions) -> Result<ConfigDraft, NewDraftError> {
        let ip = gate_address_for(&mut options.jobs)?;
        let tls = options
            .tls
            .as_ref()
            .map(|(cert, key)| GateTls::read(cert, key, ip));
        Ok(ConfigDraft {
            file: absolute_path(output)?,
            stem: absolute_path(&output.with_extension(""))?,
            options,
            marks_id: None,
            env_file: None,
            ip,
            tls: tls.transpose().map_err(NewDraftError::TlsCert)?,
            existing: ExistingConfig::default(),
            is_known_job: false,
            uses_role: false,
            taken: HashSet::new(),
            admin: Yaml::Absent,
            listeners: Vec::new(),
            new_listener_names: Vec::new(),
            changes: Vec::new(),
            extended_listeners: Vec::new(),
            new_referer_file: None,
            resources: DraftResources::default(),
            secrets: Vec::new(),
            trial_reads: Vec::new(),
            steps: NextSteps::default(),
        })
    }

    /// Whether a store's lock-down is by network, and not by account. A hosted store gets that by default, because
    /// its users can't change its accounts or its files.
    pub(crate) fn locks_down_network(&self, is_hosted: bool) -> bool {
        self.options
            .lock_down
            .map_or(is_hosted, |choice| choice == LockDown::Network)
    }

    /// The key `lock_down` for a new listener. It records the choice, because a later run must choose the same even
    /// if it can't reach the store.
    pub(crate) fn lock_down_key(&self, is_by_network: bool) -> Yaml {
        let chosen = self.options.lock_down.map(|_| "account");
        yaml! { lock_down: is_by_network.then_some("network").or(chosen) }
    }

    /// The path of the secret that the gate sends in `Referer`, so that an S3 policy can recognize its writes. All
    /// listeners of a configuration share this secret, and the names of its policies are derived from it.
    pub(crate) fn referer_file(&mut self) -> io::Result<String> {
        let known = self.existing.listeners.iter().find_map(|one| one.referer_file());
        if let Some(path) = known.or(self.new_referer_file.as_deref()) {
            return Ok(path.to_owned());
        }
        let path = self.add_secret("referer", &random_secret()?)?;
        Ok(self.new_referer_file.insert(path).clone())
    }

    /// The indented command line that runs this listener's lock-down script.
    pub(crate) fn run_line(&self, listener: &str) -> String {
        run_line(&self.file, listener)
    }

    /// The section `admin`. It has an admin token, because otherwise every user of this host could reset fences.
    fn admin(&mut self) -> io::Result<Yaml> {
        let bind = self.free_address(Ipv4Addr::LOCALHOST.into(), ADMIN_PORT);
        Ok(yaml! {
            bind: (bind.port() != ADMIN_PORT).then(|| bind.to_string()),
            token_file: self.add_secret("admin-token", &random_secret()?)?,
            open_reads: "true",
        })
    }

    /// Whether jobs on other hosts will use the gate. The store then sees their requests come from this host's
    /// address.
    pub(crate) fn serves_other_hosts(&self) -> bool {
        self.options
            .jobs
            .iter()
            .any(|jobs| *jobs != self.ip.into() && !jobs.addr().is_loopback())
    }

    /// The hosts that can connect to the listeners, as a phrase for the user.
    pub(crate) fn hosts(&self) -> &'static str {
        if self.serves_other_hosts() {
            "the hosts of --jobs"
        } else {
            "this host"
        }
    }

    /// Adds a lock-down step that recognizes the gate by its IP address.
    pub(crate) fn lock_down_by_address(&mut self, step: String) {
        if self.options.jobs.contains(&self.ip.into()) {
            self.steps.add_risk(
                "A lock-down by address can't stop a job on the gate's own host. Give the gate another host, and name the job's with --jobs.",
            );
        }
        self.steps.add_lock_down(step);
    }

    /// Reserves this name and returns it. If the name is in use, it gets a number at its end.
    pub(crate) fn unique_name(&mut self, name: &str) -> String {
        let numbered = (2..).map(|number| format!("{name}_{number}"));
        let mut names = [name.to_owned()].into_iter().chain(numbered);
        names
            .find(|name| self.taken.insert(name.clone()))
            .expect("the numbers don't end")
    }

    /// Adds a listener with these further keys, at the first free port from `port` on. Returns the `HOST:PORT` at
    /// which the jobs reach the listener.
    pub(crate) fn add_listener(&mut self, name: &str, port: u16, keys: Yaml) -> String {
        let bind = self.free_address(self.ip, port);
        let start = yaml! {
            name: name,
            bind: bind.to_string(),
            allow: yaml! { cidr: self.options.jobs.iter().map(IpNet::to_string).collect::<Vec<_>>() },
            tls: self.tls.as_ref().map(|tls| tls.keys.clone()),
        };
        self.listeners.push(start.and(keys));
        self.new_listener_names.push(name.into());
        self.address_for_jobs(bind)
    }

    fn address_for_jobs(&self, bind: SocketAddr) -> String {
        self.host_name()
            .map_or(bind.to_string(), |name| format!("{name}:{}", bind.port()))
    }

    /// The host name that the jobs must use for the gate, if its certificate lacks its IP address.
    pub(crate) fn host_name(&self) -> Option<&str> {
        self.tls.as_ref()?.name.as_deref()
    }

    fn free_address(&mut self, ip: IpAddr, port: u16) -> SocketAddr {
        let is_free =
            |port: &u16| TcpListener::bind((ip, *port)).is_ok() && self.taken.insert(port.to_string());
        SocketAddr::new(ip, (port..u16::MAX).find(is_free).unwrap_or(port))
    }

    /// Adds an option `--via` to the printed commands. It makes the job connect to the listener instead of the store's
    /// `url`. Returns the URL in that option.
    pub(crate) fn add_via(&mut self, variable: &str, url: &Endpoint, listener: &str, user: &str) -> String {
        let variable = self.unique_name(variable);
        let url = self.url_at(listener, url, user);
        self.steps.vias.push(format!("{variable}={url}"));
        url
    }

    /// Rewrites the job's `url` so that it leads to the listener at this `HOST:PORT`.
    pub(crate) fn url_at(&self, listener: &str, url: &Endpoint, user: &str) -> String {
        url.for_listener(listener, user, self.tls.is_some())
    }

    /// Adds a secret file beside the configuration, and returns its path. Files of an earlier run are not
    /// overwritten.
    pub(crate) fn add_secret(&mut self, name: &str, secret: &str) -> io::Result<String> {
        if secret.trim_ascii() != secret {
            return Err(io::Error::other(
                "the gate's files can't hold a password with a space at one end; change it",
            ));
        }
        let wanted = format!("{}.{name}", self.stem);
        let mut path = self.unique_name(&wanted);
        while Path::new(&path).symlink_metadata().is_ok() {
            path = self.unique_name(&wanted);
        }
        self.secrets.push((path.clone(), secret.to_owned()));
        Ok(path)
    }

    /// The content of a secret file that this draft has added.
    pub(crate) fn secret_in(&self, path: &str) -> Option<String> {
        let found = self.secrets.iter().find(|(own, _)| own == path);
        found.map(|(_, secret)| secret.clone())
    }

    /// The entries of `locks` for the new resources.
    fn locks(&self) -> Vec<Yaml> {
        let names = (1..).map(|number| format!("store-{number}"));
        let names = names.filter(|name| !self.taken.contains(name));
        let guard = |(resource, name): (&str, String)| {
            Some(yaml! { name: name, lock: self.options.lock_name.as_deref()?, resource: resource })
        };
        self.resources.names().zip(names).filter_map(guard).collect()
    }

    /// The `store.path` of a new file.
    pub(crate) fn marks_folder(&self) -> String {
        match self.options.is_for_unit {
            true => UNIT_MARKS.into(),
            false => format!("{}.marks", self.stem),
        }
    }

    /// The text of a new file.
    pub(crate) fn configuration(&self) -> String {
        let store = yaml! { kind: "file", path: self.marks_folder(), id: self.marks_id.clone() };
        let whole = yaml! {
            store: store.commented("the highest tokens: never delete or restore it"),
            log: self.options.is_for_unit.then(|| yaml! { file: UNIT_LOG }),
            admin: self.admin.clone(),
            locks: self.locks(),
            listeners: self.listeners.clone(),
        };
        whole.lines().join("\n") + "\n"
    }
}

/// The IP address at which the hosts in `jobs` reach this host. If `jobs` is empty or has a loopback address, the
/// result is also added to `jobs`.
fn gate_address_for(jobs: &mut Vec<IpNet>) -> io::Result<IpAddr> {
    let first = jobs
        .iter()
        .min_by_key(|jobs| (jobs.addr().is_loopback(), jobs.addr().is_ipv6()));
    let ip = first
        .and_then(|jobs| jobs.hosts().next())
        .map(source_address_for)
        .transpose();
    let ip = ip.map_err(|error| ContextError::new("--jobs can't be reached from this host: ", error))?;
    let ip = ip.unwrap_or(Ipv4Addr::LOCALHOST.into());
    // A job on this host connects from the listener's own address.
    if jobs.is_empty() || jobs.iter().any(|jobs| jobs.addr().is_loopback()) {
        jobs.push(ip.into());
    }
    jobs.sort_unstable();
    jobs.dedup();
    Ok(ip)
}

fn random_secret() -> io::Result<String> {
    let mut bytes = [0; 20];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(crate::base::hex(&bytes))
}

pub(crate) fn absolute_path(path: &Path) -> io::Result<String> {
    let whole = std::path::absolute(path)?.into_os_string().into_string();
    whole.map_err(|path| {
        io::Error::other(format!(
            "the path {} is not UTF-8; use another folder",
            path.display()
        ))
    })
}

/// The source address that this host uses to reach `other`. No packet is sent.
pub(crate) fn source_address_for(other: IpAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if other.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((other, 9))?;
    Ok(socket.local_addr()?.ip())
}

const ADMIN_PORT: u16 = 9901;
