//! What the gates for PostgreSQL and MySQL share. Each of them is a [`Dialect`]: it logs a client in, and
//! knows how to stop a statement.
//!
//! After the login, `session.rs` relays the messages. A session has a flight only while the server works for
//! it. `holder.rs` gets these flights, and notices a newer holder. `ending.rs` then settles what is in
//! flight, and tells the client why its session ends. `transaction/` is the relay for `scope: transaction`.
//! `proof/` ends the sessions whose answers are lost.

mod cancelling;
mod effect;
mod ending;
mod explain;
mod harmless;
mod holder;
mod identity;
mod last_answers;
mod latest;
mod link;
pub mod mysql;
mod names;
mod patterns;
pub mod postgres;
pub(crate) mod proof;
mod reach;
pub(crate) mod room;
mod session;
mod settings;
pub(crate) mod transaction;

use std::fmt::Debug;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use tokio::net::TcpStream;

pub use self::holder::Holder;
use self::holder::Keepers;
use self::identity::Identity;
use self::latest::Latest;
pub use self::link::{ClientLink, End, Link, read_server, send_server};
pub(crate) use self::names::{SessionNames, check_login, not_read, shown};
pub(crate) use self::reach::Reach;
pub use self::session::Screened;
pub(crate) use self::session::Session;
pub use self::settings::{RuleKeys, ServerKeys, SessionKeys, Settings, check};
use crate::base::Idle;
use crate::config::{Configured, Listener, Reader, Section};
use crate::decide::proof::{Case, Finding};
use crate::decide::rules::database::{DatabaseRules, Login};
use crate::decide::rules::verdict::Claims;
use crate::gate::upstream::{self, Amiss, Conn, Guide, OwnLogin, Pool, Search};
use crate::gate::{Asked, CurrentGate, Gate, Protocol};
use crate::marks::keeper::Flight;
use crate::observe::statement::Stated;
use crate::wire::conversation::{Conversation, Upcoming};

