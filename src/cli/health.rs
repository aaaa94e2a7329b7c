//! `fencegate health`: asks a gate whether it is alive, or whether it accepts writes. It exists for the health
//! checks of containers, which have no other program that could send the request.

use std::time::Duration;

use super::admin_client::AdminOptions;
use super::error::CliError;
use super::text::escape_controls;

/// The arguments of `fencegate health`.
#[derive(clap::Args)]
pub(super) struct HealthArgs {
    #[command(flatten)]
    admin: AdminOptions,
    /// Ask whether the gate accepts writes. A standby instance is alive, but not ready.
    #[arg(long)]
    ready: bool,
    /// As --ready, but also fail if a listener has no primary, or leads to a replica.
    #[arg(long)]
    upstreams: bool,
    /// As --ready, but also fail if marks can't be saved, so that no new holder could begin.
    #[arg(long)]
    store: bool,
    /// As --ready, but also succeed while the gate has no etcd and serves only SQL work that names no resource.
    #[arg(long, conflicts_with_all = ["ready", "store"])]
    unfenced: bool,
}

/// Succeeds if the gate is alive, or ready.
pub(super) fn run(arguments: &HealthArgs) -> Result<(), CliError> {
    let path = match (arguments.upstreams, arguments.store) {
        (true, true) => "/readyz?upstreams&store",
        (true, false) if arguments.unfenced => "/readyz?upstreams&unfenced",
        (true, false) => "/readyz?upstreams",
        (false, true) => "/readyz?store",
        (false, false) if arguments.unfenced => "/readyz?unfenced",
        (false, false) if arguments.ready => "/readyz",
        (false, false) => "/healthz",
    };
    let client = arguments.admin.client()?;
    let response = client.call("GET", path, None, TIME_LIMIT)?;
    match response.status {
        200 => Ok(()),
        status => Err(CliError::runtime(format!(
            "{path}: {status} {}",
            escape_controls(response.text.trim())
        ))),
    }
}

/// Container runtimes kill a health check that takes long, and its message is then lost.
const TIME_LIMIT: Duration = Duration::from_secs(5);
