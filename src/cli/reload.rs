//! `fencegate reload`: makes a running gate read its configuration file again, and prints what has changed.

use std::time::Duration;

use serde_json::{Value, json};

use super::admin_client::{AdminClient, AdminOptions};
use super::error::{CliError, print};
use super::text::escape_controls;
use crate::server::admin::OLD_WRITES_WAIT_MAX;
use crate::server::summary;

/// The arguments of `fencegate reload`.
#[derive(clap::Args)]
pub(super) struct ReloadArgs {
    #[command(flatten)]
    admin: AdminOptions,
    /// Stop fencing requests under the earlier names of their resources too. Use this when no client can
    /// still hold a lock from before the change of the names. It also allows a change between `format: integer` and `hex`.
    #[arg(long)]
    forget_old_names: bool,
    /// Afterwards, let all gates forget which of this listener's servers was the newest primary. Use this to go back
    /// to an older server on purpose: it lacks the writes that only the newer one has.
    #[arg(long, value_name = "LISTENER")]
    forget_primary: Option<String>,
}

/// Reloads the configuration. The gate keeps the old one if it refuses the new one.
pub(super) fn run(arguments: &ReloadArgs) -> Result<(), CliError> {
    let body = json!({ "forget_old_names": arguments.forget_old_names });
    let client = arguments.admin.client()?;
    let before = configuration(&client);
    let response = client.call("POST", "/api/v1/config/reload", Some(body), TIME_LIMIT)?;
    if response.status == 422 {
        return Err(CliError::usage(format!(
            "the new configuration is refused, and the gate keeps the old one:\n{}",
            response.value["detail"].as_str().unwrap_or_default()
        )));
    }
    // The gate returns an error while it still waits for old writes, although it already uses the new file. The member
    // `reloaded` of the response shows this case.
    let in_use = response.value.get("reloaded").cloned();
    let (reloaded, outcome) = match (response.error_for_status(), in_use) {
        (Ok(response), _) => (response.value, Ok(())),
        (Err(unsettled), Some(reloaded)) => (reloaded, Err(unsettled)),
        (Err(error), None) => return Err(error),
    };
    print(&report(&reloaded, &before, &configuration(&client)))?;
    if arguments.forget_old_names {
        print("requests are now fenced only under the present names of their resources")?;
    }
    if let Some(listener) = &arguments.forget_primary {
        let body = json!({ "listener": listener });
        client.post("/api/v1/upstreams/forget-primary", body, TIME_LIMIT)?;
        print("the gates now choose the primary from the servers that answer")?;
    }
    outcome
}

/// The timeout of a reload. The gate scans the stored tokens of all resources, which takes seconds for millions. Then
/// it waits for old writes.
const TIME_LIMIT: Duration = Duration::from_secs(60).saturating_add(OLD_WRITES_WAIT_MAX);

/// The timeout for reading the gate's configuration. It is short, because only the summary of changes depends on it.
const SUMMARY_TIME_LIMIT: Duration = Duration::from_secs(5);

/// The configuration that the gate uses now. It is null if the gate doesn't show it.
fn configuration(client: &AdminClient) -> Value {
    let response = client.call("GET", "/api/v1/config", None, SUMMARY_TIME_LIMIT);
    let shown = response.ok().filter(|response| response.status == 200);
    shown.map(|response| response.value).unwrap_or_default()
}

fn report(reloaded: &Value, before: &Value, after: &Value) -> String {
    let texts = |key: &str| -> Vec<String> {
        let texts = reloaded[key].as_array().into_iter().flatten();
        texts.filter_map(Value::as_str).map(escape_controls).collect()
    };
    let changed = texts("changed");
    let mut lines = vec![if changed.is_empty() {
        let file = escape_controls(reloaded["file"].as_str().unwrap_or("its configuration"));
        format!("the gate has read {file} again; nothing has changed in it")
    } else {
        let summary = escape_controls(&summary(&changed, before, after));
        format!("new requests use the new configuration; {summary}")
    }];
    if let Some(ended @ 1..) = reloaded["ended_sessions"].as_u64() {
        let sessions = if ended == 1 { "session" } else { "sessions" };
        lines.push(format!(
            "ended {ended} open {sessions} that could have written past the new rules"
        ));
    }
    for warning in texts("warnings") {
        lines.push(format!("warning: {warning}"));
    }
    for listener in texts("old_names") {
        lines.push(format!(
            "listener {listener}: some resources have new names. Requests are fenced under the earlier names too, so that no stale \
             token is accepted, until `fencegate reload --forget-old-names`"
        ));
    }
    lines.join("\n")
}
