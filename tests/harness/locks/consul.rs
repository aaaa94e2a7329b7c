//! Consul for the tests. Debian has no package of it, so a stub takes its place where it is not installed.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::consul_stub::ConsulStub;
use super::{Service, folder};
use crate::harness::backends::free_port;
use crate::harness::gate::{ask, wait_until};

/// A running Consul.
pub struct Consul {
    pub port: u16,
    agent: Agent,
}

enum Agent {
    Real(Service),
    Stub(ConsulStub),
}

impl Consul {
    pub fn start() -> Consul {
        let (port, agent) = if let Some(program) = program() {
            let service = start_agent(program);
            (service.port, Agent::Real(service))
        } else {
            let stub = ConsulStub::start();
            (stub.port, Agent::Stub(stub))
        };
        Consul { port, agent }
    }

    /// While Consul is stopped, it accepts connections, but answers nothing.
    pub fn stop(&self, stopped: bool) {
        match &self.agent {
            Agent::Real(service) => service.signal(if stopped { libc::SIGSTOP } else { libc::SIGCONT }),
            Agent::Stub(stub) => stub.stop(stopped),
        }
    }

    /// Deletes a key, as an administrator could.
    pub fn delete(&self, key: &str) {
        ask("DELETE", &format!("/v1/kv/{key}")).send(self.port).is_ok();
    }
}

/// The program in `PATH`, or the one that `.ci/setup` has installed.
fn program() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain([concat!(env!("CARGO_TARGET_TMPDIR"), "/consul/bin").into()])
        .map(|folder| folder.join("consul"))
        .find(|program| program.is_file())
}

fn start_agent(program: PathBuf) -> Service {
    let [http, server, gossip] = [(); 3].map(|()| free_port());
    let config = format!(
        "disable_update_check = true\n\
         ports {{ http = {http}, server = {server}, serf_lan = {gossip}, serf_wan = -1, dns = -1, grpc = -1 }}"
    );
    let service = Service::start(folder(), http, move || {
        let mut agent = Command::new(&program);
        agent.args(["agent", "-dev", "-node=test", "-hcl", &config]);
        agent.stdin(Stdio::null()).stdout(Stdio::null());
        agent
    });
    // Consul makes no session before it has elected itself and found its own node healthy.
    wait_until("Consul", || {
        ask("PUT", "/v1/session/create").body("{}").send(http).status == 200
    });
    service
}
