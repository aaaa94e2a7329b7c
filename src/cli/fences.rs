//! `fencegate fences`: shows and changes the fences of a running gate, through its admin address. A *fence* is the
//! gate's state for one resource. Its *mark* is the highest stored token, and writes with lower tokens are refused.
//!
//! The command asks for a confirmation before it lowers a mark, and before a change that looks like a typing error.

mod change;
mod floors;
mod history;
mod list;
mod service;

use std::time::Duration;

use serde_json::Value;

use self::change::MarkChangeArgs;
use super::admin_client::{AdminClient, AdminOptions, AdminResponse, not_a_gate_error};
use super::error::{CliError, print, print_notice};
use super::text::{cell, escape_controls, table};
use crate::base::percent::encoded;

/// The arguments of `fencegate fences`.
#[derive(clap::Args)]
pub(super) struct FencesArgs {
    #[command(subcommand)]
    verb: FencesCommand,
    #[command(flatten)]
    admin: AdminOptions,
    /// Print the answer as JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum FencesCommand {
    /// List the fences, sorted by name.
    List(list::ListArgs),
    /// Show one fence.
    Show {
        /// The resource.
        name: String,
    },
    /// List the fences at which a new holder waits, and what each waits for.
    Waiting,
    /// List the gates that share the marks, with their states.
    Gates,
    /// Raise a mark. When this returns, writes with lower tokens can't take effect any more.
    Raise(MarkChangeArgs),
    /// Set a mark, also to a lower token. From then on the gate accepts this token and all higher ones.
    Reset {
        #[command(flatten)]
        change: MarkChangeArgs,
        /// The reason, for the audit trail.
        #[arg(long)]
        reason: String,
    },
    /// List the floors that stand for forgotten marks.
    Floors,
    /// Set a floor, also to a lower token.
    ResetFloor(floors::ResetFloorArgs),
    /// Lower the marks and floors of a lock service that was restored or replaced. It lists them, and asks first.
    ResetService(service::ResetServiceArgs),
    /// List the latest resets. The newest is the first.
    Audit {
        /// At most this many.
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1000))]
        limit: u64,
    },
    /// Tell from log files who had a resource, and when. This needs no running gate.
    History(history::HistoryArgs),
}

/// Shows or changes fences.
pub(super) fn run(arguments: &FencesArgs) -> Result<(), CliError> {
    let json = arguments.json;
    let session = || {
        arguments
            .admin
            .client()
            .map(|client| AdminSession { client, json })
    };
    match &arguments.verb {
        FencesCommand::List(list) => list::run(list, &session()?),
        FencesCommand::Show { name } => session()?.show(name),
        FencesCommand::Waiting => session()?.waiting(),
        FencesCommand::Gates => session()?.gates(),
        FencesCommand::Raise(change) => session()?.raise(change),
        FencesCommand::Reset { change, reason } => session()?.reset(change, reason),
        FencesCommand::Floors => floors::list(&session()?),
        FencesCommand::ResetFloor(body) => floors::reset(body, &session()?),
        FencesCommand::ResetService(body) => service::reset(body, &session()?),
        FencesCommand::Audit { limit } => session()?.audit(*limit),
        FencesCommand::History(history) => history::run(history, json),
    }
}

/// The client for the admin address, and whether to print its responses as JSON.
struct AdminSession {
    client: AdminClient,
    json: bool,
}

impl AdminSession {
    fn show(&self, name: &str) -> Result<(), CliError> {
        let response = self.fence_page(name)?;
        match array(&response, "fences")? {
            [] => Err(CliError::runtime(format!(
                "no token was seen for {}, or its mark was forgotten",
                escape_controls(name)
            ))),
            [fence, ..] => self.print(&response, details(fence)),
        }
    }

    fn waiting(&self) -> Result<(), CliError> {
        let response = self.get(&format!("{FENCES}/waiting"))?;
        let members = ["resource", "mark", "highest", "waiting", "waits_for"];
        self.print(&response, table(&members, array(&response, "fences")?))
    }

    fn gates(&self) -> Result<(), CliError> {
        let response = self.get("/api/v1/gates")?;
        let mut gates = array(&response, "gates")?.to_vec();
        for gate in gates.iter_mut().filter(|gate| gate["this"] == true) {
            gate["name"] = format!("{} (this gate)", gate["name"].as_str().unwrap_or_default()).into();
        }
        let members = ["name", "state", "version", "since", "id", "wait_ms", "why"];
        self.print(&response, table(&members, &gates))
    }

