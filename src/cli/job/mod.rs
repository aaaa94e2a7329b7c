//! The options of a job, which is the user's command that `fencegate hold` runs under a lock. `verify` and `status`
//! take them too. They come from flags, from the job's file (`-f FILE`), or from both.
//!
//! A flag and a key of the file both become a [`JobSetting`]. `file.rs` merges the two sources. Only the merged settings
//! must be complete, so clap parses them a second time, with all requirements of the definition (`definition.rs`).
//! `keys.rs` derives the file's keys and their reference from that definition.

mod definition;
mod environment;
mod file;
mod keys;
mod locks;
mod problems;
mod setting;

use std::marker::PhantomData;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, value_parser};

use self::definition::JobDefinition;
pub(super) use self::keys::reference;
use self::keys::{JobKey, KEYS};
use self::setting::{JobSetting, conflicts};
use super::error::CliError;
use crate::config::ConfigError;
use crate::hold::HoldOptions;

/// A command that takes `-f` and flags of a job.
pub(super) trait JobCommand {
    const NAME: &str;

    /// Whether the command has the flag of this key. It ignores the other keys of a file.
    fn takes(key: &str) -> bool;
}

/// The arguments with which the command `V` names a job.
pub(super) struct JobArgs<V> {
    file: Option<PathBuf>,
    env_file: Option<PathBuf>,
    /// The flags, in the order of the command line.
    flags: Vec<JobSetting>,
    command: PhantomData<fn() -> V>,
}

impl<V: JobCommand> JobArgs<V> {
    /// Reads and merges the options. This also sets the variables of `env_file`, and enters the folder of the job's
    /// file. So call it once, while the process has only one thread.
    pub(super) fn options(&self) -> Result<HoldOptions, CliError> {
        if let Some((_, conflict)) = conflicts(&self.flags).next() {
            return Err(CliError::usage(format!("error: {conflict}")));
        }
        if let Some(path) = &self.env_file {
            environment::load(path)?;
        }
        match &self.file {
            Some(path) => file::options::<V>(path, &self.flags),
            None => options_of::<V>(&self.flags),
        }
    }
}

fn options_of<V: JobCommand>(settings: &[JobSetting]) -> Result<HoldOptions, CliError> {
    let mut words = setting::words(settings);
    if !V::takes("command") {
        // Add a placeholder for the job's command. The gate's log shows it as the holder's program.
        words.extend(["--".into(), format!("fencegate-{}", V::NAME).into()]);
    }
    let command = if V::takes("command") {
        " -- <COMMAND>..."
    } else {
        ""
    };
    let usage = format!(
        "fencegate {0} -f <FILE> [OPTIONS]\n       fencegate {0} --lock <URL> [OPTIONS]{command}",
        V::NAME
    );
    let definition = keys::parser()
        .override_usage(usage)
        .try_get_matches_from(words)
        .and_then(|matches| JobDefinition::from_arg_matches(&matches))
        .map_err(|error| CliError::usage(super::without_secrets(&error).trim_end()))?;
    let locks = locks::lock_specs(settings).map_err(|error| CliError::usage(format!("error: {error}")))?;
    Ok(definition.into_options(locks, settings.iter().any(|setting| setting.is("ttl"))))
}

fn keys_of<V: JobCommand>() -> impl Iterator<Item = &'static JobKey> {
    KEYS.iter().filter(|key| V::takes(&key.name))
}

impl<V: JobCommand> Args for JobArgs<V> {
    fn augment_args(command: Command) -> Command {
        let file = Arg::new("file")
            .short('f')
            .long("file")
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .help("The job's file. Its keys are the names of these flags, and a flag overrides its key");
        command
            .arg(file)
            .args(keys_of::<V>().map(JobKey::flag_without_constraints))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<V: JobCommand> FromArgMatches for JobArgs<V> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = Vec::new();
        for key in
            keys_of::<V>().filter(|key| matches.value_source(key.id()) == Some(ValueSource::CommandLine))
        {
            let places = matches.indices_of(key.id()).into_iter().flatten();
            let values = matches.get_raw(key.id()).into_iter().flatten();
            flags.extend(places.zip(values.map(|value| JobSetting::of_flag(key, value))));
        }
        flags.sort_by_key(|(place, _)| *place);
        let path = |id| matches.try_get_one::<PathBuf>(id).ok().flatten().cloned();
        Ok(JobArgs {
            file: path("file"),
            env_file: path("env_file"),
            flags: flags.into_iter().map(|(_, flag)| flag).collect(),
            command: PhantomData,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|job| *self = job)
    }
}

impl From<ConfigError> for CliError {
    fn from(problems: ConfigError) -> CliError {
        CliError::usage(problems.to_string())
    }
}
