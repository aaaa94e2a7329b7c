//! The fencing state of one PostgreSQL or MySQL session. A [`SqlHolder`] stands for the client, which may hold a lock.
//!
//! It keeps the client's login, and the *claims* that the rules derive from it: the resources, each with its token. It admits
//! statements, notices a newer holder, and reports refusals. The code for each database does the wire protocol.

mod admit;
mod outage;
mod record;
mod reload;
mod report;
mod scope;
mod traffic;
mod uncompared;

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

pub(super) use self::outage::KeeperChain;
use self::record::FirstRecord;
pub(super) use self::record::SqlSessionRecord;
use self::reload::EarlierGateEntry;
use super::connections::{SqlClientConn, SqlSessionEnd, read_server};
use super::identity::{ProofState, RemoteWork};
use super::{DatabaseDialect, SqlProtocol, SqlSettings};
use crate::base::{ByteBuf, ClientCert, Reason};
use crate::decide::fence::Claim;
use crate::decide::rules::database::{DatabaseLogin, DatabaseRule, LoginLabel};
use crate::decide::rules::verdict::{ObjectionKind, RequestClaims, RuleObjection, Verdict};
use crate::decide::rules::{ClientIdentity, MissingTokenPolicy, RawFieldValue, TokenScope};
use crate::gate::admission::{self, Refusal, resource_claim, resource_claims_of};
use crate::gate::upstream::{ConnPurpose, UpstreamConn};
use crate::gate::{
    ClientOrigin, CurrentGate, Gate, GateOnCore, OUTDATED_SESSION_MESSAGE, OpenSession, TrackedSession,
    read_proxy_header,
};
use crate::marks::keeper::{FlightCut, Keeper, SessionWatch};
use crate::net::NetStream;
use crate::observe::DecisionCounters;
use crate::observe::events;
use crate::observe::statement::RawStatement;
use crate::wire::proxy::ProxyHeader;

/// The client of one session.
#[derive(Debug)]
pub struct SqlHolder<'k, D: DatabaseDialect> {
    /// The session was started as read-only, because it has no token for its resources.
    pub(crate) is_read_only: bool,
    /// The login passed without claims. An enforcing rule starts such a session as read-only.
    began_without_claims: bool,
    pub(super) proof_state: ProofState,
    pub(super) remote: RemoteWork,
    current_gate: CurrentGate<SqlProtocol<D>>,
    serving: Arc<GateOnCore<SqlProtocol<D>>>,
    /// Signals that a reload ends the session.
    open: OpenSession<SqlSettings<D::Options>>,
    /// The entry at the gate from before a reload, kept while a statement runs that only its rules have admitted.
    earlier: Option<Box<EarlierGateEntry<D>>>,
    /// A reload has brought settings under which this session's login would have gone differently.
    must_log_in_again: bool,
    has_been_reloaded: bool,
    /// The object that holds this session's fences and their highest tokens. It is the first of `keepers`.
    keeper: &'k Arc<Keeper>,
    keepers: &'k KeeperChain,
    pub(super) tracked: TrackedSession,
    pub(super) origin: ClientOrigin,
    cert: Option<Box<ClientCert>>,
    /// Idle sessions may share it.
    login: Arc<DatabaseLogin>,
    /// The scope of the first login's rule.
    scope: Option<TokenScope>,
    /// Who the login says the client is. The sessions of a pool share it.
    stated: Arc<RawStatement>,
    login_deadline: Instant,
    /// The session's rule, resources and tokens. Idle sessions may share them.
    claims: Arc<RequestClaims>,
    /// The session presents a token that no rule reads (`holder/uncompared.rs`).
    has_unread_token: bool,
    /// Notices a newer holder. It is set once the session was admitted with its present tokens.
    watch: Option<Box<SessionWatch<'k>>>,
    first_record: FirstRecord,
}

impl<'k, D: DatabaseDialect> SqlHolder<'k, D> {
    pub(super) fn new(
        current_gate: CurrentGate<SqlProtocol<D>>,
        keepers: &'k KeeperChain,
        peer: SocketAddr,
    ) -> Self {
        let serving = current_gate.get();
        let open = serving.gate.sessions.open(ClientOrigin::at(peer).peer());
        open.set_current(true);
        let mut claims = RequestClaims::default();
        let fault = ObjectionKind::Unreadable(Reason::BadRequest, "the client has not logged in");
        claims.add_objection(RuleObjection::new(fault, None));
        SqlHolder {
            is_read_only: false,
            began_without_claims: false,
            proof_state: ProofState::default(),
            remote: RemoteWork::default(),
            login_deadline: Instant::now() + serving.gate.settings.limits.login_timeout,
            open,
            tracked: serving.gate.phase.sessions.track(&serving.gate.listener),
            earlier: None,
            must_log_in_again: false,
            has_been_reloaded: false,
            current_gate,
            serving,
            keeper: &keepers.first,
            keepers,
            origin: ClientOrigin::at(peer),
            cert: None,
            login: Arc::default(),
            scope: None,
            stated: Arc::default(),
            claims: Arc::new(claims),
            has_unread_token: false,
            watch: None,
            first_record: FirstRecord::default(),
        }
    }

