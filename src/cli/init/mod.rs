//! `fencegate init`: writes or extends a gate's configuration for the stores of a job, and prints the next steps. A job
//! is the user's command that `fencegate hold` runs under a lock.
//!
//! `src/setup/` inspects the stores and builds a *draft* of the configuration. This module reads the arguments,
//! tests the draft with a temporary gate, and writes the files. With `--strict` or `--service` it also creates the
//! folder of the marks, in which the gate stores each resource's highest token.

mod adding;
mod file;
mod job_file;
mod owner;
mod sandbox;
mod trial;
mod unit;

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};

use ipnet::IpNet;

use self::file::NewFiles;
use self::owner::SecretAccess;
use self::unit::SystemdUnit;
use super::error::{CliError, print, print_notice};
use super::loading::hint_for_unit;
use super::store::id;
use super::text::escape_controls;
use crate::base::lock_down::LockDown;
use crate::config::{ConfigError, ConfigProblem};
use crate::endpoint::Endpoint;
use crate::gate::GateConfig;
use crate::protocols;
use crate::setup::draft::existing::ExistingConfig;
use crate::setup::draft::{
    ConfigDraft, InitOptions, NewDraftError, RoleArgs, StartAction, UNIT_FILE, shell_quote,
};
use crate::setup::guard::{GuardNameError, NamedGuard, RowPattern, TableName};
use crate::setup::init::{add_all, is_one_database, parse_store_url};

#[derive(clap::Args)]
pub(super) struct InitArgs {
    /// Each store, as the job names it: postgres://USER@HOST/DATABASE, mysql://USER@HOST/DATABASE, redis://HOST, or
    /// http(s)://HOST/BUCKET or /FOLDER. Passwords and keys come from the job's usual variables.
    #[arg(required = true, value_name = "STORE_URL")]
    stores: Vec<String>,
    /// The configuration. Without --add, it must not exist.
    #[arg(short, long, value_name = "FILE", default_value = super::DEFAULT_CONFIG_FILE, default_value_if("service", "true", UNIT_FILE))]
    output: PathBuf,
    /// Set up the systemd service: write /etc/fencegate/fencegate.yaml, its secrets and its marks, and here the job's file
    /// NAME.yaml. It needs root, includes --strict, and starts nothing.
    #[arg(long, conflicts_with = "output")]
    service: bool,
    /// Add a job to the existing configuration, or more stores to the job of --name. Comments and edits stay.
    #[arg(long)]
    add: bool,
    /// Also make the folder of the marks, and write its id into the configuration. The gate then refuses to start if that
    /// folder is lost.
    #[arg(long)]
    strict: bool,
    /// The name of the job's lock. The gate then refuses the tokens of other locks.
    #[arg(long, value_name = "NAME", value_parser = lock_name)]
    name: Option<String>,
    /// For a service with one pool and a lock for each row: a table and the name of a row's lock, as
    /// `orders=order/{id}`. Give it once for each table. Each transaction then sends its own token.
    #[arg(long, value_name = "TABLE=PATTERN", value_parser = guarded_table, conflicts_with = "name")]
    guard: Vec<(TableName, RowPattern)>,
    /// The hosts of the job, as names, addresses or networks. The gate refuses all others. If left out, only this host.
    #[arg(long, value_name = "HOST[,HOST...]", value_delimiter = ',', value_parser = networks)]
    jobs: Vec<Vec<IpNet>>,
    /// The certificate for TLS between the job and the gate. It needs this host's address or name.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// How the stores are closed to the job [default: network for a store that is seen to be hosted, else account; at nginx and Apache, all other writers are stopped unless you give account].
    #[arg(long, value_name = "WAY")]
    lock_down: Option<LockDown>,
    #[command(flatten)]
    role: RoleArgs,
}

/// The configuration that `--add` extends, as it was before.
struct OriginalConfig {
    text: String,
    config: GateConfig,
    warnings: Vec<ConfigProblem>,
}

