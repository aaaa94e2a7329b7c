//! `fencegate lock-down`: prints the lock-down that belongs to a configuration, or runs one of its scripts.

use std::process::Command;

use ipnet::IpNet;

use super::failed::{Failed, print};
use super::init;
use super::text::plain;
use crate::setup::draft::existing::{Existing, Listener};
use crate::setup::lock_down::{self, ALIAS, Direction, Request, Step};

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The listeners whose stores are meant. If left out, all.
    #[arg(value_name = "LISTENER")]
    listeners: Vec<String>,
    #[command(flatten)]
    file: super::Configured,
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
    #[arg(long, value_name = "NAME", default_value = ALIAS)]
    alias: String,
    /// First add upstream.referer_file to each listener for MinIO or Amazon S3 that lacks it, as in files of version 0.8.
    #[arg(long, group = "action", conflicts_with = "undo")]
    migrate: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failed> {
    let runtime = super::runtime()?;
    if arguments.migrate {
        let request = arguments.request()?;
        runtime.block_on(init::migrate(
            &arguments.file.config,
            &arguments.chosen(&request)?,
        ))?;
    }
    let request = arguments.request()?;
    let (steps, failures) = runtime.block_on(steps_of(&request, &arguments.chosen(&request)?));
    let wants_script = arguments.script || arguments.run;
    if !wants_script && !steps.is_empty() {
        let texts = Vec::from_iter(steps.iter().map(|step| &*step.text));
        print(&Vec::from_iter(texts.join("\n\n").lines().map(plain)).join("\n"))?;
    }
    match &steps[..] {
        _ if !failures.is_empty() => Err(Failed::now(
            Vec::from_iter(failures.iter().flat_map(|text| text.lines()).map(plain)).join("\n"),
        )),
        [] => Err(Failed::now(
            "no listener of this file has a rule that fences anything",
        )),
        _ if !wants_script => Ok(()),
        [
            Step {
                script: Some(script), ..
            },
        ] if arguments.run => run_script(script),
        [
            Step {
                script: Some(script), ..
            },
        ] => print(script),
        [_] => Err(Failed::wrong(
            "this listener has no script; leave out --script and --run to see its steps",
        )),
        _ => Err(Failed::wrong("these listeners have different steps; name one")),
    }
}

impl Arguments {
    fn request(&self) -> Result<Request, Failed> {
        let config = super::load_for_client(&self.file.config)?;
        let request =
            Existing::read(config.as_json()).and_then(|existing| Request::new(&self.file.config, existing));
        let mut request = request.map_err(|error| Failed::now(error.to_string()))?;
        request.direction = if self.undo {
            Direction::Open
        } else {
            Direction::Close
        };
        request.gates = self.gate.concat();
        request.alias.clone_from(&self.alias);
        Ok(request)
    }

    fn chosen<'r>(&self, request: &'r Request) -> Result<Vec<&'r Listener>, Failed> {
        let chosen = request.listeners(&self.listeners);
        chosen.map_err(|error| Failed::wrong(plain(&error.to_string())))
    }
}

/// A store that can't be asked doesn't hide the steps of the others.
async fn steps_of(request: &Request, listeners: &[&Listener]) -> (Vec<Step>, Vec<String>) {
    let mut steps = Vec::new();
    let mut failures = Vec::new();
    for listener in listeners {
        match lock_down::step(listener, request).await {
            Ok(step) if steps.contains(&step) => {}
            Ok(step) => steps.push(step),
            Err(error) => failures.push(format!("no step for the listener {}: {error}", listener.name)),
        }
    }
    (steps, failures)
}

/// The script has no secret, so it may stand in the arguments. It gets no input, which could be the caller's own script.
fn run_script(script: &str) -> Result<(), Failed> {
    let mut command = Command::new("sh");
    command.args(["-c", script]).stdin(std::process::Stdio::null());
    if let Ok(program) = std::env::current_exe() {
        command.env("FENCEGATE", program);
    }
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(Failed::now("the lock-down's script has not finished")),
        Err(error) => Err(Failed::now(format!(
            "sh can't be started: {error}; print the script with --script"
        ))),
    }
}