    /// The gate whose rules the session is under.
    #[must_use]
    pub(crate) fn gate(&self) -> &Arc<Gate<SqlProtocol<D>>> {
        &self.serving.gate
    }

    // ---- the login

    /// Reads the PROXY header, if the listener expects one. `None` if the connection has ended.
    pub(super) async fn accept(&mut self, socket: TcpStream) -> Option<SqlClientConn> {
        if self.gate().settings.accept_proxy {
            let mut bytes = Vec::new();
            let read = timeout_at(
                self.login_deadline,
                read_proxy_header(&socket, PROXY_HEADER_BYTES_MAX, &mut bytes),
            )
            .await;
            if let Err(wrong) = read.unwrap_or(Err(Some("no PROXY header came within login_timeout"))) {
                self.refuse(&Refusal::new(Reason::BadRequest, wrong?));
                return None;
            }
            let (header, _) = ProxyHeader::parse(&bytes, PROXY_HEADER_BYTES_MAX).ok()??;
            self.origin.announced = header.addresses.map(|addresses| addresses.source);
            Arc::make_mut(&mut self.login).tlvs = header
                .tlvs()
                .map(|(kind, value)| (kind, value.to_vec()))
                .collect();
        }
        let stream = NetStream::tcp(socket);
        stream.keep_alive();
        (!self.gate().phase.is_closed()).then(|| SqlClientConn {
            stream,
            inbox: ByteBuf::default(),
        })
    }

    /// Runs a step of the login. All steps together may take `login_timeout`.
    ///
    /// # Errors
    /// The step failed, or the time is over.
    pub(crate) async fn in_time<T>(
        &self,
        step: impl Future<Output = Result<T, SqlSessionEnd>>,
    ) -> Result<T, SqlSessionEnd> {
        let late = |_| SqlSessionEnd::new(Reason::BadRequest, "the login did not end within login_timeout");
        timeout_at(self.login_deadline, step).await.map_err(late)?
    }

    /// Waits for the first byte of the server's response. If the login's time ends here, the store has failed.
    pub(super) async fn await_server(&self, server: &mut UpstreamConn) -> Result<(), SqlSessionEnd> {
        let response = self
            .in_time(async { Ok(read_server(server, 1).await.map(drop)) })
            .await;
        response.inspect_err(|_late| self.gate().upstream_failures().count(Reason::UpstreamTimeout))?
    }

    /// Gives the session another `login_timeout`, for a new login.
    pub(crate) fn restart_login(&mut self) {
        self.login_deadline = Instant::now() + self.gate().settings.limits.login_timeout;
    }

    /// Makes the TLS handshake with the client. `None` if it fails.
    pub(crate) async fn start_tls(&mut self, client: SqlClientConn) -> Option<SqlClientConn> {
        let time_left = self.login_deadline.saturating_duration_since(Instant::now());
        let stream = self
            .gate()
            .handshake(client.stream.into_tcp()?, self.origin, time_left)
            .await?;
        self.cert = stream.peer_names().map(Box::new);
        Some(SqlClientConn {
            stream,
            inbox: ByteBuf::default(),
        })
    }

    /// Connects to the server, still without TLS. Only a session that could belong to a lock holder may use one of
    /// the connections that are reserved for fenced writes.
    ///
    /// # Errors
    /// There is no connection.
    pub(crate) async fn connect(&self, wanted: ConnPurpose) -> Result<UpstreamConn, SqlSessionEnd> {
        let server = admission::connect_early(&self.serving.core.pool, wanted).await?;
        server.stream().keep_alive();
        Ok(server)
    }

    /// The gate's state on this core, the keeper of the fences, and the session's claims.
    pub(super) fn parts(&self) -> (&super::SqlCore, &Arc<Keeper>, &RequestClaims) {
        (&self.serving.core, self.keeper, &self.claims)
    }

    // ---- the rules

    /// What the client has said about its session.
    #[must_use]
    pub(crate) fn login(&self) -> &DatabaseLogin {
        &self.login
    }

