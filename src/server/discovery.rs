//! Lets the commands of the CLI find a running gate on the same machine. Each gate publishes a *discovery record*: the
//! path of its configuration file, and how to reach its admin address. A command with `-c FILE` takes the address from
//! this record, because FILE may have changed since the gate has started.
//!
//! The record is a file in memory (`memfd_create(2)`) that the gate keeps open. Others read it through `/proc/PID/fd`.
//! So it needs no folder, it ends with the process, and the kernel shows it only to the gate's user and to root.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{MemfdFlags, memfd_create};
use serde::{Deserialize, Serialize};

use crate::config::{self, AdminConfig};

/// The settings that a gate has started with. No reload changes them. Other versions read this, so only add fields.
#[derive(Serialize, Deserialize)]
pub(crate) struct DiscoveryRecord {
    /// The absolute path of the configuration.
    file: OsString,
    /// The environment variables in `admin.bind`. They tell apart gates that share a configuration file.
    variables: BTreeMap<String, Option<String>>,
    pub(crate) bind: SocketAddr,
    pub(crate) has_tls: bool,
    pub(crate) token: Option<String>,
    /// Whether the process belongs to another user than the reader.
    #[serde(skip)]
    pub(crate) is_of_another_user: bool,
    /// The gate's folder in `/proc`.
    #[serde(skip)]
    pub(crate) process: PathBuf,
}

impl DiscoveryRecord {
    /// Publishes this gate's record. It exists until the returned file is dropped.
    pub(super) fn publish(file: &Path, admin: &AdminConfig) -> io::Result<File> {
        let variables = config::variables_of_admin_bind(file).into_iter();
        let record = DiscoveryRecord {
            file: std::path::absolute(file)?.into(),
            variables: variables.map(|name| (name.clone(), variable(&name))).collect(),
            bind: admin.bind,
            has_tls: admin.tls.is_some(),
            token: admin.token.as_ref().map(|token| token.reveal().to_owned()),
            is_of_another_user: false,
            process: PathBuf::new(),
        };
        let mut memory = File::from(memfd_create(MEMFD_NAME, MemfdFlags::CLOEXEC)?);
        memory.write_all(&serde_json::to_vec(&record)?)?;
        Ok(memory)
    }

    /// The records that this process may read. Gates in other containers are left out, because their paths and addresses
    /// mean something else here.
    pub(crate) fn all() -> Vec<DiscoveryRecord> {
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        let processes = processes.filter(|entry| entry.file_name().as_encoded_bytes()[0].is_ascii_digit());
        let own = namespaces(Path::new("/proc/self"));
        processes
            .map(|entry| entry.path())
            .filter(|process| runs_serve(process) && namespaces(process) == own)
            .filter_map(|process| DiscoveryRecord::of(&process))
            .collect()
    }

    fn of(process: &Path) -> Option<DiscoveryRecord> {
        let link = format!("/memfd:{MEMFD_NAME} (deleted)");
        let mut open = fs::read_dir(process.join("fd")).ok()?.flatten();
        let found = open.find(|open| fs::read_link(open.path()).is_ok_and(|to| to == Path::new(&link)))?;
        // The descriptor may have been reused for a pipe by now, so opening it must not block.
        let mut options = File::options();
        let options = options.read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY);
        let memory = options.open(found.path()).ok()?;
        let owner = memory.metadata().ok()?.uid();
        let record = serde_json::from_reader(io::BufReader::new(memory.take(RECORD_BYTES_MAX))).ok()?;
        Some(DiscoveryRecord {
            is_of_another_user: owner != rustix::process::geteuid().as_raw(),
            process: process.to_owned(),
            ..record
        })
    }

    /// The configuration that the gate was started with.
    pub(crate) fn file(&self) -> &Path {
        Path::new(&self.file)
    }

    /// Whether `admin.bind` means the same in this process as in the gate.
    pub(crate) fn has_our_variables(&self) -> bool {
        let mut variables = self.variables.iter();
        variables.all(|(name, value)| variable(name) == *value)
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Whether the process has `serve` in its command line. This avoids searching the open files of all other processes.
fn runs_serve(process: &Path) -> bool {
    let words = fs::read(process.join("cmdline")).unwrap_or_default();
    words.split(|byte| *byte == 0).any(|word| word == b"serve")
}

/// Identifies the root folder and the network namespace of a process.
fn namespaces(process: &Path) -> [Option<(u64, u64)>; 2] {
    ["root", "ns/net"].map(|part| {
        let about = fs::metadata(process.join(part)).ok()?;
        Some((about.dev(), about.ino()))
    })
}

const MEMFD_NAME: &str = "fencegate-note";
const RECORD_BYTES_MAX: u64 = 1 << 20;
