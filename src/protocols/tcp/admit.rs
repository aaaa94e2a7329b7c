//! Admits a raw TCP session whose PROXY header and preface (its first line) have been read. It finds the session's
//! resources and tokens, and compares the tokens with the marks (each resource's highest token). Then it waits for older
//! sessions, and connects to the backend.
//!
//! If the session is refused, none of its bytes were forwarded, and usually no connection to the backend was made.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::admitted::AdmittedOpening;
use super::opening::OpenedConnection;
use super::session::TcpSession;
use super::{ProxyProtocol, TcpSessionContext, TcpSettings};
use crate::base::ByteBuf;
use crate::decide::rules::verdict::Verdict;
use crate::decide::rules::{ClientIdentity, NearMiss};
use crate::gate::OpenSession;
use crate::gate::admission::{self, AdmissionContext, Refusal, resource_claims_of};
use crate::gate::upstream::UpstreamConn;
use crate::marks::keeper::{Flight, FlightCut, Keeper, LostResponse};
use crate::net::{DeadlineTimer, NetStream, linger};
use crate::observe::events::RaiseSource;
use crate::observe::paced;
use crate::observe::recent::traffic;
use crate::observe::statement::RawStatement;
use crate::report::server_id;
use crate::wire::destination::{PrefaceDestination, PrefaceResponse};
use crate::wire::proxy;