pub(super) fn run(arguments: &InitArgs) -> Result<(), CliError> {
    let output = &arguments.output;
    let unit = arguments
        .service
        .then(|| SystemdUnit::find(arguments.add))
        .transpose()?;
    let before = arguments.before()?;
    let runtime = super::runtime()?;
    let mut draft = runtime.block_on(arguments.draft(before.as_ref()))?;
    let mut files = NewFiles::default();
    if let Some(unit) = &unit {
        unit.prepare(&mut draft, &mut files)?;
        job_file::write(&mut draft, &mut files)?;
    }
    let marks = PathBuf::from(draft.marks_folder());
    let marks_id = ((arguments.strict || arguments.service) && !arguments.add)
        .then(|| id::id_for(&marks))
        .transpose()?;
    draft.marks_id = marks_id.as_ref().map(ToString::to_string);
    let access = match (&unit, &before) {
        (_, Some(before)) => owner::secret_access(output, &before.config),
        (Some(unit), None) => SecretAccess::Gate(unit.user.clone()),
        (None, None) => SecretAccess::Own,
    };
    for (path, secret) in &draft.secrets {
        files.add_secret(Path::new(path), secret, &access)?;
    }
    let text = match &before {
        Some(before) => file::apply_changes(output, &before.text, &draft.take_changes())?,
        None => draft.configuration(),
    };
    let (config, mut warnings) = parse_new_config(output, &text)?;
    if let Some(unit) = &unit {
        sandbox::check_new_files(&unit.user, before.as_ref().map(|before| &before.config), &config)?;
    }
    if let Some(before) = &before {
        adding::refuse_shared_names(&before.config, &config)?;
        owner::refuse_unreadable(output, &text, &config)?;
        warnings.retain(|new| before.warnings.iter().all(|old| old.message != new.message));
    }
    runtime.block_on(trial::run(&draft, &text))?;
    match (&before, unit.zip(marks_id.as_ref())) {
        (Some(before), _) => files.replace(output, &before.text, &text)?,
        (None, Some((unit, marks_id))) => unit.install(&mut files, &text, marks_id)?,
        (None, None) => {
            files.add(output, &text, 0o644)?;
            marks_id.iter().try_for_each(|id| id::prepare(&marks, id))?;
        }
    }
    files.keep();
    warnings
        .iter()
        .for_each(|warning| print_notice!("warning: {warning}"));
    let start = before.map_or(StartAction::Serve, |_| adding::start_action(output, &config));
    let steps = draft.next_steps(output, output == Path::new(super::DEFAULT_CONFIG_FILE), &start);
    let lines: Vec<_> = steps.lines().map(escape_controls).collect();
    print(&lines.join("\n"))
}

impl InitArgs {
    /// Reads the file that `--add` extends. Without `--add` and `--service`, it is an error if the file exists.
    fn before(&self) -> Result<Option<OriginalConfig>, CliError> {
        let output = &self.output;
        let before = match (self.add, self.service) {
            (true, _) => OriginalConfig::read(output)?,
            (false, true) => return Ok(None),
            (false, false) => return file::refuse_existing(output).map(|()| None),
        };
        if self.strict && before.config.marks_id().is_none() {
            let file = shell_quote(&output.to_string_lossy());
            return Err(CliError::usage(format!(
                "{file} has no store.id, and --add leaves the marks as they are; run `fencegate store identify -c {file}` first, or leave out --strict"
            )));
        }
        Ok(Some(before))
    }

