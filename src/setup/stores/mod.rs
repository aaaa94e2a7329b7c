//! A folder for each kind of store: its part of `init`'s draft, and a stranger's attempt for `verify`.

mod http;
mod mysql;
mod postgres;
pub(crate) mod redis;
mod s3;
pub(crate) mod sql;

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::timeout;

use super::draft::{Draft, Yaml, source_for, whole_path, yaml};
use crate::base::url::Parts;
use crate::endpoint::{Endpoint, Protocol};
use crate::hold::{NoReport, Question};

/// A store, as the job names it.
pub(crate) struct Store {
    pub url: Endpoint,
    /// The name by which Sentinels know it. The URL is then that of the first of them.
    pub service: Option<String>,
}

/// A client without a password and without a certificate. It sends no token, and changes nothing.
#[derive(Clone, Copy)]
pub(crate) struct Stranger<'s> {
    /// The account that it tries at a database.
    pub user: &'s str,
    /// The encoded path or the key that it reads, or the database.
    pub name: &'s str,
    /// For HTTP, if it is not the host of the URL.
    pub host: Option<&'s str>,
}

/// What has happened to a [`Stranger`]. After an error, that is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reception {
    Admitted,
    Refused,
}

/// Adds the stores of one server to the draft.
pub(super) async fn add(draft: &mut Draft, stores: &[Store]) -> io::Result<()> {
    let urls: Vec<&Endpoint> = stores.iter().map(|store| &store.url).collect();
    match urls[0].protocol {
        Protocol::Redis => redis::add(draft, &urls, stores[0].service.as_deref()).await,
        Protocol::Postgres => postgres::add(draft, &urls).await,
        Protocol::Mysql => mysql::add(draft, &urls).await,
        Protocol::Http | Protocol::Tcp => {
            let (buckets, folders) = http::look(&urls).await?;
            s3::add(draft, &buckets).await?;
            http::add(draft, &folders).await
        }
    }
}

impl Stranger<'_> {
    /// Tries a gate or a store.
    pub(crate) async fn visit(self, url: &Endpoint) -> io::Result<Reception> {
        let url = &url.without_certificate().map_err(io::Error::other)?;
        let visiting = async {
            match url.protocol {
                Protocol::Http => http::receive(self, url).await,
                Protocol::Redis => redis::receive(self, url).await,
                Protocol::Postgres => postgres::receive(self, url).await,
                Protocol::Mysql => mysql::receive(self, url).await,
                Protocol::Tcp => Err(io::Error::other("plain TCP has no login")),
            }
        };
        in_time(visiting).await?
    }
}

/// Makes sure that the URL names a store, and a place that a rule can spell.
async fn check_store(url: &Endpoint, name: &str) -> io::Result<()> {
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
        Ok(_) => Err(io::Error::other("this is a gate; name the store behind it")),
        Err(NoReport::Unavailable(why)) => Err(io::Error::other(why.replace("the gate", "the store"))),
        Err(NoReport::NoGate) => Ok(()),
    }
}

/// The key `upstream.tls`. It also names an authority from the environment, which the gate may lack.
fn upstream_tls(draft: &mut Draft, url: &Endpoint) -> io::Result<Option<Yaml>> {
    draft.steps.has_tls |= url.checks_certificate();
    let file = url.authority().map(|file| whole_path(&file)).transpose()?;
    Ok(file.map(|file| yaml! { ca_file: file }))
}

/// This host's address on the way to a store.
async fn source_for_store(url: &Endpoint) -> io::Result<IpAddr> {
    source_for(
        lookup_host(url.address())
            .await?
            .next()
            .ok_or(ErrorKind::NotFound)?
            .ip(),
    )
}

/// A lock-down that leaves this `HOST:PORT` open only to these addresses.
fn firewall(address: &str, allowed: &[IpAddr]) -> String {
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

fn takes_any_password(cure: &str) -> io::Error {
    io::Error::other(format!(
        "the job has a password, but the store takes a wrong one from this host; {cure}"
    ))
}

/// The items with the same key, in their order.
fn grouped<T, K: PartialEq>(items: impl IntoIterator<Item = T>, key: impl Fn(&T) -> K) -> Vec<Vec<T>> {
    let mut groups: Vec<Vec<T>> = Vec::new();
    for item in items {
        match groups.iter_mut().find(|group| key(&group[0]) == key(&item)) {
            Some(group) => group.push(item),
            None => groups.push(vec![item]),
        }
    }
    groups
}

/// After a password with a plain `/`, messages would show the rest of the password as the URL's path.
pub(crate) fn refuse_late_login(url: &str) -> Result<(), &'static str> {
    match Parts::split(url).is_some_and(|parts| parts.has_late_login()) {
        true => {
            Err("the URL has an @ after its host; in a password, write %2F for /, and in a name %40 for @")
        }
        false => Ok(()),
    }
}

pub(crate) async fn in_time<T>(step: impl Future<Output = T>) -> io::Result<T> {
    let late = |_| io::Error::new(ErrorKind::TimedOut, format!("no answer within {PATIENCE:?}"));
    timeout(PATIENCE, step).await.map_err(late)
}

/// How long one step may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// How the database errors of a gate begin.
pub(crate) const GATE_ERROR: &str = "fencegate: ";
