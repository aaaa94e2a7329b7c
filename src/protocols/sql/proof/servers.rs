//! Kills orphaned database sessions as the gate's own user, and decides which of an upstream's servers is asked about which
//! session. A session is *orphaned* if, after a lost response or a crash, its writes may still take effect.
//!
//! The user's password goes only to servers of the configuration, whatever server a session's record names.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::{SessionQueries, SqlConnection, SqlSessionId, UNKNOWN, findings_at};
use crate::config::{ProofCoverage, UpstreamConfig, UpstreamUrl};
use crate::decide::proof::{OrphanedSession, ProbeFinding};
use crate::gate::PROOF_MAX;
use crate::gate::upstream::{PollError, ProbeTarget, RecordedAddress, SessionProber, UpstreamRoute};

/// See [`crate::gate::Protocol::prove`]. `open` logs in at one server as `upstream.username`. Its arguments are the
/// server's URL in the configuration, the address to connect to, and a database (`None` for the default one).
pub(crate) async fn prove<D: SessionQueries, L: SqlConnection, F: Future<Output = Result<L, PollError>>>(
    (upstream, route): (&UpstreamConfig, Option<&Arc<UpstreamRoute>>),
    orphans: &[Arc<OrphanedSession>],
    cover: &ProofCoverage,
    open: impl Fn(&UpstreamUrl, &UpstreamConfig, Option<&str>) -> F,
) -> Vec<ProbeFinding> {
    let primary = route.and_then(|route| route.server());
    let server_probes = server_probes::<D>(&upstream.url, primary.as_ref(), orphans);
    let deadline = Instant::now() + PROOF_MAX / if server_probes.len() > 1 { 3 } else { 2 };
    let open = &open;
    let probing = server_probes.into_iter().map(|probe| async move {
        let prober = SessionProber {
            server: &upstream.at(&probe.server),
            route,
            deadline,
            timeout_reason: "it did not answer upstream.username in time",
        };
        let server = &probe.server;
        let indices = &probe.indices;
        let query = |visit: ProbeTarget| {
            let own = visit
                .indexes
                .iter()
                .map(|at| Arc::clone(&orphans[indices[*at]]))
                .collect();
            findings_at::<D, L, F>(move |database| open(server, &visit.server, database), cover, own)
        };
        let found = prober.probe(&probe.addresses, query).await;
        probe.indices.into_iter().zip(found)
    });
    let mut findings = vec![ProbeFinding::Unprovable(UNKNOWN); orphans.len()];
    for (at, finding) in join_all(probing).await.into_iter().flatten() {
        findings[at].replace_if_more_informative(finding);
    }
    findings
}

/// The sessions that one server is asked about.
struct ServerProbe {
    server: UpstreamUrl,
    /// Their indices in the list of orphans.
    indices: Vec<usize>,
    addresses: Vec<Option<RecordedAddress>>,
}

/// Decides which server is asked about which orphans. If an orphan's record names one of the servers, only that server
/// and the primary are asked, because another one may not answer.
fn server_probes<D: SessionQueries>(
    url: &UpstreamUrl,
    primary: Option<&UpstreamUrl>,
    orphans: &[Arc<OrphanedSession>],
) -> Vec<ServerProbe> {
    let servers = url
        .server_list()
        .map_or_else(|| vec![url.clone()], |several| several.hosts);
    let names: Vec<String> = servers.iter().map(UpstreamUrl::to_string).collect();
    let sessions: Vec<_> = orphans
        .iter()
        .map(|orphan| SqlSessionId::of::<D>(&orphan.session))
        .collect();
    let probe = |(server, name): (UpstreamUrl, &String)| {
        let asked = sessions.iter().enumerate().filter_map(|(at, session)| {
            let session = session.as_ref()?;
            let is_asked =
                session.server == *name || primary == Some(&server) || !names.contains(&session.server);
            is_asked.then(|| (at, address_of(session, name)))
        });
        let (indices, addresses) = asked.unzip();
        ServerProbe {
            server,
            indices,
            addresses,
        }
    };
    let all = servers.into_iter().zip(&names).map(probe);
    all.filter(|probe| !probe.indices.is_empty()).collect()
}

fn address_of(session: &SqlSessionId, server: &str) -> Option<RecordedAddress> {
    let in_url = || {
        Some(
            session
                .server
                .split_once("://")?
                .1
                .parse::<SocketAddr>()
                .ok()?
                .ip(),
        )
    };
    Some(RecordedAddress {
        address: session.address.or_else(in_url)?,
        has_same_host_name: session.server == server,
    })
}
