//! What the gates for PostgreSQL and MySQL share. Each of them is a [`DatabaseDialect`]: it logs a client in, and
//! knows how to stop a statement.
//!
//! After the login, `session.rs` relays the messages. While the server works for it, a session holds a *flight*: its permit
//! to send statements, for which a new lock holder waits. `holder.rs` gets these flights, and notices a newer holder.
//! `ending.rs` then settles what is in flight, and tells the client why its session ends. `transaction/` is the relay for
//! `scope: transaction`. `proof/` kills the sessions whose responses are lost.

mod cancelling;
mod connections;
mod effect;
mod ending;
mod explain;
mod final_responses;
mod harmless;
mod holder;
mod identity;
mod kill_rights;
mod latest;
pub mod mysql;
mod names;
mod patterns;
pub mod postgres;
pub(crate) mod proof;
mod session;
mod settings;
pub(crate) mod spare;
pub(crate) mod transaction;

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use tokio::net::TcpStream;

pub(crate) use self::connections::{
    ClientServerLink, SqlClientConn, SqlSessionEnd, read_server, send_server,
};
use self::holder::KeeperChain;
pub(crate) use self::holder::SqlHolder;
use self::identity::SqlSessionId;
pub(crate) use self::kill_rights::KillRights;
use self::latest::LastValueCache;
pub(crate) use self::names::{SessionNames, check_login, shown, unread_name_refusal};
pub(crate) use self::session::{ScreenResult, SqlSession};
pub(crate) use self::settings::{SqlRuleKeys, SqlServerKeys, SqlSessionKeys, SqlSettings, check};
use crate::base::IdleFlag;
use crate::config::{CheckedListener, ConfigReader, ConfigSection, ListenerConfig};
use crate::decide::proof::{OrphanedSession, ProbeFinding};
use crate::decide::rules::database::{DatabaseLogin, DatabaseRules};
use crate::decide::rules::verdict::RequestClaims;
use crate::gate::upstream::{
    self, OwnLoginStatus, PrimarySearch, SearchHandle, UpstreamConn, UpstreamPool, UpstreamProbeError,
};
use crate::gate::{CurrentGate, ExplainQuery, Gate, Protocol, RefusedHost};
use crate::marks::keeper::Flight;
use crate::observe::statement::RawStatement;
use crate::wire::conversation::{ClientInput, SqlConversation};

