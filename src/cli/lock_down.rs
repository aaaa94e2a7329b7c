//! `fencegate lock-down`: prints the steps that close a configuration's stores to direct writes, so that the user's
//! programs can write only through the gate. It can also print or run a step's script. `src/setup/lock_down.rs` builds
//! the steps.

use std::process::Command;

use ipnet::IpNet;

use super::error::{CliError, print};
use super::init;
use super::text::escape_controls;
use crate::setup::draft::existing::{ExistingConfig, ExistingListener};
use crate::setup::lock_down::{self, DEFAULT_MC_ALIAS, LockDownDirection, LockDownOptions, LockDownStep};

#[derive(clap::Args)]
pub(super) struct LockDownArgs {
    /// The listeners whose stores are meant. If left out, all.
    #[arg(value_name = "LISTENER")]
    listeners: Vec<String>,
    #[command(flatten)]
    file: super::ConfigFileArg,
    /// The way back: open the stores to the job again.
    #[arg(long)]
    undo: bool,
    /// The address of each gate, as the stores see it, or their network. If left out, this host's.
    #[arg(long, value_name = "HOST[,HOST...]", value_delimiter = ',', value_parser = init::networks)]
    gate: Vec<Vec<IpNet>>,
    /// Print the shell script of one listener. MinIO and Redis have one.
    #[arg(long, group = "action", requires = "listeners")]
    script: bool,
    /// Run that script.
    #[arg(long, group = "action", requires = "listeners")]
    run: bool,
    /// The name that mc has for the MinIO.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_MC_ALIAS)]
    alias: String,
}

pub(super) fn run(arguments: &LockDownArgs) -> Result<(), CliError> {
    let runtime = super::runtime()?;
    let options = arguments.options()?;
    let (steps, failures) = runtime.block_on(steps_of(&options, &arguments.chosen_listeners(&options)?));
    let wants_script = arguments.script || arguments.run;
    if !wants_script && !steps.is_empty() {
        let texts = Vec::from_iter(steps.iter().map(|step| &*step.text));
        print(&Vec::from_iter(texts.join("\n\n").lines().map(escape_controls)).join("\n"))?;
    }
    match &steps[..] {
        _ if !failures.is_empty() => Err(CliError::runtime(
            Vec::from_iter(failures.iter().flat_map(|text| text.lines()).map(escape_controls)).join("\n"),
        )),
        [] => Err(CliError::runtime(
            "no listener of this file has a rule that fences anything",
        )),
        _ if !wants_script => Ok(()),
        [
            LockDownStep {
                script: Some(script), ..
            },
        ] if arguments.run => run_script(script),
        [
            LockDownStep {
                script: Some(script), ..
            },
        ] => print(script),
        [_] => Err(CliError::usage(
            "this listener has no script; leave out --script and --run to see its steps",
        )),
        _ => Err(CliError::usage("these listeners have different steps; name one")),
    }
}

impl LockDownArgs {
    fn options(&self) -> Result<LockDownOptions, CliError> {
        let config = super::load_for_client(&self.file.config)?;
        let options = ExistingConfig::read(config.as_json())
            .and_then(|existing| LockDownOptions::new(&self.file.config, existing));
        let mut options = options.map_err(|error| CliError::runtime(error.to_string()))?;
        options.direction = if self.undo {
            LockDownDirection::Open
        } else {
            LockDownDirection::Close
        };
        options.gates = self.gate.concat();
        options.alias.clone_from(&self.alias);
        Ok(options)
    }

    fn chosen_listeners<'r>(
        &self,
        options: &'r LockDownOptions,
    ) -> Result<Vec<&'r ExistingListener>, CliError> {
        let chosen_listeners = options.listeners(&self.listeners);
        chosen_listeners.map_err(|error| CliError::usage(escape_controls(&error.to_string())))
    }
}

/// The steps for these listeners, and the errors. An unreachable store doesn't hide the steps for the others.
async fn steps_of(
    options: &LockDownOptions,
    listeners: &[&ExistingListener],
) -> (Vec<LockDownStep>, Vec<String>) {
    let mut steps = Vec::new();
    let mut failures = Vec::new();
    for listener in listeners {
        match lock_down::step(listener, options).await {
            Ok(step) if steps.contains(&step) => {}
            Ok(step) => steps.push(step),
            Err(error) => failures.push(format!("no step for the listener {}: {error}", listener.name)),
        }
    }
    (steps, failures)
}

/// Runs the script with `sh -c`. It has no secret, so it may appear in the process's arguments. It gets no standard
/// input, because that could be the caller's own script.
fn run_script(script: &str) -> Result<(), CliError> {
    let mut command = Command::new("sh");
    command.args(["-c", script]).stdin(std::process::Stdio::null());
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(CliError::runtime("the lock-down's script has not finished")),
        Err(error) => Err(CliError::runtime(format!(
            "sh can't be started: {error}; print the script with --script"
        ))),
    }
}
