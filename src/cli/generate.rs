//! `fencegate generate`: makes shell completions and manual pages from the definition of the command line.

use std::path::PathBuf;

use clap::Command;
use clap_complete::Shell;

use super::error::{CliError, print};

/// What `fencegate generate` makes.
#[derive(clap::Subcommand)]
pub(super) enum GenerateCommand {
    /// Print the completions for a shell.
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Write a manual page for each command.
    Man {
        /// The folder for the pages. It is made if it is missing.
        folder: PathBuf,
    },
}

/// Generates the completions or the manual pages for `program`.
pub(super) fn run(command: &GenerateCommand, program: &Command) -> Result<(), CliError> {
    // Completions would also offer the hidden commands.
    let subcommands = program.get_subcommands().filter(|command| !command.is_hide_set());
    let mut public = Command::new("fencegate")
        .version(env!("CARGO_PKG_VERSION"))
        .about(env!("CARGO_PKG_DESCRIPTION"))
        .subcommand_required(true)
        .subcommands(subcommands.cloned());
    match command {
        GenerateCommand::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut public, "fencegate", &mut script);
            print(&String::from_utf8_lossy(&script))
        }
        GenerateCommand::Man { folder } => std::fs::create_dir_all(folder)
            .and_then(|()| clap_mangen::generate_to(public, folder))
            .map_err(|error| CliError::runtime(format!("{} can't be written: {error}", folder.display()))),
    }
}