impl TcpSessionContext<'_> {
    /// Serves the session until it ends.
    pub(crate) async fn serve(mut self, opening: OpenedConnection) {
        let keeper = self.gate.current_keeper.get();
        let open = self.judge(&opening);
        let asked = opening.destination();
        if asked == Some(PrefaceDestination::CLAIM) {
            drop(open);
            return self.claim(&keeper, opening).await;
        }
        if asked == Some(PrefaceDestination::REPORT_QUERY) {
            drop(open);
            let mut report = self.gate.report_on(&self.scratch.claims, NearMiss::default);
            let nodes = self.gate.settings.keys.upstream.destinations.iter();
            report
                .servers
                .extend(nodes.map(|node| server_id(&node.to_string())));
            return self.close_with(opening.begin().0, report.text() + "\n").await;
        }
        self.tracked.describe(
            self.origin.client(),
            self.stated.clone().into(),
            &self.scratch.claims,
        );
        let entered = self.connect(&keeper, &opening, asked).await;
        let (client, addresses, inbox) = opening.begin();
        let (flight, conn, response) = match entered {
            Ok(entered) => entered,
            Err(refusal) if asked.is_some() => {
                drop(open);
                return self.refuse_with_reason(client, &refusal).await;
            }
            Err(refusal) => {
                return self
                    .gate
                    .refuse(Some(client), self.origin, &self.stated, &refusal);
            }
        };
        let mut reply = ByteBuf::default();
        if asked.is_some() {
            reply.end().extend_from_slice(response.line().as_bytes());
        }
        let outbox = match self.gate.settings.keys.upstream.proxy_protocol {
            ProxyProtocol::None => inbox,
            ProxyProtocol::V2 => {
                let mut outbox = ByteBuf::default();
                proxy::write(outbox.end(), addresses);
                outbox.end().extend_from_slice(inbox.filled());
                outbox
            }
        };
        TcpSession::new((&self, &open), client, conn, flight, (outbox, reply))
            .run()
            .await;
    }

    /// Serves a client that only wants its token admitted. It gets a one-line response, and no connection to the backend.
    async fn claim(&self, keeper: &Arc<Keeper>, opening: OpenedConnection) {
        let entered = self.enter(keeper, &opening).await;
        let is_fenced = entered.map(|(flight, _)| flight.is_fenced_write());
        let (client, ..) = opening.begin();
        match is_fenced {
            Ok(true) => self.close_with(client, PrefaceResponse::Connected.line()).await,
            Ok(false) => self.close_with(client, PrefaceResponse::Observed.line()).await,
            Err(refusal) => self.refuse_with_reason(client, &refusal).await,
        }
    }

    async fn refuse_with_reason(&self, client: NetStream, refusal: &Refusal) {
        self.gate.refuse(None, self.origin, &self.stated, refusal);
        let why = format!("{}: {}", refusal.reason.as_str(), refusal.detail);
        self.close_with(client, PrefaceResponse::Refused(why).line())
            .await;
    }

    async fn close_with(&self, mut client: NetStream, line: String) {
        let send_line = async {
            let _client_has_left = client.write_all(line.as_bytes()).await;
            linger::close(client, &mut DeadlineTimer::default()).await;
        };
        let _late = timeout(self.gate.settings.keys.limits.header_timeout, send_line).await;
    }

    /// Extracts the session's claims (its resources with their tokens), and registers the session for later reloads.
    fn judge(&mut self, opening: &OpenedConnection) -> OpenSession<TcpSettings> {
        let from = ClientIdentity {
            ip: self.origin.peer(),
            cert: opening.cert.as_ref(),
        };
        let claims = &mut self.scratch.claims;
        let admitted = opening.judge(|opening, labels| {
            self.gate.settings.rule.extract(opening, &labels, &from, claims);
            self.stated = RawStatement::of(labels.holder.as_deref(), labels.lock.as_deref());
            AdmittedOpening::new(opening, labels, &from, claims)
        });
        let obeys = move |settings: &TcpSettings| admitted.is_allowed_by(&settings.rule);
        let open = self.gate.sessions.open_unless(from.ip, obeys);
        open.set_current(true);
        open
    }

    /// Lets the session through, if its tokens are good, and connects to the backend.
    async fn connect<'k>(
        &self,
        keeper: &'k Arc<Keeper>,
        opening: &OpenedConnection,
        asked: Option<PrefaceDestination>,
    ) -> Result<(Flight<'k>, UpstreamConn, PrefaceResponse), Refusal> {
        let gate = self.gate;
        let node = match self.scratch.claims.verdict() {
            // A client that the rule refuses doesn't learn which nodes there are.
            Verdict::Refuse(_) => None,
            _ => gate.node(asked).await?,
        };
        let (flight, raised) = self.enter(keeper, opening).await?;
        let keeper = gate.current_keeper.get();
        let to_node = node.map(|node| self.pool.at(node));
        let conn = admission::connect(
            to_node.as_ref().unwrap_or(self.pool),
            &flight,
            raised,
            &self.scratch,
            &keeper,
        )
        .await?;
        let response = match node {
            _ if self.scratch.claims.verdict() == Verdict::Observe => PrefaceResponse::Observed,
            Some(_) => PrefaceResponse::Connected,
            None => PrefaceResponse::Elsewhere,
        };
        Ok((flight, conn, response))
    }

    /// Compares the tokens, and waits for older sessions. If a token is the new highest one, it also returns the rule's
    /// `drain_timeout`.
    async fn enter<'k>(
        &self,
        keeper: &'k Arc<Keeper>,
        opening: &OpenedConnection,
    ) -> Result<(Flight<'k>, Option<Duration>), Refusal> {
        let gate = self.gate;
        let rule = &self.gate.settings.rule;
        let entrance = AdmissionContext {
            decisions: gate.counters(),
            wait_limit: &gate.wait_limit,
            write: true,
            by: RaiseSource::Client(self.origin.client()),
            stated: &self.stated,
        };
        // Only a broken connection counts as leaving. A client that has half-closed still wants its session.
        let left = opening.client.wait_until_broken();
        let entered = admission::enter(
            keeper,
            &self.scratch.claims,
            entrance,
            &mut DeadlineTimer::default(),
            left,
        )
        .await?;
        let claims = &self.scratch.claims;
        gate.traffic.record_resources(claims);
        if let Some(observed) = &entered.observed {
            gate.report(self.origin, &self.stated, observed, true);
        } else if gate.traffic.counts(claims) {
            gate.traffic
                .count_forwarded(traffic::RequestSubject::Other, claims, true, self.origin.client());
        }
        if self.scratch.claims.is_uncompared()
            && let Some(miss) = opening.judge(|opening, _| rule.near_miss(opening))
        {
            let warnings = &gate.decisions(None).warnings;
            warnings.passed(warnings.sample(|| miss), self.origin.client());
        }
        let raised = entered.raised.then_some(rule.drain_timeout);
        let flight = entered.flight.settles_after(gate.listener.upstream.settle_after);
        Ok((flight, raised))
    }

    // ---- the end of a session under way

    /// Refuses a session that was stopped after its admission. `client` is `None` if it is reset elsewhere.
    pub(crate) fn refuse_cut(&self, client: Option<NetStream>, cut: FlightCut) {
        let resource_claims = resource_claims_of(&self.scratch.claims);
        let refusal = Refusal::cut(cut, &resource_claims, &self.gate.current_keeper.get());
        self.gate.refuse(client, self.origin, &self.stated, &refusal);
    }

    /// Ends the session's flight without a confirmation by the backend. Whatever the session has sent is in doubt from now
    /// on: it may still take effect.
    pub(crate) fn lose(&self, flight: Flight<'_>, reason: &'static str) {
        flight
            .settles_after(self.gate.settle_after())
            .lose(&LostResponse {
                reason,
                listener: &self.gate.listener.name,
                rule: Some(&self.gate.settings.rule.name),
                resource: &|index| {
                    let claim = self.scratch.claims.get(index)?;
                    Some((claim.resource, claim.format))
                },
            });
    }

    /// Logs that the session broke. It is not counted, because it was counted when it was admitted.
    pub(crate) fn log_broken(&self, client: Option<NetStream>, why: &str, in_doubt: bool) {
        let claim = self.scratch.claims.get(0);
        paced!(
            info,
            listener = &*self.gate.listener.name,
            rule = &*self.gate.settings.rule.name,
            client = %self.origin.client(),
            peer = self.origin.via().map(tracing::field::display),
            resource = claim.map(|claim| claim.resource),
            in_doubt,
            why,
            "a session broke"
        );
        if let Some(client) = client {
            client.reset();
        }
    }
}
