//! `fencegate traffic`: asks running gates which requests they have observed, refused or left unmatched, and
//! merges their reports. The result shows whether the rules are ready to be enforced.

mod pattern;
mod show;
mod suggest;

use std::process::ExitCode;
use std::time::Duration;

use serde_json::json;

use super::admin_client::{AdminClient, AdminOptions, AdminResponse, not_a_gate_error};
use super::error::{CliError, print};
use crate::observe::recent::traffic::{TrafficAssessment, TrafficReport};

/// The arguments of `fencegate traffic`.
#[derive(clap::Args)]
#[command(
    mut_arg("admin", |admin| admin.action(clap::ArgAction::Append).value_delimiter(',').help(ADMIN_HELP)),
    after_help = EXIT_CODES
)]
pub(super) struct TrafficArgs {
    #[command(flatten)]
    admin: AdminOptions,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    /// Print a draft of a rule for each kind of write that no rule matches.
    #[arg(long, conflicts_with = "json")]
    suggest: bool,
    /// Forget the requests and the observed tokens, and begin a new report.
    #[arg(long, conflicts_with_all = ["json", "suggest"])]
    reset: bool,
}

pub(super) fn run(arguments: &TrafficArgs) -> Result<ExitCode, CliError> {
    let clients = arguments.admin.clients()?;
    if arguments.reset {
        for client in &clients {
            error_for_gate_status(
                client,
                client.call("POST", RESET_PATH, Some(json!({})), TIME_LIMIT)?,
            )?;
            print(&format!("{} has begun a new report", client.address()))?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    let mut report = TrafficReport::default();
    for client in &clients {
        let response = error_for_gate_status(client, client.call("GET", PATH, None, TIME_LIMIT)?)?;
        report.join(serde_json::from_value(response.value).map_err(|_| not_a_gate_error())?);
    }
    if arguments.suggest {
        return print(&suggest::draft(&report)).map(|()| ExitCode::SUCCESS);
    }
    let assessment = TrafficAssessment::of(report);
    print(&match arguments.json {
        true => show::json(&assessment),
        false => show::text(&assessment),
    })?;
    Ok(ExitCode::from(if assessment.ready {
        0
    } else {
        super::EXIT_FAILURE
    }))
}

/// The response, or an error that names its gate.
fn error_for_gate_status(client: &AdminClient, response: AdminResponse) -> Result<AdminResponse, CliError> {
    let address = client.address();
    response.error_for_status().map_err(|mut error| {
        error.message.insert_str(0, &format!("{address}: "));
        error
    })
}

const PATH: &str = "/api/v1/traffic";
const RESET_PATH: &str = "/api/v1/traffic/reset";
const TIME_LIMIT: Duration = Duration::from_secs(30);
const ADMIN_HELP: &str = "The admin address of a running gate: HOST:PORT or https://HOST:PORT. Repeat it for several gates \
    [default: 127.0.0.1:9901]";
const EXIT_CODES: &str = "The report exits with 0 only if writes with valid tokens have come, all kinds have fitted into it, and \
    enforcing refuses nothing but stale tokens. Otherwise it exits with 1.";
