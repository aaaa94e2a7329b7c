//! The configuration and the commands, while the stores add their parts.

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

use ipnet::IpNet;

use crate::cli::text::plain;
use crate::hold::{GateUrl, NoReport, Question};

pub(super) struct Draft {
    output: PathBuf,
    lock_name: Option<String>,
    jobs: Vec<IpNet>,
    /// The address at which the jobs reach the gate.
    pub ip: IpAddr,
    /// The ports and the names that are given out.
    taken: HashSet<String>,
    admin: u16,
    listeners: String,
    resources: Vec<String>,
    pub secrets: Vec<(PathBuf, String)>,
    pub parts: Vec<Part>,
    /// A URL has a password.
    pub has_password: bool,
    /// The job has none for a store that the lock-down gives one.
    pub is_anonymous: bool,
    /// The URL of the lock's service, and the steps that prepare it.
    pub lock: Option<(String, String)>,
}

/// What is printed for one store. In steps, each line that the user copies is indented.
pub(super) struct Part {
    /// What the store is.
    pub found: String,
    /// `NAME=URL`
    pub via: String,
    /// For `verify`.
    pub stores: Vec<String>,
    pub lock_down: String,
}

impl Draft {
    pub fn new(output: &Path, lock_name: Option<String>, jobs: Vec<IpNet>) -> io::Result<Draft> {
        let first = jobs
            .iter()
            .min_by_key(|jobs| (jobs.addr().is_loopback(), jobs.addr().is_ipv6()));
        let ip = first
            .and_then(|jobs| jobs.hosts().next())
            .map(source_for)
            .transpose()?;
        let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
        Ok(Draft {
            output: output.to_owned(),
            lock_name,
            jobs,
            ip: ip.unwrap_or(Ipv4Addr::LOCALHOST.into()),
            taken: HashSet::new(),
            admin: (ADMIN..u16::MAX).find(is_free).unwrap_or(ADMIN),
            listeners: String::new(),
            resources: Vec::new(),
            secrets: Vec::new(),
            parts: Vec::new(),
            has_password: false,
            is_anonymous: false,
            lock: None,
        })
    }

    /// The printed commands have the store's address, and run on the hosts of the job.
    pub async fn check_reach(&self, url: &GateUrl) -> io::Result<()> {
        let mut addresses = tokio::net::lookup_host(url.address()).await?;
        if !self.ip.is_loopback() && addresses.all(|address| address.ip().is_loopback()) {
            return Err(io::Error::other(format!(
                "the hosts of --jobs can't use this address; name the store as they reach it, such as {}",
                self.ip
            )));
        }
        Ok(())
    }

    /// This name, with a number if it is given out already.
    pub fn unique(&mut self, name: &str) -> String {
        let mut names = [name.to_owned()]
            .into_iter()
            .chain((2..).map(|number| format!("{name}_{number}")));
        names
            .find(|name| self.taken.insert(name.clone()))
            .expect("the numbers don't end")
    }

    /// Adds a listener with these further lines, at the first free port from this one on.
    pub fn listener(&mut self, name: &str, port: u16, lines: &[String]) -> SocketAddr {
        let is_free =
            |port: &u16| TcpListener::bind((self.ip, *port)).is_ok() && self.taken.insert(port.to_string());
        let bind = SocketAddr::new(self.ip, (port..u16::MAX).find(is_free).unwrap_or(port));
        self.listeners += &format!("  - name: {name}\n    bind: \"{bind}\"\n");
        self.listeners
            .extend(lines.iter().map(|line| format!("    {line}\n")));
        bind
    }

    /// The YAML for a resource that the job's lock guards.
    pub fn resource(&mut self, name: &str) -> String {
        self.resources.push(yaml(name));
        yaml(name)
    }

    /// Adds a file beside the configuration. Returns its name for YAML, and for a shell.
    pub fn secret(&mut self, name: &str, secret: &str) -> (String, String) {
        let file = format!("{}.{name}", self.stem());
        let path = self.output.with_file_name(&file);
        let names = (yaml(&format!("./{file}")), shell(&path.to_string_lossy()));
        self.secrets.push((path, secret.to_owned()));
        names
    }

    /// The line below `credentials` that says who may use them.
    pub fn allow(&self) -> Option<String> {
        let jobs: Vec<String> = self.jobs.iter().map(|jobs| format!("\"{jobs}\"")).collect();
        (!jobs.is_empty()).then(|| format!("    allow: {{ cidr: [{}] }}", jobs.join(", ")))
    }