/// The protocol of one kind of database. A value is what the dialect remembers of one session.
pub trait DatabaseDialect: Debug + Send + Sync + Sized + 'static {
    /// See [`Protocol::WORD`].
    const WORD: &'static str;
    /// See [`Protocol::ABOUT`].
    const ABOUT: &'static str;
    /// Whether the gate has errors that all clients take for a lost connection.
    const HAS_OUTAGE_ERRORS: bool = true;

    /// The keys of a listener.
    type Keys: ConfigSection;
    /// The settings that only this dialect has.
    type Options: Debug + Send + Sync;
    /// Follows the messages of a session.
    type Conversation: SqlConversation;

    /// See [`Protocol::check`].
    fn check(
        reader: &mut ConfigReader,
        keys: Self::Keys,
    ) -> Option<CheckedListener<SqlSettings<Self::Options>>>;

    /// See [`Protocol::refuse_host`].
    fn refuse_host(host: RefusedHost) -> impl Future<Output = io::Result<()>> + Send;

    /// See [`Protocol::search`].
    fn search(guide: SearchHandle, options: &Self::Options) -> Option<PrimarySearch>;

    /// See [`Protocol::records_sessions`].
    fn records_sessions(options: &Self::Options) -> bool;

    /// Whether the gate has a user of its own.
    fn has_user(options: &Self::Options) -> bool {
        Self::own_user(options).is_some()
    }

    /// The name of the gate's own user, and which sessions it can kill.
    fn own_user(options: &Self::Options) -> Option<(&str, &KillRights)>;

    /// The names in `upstream.proof_covers`.
    fn proof_covers(options: &Self::Options) -> &[String];

    /// Asks an idle server for the extensions or engines through which work can reach another server (`proof/remote.rs`).
    /// An open transaction may be replaced by an empty one. `_response_len` bytes at the front of the inbox are for the
    /// client.
    fn remote_parts(
        &self,
        server: &mut UpstreamConn,
        response_len: usize,
        conversation: &Self::Conversation,
    ) -> impl Future<Output = Result<Vec<String>, SqlSessionEnd>> + Send;

    /// See [`Protocol::prove`].
    fn prove(
        gate: &Gate<SqlProtocol<Self>>,
        orphans: &[Arc<OrphanedSession>],
    ) -> impl Future<Output = Vec<ProbeFinding>> + Send;

    /// See [`Protocol::try_login`].
    fn try_login(gate: &Gate<SqlProtocol<Self>>) -> impl Future<Output = OwnLoginStatus> + Send;

    /// Admits a session that is outside a transaction, and whose tokens may be new.
    fn admit_anew<'k>(
        session: &mut SqlSession<'k, Self>,
    ) -> impl Future<Output = Result<Flight<'k>, SqlSessionEnd>> + Send {
        session.holder.admit(&session.link.client.stream)
    }

    /// Relays the login, and admits the session. `None` if the connection has ended.
    fn log_in(
        holder: &mut SqlHolder<'_, Self>,
        client: SqlClientConn,
    ) -> impl Future<Output = Option<(Self, ClientServerLink<Self::Conversation>)>> + Send;

    /// Relays until the session has to end.
    fn relay(session: &mut SqlSession<'_, Self>) -> impl Future<Output = SqlSessionEnd> + Send;

    /// Frees what a waiting session doesn't need.
    fn release_memory(&mut self) {}

    /// Looks at the client's next `len` bytes before they go to the server. `is_fenced` says that the session has
    /// a flight under its present tokens. The tokens may change only while `is_fenced` is false.
    ///
    /// # Errors
    /// The bytes set a token or a resource in a way that the gate would ignore.
    fn screen(
        &mut self,
        holder: &mut SqlHolder<'_, Self>,
        link: &ClientServerLink<Self::Conversation>,
        len: usize,
        is_fenced: bool,
    ) -> Result<ScreenResult, SqlSessionEnd>;

    /// Decides whether bytes that are [`ClientInput::Early`] may be pipelined behind the messages that the server works
    /// on. Only a whole message may, and only if it changes neither the session's tokens nor its transaction.
    fn send_ahead(
        &mut self,
        _holder: &SqlHolder<'_, Self>,
        _link: &ClientServerLink<Self::Conversation>,
    ) -> ClientInput {
        ClientInput::Early
    }

    /// Whether the message that begins with `piece` could take effect behind earlier ones that the server still works on.
    fn commits_ahead(&self, _piece: &[u8], _conversation: &Self::Conversation) -> bool {
        false
    }

    /// Notes that this piece goes to the server. The conversation has not seen it yet.
    fn record_sent(&mut self, _piece: &[u8], _conversation: &Self::Conversation) {}

    /// Handles the client's next `len` bytes: a message that may change the session's token or resource.
    /// Nothing is in flight meanwhile.
    fn handle(
        &mut self,
        holder: &mut SqlHolder<'_, Self>,
        link: &mut ClientServerLink<Self::Conversation>,
        len: usize,
    ) -> impl Future<Output = Result<(), SqlSessionEnd>> + Send;

    /// Asks the server to stop the session's present statement. Safety doesn't depend on its success.
    /// `is_lost` says that the session's connection broke, so the server may be another one by now.
    fn cancel(&self, gate: &Gate<SqlProtocol<Self>>, is_lost: bool) -> impl Future<Output = ()> + Send;

    /// Waits until the server has acted on the requests to cancel that are on their way. A pooler must not get the
    /// session's end before that.
    fn cancels_ended(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Whether [`DatabaseDialect::cancel`] still waits for a connection on which it can ask the server.
    fn is_cancel_deferred(&self) -> bool {
        false
    }
}

/// The gate for the databases of a dialect.
#[derive(Debug)]
pub struct SqlProtocol<D>(PhantomData<D>);

/// The state of one database gate on one CPU core.
#[derive(Debug)]
pub struct SqlCore {
    pool: UpstreamPool,
    /// A few connections beyond `max_connections`, on which a new holder can log in. See `spare.rs`.
    spare: UpstreamPool,
    /// `upstream`, as the records of sessions name it.
    upstream: Arc<str>,
    names: LastValueCache<SessionNames>,
    login: LastValueCache<Arc<DatabaseLogin>>,
    claims: LastValueCache<Arc<RequestClaims>>,
    identity: LastValueCache<Arc<SqlSessionId>>,
    stated: LastValueCache<Arc<RawStatement>>,
    why_no_identity: LastValueCache<Arc<str>>,
    /// The log has said why a session has no identity.
    has_logged_no_proof: AtomicBool,
    /// The log has said that a session's work can go on after the session is killed.
    has_logged_gap: AtomicBool,
    /// The log has said that requests are not pipelined, so each waits for the response before it.
    has_logged_slow_batches: AtomicBool,
    /// For each rule, whether all holders of its resources log in as one user. See `proof/ahead.rs`.
    has_only_account: OnceLock<Box<[OnceLock<bool>]>>,
}

impl<D: DatabaseDialect> Protocol for SqlProtocol<D> {
    const WORD: &'static str = D::WORD;
    const ABOUT: &'static str = D::ABOUT;
    const FAILS_OVER: bool = true;

    type Keys = D::Keys;
    type Settings = SqlSettings<D::Options>;
    type Rules = DatabaseRules;
    type Core = SqlCore;

    fn check(reader: &mut ConfigReader, keys: D::Keys) -> Option<CheckedListener<Self::Settings>> {
        D::check(reader, keys)
    }

    fn rules(settings: &Self::Settings) -> &Arc<DatabaseRules> {
        &settings.rules
    }

    fn max_waiting(settings: &Self::Settings) -> usize {
        settings.limits.max_waiting
    }

    fn explain(
        listener: &ListenerConfig,
        settings: &Self::Settings,
        asked: &ExplainQuery,
    ) -> Result<String, String> {
        asked.refuse_body()?;
        explain::explain(listener, &settings.rules, asked)
    }

    fn core(gate: &Gate<Self>) -> SqlCore {
        SqlCore {
            pool: gate.pool().without_tls(),
            spare: gate.pool().without_tls().into_spare(),
            upstream: gate.listener.upstream.to_string().into(),
            names: LastValueCache::default(),
            login: LastValueCache::default(),
            claims: LastValueCache::default(),
            identity: LastValueCache::default(),
            stated: LastValueCache::default(),
            why_no_identity: LastValueCache::default(),
            has_logged_no_proof: AtomicBool::new(false),
            has_logged_gap: AtomicBool::new(false),
            has_logged_slow_batches: AtomicBool::new(false),
            has_only_account: OnceLock::new(),
        }
    }

    fn refuse_host(
        _: &Self::Settings,
        host: RefusedHost,
    ) -> impl Future<Output = io::Result<()>> + Send + use<D> {
        D::refuse_host(host)
    }

    /// A session stays with its server.
    fn follows(gate: &Gate<Self>, new: &Gate<Self>) -> bool {
        new.listener
            .upstream
            .can_keep_sessions_of(&gate.listener.upstream)
    }

    async fn probe(gate: &Gate<Self>) -> Result<(), UpstreamProbeError> {
        upstream::probe(&gate.primary().await?.without_tls()).await
    }

    fn try_login(gate: &Gate<Self>) -> impl Future<Output = OwnLoginStatus> + Send {
        D::try_login(gate)
    }

    fn search(guide: SearchHandle, settings: &Self::Settings) -> Option<PrimarySearch> {
        D::search(guide, &settings.options)
    }

    fn records_sessions(settings: &Self::Settings) -> bool {
        D::records_sessions(&settings.options)
    }

    fn proves_alone(settings: &Self::Settings) -> bool {
        D::records_sessions(&settings.options) && D::has_user(&settings.options)
    }

    fn prove(
        gate: &Gate<Self>,
        orphans: &[Arc<OrphanedSession>],
    ) -> impl Future<Output = Vec<ProbeFinding>> + Send {
        D::prove(gate, orphans)
    }

    async fn serve(
        current_gate: CurrentGate<Self>,
        socket: TcpStream,
        peer: SocketAddr,
        idle: Arc<IdleFlag>,
    ) {
        // Nothing is in flight during the login, so a shutdown may end the connection at any moment.
        idle.set_idle();
        let keepers = KeeperChain::new(current_gate.get().gate.current_keeper.get());
        let Some(mut session) = boxed(|| log_in::<D>(current_gate, &keepers, socket, peer)).await else {
            return;
        };
        if !idle.begin_request() {
            return;
        }
        let end = D::relay(&mut session).await;
        boxed(|| ending::finish(session, end, &idle)).await;
    }
}

/// Creates a large future on the heap, outside its caller's stack frame. Otherwise each poll of the caller would run
/// stack probes over the pages that this future needs.
#[inline(never)]
fn boxed<'a, F: Future + Send + 'a>(make: impl FnOnce() -> F) -> BoxFuture<'a, F::Output> {
    Box::pin(make())
}

/// The caller boxes this, so that an open session keeps no memory of its login. `None` if the connection has ended.
async fn log_in<D: DatabaseDialect>(
    current_gate: CurrentGate<SqlProtocol<D>>,
    keepers: &KeeperChain,
    socket: TcpStream,
    peer: SocketAddr,
) -> Option<SqlSession<'_, D>> {
    let mut holder = SqlHolder::new(current_gate, keepers, peer);
    let client = holder.accept(socket).await?;
    let (dialect, link) = D::log_in(&mut holder, client).await?;
    Some(SqlSession::new(dialect, holder, link))
}