/// The protocol of one kind of database. A value is what the dialect remembers of one session.
pub trait Dialect: Debug + Send + Sync + Sized + 'static {
    /// See [`Protocol::WORD`].
    const WORD: &'static str;
    /// See [`Protocol::ABOUT`].
    const ABOUT: &'static str;
    /// Whether the gate has errors that all clients take for a lost connection.
    #[doc(hidden)]
    const HAS_OUTAGE_ERRORS: bool = true;

    /// The keys of a listener.
    type Keys: Section;
    /// The settings that only this dialect has.
    type Options: Debug + Send + Sync;
    /// Follows the messages of a session.
    type Conversation: Conversation;

    /// See [`Protocol::check`].
    fn check(reader: &mut Reader, keys: Self::Keys) -> Option<Configured<Settings<Self::Options>>>;

    /// See [`Protocol::search`].
    #[doc(hidden)]
    fn search(_guide: Guide, _options: &Self::Options) -> Option<Search> {
        None
    }

    /// See [`Protocol::records_sessions`].
    #[doc(hidden)]
    fn records_sessions(_options: &Self::Options) -> bool {
        false
    }

    /// Whether the gate has a user of its own.
    #[doc(hidden)]
    fn has_user(options: &Self::Options) -> bool {
        Self::own_user(options).is_some()
    }

    /// The name of that user, and what it can end.
    #[doc(hidden)]
    fn own_user(_options: &Self::Options) -> Option<(&str, &Reach)> {
        None
    }

    /// The names in `upstream.proof_covers`.
    #[doc(hidden)]
    fn proof_covers(_options: &Self::Options) -> &[String] {
        &[]
    }

    /// Asks a server at rest for the parts that `proof/remote.rs` is about. An open transaction may be replaced by an
    /// empty one. `answer_len` bytes at the front of the inbox are for the client.
    #[doc(hidden)]
    fn remote_parts(
        &self,
        _server: &mut Conn,
        _answer_len: usize,
        _conversation: &Self::Conversation,
    ) -> impl Future<Output = Result<Vec<String>, End>> + Send {
        async { Ok(Vec::new()) }
    }

    /// See [`Protocol::prove`].
    #[doc(hidden)]
    fn prove(
        _gate: &Gate<Database<Self>>,
        _cases: &[Arc<Case>],
    ) -> impl Future<Output = Vec<Finding>> + Send {
        async { Vec::new() }
    }

    /// See [`Protocol::try_login`].
    #[doc(hidden)]
    fn try_login(_gate: &Gate<Database<Self>>) -> impl Future<Output = OwnLogin> + Send {
        async { OwnLogin::Absent }
    }

    /// Admits a session that is outside a transaction, and whose tokens may be new.
    #[doc(hidden)]
    fn admit_anew<'k>(
        session: &mut Session<'k, Self>,
    ) -> impl Future<Output = Result<Flight<'k>, End>> + Send {
        session.holder.admit(&session.link.client.stream)
    }

    /// Relays the login, and admits the session. `None` if the connection has ended.
    fn log_in(
        holder: &mut Holder<'_, Self>,
        client: ClientLink,
    ) -> impl Future<Output = Option<(Self, Link<Self::Conversation>)>> + Send;

    /// Relays until the session has to end.
    #[doc(hidden)]
    fn relay(session: &mut Session<'_, Self>) -> impl Future<Output = End> + Send {
        session.run()
    }

    /// Frees what a waiting session doesn't need.
    #[doc(hidden)]
    fn release_memory(&mut self) {}

    /// Looks at the client's next `len` bytes before they go to the server. `is_fenced` says that the session has
    /// a flight under its present tokens. Only without one, the tokens may change.
    ///
    /// # Errors
    /// The bytes set a token or a resource in a way that the gate would ignore.
    fn screen(
        &mut self,
        _holder: &mut Holder<'_, Self>,
        _link: &Link<Self::Conversation>,
        _len: usize,
        _is_fenced: bool,
    ) -> Result<Screened, End> {
        Ok(Screened::Fenced)
    }

    /// For bytes that are [`Upcoming::Early`]: a whole message, if it may go behind those that the server works on. It
    /// must leave the session's tokens and its transaction as they are.
    #[doc(hidden)]
    fn send_ahead(&mut self, _holder: &Holder<'_, Self>, _link: &Link<Self::Conversation>) -> Upcoming {
        Upcoming::Early
    }

    /// Whether the message that begins with `piece` could take effect behind earlier ones that the server still works on.
    #[doc(hidden)]
    fn commits_ahead(&self, _piece: &[u8], _conversation: &Self::Conversation) -> bool {
        false
    }

    /// This piece goes to the server. The conversation has not noted it yet.
    #[doc(hidden)]
    fn note_sent(&mut self, _piece: &[u8], _conversation: &Self::Conversation) {}

    /// Handles the client's next `len` bytes: a message that may change the session's token or resource.
    /// Nothing is in flight meanwhile.
    fn handle(
        &mut self,
        holder: &mut Holder<'_, Self>,
        link: &mut Link<Self::Conversation>,
        len: usize,
    ) -> impl Future<Output = Result<(), End>> + Send;

    /// Asks the server to stop the session's present statement. Safety doesn't depend on its success.
    /// `is_lost` says that the session's connection broke, so the server may be another one by now.
    fn cancel(&self, gate: &Gate<Database<Self>>, is_lost: bool) -> impl Future<Output = ()> + Send;

    /// Waits until the server has acted on the requests to cancel that are on their way. A pooler must not get the
    /// session's end before that.
    fn cancels_ended(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Whether [`Dialect::cancel`] still waits for a connection on which it can ask the server.
    fn is_cancel_deferred(&self) -> bool {
        false
    }
}

/// The gate for the databases of a dialect.
#[derive(Debug)]
pub struct Database<D>(PhantomData<D>);

/// What one core keeps for one gate.
#[derive(Debug)]
pub struct Core {
    pool: Pool,
    /// See `room.rs`.
    spare: Pool,
    /// `upstream`, as the records of sessions name it.
    upstream: Arc<str>,
    names: Latest<SessionNames>,
    login: Latest<Arc<Login>>,
    claims: Latest<Arc<Claims>>,
    identity: Latest<Arc<Identity>>,
    stated: Latest<Arc<Stated>>,
    why_no_identity: Latest<Arc<str>>,
    /// The log has said why a session has no identity.
    has_told_no_proof: AtomicBool,
    /// The log has said that work can outlive a session.
    has_told_gap: AtomicBool,
    /// The log has said that requests don't go ahead of their answers.
    has_told_slow_batches: AtomicBool,
    /// For each rule: see `proof/ahead.rs`.
    has_only_account: OnceLock<Box<[OnceLock<bool>]>>,
}

