//! `init --add`: what the change means for the file's other jobs, and for a gate that runs with it.

use std::path::Path;
use std::time::Duration;

use crate::cli::admin_client::AdminOptions;
use crate::cli::failed::Failed;
use crate::gate::Config;
use crate::server::keys_for_restart;
use crate::setup::draft::Start;

/// A mark belongs to a name, whichever listener has it. So a new resource must have a name that no earlier rule can give.
pub(super) fn refuse_shared_names(before: &Config, after: &Config) -> Result<(), Failed> {
    let old = Vec::from_iter(before.fences());
    let is_new = |shape: &str| old.iter().all(|old| old.shape.as_str() != shape);
    for new in after.fences().filter(|new| is_new(new.shape.as_str())) {
        if let Some(old) = old
            .iter()
            .find(|old| old.shape.overlaps(&new.shape, old.fold_case || new.fold_case))
        {
            return Err(Failed::now(format!(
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

/// Asks the gate of this file, if one answers here.
pub(super) fn start_of(path: &Path, after: &Config) -> Start {
    let client = AdminOptions::of_file(path).client();
    match client.and_then(|client| client.call("GET", "/api/v1/config", None, TIME_LIMIT)) {
        Ok(reply) if reply.status == 200 => match keys_for_restart(&reply.value, after) {
            keys if keys.is_empty() => Start::Reload,
            keys => Start::Restart(keys),
        },
        Ok(_) => Start::Reload,
        Err(_) => Start::Unknown,
    }
}

const TIME_LIMIT: Duration = Duration::from_secs(5);
