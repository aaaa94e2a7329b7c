//! One real Consul. Debian has no package of it, so its tests are skipped where it is not installed.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::{Service, folder};
use crate::harness::backends::free_port;
use crate::harness::gate::{Ask, ask};
use crate::harness::poll::wait_for_start;
use crate::harness::programs::chosen_server;
use crate::harness::skips::skip_without_conda;

/// A running Consul.
pub struct Consul {
    pub port: u16,
    agent: Service,
}

impl Consul {
    /// The token that may do everything, if ACLs are on.
    pub const MASTER: &str = "7a1c5d0e-3b52-4c8f-9e61-0f2d4b6a8c13";

    /// `None` if the test is skipped.
    pub fn start() -> Option<Consul> {
        Consul::start_with("")
    }

    /// With more lines of configuration.
    pub fn start_with(more: &str) -> Option<Consul> {
        let program = Consul::program()?;
        let [http, server, gossip] = [(); 3].map(|()| free_port());
        let config = format!(
            "disable_update_check = true\n\
             ports {{ http = {http}, server = {server}, serf_lan = {gossip}, serf_wan = -1, dns = -1, grpc = -1 }}"
        );
        let more = more.to_owned();
        let agent = Service::start(folder(), http, move || {
            let mut agent = Command::new(&program);
            agent.args(["agent", "-dev", "-node=test", "-hcl", &config, "-hcl", &more]);
            agent.stdin(Stdio::null()).stdout(Stdio::null());
            agent
        });
        wait_for_start("Consul", || Consul::gives_sessions(http));
        Some(Consul { port: http, agent })
    }

    /// The program in `PATH`, or the one that `.ci/setup` has installed. Without both, the test is skipped.
    pub fn program() -> Option<PathBuf> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let found = std::env::split_paths(&path)
            .chain([concat!(env!("CARGO_TARGET_TMPDIR"), "/consul/bin").into()])
            .map(|folder| folder.join("consul"))
            .find(|program| program.is_file());
        let found = chosen_server("consul").or(found);
        if found.is_none() {
            skip_without_conda("consul");
        }
        found
    }

    /// The configuration with which all requests need a token.
    pub fn acls() -> String {
        let master = Consul::MASTER;
        format!(
            "primary_datacenter = \"dc1\"\n\
             acl {{ enabled = true, default_policy = \"deny\", tokens {{ master = \"{master}\", agent = \"{master}\" }} }}"
        )
    }

    /// A request of an administrator.
    pub fn order(method: &str, path: &str) -> Ask {
        ask(method, path).field("X-Consul-Token", Consul::MASTER)
    }

    /// Consul makes no session before it has a leader, and has found the agent's node healthy.
    pub(super) fn gives_sessions(port: u16) -> bool {
        let response = Consul::order("PUT", "/v1/session/create")
            .body("{}")
            .try_send(port);
        response.is_ok_and(|response| response.status == 200)
    }

    /// While Consul is stopped, it accepts connections, but answers nothing.
    pub fn stop(&self, stopped: bool) {
        self.agent
            .signal(if stopped { libc::SIGSTOP } else { libc::SIGCONT });
    }

    /// Deletes a key, as an administrator could.
    pub fn delete(&self, key: &str) {
        ask("DELETE", &format!("/v1/kv/{key}"))
            .send(self.port)
            .assert_ok();
    }
}