impl<D: Dialect> Protocol for Database<D> {
    const WORD: &'static str = D::WORD;
    const ABOUT: &'static str = D::ABOUT;
    const FAILS_OVER: bool = true;

    type Keys = D::Keys;
    type Settings = Settings<D::Options>;
    type Rules = DatabaseRules;
    type Core = Core;

    fn check(reader: &mut Reader, keys: D::Keys) -> Option<Configured<Self::Settings>> {
        D::check(reader, keys)
    }

    fn rules(settings: &Self::Settings) -> &Arc<DatabaseRules> {
        &settings.rules
    }

    fn max_waiting(settings: &Self::Settings) -> usize {
        settings.limits.max_waiting
    }

    fn explain(listener: &Listener, settings: &Self::Settings, asked: &Asked) -> Result<String, String> {
        explain::explain(listener, &settings.rules, asked)
    }

    fn core(gate: &Gate<Self>) -> Core {
        Core {
            pool: gate.pool().without_tls(),
            spare: gate.pool().without_tls().into_spare(),
            upstream: gate.listener.upstream.to_string().into(),
            names: Latest::default(),
            login: Latest::default(),
            claims: Latest::default(),
            identity: Latest::default(),
            stated: Latest::default(),
            why_no_identity: Latest::default(),
            has_told_no_proof: AtomicBool::new(false),
            has_told_gap: AtomicBool::new(false),
            has_told_slow_batches: AtomicBool::new(false),
            has_only_account: OnceLock::new(),
        }
    }

    /// A session stays with its server.
    fn follows(gate: &Gate<Self>, new: &Gate<Self>) -> bool {
        new.listener.upstream.takes_sessions_of(&gate.listener.upstream)
    }

    async fn probe(gate: &Gate<Self>) -> Result<(), Amiss> {
        upstream::probe(&gate.primary().await?.without_tls()).await
    }

    fn try_login(gate: &Gate<Self>) -> impl Future<Output = OwnLogin> + Send {
        D::try_login(gate)
    }

    fn search(guide: Guide, settings: &Self::Settings) -> Option<Search> {
        D::search(guide, &settings.options)
    }

    fn records_sessions(settings: &Self::Settings) -> bool {
        D::records_sessions(&settings.options)
    }

    fn proves_alone(settings: &Self::Settings) -> bool {
        D::records_sessions(&settings.options) && D::has_user(&settings.options)
    }

    fn prove(gate: &Gate<Self>, cases: &[Arc<Case>]) -> impl Future<Output = Vec<Finding>> + Send {
        D::prove(gate, cases)
    }

    async fn serve(current_gate: CurrentGate<Self>, socket: TcpStream, peer: SocketAddr, idle: Arc<Idle>) {
        // Nothing is in flight during the login: a stop may end the connection at any moment.
        idle.rest();
        let keepers = Keepers::new(current_gate.get().gate.current_keeper.get());
        let Some(mut session) = boxed(|| log_in::<D>(current_gate, &keepers, socket, peer)).await else {
            return;
        };
        if !idle.wake() {
            return;
        }
        let end = D::relay(&mut session).await;
        boxed(|| ending::finish(session, end, &idle)).await;
    }
}

/// Makes and runs a large future outside its caller's stack frame. Each poll of the caller would otherwise probe
/// the pages that this future needs there.
#[inline(never)]
fn boxed<'a, F: Future + Send + 'a>(make: impl FnOnce() -> F) -> BoxFuture<'a, F::Output> {
    Box::pin(make())
}

/// The caller boxes this, so that an open session keeps no memory of its login. `None` if the connection has ended.
async fn log_in<D: Dialect>(
    current_gate: CurrentGate<Database<D>>,
    keepers: &Keepers,
    socket: TcpStream,
    peer: SocketAddr,
) -> Option<Session<'_, D>> {
    let mut holder = Holder::new(current_gate, keepers, peer);
    let client = holder.accept(socket).await?;
    let (dialect, link) = D::log_in(&mut holder, client).await?;
    Some(Session::new(dialect, holder, link))
}
