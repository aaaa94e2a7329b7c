//! Looks at each store, and adds its part to the draft. It only reads from the stores.
//!
//! Through the draft, nobody may get more than at the store. Where that can't be shown, `init` stops.

use std::io;
use std::net::SocketAddr;

use super::draft::Draft;
use super::stores::{self, Store, in_time};
use crate::endpoint::{Endpoint, Protocol};

/// Why a store gets no configuration.
#[derive(Debug, thiserror::Error)]
#[error("{store}: {cause}")]
pub(crate) struct Stopped {
    store: String,
    cause: io::Error,
}

/// The URLs of one server. They share a listener, because `--catch` leads an address to only one.
struct Server {
    addresses: Vec<SocketAddr>,
    stores: Vec<Store>,
}

pub(crate) async fn add_all(draft: &mut Draft, stores: Vec<Store>) -> Result<(), Stopped> {
    let mut servers: Vec<Server> = Vec::new();
    for store in stores {
        let addresses = in_time(check(draft, &store.url)).await.flatten();
        let addresses = addresses.map_err(|cause| store.stopped(cause))?;
        match servers.iter_mut().find(|server| server.has(&store, &addresses)) {
            Some(server) if !server.stores[0].url.has_tls_of(&store.url) => {
                let why = "an earlier URL names this server with other options for TLS; give both the same";
                return Err(store.stopped(io::Error::other(why)));
            }
            Some(server) => server.stores.push(store),
            None => servers.push(Server {
                addresses,
                stores: vec![store],
            }),
        }
    }
    for Server { stores, .. } in servers {
        let added = in_time(stores::add(draft, &stores)).await.flatten();
        added.map_err(|cause| stores[0].stopped(cause))?;
    }
    Ok(())
}

/// What must hold for each kind of store. Returns the addresses of the URL's first host.
async fn check(draft: &Draft, url: &Endpoint) -> io::Result<Vec<SocketAddr>> {
    if url.has_certificate() {
        return Err(io::Error::other(
            "the job logs in with a certificate, and the gate would show it for clients that have none; write a listener that \
             demands one too, as docs/access.md shows",
        ));
    }
    if let Some(option) = url.unheeded_check() {
        return Err(io::Error::other(format!(
            "the gate can't check the certificate as {option} asks; if they are enough, write sslmode=verify-full and \
             sslrootcert=FILE in its place"
        )));
    }
    let addresses: Vec<_> = tokio::net::lookup_host(url.address()).await?.collect();
    // The printed commands have the store's address, and run on the hosts of the job.
    if !draft.ip.is_loopback() && addresses.iter().all(|address| address.ip().is_loopback()) {
        return Err(io::Error::other(format!(
            "the hosts of --jobs can't use this address; name the store as they reach it, such as {}",
            draft.ip
        )));
    }
    Ok(addresses)
}

impl Server {
    fn has(&self, store: &Store, addresses: &[SocketAddr]) -> bool {
        let first = &self.stores[0];
        let has_name = first.url.address() == store.url.address();
        // Behind one address, HTTP and TLS can choose a server by its name.
        let is_by_name = store.url.protocol == Protocol::Http || store.url.checks_certificate();
        let has_address = !is_by_name && addresses.iter().any(|address| self.addresses.contains(address));
        first.url.protocol == store.url.protocol
            && first.service == store.service
            && (has_name || has_address)
    }
}

impl Store {
    fn stopped(&self, cause: io::Error) -> Stopped {
        let store = self.url.shown().unwrap_or_default();
        Stopped { store, cause }
    }
}
