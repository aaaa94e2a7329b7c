//! The checks, keys and lock-downs that the drafts of several stores have.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::IpAddr;

use tokio::net::lookup_host;

use crate::clients::ClientError;
use crate::endpoint::Endpoint;
use crate::hold::{NoReport, Question};
use crate::setup::draft::{Draft, Yaml, source_for, whole_path, yaml};

/// Makes sure that the URL names a store, and a place that a rule can spell.
pub(super) async fn check_store(url: &Endpoint, name: &str) -> io::Result<()> {
    if url
        .login()
        .place
        .contains(|sign: char| "{}*?\"'`\\$".contains(sign) || sign.is_control())
    {
        return Err(io::Error::other(
            "init takes no name with { } * ? \\ $ or a quote; write its rule by hand",
        ));
    }
    match Question::about(name).ask(url).await {
        Ok(_) | Err(NoReport::Refused(_)) => {
            Err(io::Error::other("this is a gate; name the store behind it"))
        }
        Err(NoReport::Unreachable { cause, .. }) => Err(io::Error::other(format!(
            "the store at {} can't be reached: {cause}{}",
            url.host(),
            cure_for_tls(url, &cause)
        ))),
        Err(NoReport::NoGate | NoReport::Closed) => Ok(()),
    }
}

/// A hosted database may have a certificate for no host, which its own client takes with `verify-ca`.
fn cure_for_tls(url: &Endpoint, error: &ClientError) -> String {
    match (url.check_without_name(), error) {
        (Some(options), ClientError::Tls(_)) if url.authority().is_some() && !url.waives_name() => format!(
            ". If the certificate names no host, and its authority signs only for this server, write {options} in the URL"
        ),
        _ => String::new(),
    }
}

/// The key `upstream.tls`. It also names an authority from the environment, which the gate may lack.
pub(super) fn upstream_tls(draft: &mut Draft, url: &Endpoint) -> io::Result<Option<Yaml>> {
    draft.steps.has_tls |= url.checks_certificate();
    let file = url.authority().map(|file| whole_path(&file)).transpose()?;
    Ok(file.map(|file| yaml! { ca_file: file }))
}

/// This host's address on the way to a store.
pub(super) async fn source_for_store(url: &Endpoint) -> io::Result<IpAddr> {
    source_for(
        lookup_host(url.address())
            .await?
            .next()
            .ok_or(ErrorKind::NotFound)?
            .ip(),
    )
}

/// The gate's address, and those of the servers that must still reach each other.
pub(super) async fn with_peers(
    gate: IpAddr,
    servers: &[String],
    sentinels: &[String],
) -> io::Result<Vec<IpAddr>> {
    let mut allowed = BTreeSet::from([gate]);
    for peer in servers.iter().filter(|_| servers.len() > 1).chain(sentinels) {
        allowed.extend(lookup_host(peer).await?.map(|address| address.ip()));
    }
    Ok(allowed.into_iter().collect())
}

/// A lock-down that leaves these servers open only to these addresses. `servers` has `HOST:PORT`, or several with commas.
/// One call of `nft` changes all or nothing, and each port has a chain that a second run replaces.
pub(super) fn firewall(servers: &str, allowed: &[IpAddr]) -> String {
    let ports = servers.split(',').filter_map(|server| server.rsplit(':').next());
    let ports: BTreeSet<_> = ports.collect();
    let mut commands = vec!["add table inet fencegate".to_owned()];
    for port in ports {
        let chain = format!("inet fencegate port_{port}");
        commands.push(format!(
            "add chain {chain} {{ type filter hook input priority -1; }}; flush chain {chain}"
        ));
        commands.extend(allowed.iter().map(|ip| {
            let family = if ip.is_ipv6() { "ip6" } else { "ip" };
            format!("add rule {chain} tcp dport {port} {family} saddr {ip} accept")
        }));
        commands.push(format!("add rule {chain} tcp dport {port} reject with tcp reset"));
    }
    format!(
        "{servers}: shut out all but the gate, also readers, other applications and their locks. At a hosted store, take the job's \
         hosts out of its security group, authorized networks or IP allow list, and put in {}. Behind NAT, that is the gate's public \
         address, which the job must not share. On each host of a store of your own, run this, and keep the table in /etc/nftables.conf:\n    \
         nft '{}'",
        allowed
            .iter()
            .map(IpAddr::to_string)
            .collect::<Vec<_>>()
            .join(", "),
        commands.join("; ")
    )
}

pub(super) fn takes_any_password(cure: &str) -> io::Error {
    io::Error::other(format!(
        "the job has a password, but the store takes a wrong one from this host; {cure}"
    ))
}

/// The items with the same key, in their order.
pub(super) fn grouped<T, K: PartialEq>(
    items: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> K,
) -> Vec<Vec<T>> {
    let mut groups: Vec<Vec<T>> = Vec::new();
    for item in items {
        match groups.iter_mut().find(|group| key(&group[0]) == key(&item)) {
            Some(group) => group.push(item),
            None => groups.push(vec![item]),
        }
    }
    groups
}
