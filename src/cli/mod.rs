//! The command line of `fencegate`: parses the arguments, and calls the module of the chosen command.
//!
//! The exit code is 0 if the command succeeded, 1 if it failed while it ran, and 2 if the configuration or the
//! arguments are wrong. Errors go to standard error.

// `eprintln!` panics if it can't write.
#![deny(clippy::print_stderr)]

mod admin_client;
mod bypass;
mod check;
#[cfg(feature = "demo")]
pub(crate) mod demo;
mod error;
mod examples;
mod explain;
mod fences;
mod gate_user;
mod generate;
mod groups;
mod guard;
mod health;
mod hold;
mod init;
mod job;
mod loading;
mod lock_down;
mod process;
mod reload;
mod schema;
mod serve;
mod status;
mod store;
mod text;
mod traffic;
mod verify;

use std::any::TypeId;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::error::ContextValue;
use clap::{Command, CommandFactory, FromArgMatches, Parser, Subcommand};
use tokio::runtime::Runtime;

use self::error::{CliError, print_to_stderr};
use self::loading::{is_store_path_warning, load, load_for_client};
use crate::base::url::UrlParts;
use crate::net::task;
use crate::{config, server};

/// A reverse proxy that checks fencing tokens in front of an unmodified store.
#[derive(Parser)]
#[command(name = "fencegate", version = VERSION, about, arg_required_else_help = true)]
struct CliArgs {
    #[command(subcommand)]
    verb: CliCommand,
}

/// The version, the commit and the kind of build, from `build.rs`.
const VERSION: &str = env!("FENCEGATE_VERSION");

#[derive(Subcommand)]
enum CliCommand {
    /// Look at your stores, write a configuration for them, and print the next commands.
    Init(Box<init::InitArgs>),
    /// Run the gate.
    Serve(ConfigFileArg),
    /// Check a configuration.
    Check(check::CheckArgs),
    /// Say what the gate would do with a request, and why. For Redis, it asks the server about the command.
    Explain(explain::ExplainArgs),
    /// Print the configuration's JSON Schema, its reference, an example with every key, or the keys of a job's file.
    Schema(schema::SchemaArgs),
    /// List, show, raise and reset the fences of a running gate, or read their history from its log.
    Fences(fences::FencesArgs),
    /// Show the requests that a running gate has observed, refused or left unmatched, and what enforcing would do.
    Traffic(traffic::TrafficArgs),
    /// Tell a running gate to read its configuration again.
    Reload(reload::ReloadArgs),
    /// Say whether a running gate is alive.
    Health(health::HealthArgs),
    /// Run a command under a lock: a flock for several hosts. With a gate, its writes get the lock's token.
    Hold(hold::HoldArgs),
    /// Show who has the lock of a job, and how its last runs have ended.
    Status(status::StatusArgs),
    /// Print the steps that close the stores of a configuration to direct writes, or the way back.
    LockDown(lock_down::LockDownArgs),
    /// Print the SQL of triggers that refuse a change of a row without the token of that row's lock.
    Guard(guard::GuardArgs),
    /// Show on your own store that a late write is refused. It takes the arguments of hold, without a command.
    Verify(verify::VerifyArgs),
    /// Try a harmless write directly at the store, and say whether a job could go past the gate.
    Bypass(bypass::BypassArgs),
    /// Inspect, export and import the marks while no gate runs on them.
    Store(store::StoreArgs),
    /// Make shell completions or manual pages.
    #[command(subcommand)]
    Generate(generate::GenerateCommand),
    /// Show a late write that damages a store, and the same write refused by the gate.
    #[cfg(feature = "demo")]
    Demo(demo::DemoArgs),
    /// The demo's store.
    #[cfg(feature = "demo")]
    #[command(hide = true)]
    DemoStore(demo::DemoStoreArgs),
    /// One of the demo's workers.
    #[cfg(feature = "demo")]
    #[command(hide = true)]
    DemoWorker(demo::DemoWorkerArgs),
}

#[derive(clap::Args)]
struct ConfigFileArg {
    /// The configuration.
    #[arg(short, long, value_name = "FILE", default_value = DEFAULT_CONFIG_FILE)]
    config: PathBuf,
}

/// Runs the program with the arguments of the process. Call it before the process has a second thread, because a job's
/// file changes the environment.
pub fn run() -> ExitCode {
    // This comes first: every command can write to files, and a write above the file size limit would kill the
    // process.
    server::outlive_size_limit();
    let matches = with_tilde_expansion(command()).try_get_matches();
    match matches.and_then(|matches| CliArgs::from_arg_matches(&matches)) {
        Ok(arguments) => execute(arguments.verb).unwrap_or_else(|error| error.report()),
        Err(error) => refuse_arguments(&error),
    }
}

