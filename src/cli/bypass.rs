//! `fencegate bypass`: reads the arguments, and prints what `setup/` finds at each server.

use std::fmt::Display;
use std::process::ExitCode;

use super::failed::{Failed, print};
use super::text::plain;
use crate::endpoint::{Endpoint, Reading};
use crate::setup::bypass::attempt;
use crate::setup::probe::{Job, Verdict};

#[derive(clap::Args)]
#[command(after_help = "Exit codes: 0 closed, 1 open or can't tell, 2 wrong arguments or the URL of a gate.")]
pub(super) struct Arguments {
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

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failed> {
    let servers = Endpoint::of_servers(&arguments.store, Reading::Bypass).map_err(wrong)?;
    if servers[0].has_written_password() {
        eprintln!(
            "warning: other users of this machine can read the password in the URL; put it into the environment instead"
        );
    }
    let job = Job {
        prefix: arguments.prefix.as_deref().unwrap_or_default(),
        is_anonymous: arguments.anonymous,
    };
    let mut worst = 0;
    for server in &servers {
        worst = worst.max(try_server(server, job)?);
    }
    Ok(ExitCode::from(worst))
}

/// Prints the verdict, and gives the exit code.
fn try_server(server: &Endpoint, job: Job<'_>) -> Result<u8, Failed> {
    let mut warnings = Vec::new();
    let verdict = super::runtime()?.block_on(attempt(server, job, &mut warnings));
    for warning in warnings {
        eprintln!("warning: {}", plain(&warning));
    }
    let url = format!(
        "{}://{}/{}",
        server.family(),
        server.short_address(),
        server.login().place
    );
    let (word, why, code) = match verdict.map_err(wrong)? {
        Verdict::Unreachable(why) => (
            "closed",
            why + ". A wrong port or a stopped store looks the same",
            0,
        ),
        Verdict::Closed(why) => ("closed", why, 0),
        Verdict::Unknown(why) => ("can't tell", why, super::FAILED),
        Verdict::Open(why) => ("open", why, super::FAILED),
        Verdict::Gate => {
            return Err(wrong(format!(
                "{url} is a gate; name the store behind it, which is in `upstream.url`"
            )));
        }
    };
    print(&plain(&format!("{word}: {url}: {why}")))?;
    Ok(code)
}

fn wrong(why: impl Display) -> Failed {
    Failed::wrong(format!("--store: {}", plain(&why.to_string())))
}
