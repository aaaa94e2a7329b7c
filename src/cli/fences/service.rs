//! `fencegate fences reset-service`: for a lock service that was restored or replaced, so that its tokens went back.
//! The gate would refuse the new, lower tokens. So this lowers the service's marks (each resource's highest token) and
//! floors (the lowest accepted tokens for resources whose marks were forgotten).
//!
//! It lists the gate's plan, asks for a confirmation, and resets in batches.

use std::time::Duration;

use serde_json::{Value, json};

use super::change::confirm;
use super::{AdminSession, TIME_LIMIT, array};
use crate::cli::error::{CliError, print, print_notice};
use crate::cli::text::{cell, counted};
use crate::config::some_duration;

/// The arguments of `fencegate fences reset-service`.
#[derive(clap::Args)]
pub(super) struct ResetServiceArgs {
    /// The name of the service under `locks`.
    service: String,
    /// The reason, for the audit trail.
    #[arg(long)]
    reason: String,
    /// How long to wait for the list, and for older writes.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = some_duration)]
    timeout: Duration,
    /// Don't ask: all holders from before the restore are stopped.
    #[arg(long)]
    yes: bool,
}

pub(super) fn reset(arguments: &ResetServiceArgs, session: &AdminSession) -> Result<(), CliError> {
    let post = |verb: &str, body| {
        session.client.post(
            &format!("/api/v1/locks/{verb}"),
            body,
            arguments.timeout + TIME_LIMIT,
        )
    };
    let plan = post("plan", json!({ "service": arguments.service }))?;
    let lists = [array(&plan, "marks")?, array(&plan, "floors")?];
    for ((kind, stays), rows) in KINDS.into_iter().zip(lists) {
        for row in rows {
            let to = row["to"]
                .as_str()
                .map_or(stays.into(), |_| format!("-> {}", cell(&row["to"])));
            print_notice!("{kind} {}: {} {to}", cell(&row["name"]), cell(&row["from"]));
        }
    }
    let is_lowered = |row: &&Value| !row["to"].is_null();
    let count = lists.into_iter().flatten().filter(is_lowered).count();
    for other in array(&plan, "same_url")? {
        print_notice!(
            "The entry {} has the same service. Reset it too, if you haven't yet.",
            cell(other)
        );
    }
    if count > 0 && plan.value["went_back"].is_null() {
        print_notice!(
            "warning: the gate sees no sign that the tokens went back. If they didn't, a reset lets stale holders in"
        );
    }
    if !arguments.yes && count > 0 {
        print_notice!(
            "Marks and floors to lower: {count}. After the reset, a holder from before the restore could write again, and shut the present holders out."
        );
        print_notice!("Are all holders from before the restore stopped? Go on only if they are.");
        confirm()?;
    }
    let mut done = [Vec::new(), Vec::new()];
    for ((member, rows), done) in ["marks", "floors"].into_iter().zip(lists).zip(&mut done) {
        done.extend(rows.iter().filter(|row| !is_lowered(row)).cloned());
        let names: Vec<_> = rows.iter().filter(is_lowered).map(|row| &row["name"]).collect();
        let longest = names.iter().map(|name| name.to_string().len()).max().unwrap_or(1);
        for batch in names.chunks((BATCH_BYTES / longest).clamp(1, BATCH_MAX)) {
            let timeout = format!("{}ms", arguments.timeout.as_millis());
            let body = json!({ "service": arguments.service, "reason": arguments.reason, "old_holders_stopped": true, "timeout": timeout, member: batch });
            let response = post("reset", body).inspect_err(|_| {
                print_notice!("`fences audit` shows what was lowered. The same command lowers the rest.")
            })?;
            done.extend_from_slice(array(&response, member)?);
        }
    }
    let [marks, floors] = done.each_ref().map(|rows| rows.iter().filter(is_lowered).count());
    print(&match session.json {
        true => json!({ "marks": done[0], "floors": done[1] }).to_string(),
        false => format!(
            "lowered {} and {}",
            counted(marks, "mark"),
            counted(floors, "floor")
        ),
    })?;
    match done[0].len() + done[1].len() - marks - floors {
        0 => Ok(()),
        left => Err(CliError::runtime(format!(
            "not lowered: {left}; the same command lists what is left"
        ))),
    }
}

/// Each kind of row in the plan, with the text for a row that can't be lowered.
const KINDS: [(&str, &str); 2] = [
    (
        "mark",
        "stays: the service doesn't tell the holder's token; use `fences reset`",
    ),
    (
        "floor",
        "stays: it covers other resources too; use `fences reset-floor`",
    ),
];
/// Half of the largest body that the admin address takes.
const BATCH_BYTES: usize = 32 * 1024;
const BATCH_MAX: usize = 200;