    /// The client has sent a login.
    pub(crate) fn present(&mut self, user: &[u8], database: &[u8], settings: Vec<(Vec<u8>, Vec<u8>)>) {
        let login = Arc::make_mut(&mut self.login);
        login.user = String::from_utf8_lossy(user).into_owned();
        login.database = String::from_utf8_lossy(database).into_owned();
        login.settings = settings;
        self.has_unread_token = false;
        self.judge();
        self.began_without_claims = self.claims.verdict() == Verdict::Pass;
        self.scope = self.scope.or(Some(self.scope_of_rule()));
    }

    /// A statement has changed what the client says about its session.
    pub(crate) fn change_login(&mut self, login: DatabaseLogin) {
        self.login = Arc::new(login);
        self.judge();
    }

    /// Refuses what a client has sent, if the session's rule enforces. Otherwise the session goes on.
    pub(crate) fn refuse_if_enforced(&self, refusal: Refusal) -> Result<(), SqlSessionEnd> {
        if self.claims.is_enforced() {
            return Err(refusal.into());
        }
        if self.rule().is_some() {
            self.decisions().count_refused(refusal.reason, true);
            self.report_refusal(&refusal, true);
        }
        Ok(())
    }

    /// Whether the session would be under other fences or have other tokens if `login` were its login.
    #[must_use]
    pub(crate) fn would_change(&self, login: &DatabaseLogin) -> bool {
        let old = &self.claims;
        let new = self.claims_of(login);
        match (old.is_enforced(), new.is_enforced()) {
            (true, true) => old.verdict() != new.verdict() || fences(old).ne(fences(&new)),
            _ if self.only_observes() => old.verdict() != new.verdict() || observed(old).ne(observed(&new)),
            (was_enforced, is_enforced) => was_enforced != is_enforced,
        }
    }

    /// Whether the listener has `mode: observe`.
    pub(crate) fn only_observes(&self) -> bool {
        self.gate().listener.only_observes()
    }

    /// The session's rule.
    #[must_use]
    pub(crate) fn rule(&self) -> Option<&DatabaseRule> {
        let rules = &self.gate().settings.rules.rules;
        self.claims.rule().map(|index| &rules[index])
    }

    /// Whether the session presents a token.
    #[must_use]
    pub(crate) fn has_token(&self) -> bool {
        self.claims.all().any(|claim| claim.token.is_some())
    }

    /// Whether the session has to start as read-only.
    #[must_use]
    pub(crate) fn must_only_read(&self) -> bool {
        self.claims.is_enforced() && self.claims.verdict() == Verdict::Pass
    }

    /// Whether the session is read-only because it only has tokens of other locks.
    pub(crate) fn holds_only_other_locks(&self) -> bool {
        self.is_read_only && self.claims.has_foreign_read()
    }

    /// Applies the rules to the login again. The session then has to be admitted again.
    fn judge(&mut self) {
        self.claims = Arc::new(self.claims_of(&self.login));
        self.watch = None;
        self.check_for_unread_token();
        let said = |label| match self.login.label_value(label, self.rule()) {
            RawFieldValue::Once(text) => Some(text),
            RawFieldValue::Nothing | RawFieldValue::Twice => None,
        };
        let mut stated = RawStatement::of(said(LoginLabel::Holder), said(LoginLabel::Lock));
        let account = self.rule().map(|rule| rule.user_for_server(&self.login));
        stated.set_login(account.as_ref().unwrap_or(&self.login.user));
        self.stated = self.serving.core.stated.shared(stated);
        // Under `scope: transaction`, this runs only for the first login, when `self.scope` is not set yet.
        if !self.is_per_transaction() {
            self.tracked
                .describe(self.origin.client(), Arc::clone(&self.stated), &self.claims);
        }
    }

    fn claims_of(&self, login: &DatabaseLogin) -> RequestClaims {
        let mut claims = RequestClaims::default();
        self.gate()
            .settings
            .rules
            .extract(login, &self.sender(), &mut claims);
        claims
    }

    // ---- the fences

    /// Why the session's next statement would be refused. This stores no higher token.
    #[must_use]
    pub(crate) fn check_tokens(&self) -> Option<Refusal> {
        match self.claims.verdict() {
            Verdict::Pass | Verdict::Observe => None,
            Verdict::Refuse(objection) => Some(Refusal::from_objection(objection, &self.claims)),
            Verdict::Compare => {
                let resource_claims = resource_claims_of(&self.claims);
                let refused = self.keeper.check_claims(&resource_claims)?;
                Some(Refusal::refused(refused, &resource_claims, self.keeper))
            }
        }
    }

