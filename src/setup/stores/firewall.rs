//! The lock-down by network: firewall rules (`nft`) that let only the gates reach a store, so that no client can write
//! past the gate. It works for every kind of store. This file only builds the instructions that `init` and `lock-down`
//! print.

use std::collections::BTreeSet;
use std::io;

use ipnet::IpNet;
use tokio::net::lookup_host;

use super::drafting::source_address_for_store;
use crate::endpoint::Endpoint;
use crate::setup::stores::lock_down_options::{LockDownDirection, LockDownOptions, format_network};
use crate::setup::stores::step::LockDownStep;

/// The servers of one store, each as `HOST:PORT`.
pub(super) struct Firewall {
    pub(crate) servers: Vec<String>,
    /// The Sentinels of a Redis. They must still reach the servers, and the servers must still reach each other.
    pub(crate) sentinels: Vec<String>,
}

impl Firewall {
    /// The firewall for all hosts of this URL.
    pub(crate) fn of(url: &Endpoint) -> Firewall {
        Firewall {
            servers: url.for_each_host().iter().map(Endpoint::address).collect(),
            sentinels: Vec::new(),
        }
    }

    pub(crate) async fn step(&self, url: &Endpoint, options: &LockDownOptions) -> io::Result<LockDownStep> {
        Ok(LockDownStep::from(match options.direction {
            LockDownDirection::Close => self.close(&options.gate_addresses_for(url, None).await?).await?,
            LockDownDirection::Open => self.open(),
        }))
    }

    /// The instructions that close the store to all but a gate on this host.
    pub(crate) async fn close_from_here(&self, url: &Endpoint) -> io::Result<String> {
        self.close(&[source_address_for_store(url).await?.into()]).await
    }

    /// The instructions that close the store to all but these gates. They are safe to repeat: one call of `nft` is
    /// atomic, and a second run replaces the chain of each port.
    async fn close(&self, gates: &[IpNet]) -> io::Result<String> {
        let allowed = self.allowed_networks(gates).await?;
        let rules = |chain: &str, port: &str| {
            let mut rules = Vec::from_iter(allowed.iter().map(|network| {
                let family = if network.addr().is_ipv6() { "ip6" } else { "ip" };
                format!(
                    "add rule {chain} tcp dport {port} {family} saddr {} accept",
                    format_network(network)
                )
            }));
            rules.push(format!("add rule {chain} tcp dport {port} reject with tcp reset"));
            rules
        };
        Ok(format!(
            "{}: let in only {}. That also shuts out readers, other applications and their locks.\n\
             At a hosted store, change its security group or IP allow list. The job must not share the gate's NAT address.\n\
             On each host of your own store, run this, and keep the table in /etc/nftables.conf:\n{}",
            self.names(),
            Vec::from_iter(allowed.iter().map(format_network)).join(", "),
            self.command(rules)
        ))
    }

    fn open(&self) -> String {
        format!(
            "{}: at a hosted store, put the job's hosts back into its security group or IP allow list.\n\
             On each host of your own store, run this, and take these ports out of /etc/nftables.conf:\n{}",
            self.names(),
            self.command(|chain, _| vec![format!("delete chain {chain}")])
        )
    }

    /// One call of `nft`. It empties the chain of each port, and then runs the commands that `of_port` returns.
    fn command(&self, of_port: impl Fn(&str, &str) -> Vec<String>) -> String {
        let ports = self.servers.iter().filter_map(|server| server.rsplit(':').next());
        let mut commands = vec!["add table inet fencegate".to_owned()];
        for port in BTreeSet::from_iter(ports) {
            let chain = format!("inet fencegate port_{port}");
            commands.push(format!(
                "add chain {chain} {{ type filter hook input priority -1; }}; flush chain {chain}"
            ));
            commands.extend(of_port(&chain, port));
        }
        format!("    nft '{}'", commands.join("; "))
    }

    /// The list of the servers. It is sorted, so that all nodes of a cluster get the same step.
    fn names(&self) -> String {
        let sorted = BTreeSet::from_iter(self.servers.iter().map(String::as_str));
        Vec::from_iter(sorted).join(", ")
    }

    async fn allowed_networks(&self, gates: &[IpNet]) -> io::Result<BTreeSet<IpNet>> {
        let mut allowed = BTreeSet::from_iter(gates.iter().copied());
        let peers = self.servers.iter().filter(|_| self.servers.len() > 1);
        for peer in peers.chain(&self.sentinels) {
            allowed.extend(lookup_host(peer).await?.map(|address| IpNet::from(address.ip())));
        }
        Ok(allowed)
    }
}