    async fn draft(&self, before: Option<&OriginalConfig>) -> Result<ConfigDraft, CliError> {
        let stores = self.stores()?;
        let draft = match before {
            Some(before) => ExistingConfig::read(before.config.as_json())
                .map_err(NewDraftError::Io)
                .and_then(|existing| ConfigDraft::adding_to(existing, &self.output, self.init_options())),
            None => ConfigDraft::new(&self.output, self.init_options()),
        };
        let mut draft = draft.map_err(|error| match error {
            NewDraftError::TlsCert(_) => CliError::usage(error.to_string()),
            NewDraftError::Input(_) | NewDraftError::Io(_) => CliError::runtime(error.to_string()),
        })?;
        let has_password = stores.iter().any(Endpoint::has_written_password);
        let added = add_all(&mut draft, stores).await;
        let hint = match self.service && unit::is_started_by_sudo() {
            true => ". Without -E, sudo drops the variables with the job's passwords",
            false => "",
        };
        added.map_err(|stopped| {
            CliError::runtime(escape_controls(&format!("{stopped}{hint}. Nothing was written")))
        })?;
        if self.role.source().is_some() && !draft.uses_role {
            return Err(CliError::usage(
                "the gate's role is for a new listener of S3, and these URLs need none. Nothing was written",
            ));
        }
        let has_keys = self.role.try_fetch_keys().await;
        has_keys
            .map_err(|error| CliError::runtime(escape_controls(&format!("{error}. Nothing was written"))))?;
        if has_password {
            draft.steps.add_note(match self.service {
                true => "The job's file and the commands below lack the passwords of your URLs. Put them into the job's variables.",
                false => "The commands below lack the passwords of your URLs. Put them back, unless they are in the job's variables.",
            });
        }
        Ok(draft)
    }

    fn stores(&self) -> Result<Vec<Endpoint>, CliError> {
        let mut stores = Vec::new();
        for (number, text) in (1..).zip(&self.stores) {
            let store = parse_store_url(text.trim(), &stores);
            stores.push(store.map_err(|why| CliError::usage(format!("store {number}: {why}")))?);
        }
        if !self.guard.is_empty() && !is_one_database(&stores) {
            return Err(CliError::usage(
                "with --guard, name one store: the database in PostgreSQL or MySQL that has these tables",
            ));
        }
        refuse_repeated(&self.guard)?;
        Ok(stores)
    }

    fn init_options(&self) -> InitOptions {
        InitOptions {
            lock_name: self.name.clone(),
            jobs: self.jobs.concat(),
            tls: self.tls_cert.clone().zip(self.tls_key.clone()),
            guards: self.guard.clone(),
            lock_down: self.lock_down,
            role: self.role.clone(),
            is_for_unit: self.service,
        }
    }
}

impl OriginalConfig {
    fn read(path: &Path) -> Result<OriginalConfig, CliError> {
        let text = file::read(path)?;
        let (config, warnings) = parse(path, &text)
            .map_err(|problems| CliError::usage(format!("{problems}{}", hint_for_unit(path))))?;
        Ok(OriginalConfig {
            text,
            config,
            warnings,
        })
    }
}

fn parse_new_config(path: &Path, text: &str) -> Result<(GateConfig, Vec<ConfigProblem>), CliError> {
    parse(path, text).map_err(|problems| {
        CliError::usage(format!(
            "{problems}\nThese URLs give no valid configuration. Nothing was written"
        ))
    })
}

fn parse(path: &Path, text: &str) -> Result<(GateConfig, Vec<ConfigProblem>), ConfigError> {
    protocols::parse(&path.display().to_string(), text, &|name| {
        std::env::var(name).ok()
    })
}

fn refuse_repeated(guards: &[(TableName, RowPattern)]) -> Result<(), CliError> {
    let mut seen = HashSet::new();
    match guards.iter().find(|(table, _)| !seen.insert(table.to_string())) {
        Some((table, _)) => Err(CliError::usage(format!(
            "--guard names {table} twice, but a table has only one pattern"
        ))),
        None => Ok(()),
    }
}

fn guarded_table(text: &str) -> Result<(TableName, RowPattern), GuardNameError> {
    let NamedGuard { table, pattern } = text.parse()?;
    Ok((table, pattern.ok_or(GuardNameError::NoPattern)?))
}

fn lock_name(text: &str) -> Result<String, &'static str> {
    let is_plain = |sign: char| sign.is_alphanumeric() || "-_./:".contains(sign);
    (!text.is_empty() && text.chars().all(is_plain))
        .then(|| text.to_owned())
        .ok_or("use letters, digits and - _ . / :")
}

pub(super) fn networks(text: &str) -> io::Result<Vec<IpNet>> {
    match text.trim().parse::<IpNet>() {
        Ok(network) => Ok(vec![network.trunc()]),
        Err(_) => Ok(std::net::ToSocketAddrs::to_socket_addrs(&(text.trim(), 0))?
            .map(|address| address.ip().into())
            .collect()),
    }
}