    /// A session that a rule lets pass without claims must have started as read-only.
    fn require_read_only(&mut self) {
        let counts_as_read_only =
            self.is_read_only || self.began_without_claims && !self.claims.is_enforced();
        if !counts_as_read_only
            && !self.is_per_transaction()
            && self.claims.verdict() == Verdict::Pass
            && let Some(rule) = self.rule()
        {
            let fault = match self.claims.has_foreign_read() {
                true => ObjectionKind::Unreadable(
                    Reason::WrongLock,
                    "the session doesn't hold the lock of its resource, and did not start as read-only",
                ),
                false => ObjectionKind::Unreadable(
                    Reason::MissingToken,
                    "the session has no token, and did not start as read-only",
                ),
            };
            let objection = RuleObjection::new(fault, Some(rule));
            Arc::make_mut(&mut self.claims).add_objection(objection);
        }
    }

    /// Ready when a newer holder has come, when this instance has stopped being the owner, or when a reload
    /// ends the session. `is_at_rest` says that the session is idle and outside a transaction.
    pub(super) fn poll_overtaken(&mut self, cx: &mut Context<'_>, is_at_rest: bool) -> Poll<Refusal> {
        if self.open.poll_outdated(cx).is_ready() {
            return Poll::Ready(Refusal::new(Reason::Draining, OUTDATED_SESSION_MESSAGE));
        }
        let Some(Poll::Ready(cut)) = self.watch.as_mut().map(|watch| watch.poll_cut(cx)) else {
            return Poll::Pending;
        };
        self.watch = None;
        let passes = self
            .claims
            .all()
            .all(|claim| claim.missing == MissingTokenPolicy::Pass);
        match cut {
            // The session needs no token. Its next statement waits until the higher token is stored, and then passes.
            FlightCut::Fenced { .. } if passes && is_at_rest => Poll::Pending,
            cut => Poll::Ready(self.cut(cut)),
        }
    }

    /// The refusal for statements that were admitted, and then stopped for this reason.
    pub(super) fn cut(&self, cut: FlightCut) -> Refusal {
        Refusal::cut(cut, &resource_claims_of(&self.claims), self.keeper)
    }

    /// Whether the session was admitted with its present tokens.
    pub(super) fn is_admitted(&self) -> bool {
        self.watch.is_some()
    }

    /// Counts and logs a refusal. Returns its text for the client.
    pub(crate) fn refuse(&self, refusal: &Refusal) -> String {
        self.decisions().count_refused(refusal.reason, false);
        self.refuse_uncounted(refusal)
    }

    /// Like [`SqlHolder::refuse`], but the refusal is not counted.
    pub(super) fn refuse_uncounted(&self, refusal: &Refusal) -> String {
        self.report_refusal(refusal, false);
        text_for_client(refusal)
    }

    fn report_refusal(&self, refusal: &Refusal, observed: bool) {
        let DatabaseLogin { database, user, .. } = &*self.login;
        let subject = (!user.is_empty()).then(|| format!("database={database} user={user}"));
        let event = events::RefusalDetails {
            subject: subject.as_deref(),
            rule: self.rule().map(|rule| &*rule.name),
            observed,
            peer: self.origin.via(),
            ..refusal.event(&self.gate().listener.name, self.origin.client(), self.keeper)
        };
        self.gate()
            .count_refusal_in_traffic(self.subject(), self.claims.rule(), true, &event);
        let write = refusal.concerns_write(&self.claims);
        admission::report(&self.gate().metrics, self.keeper, &self.stated, write, event);
    }

    fn decisions(&self) -> &DecisionCounters {
        self.gate().decisions(self.claims.rule())
    }

    fn sender(&self) -> ClientIdentity<'_> {
        ClientIdentity {
            ip: self.origin.peer(),
            cert: self.cert.as_deref(),
        }
    }
}

/// The text of a refusal in the client's error.
pub(super) fn text_for_client(refusal: &Refusal) -> String {
    format!("fencegate: {}: {}", refusal.reason.as_str(), refusal.detail)
}

/// The resources for which a session's tokens are compared, each with what the session presents.
fn fences(claims: &RequestClaims) -> impl Iterator<Item = (&str, Claim)> {
    claims
        .enforced()
        .map(resource_claim)
        .map(|resource_claim| (resource_claim.name, resource_claim.claim))
}

/// Like [`fences`], but includes the resources that are only observed.
fn observed(claims: &RequestClaims) -> impl Iterator<Item = (&str, Claim)> {
    claims
        .all()
        .map(resource_claim)
        .map(|resource_claim| (resource_claim.name, resource_claim.claim))
}

/// The longest PROXY header, in bytes.
const PROXY_HEADER_BYTES_MAX: usize = 64 * 1024;
