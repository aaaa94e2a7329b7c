//! `fencegate bypass`: says whether a job (the user's program that should write through the gate) could write to a
//! store directly. This file reads the arguments and prints the verdict for each server. `src/setup/bypass.rs` makes
//! the attempt.

use std::fmt::Display;
use std::process::ExitCode;

use super::error::{CliError, print, print_notice};
use super::text::escape_controls;
use crate::endpoint::Endpoint;
use crate::setup::bypass::try_direct_write;
use crate::setup::probe::{BypassVerdict, JobHints};

#[derive(clap::Args)]
#[command(after_help = "Exit codes: 0 closed, 1 open or can't tell, 2 wrong arguments or the URL of a gate.")]
pub(super) struct BypassArgs {
    /// The store's own address: http(s)://HOST/FOLDER (for S3: /BUCKET), redis://HOST,
    /// postgres://USER@HOST/DATABASE, mysql://USER@HOST/DATABASE or tcp://HOST:PORT. Of several hosts with
    /// commas between them, each is tried.
    #[arg(long, value_name = "URL")]
    store: String,
    /// The beginning of the job's Redis keys or file names, as `orders:`.
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// The job has no password and no keys. A store that asks for them then counts as closed.
    #[arg(long)]
    anonymous: bool,
}

pub(super) fn run(arguments: &BypassArgs) -> Result<ExitCode, CliError> {
    let servers = Endpoint::of_servers(&arguments.store).map_err(invalid_store)?;
    let servers: Result<Vec<_>, _> = servers.into_iter().map(Endpoint::for_bypass).collect();
    let servers = servers.map_err(invalid_store)?;
    if servers[0].has_written_password() {
        print_notice!(
            "warning: other users of this machine can read the password in the URL; put it into the environment instead"
        );
    }
    let job = JobHints {
        prefix: arguments.prefix.as_deref().unwrap_or_default(),
        is_anonymous: arguments.anonymous,
    };
    let mut worst = 0;
    for server in &servers {
        worst = worst.max(try_server(server, job)?);
    }
    Ok(ExitCode::from(worst))
}

/// Tries one server and prints the verdict. Returns the exit code.
fn try_server(server: &Endpoint, job: JobHints<'_>) -> Result<u8, CliError> {
    let mut warnings = Vec::new();
    let verdict = super::runtime()?.block_on(try_direct_write(server, job, &mut warnings));
    for warning in warnings {
        print_notice!("warning: {}", escape_controls(&warning));
    }
    let url = format!(
        "{}://{}/{}",
        server.family(),
        server.short_address(),
        server.login().path
    );
    let (word, why, code) = match verdict.map_err(invalid_store)? {
        BypassVerdict::Unreachable(why) => (
            "closed",
            why + ". A wrong port or a stopped store looks the same",
            0,
        ),
        BypassVerdict::Closed(why) => ("closed", why, 0),
        BypassVerdict::Unknown(why) => ("can't tell", why, super::EXIT_FAILURE),
        BypassVerdict::Open(why) => ("open", why, super::EXIT_FAILURE),
        BypassVerdict::Gate => {
            return Err(invalid_store(format!(
                "{url} is a gate; name the store behind it, which is in `upstream.url`"
            )));
        }
    };
    print(&escape_controls(&format!("{word}: {url}: {why}")))?;
    Ok(code)
}

fn invalid_store(why: impl Display) -> CliError {
    CliError::usage(format!("--store: {}", escape_controls(&why.to_string())))
}
