//! `fencegate hold`: runs a command under a lock. This file only connects the parts: `src/cli/job/` reads the
//! options, and [`crate::hold`] does the work.

use std::process::ExitCode;

use super::job::{JobArgs, JobCommand};
use crate::cli::error::print_notice;
use crate::hold;

/// The arguments of `fencegate hold`.
#[derive(clap::Args)]
#[command(
    override_usage = "fencegate hold -f <FILE> [OPTIONS]\n       fencegate hold --lock <URL> [OPTIONS] -- <COMMAND>...",
    after_help = "Exit codes: the command's own, or 128 plus the signal's number if a signal ended it; 75 another process has \
    the lock; 76 the lock was lost, the term has ended, the gate refused a claim or a write, --direct refused a connection, or the command was unprotected or has lost a write under --strict; 124 --at-most has ended the command; 125 hold itself failed; 126 the command can't be run; 127 the command \
    doesn't exist."
)]
pub(super) struct HoldArgs {
    #[command(flatten)]
    job: JobArgs<HoldArgs>,
}

impl JobCommand for HoldArgs {
    const NAME: &str = "hold";

    fn takes(_key: &str) -> bool {
        true
    }
}

/// Runs a command under a lock.
pub(super) fn run(arguments: &HoldArgs) -> ExitCode {
    match arguments.job.options() {
        Ok(options) => hold::run(&options),
        Err(error) => {
            print_notice!("{}", error.message);
            ExitCode::from(hold::FAILED)
        }
    }
}
