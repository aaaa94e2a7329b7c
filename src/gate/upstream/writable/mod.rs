//! Finds a listener's primary by polling its servers directly: each server says whether it takes writes.
//!
//! If the URL names several hosts, `choice.rs` picks the primary, and the listener's connections follow it. If the
//! URL names a single server, its role is only reported to the operator.

mod choice;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::choice::{HostHistory, PolledHost};
pub(crate) use self::choice::{PostgresTimeline, ServerRole};
use super::address::addresses_of;
use super::polling::{PollError, PollTimes, PolledServer, keep_polling};
use super::primary::{PrimarySearch, SearchHandle, UpstreamStatus};
use crate::config::{UpstreamConfig, UpstreamUrl};
use crate::observe::UpstreamState;

/// Creates the search for a listener's URL. `make_server` builds the server to poll, with the gate's current login.
pub(crate) fn search_writable<M: PolledServer<Answer = ServerRole>>(
    search_handle: SearchHandle,
    make_server: impl Fn(UpstreamConfig) -> M + Clone + Send + Sync + 'static,
) -> PrimarySearch {
    let upstream = search_handle.listener.upstream.clone();
    match upstream.url.server_list() {
        Some(several) => Box::pin(follow_primary(search_handle, several.hosts, make_server)),
        None => Box::pin(watch_single_server(search_handle, move || ResolvingServer {
            server: make_server(upstream.clone()),
            url: upstream.url.clone(),
        })),
    }
}

async fn follow_primary<M: PolledServer<Answer = ServerRole>>(
    search_handle: SearchHandle,
    urls: Vec<UpstreamUrl>,
    make_server: impl Fn(UpstreamConfig) -> M + Clone + Send + Sync + 'static,
) {
    let listener = &search_handle.listener;
    let times = PollTimes::of_search(listener.upstream.connect_timeout);
    let (sender, mut responses) = mpsc::channel(urls.len());
    let mut tasks = JoinSet::new();
    for (at, url) in urls.iter().enumerate() {
        let make_server = make_server.clone();
        let server = listener.upstream.at(url);
        let common = Arc::clone(&listener.shared_values);
        let responses = (at, sender.clone());
        tasks.spawn(keep_polling(
            common,
            move || make_server(server.clone()),
            times,
            responses,
        ));
    }
    let mut hosts: Vec<PolledHost> = urls.into_iter().map(PolledHost::new).collect();
    while let Some((at, polled)) = responses.recv().await {
        hosts[at].record_poll(polled, Instant::now());
        let present = search_handle.route.server();
        let status = search_handle.with_history(|history: &mut HostHistory, known, since| {
            history.choose_with(&hosts, present.as_ref(), known, since)
        });
        if let Some(status) = status.flatten() {
            search_handle.report(status);
        }
    }
}

/// Polls a single server, and only reports its role. Clients stay connected to it, whatever that role is.
async fn watch_single_server<M: PolledServer<Answer = ServerRole>>(
    search_handle: SearchHandle,
    make_server: impl Fn() -> M + Send + Sync + 'static,
) {
    let upstream = &search_handle.listener.upstream;
    let times = PollTimes {
        pause: SINGLE_SERVER_POLL_PAUSE,
        timeout: upstream.connect_timeout,
    };
    let (sender, mut responses) = mpsc::channel(1);
    let mut task = JoinSet::new();
    tokio::time::sleep(SINGLE_SERVER_POLL_PAUSE).await;
    let common = Arc::clone(&search_handle.listener.shared_values);
    task.spawn(keep_polling(common, make_server, times, ((), sender)));
    while let Some(((), polled)) = responses.recv().await {
        let (state, error) = match polled.response.map(|role| (role.replica, role.is_cluster_up)) {
            Ok((_, Some(false))) => (UpstreamState::NoPrimary, Some(CLUSTER_DOWN.into())),
            Ok((None, _)) => (UpstreamState::Primary, None),
            Ok((Some(_), Some(true))) => (UpstreamState::ClusterReplica, None),
            Ok((Some(sign), None)) => {
                let hint = "point upstream.url at the primary, or let it name all servers or their Sentinels";
                (
                    UpstreamState::Replica,
                    Some(format!("the server takes no writes ({sign}); {hint}")),
                )
            }
            Err(down @ PollError::Down) => (UpstreamState::NoPrimary, Some(down.of(&upstream.url))),
            // Polling a single server is optional, so a failure is no error. `Protocol::try_login` finds a wrong login.
            Err(_) => (UpstreamState::Unknown, None),
        };
        search_handle.report(UpstreamStatus::of(state, Some(&upstream.url), error));
    }
}

/// Wraps a polled server, and drops its connection when the host name resolves to other addresses. New clients go to
/// the new address, so the poll must go there too.
struct ResolvingServer<M> {
    server: M,
    url: UpstreamUrl,
}

struct ResolvedConnection<L> {
    connection: L,
    /// The addresses of the host name just before the connection was opened.
    addresses: Vec<IpAddr>,
    /// The first poll on a connection skips the comparison, because some names give another address at each lookup.
    is_new: bool,
}

impl<M: PolledServer> PolledServer for ResolvingServer<M> {
    type Link = ResolvedConnection<M::Link>;
    type Answer = M::Answer;

    fn is_like(&self, other: &Self) -> bool {
        self.url == other.url && self.server.is_like(&other.server)
    }

    async fn open(&self) -> Result<Self::Link, PollError> {
        Ok(ResolvedConnection {
            addresses: addresses_of(&self.url).await,
            connection: self.server.open().await?,
            is_new: true,
        })
    }

    async fn query(&self, resolved: &mut Self::Link) -> Result<M::Answer, PollError> {
        if !std::mem::take(&mut resolved.is_new) {
            let present = addresses_of(&self.url).await;
            if !present.is_empty() && present != resolved.addresses {
                return Err(PollError::NoResponse("its name has moved".into()));
            }
        }
        self.server.query(&mut resolved.connection).await
    }
}

const CLUSTER_DOWN: &str = "the node says that its cluster is down; look at CLUSTER NODES";
const SINGLE_SERVER_POLL_PAUSE: Duration = Duration::from_secs(5);
