//! Which of an upstream's servers the gate's own user asks about which sessions. The password goes only to servers of the
//! configuration, whatever a record says.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::{Identity, SessionQueries, SqlConnection, UNKNOWN, findings_at};
use crate::config::{Cover, Upstream, Url};
use crate::decide::proof::{Case, Finding};
use crate::gate::PROOF_MAX;
use crate::gate::upstream::{Lookout, PollError, RecordedAddress, Route, Visit};

/// See [`crate::gate::Protocol::prove`]. `open` logs in at one server as `upstream.username`, to the given
/// database or else to the usual one. It gets the server's URL in the configuration, and where to connect.
pub(crate) async fn prove<D: SessionQueries, L: SqlConnection, F: Future<Output = Result<L, PollError>>>(
    (upstream, route): (&Upstream, Option<&Arc<Route>>),
    cases: &[Arc<Case>],
    cover: &Cover,
    open: impl Fn(&Url, &Upstream, Option<&str>) -> F,
) -> Vec<Finding> {
    let primary = route.and_then(|route| route.server());
    let questions = questions::<D>(&upstream.url, primary.as_ref(), cases);
    let deadline = Instant::now() + PROOF_MAX / if questions.len() > 1 { 3 } else { 2 };
    let open = &open;
    let looks = questions.into_iter().map(|question| async move {
        let lookout = Lookout {
            server: &upstream.at(&question.server),
            route,
            deadline,
            silent: "it did not answer upstream.username in time",
        };
        let (server, places) = (&question.server, &question.places);
        let ask = |visit: Visit| {
            let own = visit
                .places
                .iter()
                .map(|at| Arc::clone(&cases[places[*at]]))
                .collect();
            findings_at::<D, L, F>(move |database| open(server, &visit.server, database), cover, own)
        };
        let found = lookout.look(&question.addresses, ask).await;
        question.places.into_iter().zip(found)
    });
    let mut findings = vec![Finding::Unprovable(UNKNOWN); cases.len()];
    for (at, finding) in join_all(looks).await.into_iter().flatten() {
        findings[at].improve(finding);
    }
    findings
}

/// The sessions that one server is asked about.
struct Question {
    server: Url,
    /// Their places among the cases.
    places: Vec<usize>,
    addresses: Vec<Option<RecordedAddress>>,
}

/// If a record names one of the servers, only that one and the primary are asked, because another may be silent.
fn questions<D: SessionQueries>(url: &Url, primary: Option<&Url>, cases: &[Arc<Case>]) -> Vec<Question> {
    let servers = url
        .several()
        .map_or_else(|| vec![url.clone()], |several| several.hosts);
    let names: Vec<String> = servers.iter().map(Url::to_string).collect();
    let sessions: Vec<_> = cases
        .iter()
        .map(|case| Identity::of::<D>(&case.session))
        .collect();
    let question = |(server, name): (Url, &String)| {
        let asked = sessions.iter().enumerate().filter_map(|(at, session)| {
            let session = session.as_ref()?;
            let is_asked =
                session.server == *name || primary == Some(&server) || !names.contains(&session.server);
            is_asked.then(|| (at, address_of(session, name)))
        });
        let (places, addresses) = asked.unzip();
        Question {
            server,
            places,
            addresses,
        }
    };
    let all = servers.into_iter().zip(&names).map(question);
    all.filter(|question| !question.places.is_empty()).collect()
}

fn address_of(session: &Identity, server: &str) -> Option<RecordedAddress> {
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
        is_of_this_name: session.server == server,
    })
}
