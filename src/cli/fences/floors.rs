//! `fencegate fences floors` and `reset-floor`: list and reset the floors of a running gate. A gate may forget the mark
//! (the highest token) of an unused resource. A *floor* then takes the mark's place: it is the lowest token that the
//! gate accepts for the forgotten resources of one name pattern.

use serde_json::{Value, json};

use super::change::{confirm, format_named};
use super::{AdminSession, TIME_LIMIT, array};
use crate::base::TokenFormat;
use crate::cli::error::{CliError, print_notice};
use crate::cli::text::{cell, escape_controls, table};

/// The arguments of `fencegate fences reset-floor`.
#[derive(clap::Args)]
pub(super) struct ResetFloorArgs {
    /// The floor's pattern, as `fences floors` shows it. Put it in quotes.
    pattern: String,
    /// The new floor.
    token: String,
    /// The floor's format, if the pattern has several floors: integer, hex or pair.
    #[arg(long, value_parser = format_named)]
    format: Option<TokenFormat>,
    /// The reason, for the audit trail.
    #[arg(long)]
    reason: String,
    /// Don't ask for a confirmation.
    #[arg(long)]
    yes: bool,
}

pub(super) fn list(session: &AdminSession) -> Result<(), CliError> {
    let response = session.get(FLOORS)?;
    session.print(&response, table(&COLUMNS, array(&response, "floors")?))
}

pub(super) fn reset(arguments: &ResetFloorArgs, session: &AdminSession) -> Result<(), CliError> {
    let format = arguments.format.map(TokenFormat::as_str);
    let pattern = escape_controls(&arguments.pattern);
    let token = escape_controls(&arguments.token);
    let is_named = |floor: &&Value| {
        floor["pattern"] == *arguments.pattern && format.is_none_or(|format| floor["format"] == format)
    };
    let floors = session.get(FLOORS)?;
    let Some(floor) = array(&floors, "floors")?.iter().find(is_named) else {
        return Err(CliError::usage(format!(
            "{pattern}: there is no such floor, and nothing was changed; `fencegate fences floors` lists them"
        )));
    };
    if !arguments.yes {
        print_notice!(
            "{pattern}: {} -> {token}\nAfter the reset, each of these resources that has no mark accepts all tokens from {token} on, \
             also those that were stale before its mark was forgotten. So first stop every client that should not write.",
            cell(&floor["token"])
        );
        confirm()?;
    }
    let body = json!({ "pattern": arguments.pattern, "token": arguments.token, "format": format, "reason": arguments.reason });
    let path = format!("{FLOORS}/reset");
    let response = session.client.post(&path, body, TIME_LIMIT)?;
    let [before, after, format] = ["before", "after", "format"].map(|member| cell(&response.value[member]));
    session.print(&response, format!("{pattern}: {before} -> {after} ({format})"))
}

const FLOORS: &str = "/api/v1/floors";
const COLUMNS: [&str; 4] = ["pattern", "token", "format", "raised_at"];