    /// The end of a lock-down that knows the gate by its address.
    pub fn warning_of_one_host(&self) -> &'static str {
        match self.jobs.is_empty() || self.jobs.contains(&self.ip.into()) {
            true => {
                "\nThis can't stop a job on the gate's own host, which has the same address. Give the gate another host, and name the job's with --jobs."
            }
            false => "",
        }
    }

    fn stem(&self) -> String {
        self.output
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    }

    pub fn configuration(&self) -> String {
        let mut text = format!(
            "version: 1\nstore: {{ kind: file, path: {} }}   # the highest tokens: never delete or restore it\n",
            yaml(&format!("./{}.marks", self.stem()))
        );
        if self.admin != ADMIN {
            text += &format!("admin: {{ bind: \"127.0.0.1:{}\" }}\n", self.admin);
        }
        if let Some(lock) = &self.lock_name {
            text += "locks:\n";
            for (number, resource) in (1..).zip(&self.resources) {
                text += &format!(
                    "  - {{ name: store-{number}, lock: {}, resource: {resource} }}\n",
                    yaml(lock)
                );
            }
        }
        text + "listeners:\n" + &self.listeners
    }

    pub fn next_steps(&self) -> String {
        let each = |piece: &dyn Fn(&Part) -> String| self.parts.iter().map(piece).collect::<String>();
        let file = shell(&self.output.to_string_lossy());
        let mut text = each(&|part| format!("Found {}.\n", part.found)) + &format!("Wrote {file}.\n");
        for (path, _) in &self.secrets {
            text += &format!("Wrote {}, which only you can read.\n", path.display());
        }
        if self.listeners.contains(" credentials:\n") {
            let who = if self.jobs.is_empty() {
                "this host"
            } else {
                "the hosts of --jobs"
            };
            text += &format!(
                "With these, the gate logs in for its clients: each program on {who} can use that store without a password.\n"
            );
        }
        if self.has_password {
            text += "The commands below lack the passwords of your URLs. Put them back into each URL, unless the job and fencegate \
                     find them in PGPASSWORD, MYSQL_PWD, REDISCLI_AUTH or FENCEGATE_STORE_PASSWORD.\n";
        }
        if !self.ip.is_loopback() {
            text += "The listeners have no TLS. docs/operating.md shows how to add it.\n";
        }
        let (lock, preparation) = match &self.lock {
            Some((url, steps)) => (shell(url), &**steps),
            None => ("\"$LOCK_URL\"".into(), CHOOSE_LOCK),
        };
        let common = format!(
            "--lock {lock} --name {}{}",
            self.lock_name.as_deref().unwrap_or("job"),
            each(&|part| format!(" --via {}", shell(&part.via)))
        );
        text += &format!(
            "\n1. Start the gate on this host:\n    fencegate serve -c {file}\n\
             \n2. {preparation}\n\
             \n3. Run the job, on each of its hosts. It must take its addresses from the variables of --via:\n    fencegate hold --strict {common} -- ./job\n\
             \n4. Lock down, so that the job can't write past the gate.{}\n\
             \n5. See that it holds. On a host of the job, with the job's passwords:\n    fencegate verify {common}{}",
            each(&|part| format!("\n{}", part.lock_down)),
            each(&|part| part
                .stores
                .iter()
                .map(|url| format!(" --store {}", shell(url)))
                .collect()),
        );
        text += if self.is_anonymous { " --anonymous" } else { "" };
        text.lines().map(plain).collect::<Vec<_>>().join("\n")
    }
}

/// Makes sure that the URL names a store, and a place that a rule can spell.
pub(super) async fn check_store(url: &GateUrl, name: &str) -> io::Result<()> {
    if url
        .login()
        .place
        .contains(|sign: char| "{}*?\"'`\\$".contains(sign) || sign.is_control())
    {
        return Err(io::Error::other(
            "init takes no name with { } * ? \\ $ or a quote; write its rule by hand",
        ));
    }
    let (deletes, host) = (false, None);
    match (Question { name, deletes, host }).ask(url).await {
        Ok(_) => Err(io::Error::other("this is a gate; name the store behind it")),
        Err(NoReport::Unavailable(why)) => Err(io::Error::other(why.replace("the gate", "the store"))),
        Err(NoReport::NoGate) => Ok(()),
    }
}

/// The key for the authority that `init` has from its environment. The gate may be started without that.
pub(super) fn authority(url: &GateUrl) -> Option<String> {
    let needs_one = url.checks_certificate() && !url.with_parts("", "").contains("sslrootcert=");
    let file = std::path::absolute(crate::locks::variable("SSL_CERT_FILE").filter(|_| needs_one)?).ok()?;
    Some(format!("tls: {{ ca_file: {} }}", yaml(&file.to_string_lossy())))
}

/// This host's address on the way to another. Nothing is sent.
pub(super) fn source_for(other: IpAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if other.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((other, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// This host's address on the way to a store.
pub(super) async fn source_for_store(url: &GateUrl) -> io::Result<String> {
    let address = tokio::net::lookup_host(url.address())
        .await?
        .next()
        .ok_or(io::ErrorKind::NotFound)?;
    Ok(source_for(address.ip())?.to_string())
}

pub(super) fn yaml(text: &str) -> String {
    serde_json::Value::from(text.replace("${", "$${")).to_string()
}

pub(super) fn shell(text: &str) -> String {
    match text
        .chars()
        .all(|sign| sign.is_ascii_alphanumeric() || "-_./:@=,%+".contains(sign))
    {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

const ADMIN: u16 = 9901;
const CHOOSE_LOCK: &str = "Set LOCK_URL to a lock service that the job reaches directly: etcd://HOST:2379, kubernetes://NAMESPACE, \
    zookeeper://HOST:2181, postgres://USER@HOST/DATABASE, mysql://USER@HOST/DATABASE, or redis://USER@HOST with a user of its own.";
