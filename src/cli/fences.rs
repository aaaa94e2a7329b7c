//! `fencegate fences`: shows the fences of a running gate and changes them, through its admin address. It
//! asks before it lowers a mark, and before a change that looks like a typing error.

mod change;
mod floors;
mod history;
mod list;
mod service;

use std::time::Duration;

use serde_json::Value;

use self::change::Change;
use super::admin_client::{AdminOptions, Client, Reply, not_a_gate};
use super::failed::{Failed, print};
use super::text::{cell, plain, table};
use crate::base::percent::encoded;

/// The arguments of `fencegate fences`.
#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    admin: AdminOptions,
    /// Print the answer as JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// List the fences, sorted by name.
    List(list::Arguments),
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
    Raise(Change),
    /// Set a mark, also to a lower token. From then on the gate accepts this token and all higher ones.
    Reset {
        #[command(flatten)]
        change: Change,
        /// The reason, for the audit trail.
        #[arg(long)]
        reason: String,
    },
    /// List the floors that stand for forgotten marks.
    Floors,
    /// Set a floor, also to a lower token.
    ResetFloor(floors::Reset),
    /// Lower the marks and floors of a lock service that was restored or replaced. It lists them, and asks first.
    ResetService(service::Reset),
    /// List the latest resets. The newest is the first.
    Audit {
        /// At most this many.
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1000))]
        limit: u64,
    },
    /// Tell from log files who had a resource, and when. This needs no running gate.
    History(history::Arguments),
}

/// Shows or changes fences.
pub(super) fn run(arguments: &Arguments) -> Result<(), Failed> {
    let json = arguments.json;
    let session = || arguments.admin.client().map(|client| Session { client, json });
    match &arguments.verb {
        Verb::List(list) => list::run(list, &session()?),
        Verb::Show { name } => session()?.show(name),
        Verb::Waiting => session()?.waiting(),
        Verb::Gates => session()?.gates(),
        Verb::Raise(change) => session()?.raise(change),
        Verb::Reset { change, reason } => session()?.reset(change, reason),
        Verb::Floors => floors::list(&session()?),
        Verb::ResetFloor(order) => floors::reset(order, &session()?),
        Verb::ResetService(order) => service::reset(order, &session()?),
        Verb::Audit { limit } => session()?.audit(*limit),
        Verb::History(history) => history::run(history, json),
    }
}

struct Session {
    client: Client,
    json: bool,
}

impl Session {
    fn show(&self, name: &str) -> Result<(), Failed> {
        let reply = self.look(name)?;
        match array(&reply, "fences")? {
            [] => Err(Failed::now(format!(
                "no token was seen for {}, or its mark was forgotten",
                plain(name)
            ))),
            [fence, ..] => self.print(&reply, details(fence)),
        }
    }

    fn waiting(&self) -> Result<(), Failed> {
        let reply = self.get(&format!("{FENCES}/waiting"))?;
        let members = ["resource", "mark", "highest", "waiting", "waits_for"];
        self.print(&reply, table(&members, array(&reply, "fences")?))
    }

    fn gates(&self) -> Result<(), Failed> {
        let reply = self.get("/api/v1/gates")?;
        let mut gates = array(&reply, "gates")?.to_vec();
        for gate in gates.iter_mut().filter(|gate| gate["this"] == true) {
            gate["name"] = format!("{} (this gate)", gate["name"].as_str().unwrap_or_default()).into();
        }
        let members = ["name", "state", "version", "since", "id", "wait_ms", "why"];
        self.print(&reply, table(&members, &gates))
    }

    fn raise(&self, change: &Change) -> Result<(), Failed> {
        let fence = self.fence(&change.name)?;
        let (preview, step) = change.preview(&fence)?;
        let is_large = step > STEP_MAX;
        if is_large {
            eprintln!(
                "{preview}\nThis is {step} higher. All lower tokens will be refused, and only a reset lowers the mark again."
            );
            change.confirm()?;
        }
        let reply = self.post("raise", change, change.order())?;
        if !is_large {
            eprintln!("{preview}");
        }
        self.print(&reply, details(&reply.value))
    }

    fn reset(&self, change: &Change, reason: &str) -> Result<(), Failed> {
        let fence = self.fence(&change.name)?;
        let (preview, _) = change.preview(&fence)?;
        if !change.yes {
            eprintln!("{preview}\n{}", change.consequences(&fence));
            change.confirm()?;
            // The question may have stood on the screen for long.
            if self.fence(&change.name)?["highest"] != fence["highest"] {
                return Err(Failed::now(
                    "mark-changed: the mark has changed since the question, so nothing was changed; run the command again",
                ));
            }
        }
        let mut order = change.order();
        order["reason"] = reason.into();
        let reply = self.post("reset", change, order)?;
        let done = &reply.value;
        let before = done["before"].as_str().unwrap_or("(none)");
        let [name, after, format] = [&done["resource"], &done["after"], &done["fence"]["format"]].map(cell);
        self.print(&reply, format!("{name}: {before} -> {after} ({format})"))
    }

    fn audit(&self, limit: u64) -> Result<(), Failed> {
        let reply = self.get(&format!("/api/v1/audit?limit={limit}"))?;
        let members = ["at", "resource", "from", "to", "by", "reason"];
        self.print(&reply, table(&members, array(&reply, "audit")?))
    }

    /// A page with this fence alone. It is empty if the resource was never seen.
    fn look(&self, name: &str) -> Result<Reply, Failed> {
        self.get(&format!("{FENCES}?resource={}", encoded(name)))
    }

    /// This fence; null if the resource was never seen.
    fn fence(&self, name: &str) -> Result<Value, Failed> {
        let reply = self.look(name)?;
        Ok(array(&reply, "fences")?.first().cloned().unwrap_or_default())
    }

    fn get(&self, path: &str) -> Result<Reply, Failed> {
        self.client
            .call("GET", path, None, TIME_LIMIT)?
            .error_for_status()
    }

    fn post(&self, verb: &str, change: &Change, order: Value) -> Result<Reply, Failed> {
        let path = format!("{FENCES}/{verb}");
        self.client.post(&path, order, change.timeout + TIME_LIMIT)
    }

    fn print(&self, reply: &Reply, text: String) -> Result<(), Failed> {
        print(if self.json { &reply.text } else { &text })
    }
}

fn array<'r>(reply: &'r Reply, member: &str) -> Result<&'r [Value], Failed> {
    let array = reply.value[member].as_array().ok_or_else(not_a_gate)?;
    Ok(array)
}

/// One fence, with a line for each member.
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
/// A higher step needs a confirmation: the token may be in another format, or belong to another resource.
const STEP_MAX: u64 = 1_000_000;
/// For an answer that doesn't wait for older writes.
const TIME_LIMIT: Duration = Duration::from_secs(15);
