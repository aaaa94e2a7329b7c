//! The main loop of `fencegate init`, which writes a configuration for the stores of a job (the user's program). It
//! checks the stores' URLs, and groups them by server. Then the code for each kind of store adds its listeners to the
//! [`ConfigDraft`], the configuration that is being built. It only reads from the stores.
//!
//! No client may get more rights through the drafted gate than it has at the store. If `init` can't show that, it
//! stops.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::draft::{ConfigDraft, shell_quote};
use super::stores::{self, DataModel};
use crate::base::url::UrlParts;
use crate::clients::with_step_timeout;
use crate::endpoint::{Endpoint, EndpointKind, UrlError};

/// The reason why `init` refuses a store's URL.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreUrlError {
    #[error("this is no URL; write it as postgres://USER@HOST/DATABASE or http://HOST:PORT/BUCKET")]
    NoUrl,
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error(
        "tcp:// doesn't say what the store is; use postgres://, mysql://, redis:// or http://, or start from config/tcp.yaml"
    )]
    UnknownData,
    #[error("name the store's host and port, and no socket")]
    Socket,
    /// Two rules would fence the same files, and neither would see the other's tokens. The URLs are numbered from 1.
    #[error("one fence covers the stores {0} and {1}; name only one, the larger")]
    Overlap(usize, usize),
}

/// The reason why `init` can't draft a configuration for a store.
#[derive(Debug, thiserror::Error)]
#[error("{store}: {cause}")]
pub(crate) struct DraftError {
    store: String,
    cause: io::Error,
}

/// The URLs of one server. They share a listener, because `hold --catch` can redirect an address to only one listener.
struct ServerUrls {
    addresses: Vec<SocketAddr>,
    stores: Vec<Endpoint>,
}

/// Parses a store's URL, and checks that it doesn't overlap with one of the `earlier` URLs.
pub(crate) fn parse_store_url(text: &str, earlier: &[Endpoint]) -> Result<Endpoint, StoreUrlError> {
    let parts = UrlParts::split(text).ok_or(StoreUrlError::NoUrl)?;
    let url = stores::endpoint_of(parts, EndpointKind::Store)?;
    if stores::driver_for(&url).profile().data == DataModel::Unknown {
        return Err(StoreUrlError::UnknownData);
    }
    if url.server_name().is_empty() {
        return Err(StoreUrlError::Socket);
    }
    let folder = |url: &Endpoint| Path::new(&url.address()).join(url.login().path);
    let own = folder(&url);
    let overlaps = |other: PathBuf| own.starts_with(&other) || other.starts_with(&own);
    match earlier.iter().map(folder).position(overlaps) {
        Some(at) if is_file_store(&url) => Err(StoreUrlError::Overlap(at + 1, earlier.len() + 1)),
        _ => Ok(url),
    }
}

pub(crate) fn is_one_database(urls: &[Endpoint]) -> bool {
    matches!(urls, [url] if stores::driver_for(url).profile().data == DataModel::Tables)
}

pub(crate) async fn add_all(draft: &mut ConfigDraft, stores: Vec<Endpoint>) -> Result<(), DraftError> {
    let mut servers: Vec<ServerUrls> = Vec::new();
    for store in stores {
        let addresses = with_step_timeout(check(draft, &store)).await;
        let addresses = addresses.map_err(|cause| draft_error(&store, cause))?;
        match servers.iter_mut().find(|server| server.has(&store, &addresses)) {
            Some(server) if !server.stores[0].has_same_tls_as(&store) => {
                let why = "an earlier URL names this server with other options for TLS; give both the same";
                return Err(draft_error(&store, io::Error::other(why)));
            }
            Some(server) => server.stores.push(store),
            None => servers.push(ServerUrls {
                addresses,
                stores: vec![store],
            }),
        }
    }
    let sites = servers.iter().filter(|server| is_file_store(&server.stores[0]));
    draft.resources.has_several_http_servers = sites.count() > 1;
    for ServerUrls { stores, .. } in servers {
        let urls = Vec::from_iter(&stores);
        let added = with_step_timeout(stores::driver_for(urls[0]).draft(draft, &urls)).await;
        added.map_err(|cause| draft_error(&stores[0], cause))?;
    }
    Ok(())
}

/// The checks that apply to every kind of store. Returns the addresses of the URL's first host.
async fn check(draft: &mut ConfigDraft, url: &Endpoint) -> io::Result<Vec<SocketAddr>> {
    if url.has_certificate() {
        return Err(io::Error::other(
            "the job logs in with a certificate, and the gate would show it for clients that have none; write a listener that \
             demands one too, as docs/access.md shows",
        ));
    }
    if let Some(option) = url.unsupported_check_option() {
        return Err(io::Error::other(format!(
            "the gate can't check the server as {option} asks; if they are enough, write sslmode=verify-full and \
             sslrootcert=FILE in its place"
        )));
    }
    if url.binds_channel() {
        let user = url.login().user.unwrap_or_default();
        let checked = url.checking_name().map_err(io::Error::other)?;
        return Err(io::Error::other(format!(
            "channel_binding=require ties the login to the server's certificate, and no gate can stand between them. The gate can \
             check the certificate and its name instead. If that is enough, unset PGCHANNELBINDING if it is set, and give init {}",
            shell_quote(&checked.for_job(&user, &url.login().path))
        )));
    }
    if let unknown @ [_, ..] = url.unknown_tls_options() {
        draft.steps.add_risk(format!(
            "{}: the gate's connection has TLS 1.2 or 1.3 with its own ciphers, and doesn't follow these options: {}.",
            url.address(),
            unknown.join(", ")
        ));
    }
    let addresses: Vec<_> = tokio::net::lookup_host(url.address()).await?.collect();
    // The printed commands contain the store's address, and the user runs them on the job's hosts.
    if !draft.ip.is_loopback() && addresses.iter().all(|address| address.ip().is_loopback()) {
        return Err(io::Error::other(format!(
            "the hosts of --jobs can't use this address; name the store as they reach it, such as {}",
            draft.ip
        )));
    }
    Ok(addresses)
}

impl ServerUrls {
    fn has(&self, store: &Endpoint, addresses: &[SocketAddr]) -> bool {
        let first = &self.stores[0];
        let has_name = first.address() == store.address();
        // With HTTP or TLS, one IP address can have several servers, which the host name selects.
        let is_by_name = is_file_store(store) || store.checks_certificate();
        let has_address = !is_by_name && addresses.iter().any(|address| self.addresses.contains(address));
        first.protocol == store.protocol
            && first.master_name == store.master_name
            && (has_name || has_address)
    }
}

fn draft_error(url: &Endpoint, cause: io::Error) -> DraftError {
    let store = url.shown().unwrap_or_default();
    DraftError { store, cause }
}

fn is_file_store(url: &Endpoint) -> bool {
    stores::driver_for(url).profile().data == DataModel::Files
}
