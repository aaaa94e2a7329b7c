//! Two checks of `fencegate init --add`, which adds a job (a command with its lock and its stores) to an existing
//! configuration. One finds out whether the new job could share a mark (a resource's highest token) with another job.
//! The other finds out whether a running gate needs a reload or a restart.

use std::path::Path;
use std::time::Duration;

use crate::cli::admin_client::AdminOptions;
use crate::cli::error::CliError;
use crate::gate::GateConfig;
use crate::server::keys_for_restart;
use crate::setup::draft::StartAction;

/// Refuses a new resource whose name an earlier rule could also produce. A mark belongs to the resource's name and not
/// to a listener, so the two rules would share a mark.
pub(super) fn refuse_shared_names(before: &GateConfig, after: &GateConfig) -> Result<(), CliError> {
    let old: Vec<_> = before.fences().collect();
    let is_new = |shape: &str| old.iter().all(|old| old.shape.as_str() != shape);
    for new in after.fences().filter(|new| is_new(new.shape.as_str())) {
        if let Some(old) = old
            .iter()
            .find(|old| old.shape.overlaps(&new.shape, old.fold_case || new.fold_case))
        {
            return Err(CliError::runtime(format!(
                "two locks could share a mark: the rule {} names its resources {}, and the new rule {}. The holders of one lock \
                 could shut out those of the other. Give the new job a gate of its own, with -o and without --add. Nothing was written",
                old.rule,
                old.shape.as_str(),
                new.shape.as_str()
            )));
        }
    }
    Ok(())
}

/// Finds out whether the gate needs a reload or a restart to use the changed file. Only a gate that was started with
/// this file is asked, because another gate may listen at the file's admin address.
pub(super) fn start_action(path: &Path, after: &GateConfig) -> StartAction {
    let Some(options) = AdminOptions::for_running_gate(path) else {
        return StartAction::Unknown;
    };
    let client = options.client();
    let response = client.and_then(|client| client.call("GET", "/api/v1/config", None, TIME_LIMIT));
    let running = response.ok().filter(|response| response.status == 200);
    match running.map(|response| keys_for_restart(&response.value, after)) {
        Some(keys) if !keys.is_empty() => StartAction::Restart(keys),
        // Without a response, suggest a reload. If a restart is needed, the reload says so.
        Some(_) | None => StartAction::Reload,
    }
}

const TIME_LIMIT: Duration = Duration::from_secs(5);
