//! `fencegate init`: reads the URLs, writes the files that `setup/` drafts for them, and prints the next commands.

use std::collections::HashSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use ipnet::IpNet;

use super::failed::{Failed, print};
use super::text::plain;
use crate::endpoint::Endpoint;
use crate::setup::draft::{Draft, GateTls};
use crate::setup::guard::{NamedGuard, Pattern, TableName, WrongName};
use crate::setup::init::{add_all, is_one_database, read};

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// Each store, as the job names it: postgres://USER@HOST/DATABASE, mysql://USER@HOST/DATABASE, redis://HOST, or
    /// http(s)://HOST/BUCKET or /FOLDER. Passwords and keys come from the job's usual variables.
    #[arg(required = true, value_name = "STORE_URL")]
    stores: Vec<String>,
    /// The new configuration.
    #[arg(short, long, value_name = "FILE", default_value = "fence.yaml")]
    output: PathBuf,
    /// The name of the job's lock. The gate then refuses the tokens of other locks.
    #[arg(long, value_name = "NAME", value_parser = lock_name)]
    name: Option<String>,
    /// For a service with one pool and a lock for each row: a table and the name of a row's lock, as
    /// `orders=order/{id}`. Give it once for each table. Each transaction then sends its own token.
    #[arg(long, value_name = "TABLE=PATTERN", value_parser = guarded_table, conflicts_with = "name")]
    guard: Vec<(TableName, Pattern)>,
    /// The hosts of the job, as names, addresses or networks. The gate refuses all others. If left out, only this host.
    #[arg(long, value_name = "HOST[,HOST...]", value_delimiter = ',', value_parser = networks)]
    jobs: Vec<Vec<IpNet>>,
    /// The certificate for TLS between the job and the gate. It needs this host's address or name.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failed> {
    let output = &arguments.output;
    refuse_existing(output)?;
    let draft = Draft::new(output, arguments.name.clone(), arguments.jobs.concat());
    let mut draft = draft.map_err(|error| Failed::now(error.to_string()))?;
    if let (Some(cert), Some(key)) = (&arguments.tls_cert, &arguments.tls_key) {
        let tls = GateTls::read(cert, key, draft.ip);
        draft.tls = Some(tls.map_err(|error| Failed::wrong(format!("--tls-cert: {error}")))?);
    }
    let mut stores = Vec::new();
    for (number, text) in (1..).zip(&arguments.stores) {
        let store = read(text.trim(), &stores);
        stores.push(store.map_err(|why| Failed::wrong(format!("store {number}: {why}")))?);
    }
    if !arguments.guard.is_empty() && !is_one_database(&stores) {
        return Err(Failed::wrong(
            "with --guard, name one store: the database in PostgreSQL or MySQL that has these tables",
        ));
    }
    refuse_repeated(&arguments.guard)?;
    draft.guards.clone_from(&arguments.guard);
    let has_password = stores.iter().any(Endpoint::has_written_password);
    let added = super::runtime()?.block_on(add_all(&mut draft, stores));
    added.map_err(|stopped| Failed::now(plain(&format!("{stopped}. Nothing was written"))))?;
    if has_password {
        draft.steps.note(
            "The commands below lack the passwords of your URLs. Put them back into each URL, unless the job and fencegate \
             find them in PGPASSWORD, MYSQL_PWD, REDISCLI_AUTH or FENCEGATE_STORE_PASSWORD.",
        );
    }
    let mut written = Vec::new();
    let saved = save(&draft, output, &mut written);
    if saved.is_err() {
        written.iter().for_each(|path| drop(fs::remove_file(path)));
    }
    saved?;
    print(&Vec::from_iter(draft.next_steps(output).lines().map(plain)).join("\n"))
}

/// Writes the files, and checks them.
fn save(draft: &Draft, output: &Path, written: &mut Vec<PathBuf>) -> Result<(), Failed> {
    let secrets = draft
        .secrets
        .iter()
        .map(|(path, secret)| (Path::new(path), format!("{secret}\n"), 0o600));
    for (path, text, mode) in secrets.chain([(output, draft.configuration(), 0o644)]) {
        refuse_existing(path)?;
        let failed = |error: io::Error| Failed::now(format!("{} can't be written: {error}", path.display()));
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(path)
            .map_err(failed)?;
        written.push(path.to_owned());
        file.write_all(text.as_bytes()).map_err(failed)?;
    }
    let unfit = |failed: Failed| {
        Failed::wrong(format!(
            "{}\nThese URLs give no valid configuration. Nothing was written",
            failed.message
        ))
    };
    for warning in super::load(output).map_err(unfit)?.1 {
        eprintln!("warning: {warning}");
    }
    Ok(())
}

fn refuse_existing(path: &Path) -> Result<(), Failed> {
    match path.symlink_metadata() {
        Ok(_) => Err(Failed::wrong(format!(
            "{} exists, and init overwrites nothing; name another file with -o",
            path.display()
        ))),
        Err(_) => Ok(()),
    }
}

fn refuse_repeated(guards: &[(TableName, Pattern)]) -> Result<(), Failed> {
    let mut seen = HashSet::new();
    match guards.iter().find(|(table, _)| !seen.insert(table.to_string())) {
        Some((table, _)) => Err(Failed::wrong(format!(
            "--guard names {table} twice, but a table has only one pattern"
        ))),
        None => Ok(()),
    }
}

fn guarded_table(text: &str) -> Result<(TableName, Pattern), WrongName> {
    let NamedGuard { table, pattern } = text.parse()?;
    Ok((table, pattern.ok_or(WrongName::NoPattern)?))
}

fn lock_name(text: &str) -> Result<String, &'static str> {
    let is_plain = |sign: char| sign.is_alphanumeric() || "-_./:".contains(sign);
    (!text.is_empty() && text.chars().all(is_plain))
        .then(|| text.to_owned())
        .ok_or("use letters, digits and - _ . / :")
}

fn networks(text: &str) -> io::Result<Vec<IpNet>> {
    match text.trim().parse::<IpNet>() {
        Ok(network) => Ok(vec![network.trunc()]),
        Err(_) => Ok(std::net::ToSocketAddrs::to_socket_addrs(&(text.trim(), 0))?
            .map(|address| address.ip().into())
            .collect()),
    }
}