    fn raise(&self, change: &MarkChangeArgs) -> Result<(), CliError> {
        let fence = self.fence(&change.name)?;
        let (preview, step) = change.preview(&fence)?;
        let is_large = step > STEP_MAX;
        if is_large {
            print_notice!(
                "{preview}\nThis is {step} higher. All lower tokens will be refused, and only a reset lowers the mark again."
            );
            change.confirm()?;
        }
        let response = self.post("raise", change, change.request_body())?;
        if !is_large {
            print_notice!("{preview}");
        }
        self.print(&response, details(&response.value))
    }

    fn reset(&self, change: &MarkChangeArgs, reason: &str) -> Result<(), CliError> {
        let fence = self.fence(&change.name)?;
        let (preview, _) = change.preview(&fence)?;
        if !change.yes {
            print_notice!("{preview}\n{}", change.consequences(&fence));
            change.confirm()?;
            // Much time may have passed while the prompt was on the screen.
            if self.fence(&change.name)?["highest"] != fence["highest"] {
                return Err(CliError::runtime(
                    "mark-changed: the mark has changed since the question, so nothing was changed; run the command again",
                ));
            }
        }
        let mut body = change.request_body();
        body["reason"] = reason.into();
        let response = self.post("reset", change, body)?;
        let done = &response.value;
        let before = done["before"].as_str().unwrap_or("(none)");
        let [name, after, format] = [&done["resource"], &done["after"], &done["fence"]["format"]].map(cell);
        self.print(&response, format!("{name}: {before} -> {after} ({format})"))
    }

    fn audit(&self, limit: u64) -> Result<(), CliError> {
        let response = self.get(&format!("/api/v1/audit?limit={limit}"))?;
        let members = ["at", "resource", "from", "to", "by", "reason"];
        self.print(&response, table(&members, array(&response, "audit")?))
    }

    /// Requests a page with only this fence. The page is empty if the resource was never seen.
    fn fence_page(&self, name: &str) -> Result<AdminResponse, CliError> {
        self.get(&format!("{FENCES}?resource={}", encoded(name)))
    }

    /// The JSON of this fence. It is null if the resource was never seen.
    fn fence(&self, name: &str) -> Result<Value, CliError> {
        let response = self.fence_page(name)?;
        Ok(array(&response, "fences")?.first().cloned().unwrap_or_default())
    }

    fn get(&self, path: &str) -> Result<AdminResponse, CliError> {
        self.client
            .call("GET", path, None, TIME_LIMIT)?
            .error_for_status()
    }

    fn post(&self, verb: &str, change: &MarkChangeArgs, body: Value) -> Result<AdminResponse, CliError> {
        let path = format!("{FENCES}/{verb}");
        self.client.post(&path, body, change.timeout + TIME_LIMIT)
    }

    fn print(&self, response: &AdminResponse, text: String) -> Result<(), CliError> {
        print(if self.json { &response.text } else { &text })
    }
}

fn array<'r>(response: &'r AdminResponse, member: &str) -> Result<&'r [Value], CliError> {
    let array = response.value[member].as_array().ok_or_else(not_a_gate_error)?;
    Ok(array)
}

/// Formats one fence, with a line for each member of its JSON.
fn details(fence: &Value) -> String {
    let members = [
        "resource",
        "highest",
        "mark",
        "format",
        "in_flight",
        "in_doubt",
        "waiting",
        "refused",
        "raised_at",
    ];
    let is_there = |member: &&str| fence.get(member).is_some();
    let line = |member: &str, width: usize| format!("{member:<width$} {}", cell(&fence[member]));
    let members = members
        .into_iter()
        .chain(["raised_by", "waits_for"].into_iter().filter(is_there));
    let of_raiser = ["raiser_gate", "raiser_login", "raiser_says", "raiser_says_lock"];
    let lines = members.map(|member| line(member, 10)).chain(
        of_raiser
            .into_iter()
            .filter(is_there)
            .map(|member| line(member, 16)),
    );
    lines.collect::<Vec<_>>().join("\n")
}

const FENCES: &str = "/api/v1/fences";
/// A raise by more than this needs a confirmation: the token may be in another format, or belong to another resource.
const STEP_MAX: u64 = 1_000_000;
/// The timeout for a request that doesn't wait for older writes.
const TIME_LIMIT: Duration = Duration::from_secs(15);
