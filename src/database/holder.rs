//! The client of a session as the fences see it: its rule, its resources and its tokens.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::link::{ClientLink, End};
use super::{Database, Dialect};
use crate::admission::{self, Asks, Refusal, Terms, asks};
use crate::base::{Buf, ClientCert, Reason};
use crate::gate::{CurrentGate, Gate, GateOnCore, Origin, read_proxy_header};
use crate::keeper::{Cut, Flight, Keeper, Lost, SessionWatch};
use crate::net::{Alarm, Stream};
use crate::observe::Decisions;
use crate::observe::events::{self, Actor};
use crate::rules::database::{Access, DatabaseRule, Login};
use crate::rules::{Missing, Mode, Scratch, Sender, Unfit};
use crate::upstream::{Conn, Use};
use crate::wire::proxy::Header;

/// The client of one session.
#[derive(Debug)]
pub struct Holder<'k, D: Dialect> {
    /// The session was started as read-only, because it has no token.
    pub is_read_only: bool,
    current_gate: CurrentGate<Database<D>>,
    serving: Arc<GateOnCore<Database<D>>>,
    keeper: &'k Arc<Keeper>,
    origin: Origin,
    cert: Option<ClientCert>,
    login: Login,
    login_deadline: Instant,
    rule: Option<usize>,
    access: Result<Access, Unfit>,
    /// The session's resources and tokens.
    scratch: Scratch,
    /// There is one once the session was admitted with its present tokens.
    watch: Option<SessionWatch<'k>>,
    alarm: Alarm,
}

impl<'k, D: Dialect> Holder<'k, D> {
    pub(super) fn new(
        current_gate: CurrentGate<Database<D>>,
        keeper: &'k Arc<Keeper>,
        peer: SocketAddr,
    ) -> Self {
        let serving = current_gate.get();
        Holder {
            is_read_only: false,
            login_deadline: Instant::now() + serving.gate.settings.limits.login_timeout,
            current_gate,
            serving,
            keeper,
            origin: Origin::at(peer),
            cert: None,
            login: Login::default(),
            rule: None,
            access: Err(Unfit {
                reason: Reason::BadRequest,
                detail: "the client has not logged in",
                claim: None,
            }),
            scratch: Scratch::default(),
            watch: None,
            alarm: Alarm::default(),
        }
    }

    /// The gate whose rules the session is under.
    #[must_use]
    pub fn gate(&self) -> &Arc<Gate<Database<D>>> {
        &self.serving.gate
    }

    // ---- the login

    /// Reads the PROXY header, if the listener expects one. `None` if the connection has ended.
    pub(super) async fn accept(&mut self, socket: TcpStream) -> Option<ClientLink> {
        if self.gate().settings.accept_proxy {
            let mut bytes = Vec::new();
            let read = timeout_at(
                self.login_deadline,
                read_proxy_header(&socket, PROXY_MAX, &mut bytes),
            )
            .await;
            if let Err(wrong) = read.unwrap_or(Err(Some("no PROXY header came within login_timeout"))) {
                self.refuse(&Refusal::new(Reason::BadRequest, wrong?));
                return None;
            }
            let (header, _) = Header::parse(&bytes, PROXY_MAX).ok()??;
            self.origin.announced = header.addresses.map(|addresses| addresses.source);
            self.login.tlvs = header
                .tlvs()
                .map(|(kind, value)| (kind, value.to_vec()))
                .collect();
        }
        let stream = Stream::tcp(socket);
        stream.keep_alive();
        (!self.gate().phase.is_closed()).then(|| ClientLink {
            stream,
            inbox: Buf::default(),
        })
    }

    /// Runs a step of the login. All steps together may take `login_timeout`.
    ///
    /// # Errors
    /// The step failed, or the time is over.
    pub async fn in_time<T>(&self, step: impl Future<Output = Result<T, End>>) -> Result<T, End> {
        let late = |_| End::new(Reason::BadRequest, "the login did not end within login_timeout");
        timeout_at(self.login_deadline, step).await.map_err(late)?
    }

    /// Gives the session another `login_timeout`, for a new login.
    pub fn restart_login(&mut self) {
        self.login_deadline = Instant::now() + self.gate().settings.limits.login_timeout;
    }

