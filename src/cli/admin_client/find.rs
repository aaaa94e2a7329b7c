//! Finds a gate's admin address and its bearer token, for a command that got `-c FILE` or no address at all.
//!
//! Each running gate publishes a [`DiscoveryRecord`] with its configuration's path and its admin address. `-c FILE`
//! means the gate that was started with this file. The file's text is used only if there is no such gate, or if there
//! are several.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use crate::base::Secret;
use crate::cli::error::CliError;
use crate::cli::load_for_client;
use crate::cli::text::escape_controls;
use crate::server::DiscoveryRecord;

/// The URL of a gate's admin address, and the token for it.
pub(super) struct AdminAddress {
    pub(super) url: String,
    pub(super) token: Option<Secret>,
}

/// The gate that `-c FILE` means. `has_own_token` says whether the user has given `--token-file`.
pub(super) fn gate_for_config(file: &Path, has_own_token: bool) -> Result<AdminAddress, CliError> {
    let records = usable_records(has_own_token);
    let started = started_with(file, &records);
    if let [record] = started[..] {
        return Ok(AdminAddress::in_record(record));
    }
    let admin = load_for_client(file).map(|config| config.admin);
    if !started.is_empty() {
        let bind = admin.ok().map(|admin| admin.bind);
        let named = started.iter().find(|record| Some(record.bind) == bind);
        return named
            .map(|record| AdminAddress::in_record(record))
            .ok_or_else(|| several_gates_error(file, &started));
    }
    let admin = admin.map_err(|error| {
        CliError::usage(format!(
            "{}\nno running gate was found that was started with this file; give its admin address with --admin",
            error.message.trim_end()
        ))
    })?;
    Ok(AdminAddress {
        url: local_url(admin.bind, admin.tls.is_some()),
        token: admin.token,
    })
}

/// The folder in `/proc` of a gate that was started with this file.
pub(in crate::cli) fn process_of(file: &Path) -> Option<PathBuf> {
    Some(
        started_with(file, &DiscoveryRecord::all())
            .first()?
            .process
            .clone(),
    )
}

/// The gate at the default admin address, or at the same port of a wildcard address. The gate's own user and root get
/// the token from the gate's record.
pub(super) fn default_gate(has_own_token: bool) -> AdminAddress {
    let records = usable_records(has_own_token);
    let at = |ip: IpAddr| {
        records
            .iter()
            .find(|record| record.bind == SocketAddr::new(ip, DEFAULT_PORT))
    };
    let hosts = [
        Ipv4Addr::LOCALHOST.into(),
        Ipv4Addr::UNSPECIFIED.into(),
        Ipv6Addr::UNSPECIFIED.into(),
        Ipv6Addr::LOCALHOST.into(),
    ];
    let without_record = || AdminAddress {
        url: format!("{}:{DEFAULT_PORT}", Ipv4Addr::LOCALHOST),
        token: None,
    };
    hosts
        .into_iter()
        .find_map(at)
        .map_or_else(without_record, AdminAddress::in_record)
}

/// The records of the running gates. Any user can publish such a record. So with `has_own_token`, the records of
/// other users are left out: they must not decide where that token is sent.
fn usable_records(has_own_token: bool) -> Vec<DiscoveryRecord> {
    let mut records = DiscoveryRecord::all();
    records.retain(|record| !(has_own_token && record.is_of_another_user));
    records
}

impl AdminAddress {
    fn in_record(record: &DiscoveryRecord) -> AdminAddress {
        let token = record.token.as_ref();
        AdminAddress {
            url: local_url(record.bind, record.has_tls),
            token: token.and_then(|token| Secret::of_file(token.as_bytes())),
        }
    }
}

/// The records of the gates that were started with this file. If no record has the same folder and file name, the paths
/// are compared again with all symbolic links resolved.
fn started_with<'n>(file: &Path, records: &'n [DiscoveryRecord]) -> Vec<&'n DiscoveryRecord> {
    let with = |is_same: fn(&Path, &Path) -> bool| -> Vec<&DiscoveryRecord> {
        let fitting = records.iter().filter(|record| record.has_our_variables());
        fitting.filter(|record| is_same(record.file(), file)).collect()
    };
    let mut started = with(is_same_name);
    if started.is_empty() {
        started = with(is_same_file);
    }
    // Remove duplicates: a new child process has its parent's record for a moment.
    started.sort_by_key(|record| record.bind);
    started.dedup_by_key(|record| record.bind);
    started
}

/// Whether two paths have the same name in the same folder. The file needn't exist.
fn is_same_name(one: &Path, other: &Path) -> bool {
    let resolved = |path: &Path| {
        let path = std::path::absolute(path).ok()?;
        let folder = path.parent()?;
        let folder = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
        Some(folder.join(path.file_name()?))
    };
    resolved(one).is_some_and(|one| Some(one) == resolved(other))
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let resolved = |path: &Path| path.canonicalize().ok();
    is_same_name(one, other) || resolved(one).is_some_and(|one| Some(one) == resolved(other))
}

fn several_gates_error(file: &Path, started: &[&DiscoveryRecord]) -> CliError {
    let addresses: Vec<String> = started.iter().map(|record| record.bind.to_string()).collect();
    CliError::usage(format!(
        "several gates were started with {}, with the admin addresses {}; choose one with --admin",
        escape_controls(&file.to_string_lossy()),
        addresses.join(" and ")
    ))
}

/// The URL of an admin address for clients on the gate's machine.
fn local_url(bind: SocketAddr, has_tls: bool) -> String {
    let scheme = if has_tls { "https" } else { "http" };
    let ip: IpAddr = match bind.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        // A container may have no IPv6 address. A socket on `[::]` then still accepts IPv4.
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => match UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)) {
            Ok(_) => Ipv6Addr::LOCALHOST.into(),
            Err(_) => Ipv4Addr::LOCALHOST.into(),
        },
        ip => ip,
    };
    format!("{scheme}://{}", SocketAddr::new(ip, bind.port()))
}

const DEFAULT_PORT: u16 = 9901;
