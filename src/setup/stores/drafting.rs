//! The checks, keys and lock-downs that the drafts of several stores have.

use std::io::{self, ErrorKind};
use std::net::IpAddr;

use tokio::net::lookup_host;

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
            "the store at {} can't be reached: {cause}",
            url.host()
        ))),
        Err(NoReport::NoGate) => Ok(()),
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

/// A lock-down that leaves this `HOST:PORT` open only to these addresses.
pub(super) fn firewall(address: &str, allowed: &[IpAddr]) -> String {
    let port = address.rsplit(':').next().unwrap_or_default();
    let accept = |ip: &IpAddr| {
        let family = if ip.is_ipv6() { "ip6" } else { "ip" };
        format!("tcp dport {port} {family} saddr {ip} accept; ")
    };
    format!(
        "{address}: on the store's host, shut out all but the gate, also readers and other applications. Keep the table in /etc/nftables.conf:\n    \
         nft 'table inet fencegate {{ chain input {{ type filter hook input priority -1; {}tcp dport {port} reject with tcp reset; }}; }}'",
        allowed.iter().map(accept).collect::<String>()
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