    /// Makes the TLS handshake with the client. `None` if it fails.
    pub async fn start_tls(&mut self, client: ClientLink) -> Option<ClientLink> {
        let patience = self.login_deadline.saturating_duration_since(Instant::now());
        let stream = self
            .gate()
            .handshake(client.stream.into_tcp()?, self.origin, patience)
            .await?;
        self.cert = stream.peer_names();
        Some(ClientLink {
            stream,
            inbox: Buf::default(),
        })
    }

    /// Connects to the server, still without TLS. Only a session that could be a holder's may have one of
    /// the reserved connections.
    ///
    /// # Errors
    /// There is no connection.
    pub async fn connect(&self, wanted: Use) -> Result<Conn, End> {
        let server = admission::connect_early(&self.serving.core.pool, wanted).await?;
        server.stream().keep_alive();
        Ok(server)
    }

    // ---- the rules

    /// What the client has said about its session.
    #[must_use]
    pub fn login(&self) -> &Login {
        &self.login
    }

    /// The client has sent a login.
    pub fn present(&mut self, user: &[u8], database: &[u8], settings: Vec<(Vec<u8>, Vec<u8>)>) {
        self.login.user = String::from_utf8_lossy(user).into_owned();
        self.login.database = String::from_utf8_lossy(database).into_owned();
        self.login.settings = settings;
        self.judge();
    }

    /// The client has sent a token in its open session.
    pub fn renew(&mut self, token: &[u8]) {
        self.login.renewed = Some(token.to_vec());
        self.judge();
    }

    /// Whether the session would be under other fences or have other tokens if `login` were its login.
    #[must_use]
    pub fn would_change(&self, login: &Login) -> bool {
        let (rules, mut scratch) = (&self.gate().settings.rules, Scratch::default());
        let access = rules.judge(login, &self.sender(), &mut scratch);
        let observes = rules
            .rule_of(login)
            .is_some_and(|rule| rule.mode == Mode::Observe);
        let is_free = observes || access == Ok(Access::Unmatched);
        let was_free = self.observes() || self.access == Ok(Access::Unmatched);
        !(is_free && was_free) && (access != self.access || scratch.claims().ne(self.scratch.claims()))
    }

    /// The session's rule.
    #[must_use]
    pub fn rule(&self) -> Option<&DatabaseRule> {
        self.rule.map(|index| &self.gate().settings.rules.rules[index])
    }

    /// Whether the session presents a token.
    #[must_use]
    pub fn has_token(&self) -> bool {
        self.scratch.claims().any(|claim| claim.token.is_some())
    }

    /// Whether the session has to start as read-only.
    #[must_use]
    pub fn must_only_read(&self) -> bool {
        self.access == Ok(Access::ReadOnly) && !self.observes()
    }

    fn judge(&mut self) {
        let (rules, mut scratch) = (&self.serving.gate.settings.rules, Scratch::default());
        self.rule = rules.rule_of(&self.login).map(|rule| rule.index);
        self.access = rules.judge(&self.login, &self.sender(), &mut scratch);
        (self.scratch, self.watch) = (scratch, None);
    }

    /// The listener's gate of this moment.
    pub(super) fn latest_gate(&self) -> Arc<GateOnCore<Database<D>>> {
        self.current_gate.get()
    }

    /// Whether a reload has brought rules for this session's server. [`Holder::admit`] takes them.
    pub(super) fn has_new_rules(&self) -> bool {
        self.serving.is_replaced()
            && self.latest_gate().gate.listener.upstream.url == self.gate().listener.upstream.url
    }

    // ---- the fences

    /// Why the session's next statement would be refused. Nothing is raised.
    #[must_use]
    pub fn look(&self) -> Option<Refusal> {
        let asks = self.asks();
        match self.access {
            _ if self.observes() => None,
            Err(unfit) => Some(Refusal::unfit(unfit, &asks)),
            Ok(Access::Fenced) => self
                .keeper
                .look(&asks)
                .map(|refused| Refusal::refused(refused, &asks, self.keeper)),
            Ok(Access::ReadOnly | Access::Unmatched) => None,
        }
    }

