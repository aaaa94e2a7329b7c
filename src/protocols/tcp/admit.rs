//! A session that has been opened, on its way to the backend: its resources and tokens, the comparison, the
//! wait, the connection. If it is refused, nothing was sent, and mostly not even a connection was made.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::admitted::Admitted;
use super::opening::Opening;
use super::session::Session;
use super::{ProxyProtocol, Settings, Subject};
use crate::base::Buf;
use crate::decide::rules::verdict::Verdict;
use crate::decide::rules::{Miss, Sender};
use crate::gate::OpenSession;
use crate::gate::admission::{self, Entrance, Refusal, asks_of};
use crate::gate::upstream::Conn;
use crate::marks::keeper::{Cut, Flight, Keeper, Lost};
use crate::net::{Alarm, Stream, linger};
use crate::observe::events::Actor;
use crate::observe::paced;
use crate::observe::recent::traffic;
use crate::observe::statement::Stated;
use crate::report::server_id;
use crate::wire::destination::{Answer, Destination};
use crate::wire::proxy;

impl Subject<'_> {
    /// Serves the session until it ends.
    pub async fn serve(mut self, opening: Opening) {
        let keeper = self.gate.current_keeper.get();
        let open = self.judge(&opening);
        let asked = opening.destination();
        if asked == Some(Destination::CLAIM) {
            drop(open);
            return self.claim(&keeper, opening).await;
        }
        if asked == Some(Destination::QUESTION) {
            drop(open);
            let mut report = self.gate.report_on(&self.scratch.claims, Miss::default);
            let nodes = self.gate.settings.keys.upstream.destinations.iter();
            report
                .servers
                .extend(nodes.map(|node| server_id(&node.to_string())));
            return self.close_with(opening.begin().0, report.text() + "\n").await;
        }
        self.tracked.describe(
            self.who.client(),
            self.stated.clone().into(),
            &self.scratch.claims,
        );
        let entered = self.connect(&keeper, &opening, asked).await;
        let (client, addresses, inbox) = opening.begin();
        let (flight, conn, answer) = match entered {
            Ok(entered) => entered,
            Err(refusal) if asked.is_some() => {
                drop(open);
                return self.refuse_with_reason(client, &refusal).await;
            }
            Err(refusal) => return self.gate.refuse(Some(client), self.who, &self.stated, &refusal),
        };
        let mut reply = Buf::default();
        if asked.is_some() {
            reply.end().extend_from_slice(answer.line().as_bytes());
        }
        let outbox = match self.gate.settings.keys.upstream.proxy_protocol {
            ProxyProtocol::None => inbox,
            ProxyProtocol::V2 => {
                let mut outbox = Buf::default();
                proxy::write(outbox.end(), addresses);
                outbox.end().extend_from_slice(inbox.filled());
                outbox
            }
        };
        Session::new((&self, &open), client, conn, flight, (outbox, reply))
            .run()
            .await;
    }

    async fn claim(&self, keeper: &Arc<Keeper>, opening: Opening) {
        let entered = self.enter(keeper, &opening).await;
        let is_fenced = entered.map(|(flight, _)| flight.is_fenced_write());
        let (client, ..) = opening.begin();
        match is_fenced {
            Ok(true) => self.close_with(client, Answer::Connected.line()).await,
            Ok(false) => self.close_with(client, Answer::Observed.line()).await,
            Err(refusal) => self.refuse_with_reason(client, &refusal).await,
        }
    }

    async fn refuse_with_reason(&self, client: Stream, refusal: &Refusal) {
        self.gate.refuse(None, self.who, &self.stated, refusal);
        let why = format!("{}: {}", refusal.reason.as_str(), refusal.detail);
        self.close_with(client, Answer::Refused(why).line()).await;
    }

    async fn close_with(&self, mut client: Stream, line: String) {
        let tell = async {
            let _client_has_left = client.write_all(line.as_bytes()).await;
            linger::close(client, &mut Alarm::default()).await;
        };
        let _late = timeout(self.gate.settings.keys.limits.header_timeout, tell).await;
    }

    /// Extracts the claims of the session, and makes it known to later reloads.
    fn judge(&mut self, opening: &Opening) -> OpenSession<Settings> {
        let from = Sender {
            ip: self.who.peer(),
            cert: opening.cert.as_ref(),
        };
        let claims = &mut self.scratch.claims;
        let admitted = opening.judge(|opening, labels| {
            self.gate.settings.rule.extract(opening, &labels, &from, claims);
            self.stated = Stated::of(labels.holder.as_deref(), labels.lock.as_deref());
            Admitted::new(opening, labels, &from, claims)
        });
        let obeys = move |settings: &Settings| admitted.obeys(&settings.rule);
        let open = self.gate.sessions.open_unless(from.ip, obeys);
        open.set_current(true);
        open
    }

    /// Lets the session through, if its tokens are good, and connects to the backend.
    async fn connect<'k>(
        &self,
        keeper: &'k Arc<Keeper>,
        opening: &Opening,
        asked: Option<Destination>,
    ) -> Result<(Flight<'k>, Conn, Answer), Refusal> {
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
        let answer = match node {
            _ if self.scratch.claims.verdict() == Verdict::Observe => Answer::Observed,
            Some(_) => Answer::Connected,
            None => Answer::Elsewhere,
        };
        Ok((flight, conn, answer))
    }

    /// Compares the tokens, and waits for older sessions. After a raise, it also returns the rule's `drain_timeout`.
    async fn enter<'k>(
        &self,
        keeper: &'k Arc<Keeper>,
        opening: &Opening,
    ) -> Result<(Flight<'k>, Option<Duration>), Refusal> {
        let (gate, rule) = (self.gate, &self.gate.settings.rule);
        let entrance = Entrance {
            decisions: gate.counters(),
            wait_limit: &gate.wait_limit,
            write: true,
            by: Actor::Client(self.who.client()),
            stated: &self.stated,
        };
        // A client that has only ended its side still wants its session.
        let left = opening.client.broken();
        let entered = admission::enter(
            keeper,
            &self.scratch.claims,
            entrance,
            &mut Alarm::default(),
            left,
        )
        .await?;
        let claims = &self.scratch.claims;
        gate.traffic.note_resources(claims);
        if let Some(observed) = &entered.observed {
            gate.report(self.who, &self.stated, observed, true);
        } else if gate.traffic.counts(claims) {
            gate.traffic
                .count_forwarded(traffic::Subject::Other, claims, true, self.who.client());
        }
        if self.scratch.claims.is_uncompared()
            && let Some(miss) = opening.judge(|opening, _| rule.miss(opening))
        {
            let warnings = &gate.decisions(None).warnings;
            warnings.passed(warnings.sample(|| miss), self.who.client());
        }
        let raised = entered.raised.then_some(rule.drain_timeout);
        let flight = entered.flight.settles_after(gate.listener.upstream.settle_after);
        Ok((flight, raised))
    }

    // ---- the end of a session under way

    /// The session was cut. `client` is `None` if it is told later, or was told before.
    pub fn refuse_cut(&self, client: Option<Stream>, cut: Cut) {
        let asks = asks_of(&self.scratch.claims);
        let refusal = Refusal::cut(cut, &asks, &self.gate.current_keeper.get());
        self.gate.refuse(client, self.who, &self.stated, &refusal);
    }

    /// The session's flight ends without an answer. If the session has sent anything, that is in doubt from
    /// now on.
    pub fn lose(&self, flight: Flight<'_>, reason: &'static str) {
        flight.settles_after(self.gate.settle_after()).lose_known(&Lost {
            reason,
            listener: &self.gate.listener.name,
            rule: Some(&self.gate.settings.rule.name),
            resource: &|index| {
                let claim = self.scratch.claim(index)?;
                Some((claim.resource, claim.format))
            },
        });
    }

    /// The session broke. It is not counted, because it was counted when it was admitted.
    pub fn broke(&self, client: Option<Stream>, why: &str, in_doubt: bool) {
        let claim = self.scratch.claim(0);
        paced!(
            info,
            listener = &*self.gate.listener.name,
            rule = &*self.gate.settings.rule.name,
            client = %self.who.client(),
            peer = self.who.via().map(tracing::field::display),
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
