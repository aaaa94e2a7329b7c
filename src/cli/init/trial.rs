//! Runs a temporary gate with which `fencegate init` tests a new configuration before it writes the file. In this
//! *trial*, a read through each new listener must give the same result as a direct read at the store.
//!
//! That gate has the new listeners on other ports, accepts only this host, and keeps all tokens in memory. So it
//! doesn't disturb a gate that runs with the same file.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use hyper::Request;
use serde_json::{Value, json};
use tokio::net::TcpSocket;

use crate::cli::error::CliError;
use crate::cli::process::{make_folder, start_logged, this_program, wait_for, with_context};
use crate::cli::text::escape_controls;
use crate::config::as_written;
use crate::net::{NetStream, dial, send_request};
use crate::setup::draft::ConfigDraft;

/// The settings of the trial's gate, and its addresses.
struct TrialGate {
    settings: Value,
    admin: SocketAddr,
    /// The port of each listener, by the listener's name.
    ports: BTreeMap<String, u16>,
    /// Sockets that reserve the addresses. Otherwise another gate could take one, and be mistaken for this gate.
    _reserved: Vec<TcpSocket>,
}

/// Starts the gate, and makes the draft's trial reads. `text` is the whole configuration that is about to be written.
pub(super) async fn run(draft: &ConfigDraft, text: &str) -> Result<(), CliError> {
    if draft.trial_reads.is_empty() {
        return Ok(());
    }
    let folder = make_folder("init")?;
    let log = folder.join("gate.log");
    let outcome = with_gate(draft, text, &folder, &log).await;
    let _stays_in_tmp = std::fs::remove_dir_all(&folder);
    outcome.map_err(|error| {
        let lines: Vec<_> = error.message.lines().map(escape_controls).collect();
        CliError::runtime(lines.join("\n") + "\nNothing was written")
    })
}

async fn with_gate(draft: &ConfigDraft, text: &str, folder: &Path, log: &Path) -> Result<(), CliError> {
    let trial = TrialGate::new(draft, text).map_err(with_context("no port is free for a trial"))?;
    let file = folder.join("trial.yaml");
    std::fs::write(&file, trial.settings.to_string())
        .map_err(with_context("a trial needs a file in TMPDIR"))?;
    let mut command = this_program()?;
    command
        .args(["serve", "-c"])
        .arg(&file)
        .env_remove("NOTIFY_SOCKET");
    let mut gate = start_logged(&mut command, log)?;
    let is_ready = async || is_ready(trial.admin).await.ok().filter(|is_ready| *is_ready);
    wait_for("the gate of the trial", &mut gate, log, is_ready).await?;
    for trial_read in &draft.trial_reads {
        if let Err(mismatch) = trial_read.compare(draft, trial.ports[&trial_read.listener]).await {
            let log_text = std::fs::read_to_string(log).unwrap_or_default();
            let last = log_text
                .lines()
                .last()
                .map(|line| format!("\nThe gate's last warning: {line}"));
            return Err(CliError::runtime(format!(
                "{mismatch}. {}{}",
                trial.hint(&trial_read.listener),
                last.unwrap_or_default()
            )));
        }
    }
    Ok(())
}

impl TrialGate {
    fn new(draft: &ConfigDraft, text: &str) -> io::Result<TrialGate> {
        let whole = as_written(text).ok_or(io::ErrorKind::InvalidData)?;
        let mut sockets = Vec::new();
        let mut free_address = |ip: IpAddr| {
            sockets.push(reserve(ip)?);
            sockets[sockets.len() - 1].local_addr()
        };
        let mut listeners = Vec::new();
        let mut ports = BTreeMap::new();
        for name in draft.trial_reads.iter().map(|trial_read| &trial_read.listener) {
            let mut all = whole["listeners"].as_array().into_iter().flatten();
            if !ports.contains_key(name) {
                let listener = all
                    .find(|one| one["name"] == **name)
                    .ok_or(io::ErrorKind::NotFound)?;
                let bind = free_address(draft.ip)?;
                listeners.push(for_this_host(listener.clone(), bind));
                ports.insert(name.clone(), bind.port());
            }
        }
        let admin = free_address(Ipv4Addr::LOCALHOST.into())?;
        let settings = json!({
            "store": { "kind": "memory" },
            "admin": { "bind": admin.to_string() },
            "log": { "level": "warn" },
            "listeners": listeners,
        });
        Ok(TrialGate {
            settings,
            admin,
            ports,
            _reserved: sockets,
        })
    }

    /// The hint for the case that a read through this listener differs from the direct read.
    fn hint(&self, name: &str) -> &'static str {
        let mut listeners = self.settings["listeners"].as_array().into_iter().flatten();
        let listener = listeners.find(|one| one["name"] == name).unwrap_or(&Value::Null);
        let own = &listener["upstream"]["credentials"]["s3"];
        match own.is_object() && access_key(own) != access_key(&listener["clients"][0]["s3"]) {
            true => RIGHTS_HINT,
            false => HINT,
        }
    }
}

/// Binds a free port. The socket doesn't listen, so the gate can still listen there.
fn reserve(ip: IpAddr) -> io::Result<TcpSocket> {
    let socket = match ip {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::new(ip, 0))?;
    Ok(socket)
}

/// The listener with the trial's address, and without the requirements that only the job's hosts can meet.
fn for_this_host(mut listener: Value, bind: SocketAddr) -> Value {
    listener["bind"] = bind.to_string().into();
    listener["allow"] = json!({ "cidr": [bind.ip().to_string()] });
    for (map, key) in [("/tls", "client_ca_file"), ("/upstream/credentials", "allow")] {
        if let Some(map) = listener.pointer_mut(map).and_then(Value::as_object_mut) {
            map.remove(key);
        }
    }
    listener
}

fn access_key(keys: &Value) -> Option<String> {
    let text = std::fs::read_to_string(keys["access_key_file"].as_str()?).ok()?;
    Some(text.trim().to_owned())
}

async fn is_ready(admin: SocketAddr) -> io::Result<bool> {
    let request = Request::get("/readyz").header("host", admin.to_string());
    let request = request.body(Default::default()).map_err(io::Error::other)?;
    let response = send_request(NetStream::tcp(dial(admin).await?), request, 1 << 16).await?;
    Ok(response.status().is_success())
}

const RIGHTS_HINT: &str =
    "The gate has a user or a role of its own, so give that the job's rights for this place";
const HINT: &str = "The job would get the same. Name the one server that takes its writes, with the host name and the options for TLS \
    that the job has, and let the store treat the gate's requests as it treats the job's";