    /// Compares the session's tokens, and waits for older writes where that is needed.
    ///
    /// # Errors
    /// The session may not run a statement.
    pub async fn admit(&mut self, client: &Stream) -> Result<Flight<'k>, End> {
        if self.has_new_rules() {
            self.serving = self.latest_gate();
            self.judge();
        }
        let (Ok(Access::Fenced), Some(index)) = (self.access, self.rule) else {
            return self.pass_unfenced();
        };
        let gate = &self.serving.gate;
        let terms = Terms {
            rule: &gate.settings.rules.rules[index],
            decisions: gate.decisions(self.rule),
            wait_limit: &gate.wait_limit,
            write: true,
            by: Actor::Client(self.origin.client()),
        };
        let asks = asks(&self.scratch, terms.rule.missing);
        let entered = admission::admit(self.keeper, &asks, &terms, &mut self.alarm, client.left()).await?;
        if let Some(observed) = &entered.observed {
            self.tell(observed, true);
        }
        self.watch
            .get_or_insert_with(|| SessionWatch::of(&entered.flight));
        Ok(entered.flight.settles_after(gate.listener.upstream.settle_after))
    }

    fn pass_unfenced(&self) -> Result<Flight<'k>, End> {
        let refusal = match self.access {
            Err(unfit) => Refusal::unfit(unfit, &self.asks()),
            Ok(Access::ReadOnly) if !self.is_read_only => Refusal::new(
                Reason::MissingToken,
                "the session has no token, and did not start as read-only",
            ),
            Ok(access) => {
                self.decisions().count_free(access == Access::Unmatched);
                return Ok(Flight::unfenced());
            }
        };
        if !self.observes() {
            return Err(refusal.into());
        }
        self.decisions().count_refused(refusal.reason, true);
        self.tell(&refusal, true);
        Ok(Flight::unfenced())
    }

    /// Ready when a newer holder has come, or when this instance has stopped being the owner. `is_at_rest`
    /// says that the session is idle and outside a transaction.
    pub(super) fn poll_overtaken(&mut self, cx: &mut Context<'_>, is_at_rest: bool) -> Poll<Refusal> {
        let Some(Poll::Ready(cut)) = self.watch.as_mut().map(|watch| watch.poll_cut(cx)) else {
            return Poll::Pending;
        };
        self.watch = None;
        let passes = self.rule().is_some_and(|rule| rule.missing == Missing::Pass);
        match cut {
            // Its next statement waits for the raise, and then passes.
            Cut::Fenced { .. } if passes && is_at_rest => Poll::Pending,
            cut => Poll::Ready(self.cut(cut)),
        }
    }

    pub(super) fn cut(&self, cut: Cut) -> Refusal {
        Refusal::cut(cut, &self.asks(), self.keeper)
    }

    /// The flight ends without an answer, so it is in doubt from now on.
    pub(super) fn lose(&self, flight: Flight<'_>, reason: Reason) {
        flight.lose_known(&Lost {
            reason: reason.as_str(),
            listener: &self.gate().listener.name,
            rule: self.rule().map(|rule| &*rule.name),
            resource: &|index| {
                self.scratch
                    .claim(index)
                    .map(|claim| (claim.resource, claim.format))
            },
        });
    }

    /// Counts and logs a refusal. Returns its text for the client.
    pub fn refuse(&self, refusal: &Refusal) -> String {
        self.decisions().count_refused(refusal.reason, false);
        self.tell(refusal, false);
        format!("fencegate: {}: {}", refusal.reason.as_str(), refusal.detail)
    }

    fn tell(&self, refusal: &Refusal, observed: bool) {
        let Login { database, user, .. } = &self.login;
        let subject = (!user.is_empty()).then(|| format!("database={database} user={user}"));
        self.gate().metrics.refusal(events::Refusal {
            subject: subject.as_deref(),
            rule: self.rule().map(|rule| &*rule.name),
            observed,
            peer: self.origin.via(),
            ..refusal.event(&self.gate().listener.name, self.origin.client(), self.keeper)
        });
    }

    fn asks(&self) -> Asks<'_> {
        asks(
            &self.scratch,
            self.rule().map_or(Missing::Deny, |rule| rule.missing),
        )
    }

    fn decisions(&self) -> &Decisions {
        self.gate().decisions(self.rule)
    }

    fn observes(&self) -> bool {
        self.rule().is_some_and(|rule| rule.mode == Mode::Observe)
    }

    fn sender(&self) -> Sender<'_> {
        Sender {
            ip: self.origin.peer(),
            cert: self.cert.as_ref(),
        }
    }
}

const PROXY_MAX: usize = 64 * 1024;