fn command() -> Command {
    groups::add_to(examples::add_to(CliArgs::command()))
}

/// Lets every path begin with `~/`. A shell doesn't replace it in `--config=~/x`, and systemd never does.
fn with_tilde_expansion(command: Command) -> Command {
    let file = |path| config::resolve_file_path(path, std::env::var_os("HOME").as_deref());
    command
        .mut_subcommands(with_tilde_expansion)
        .mut_args(
            |argument| match argument.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
                true => argument.value_parser(PathBufValueParser::new().try_map(file)),
                false => argument,
            },
        )
}

fn execute(subcommand: CliCommand) -> Result<ExitCode, CliError> {
    match subcommand {
        CliCommand::Serve(arguments) => return serve::run(&arguments.config),
        CliCommand::Bypass(arguments) => return bypass::run(&arguments),
        CliCommand::Verify(arguments) => return verify::run(&arguments),
        CliCommand::Status(arguments) => return status::run(&arguments),
        CliCommand::Traffic(arguments) => return traffic::run(&arguments),
        CliCommand::Hold(arguments) => return Ok(hold::run(&arguments)),
        #[cfg(feature = "demo")]
        CliCommand::Demo(arguments) => return Ok(demo::run(&arguments)),
        #[cfg(feature = "demo")]
        CliCommand::DemoStore(arguments) => return Ok(demo::run_store(&arguments)),
        #[cfg(feature = "demo")]
        CliCommand::DemoWorker(arguments) => return Ok(demo::run_worker(&arguments)),
        CliCommand::Check(arguments) => check::run(&arguments),
        CliCommand::Explain(arguments) => explain::run(&arguments),
        CliCommand::Fences(arguments) => fences::run(&arguments),
        CliCommand::Generate(subcommand) => generate::run(&subcommand, &command()),
        CliCommand::Guard(arguments) => guard::run(arguments),
        CliCommand::Health(arguments) => health::run(&arguments),
        CliCommand::Init(arguments) => init::run(&arguments),
        CliCommand::LockDown(arguments) => lock_down::run(&arguments),
        CliCommand::Reload(arguments) => reload::run(&arguments),
        CliCommand::Schema(arguments) => schema::run(&arguments),
        CliCommand::Store(arguments) => store::run(&arguments),
    }?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the help, or what is wrong with the arguments. `hold` has its own exit code for wrong arguments,
/// because the low codes belong to the command that it runs.
fn refuse_arguments(error: &clap::Error) -> ExitCode {
    if error.exit_code() == 0 {
        // Help goes to standard output. A reader that has closed the pipe is no error.
        drop(error.print());
        return ExitCode::SUCCESS;
    }
    match without_secrets(error) {
        // No secret was hidden, so clap can print the error itself, with colours.
        text if text == error.to_string() => drop(error.print()),
        text => print_to_stderr(&text),
    }
    let is_hold = std::env::args_os()
        .nth(1)
        .is_some_and(|subcommand| subcommand == "hold");
    ExitCode::from(if is_hold { crate::hold::FAILED } else { EXIT_USAGE })
}

/// The error's text, with `…` for each argument that may have a password.
fn without_secrets(error: &clap::Error) -> String {
    let mut text = error.to_string();
    for (_, value) in error.context() {
        if let ContextValue::String(argument) = value
            && (argument.contains('@') || argument.contains(":/") && argument.contains(['=', ' ', '%']))
        {
            let shown = UrlParts::split(argument).map_or("…".into(), |url| format!("{}://…", url.scheme));
            for spelling in [argument.clone(), argument.escape_debug().to_string()] {
                text = text.replace(&spelling, &shown);
            }
        }
    }
    text
}

/// A runtime for commands that talk to other programs. It runs on the thread that blocks on it.
fn runtime() -> Result<Runtime, CliError> {
    task::runtime().map_err(|error| CliError::runtime(format!("the async runtime can't be started: {error}")))
}

/// The default path of the configuration, which `init` writes.
const DEFAULT_CONFIG_FILE: &str = "fence.yaml";
/// The exit code if the command failed while it ran.
const EXIT_FAILURE: u8 = 1;
/// The exit code if the configuration or the arguments are wrong.
const EXIT_USAGE: u8 = 2;
