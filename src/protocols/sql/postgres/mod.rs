//! The gate for PostgreSQL. This folder has the parts that are specific to it: the login, the statements that set a token or
//! a resource, and cancel requests. The parent module `sql` relays and fences the session.

mod authentication;
mod cancel;
mod login;
mod other_host;
mod proof;
mod role;
mod set;
mod transaction;

use std::io;
use std::ops::Deref;
use std::sync::Arc;

use self::cancel::CancelKey;
use self::proof::BorrowedPostgresConn;
use self::set::SessionSettings;
use self::transaction::PooledState;
use crate::base::Reason;
use crate::config::{
    CheckedListener, ConfigReader, File, Flag, List, ListOfRules, ListenerKeys, Optional, OwnPassword,
    ProofCoverage, Text, UpstreamConfig,
};
use crate::decide::proof::{OrphanedSession, ProbeFinding};
use crate::gate::upstream::{OwnLoginStatus, PrimarySearch, SearchHandle, UpstreamConn};
use crate::gate::{Gate, RefusedHost};
use crate::marks::keeper::Flight;
use crate::protocols::sql::{
    self, ClientServerLink, DatabaseDialect, KillRights, ScreenResult, SqlClientConn, SqlHolder, SqlProtocol,
    SqlRuleKeys, SqlServerKeys, SqlSession, SqlSessionEnd, SqlSessionKeys, SqlSettings,
};
use crate::section;
use crate::wire::postgres::{PostgresConversation, PostgresPipeline};

/// A session with a PostgreSQL server.
#[derive(Debug)]
pub struct Postgres {
    /// `None` if the session is encrypted end to end, or the server has sent no key.
    cancel_key: Option<CancelKey>,
    /// `None` if the session is encrypted end to end, or with `scope: transaction`.
    settings: Option<Box<SessionSettings>>,
    /// Only with `scope: transaction`. An idle session has it only if it has prepared something.
    pooled: Option<Box<PooledState>>,
    pipeline: PostgresPipeline,
}

section! {
    /// A listener for PostgreSQL.
    pub struct PostgresKeys = "a listener" {
        ..listener: ListenerKeys,
        /// The server.
        upstream: PostgresServerKeys,
        /// The rules, in order. The first rule that matches a login takes the session. Only a listener with mode: observe
        /// may have none.
        rules: ListOfRules<SqlRuleKeys> => "[{ name: all, resource: \"pg/{database}\", token: { startup_option: fencegate.token } }]",
        /// For TLS on both sides with different certificates. The server then refuses clients that prefer
        /// channel binding. With true, fencegate asks such a client for its password and logs in with it.
        ask_for_password: Flag = "true",
        ..session: SqlSessionKeys,
    }
}

section! {
    /// The server.
    pub struct PostgresServerKeys = "an upstream" => PostgresServer {
        ..server: SqlServerKeys,
        /// A user with which fencegate ends old sessions, and asks whether a server takes writes. For the first it
        /// needs pg_read_all_stats and pg_signal_backend. If left out, fencegate uses the connection of the new
        /// holder, which can end only sessions of the same user.
        username: Optional<Text> => "gate",
        /// The file with that user's password. fencegate reads it again when it changes.
        password_file: Optional<File> => "/run/secrets/postgres",
        /// Foreign data wrappers and extensions through which no holder writes, as the log names them. With others
        /// that reach another server, a new holder waits for settle_after after a cancelled or lost statement.
        proof_covers: Optional<List<Text>> => "[my_fdw]",
        /// With true, fencegate refuses a client whom the server lets in without a password. The server may trust the
        /// gate's address or certificate, and not the client's.
        require_password: Flag = "false",
    }
}

/// The checked keys of the server.
#[derive(Clone, Debug)]
pub struct PostgresServer {
    keys: SqlServerKeys,
    username: Option<String>,
    password: Option<OwnPassword>,
    kill_rights: Arc<KillRights>,
    proof_covers: Vec<String>,
    require_password: bool,
}

impl PostgresServerKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<PostgresServer> {
        Some(PostgresServer {
            password: self.server.own_password(reader, self.password_file.as_deref()),
            keys: self.server,
            username: self.username,
            kill_rights: Arc::default(),
            proof_covers: self.proof_covers.unwrap_or_default(),
            require_password: self.require_password,
        })
    }
}

impl Deref for PostgresServer {
    type Target = SqlServerKeys;

    fn deref(&self) -> &SqlServerKeys {
        &self.keys
    }
}

impl DatabaseDialect for Postgres {
    const WORD: &'static str = "postgres";
    const ABOUT: &'static str = "Clients speak the protocol of PostgreSQL. Each statement is fenced.";

    type Keys = PostgresKeys;
    type Options = PostgresKeys;
    type Conversation = PostgresConversation;

    fn check(
        reader: &mut ConfigReader,
        keys: PostgresKeys,
    ) -> Option<CheckedListener<SqlSettings<PostgresKeys>>> {
        let shared = (&keys.listener, &*keys.upstream, &keys.session);
        sql::check(reader, shared, &keys.rules, &[b"postgresql"], keys.clone())
    }

    async fn refuse_host(host: RefusedHost) -> io::Result<()> {
        other_host::refuse(host).await
    }

    fn search(guide: SearchHandle, PostgresKeys { upstream, .. }: &PostgresKeys) -> Option<PrimarySearch> {
        Some(role::search(
            guide,
            upstream.username.as_ref()?,
            upstream.password.as_ref(),
        ))
    }

    fn records_sessions(options: &PostgresKeys) -> bool {
        options.upstream.proof
    }

    fn own_user(PostgresKeys { upstream, .. }: &PostgresKeys) -> Option<(&str, &KillRights)> {
        Some((upstream.username.as_deref()?, &upstream.kill_rights))
    }

    fn proof_covers(options: &PostgresKeys) -> &[String] {
        &options.upstream.proof_covers
    }

    async fn remote_parts(
        &self,
        server: &mut UpstreamConn,
        response_len: usize,
        conversation: &PostgresConversation,
    ) -> Result<Vec<String>, SqlSessionEnd> {
        let mut conn = BorrowedPostgresConn::after_cancel(server, response_len, conversation.status());
        sql::proof::parts_after_cancel::<Self>(&mut conn).await
    }

    async fn prove(gate: &Gate<SqlProtocol<Self>>, orphans: &[Arc<OrphanedSession>]) -> Vec<ProbeFinding> {
        let upstream = &gate.listener.upstream;
        let keys = &gate.settings.options.upstream;
        let user = keys.username.as_deref().unwrap_or_default();
        let login = role::login(upstream, user, keys.password.as_ref());
        let open = |_name: &_, server: &UpstreamConfig, database: Option<&str>| {
            let mut login = login.clone();
            if let Some(database) = database {
                login.dbname(database);
            }
            role::open(server.clone(), login)
        };
        sql::proof::prove::<Self, _, _>(
            (upstream, gate.route()),
            orphans,
            &ProofCoverage::new(&keys.proof_covers),
            open,
        )
        .await
    }

    async fn try_login(gate: &Gate<SqlProtocol<Self>>) -> OwnLoginStatus {
        let keys = &gate.settings.options.upstream;
        let Some(user) = &keys.username else {
            return OwnLoginStatus::Absent;
        };
        let login = role::login(&gate.listener.upstream, user, keys.password.as_ref());
        sql::proof::try_login(gate, |server| role::open(server, login)).await
    }

    async fn admit_anew<'k>(session: &mut SqlSession<'k, Self>) -> Result<Flight<'k>, SqlSessionEnd> {
        let (mut conn, holder, client) = BorrowedPostgresConn::of(session, None);
        sql::proof::admit(holder, client, &mut conn).await
    }

    async fn log_in(
        holder: &mut SqlHolder<'_, Self>,
        client: SqlClientConn,
    ) -> Option<(Self, ClientServerLink<PostgresConversation>)> {
        login::log_in(holder, client).await
    }

    async fn relay(session: &mut SqlSession<'_, Self>) -> SqlSessionEnd {
        sql::transaction::relay(session).await
    }

    fn release_memory(&mut self) {
        self.pooled.take_if(|pooled| pooled.is_empty());
    }

    fn screen(
        &mut self,
        holder: &mut SqlHolder<'_, Self>,
        link: &ClientServerLink<PostgresConversation>,
        len: usize,
        is_fenced: bool,
    ) -> Result<ScreenResult, SqlSessionEnd> {
        let piece = &link.client.inbox.filled()[..len];
        match &mut self.settings {
            Some(settings) => settings.screen(holder, &link.conversation, piece, is_fenced),
            None => Ok(ScreenResult::Fenced),
        }
    }

    #[inline]
    fn commits_ahead(&self, piece: &[u8], conversation: &PostgresConversation) -> bool {
        self.pipeline.must_hold_back(piece, conversation)
    }

    #[inline]
    fn record_sent(&mut self, piece: &[u8], conversation: &PostgresConversation) {
        self.pipeline.record_sent(piece, conversation);
    }

    async fn handle(
        &mut self,
        _: &mut SqlHolder<'_, Self>,
        _: &mut ClientServerLink<PostgresConversation>,
        _: usize,
    ) -> Result<(), SqlSessionEnd> {
        Err(SqlSessionEnd::new(
            Reason::BadRequest,
            "all messages of PostgreSQL are for the server",
        ))
    }

    /// `_is_lost` doesn't matter here: the cancel key is random, so another server would ignore the request.
    async fn cancel(&self, _: &Gate<SqlProtocol<Self>>, _is_lost: bool) {
        if let Some(key) = &self.cancel_key {
            key.cancel().await;
        }
    }

    async fn cancels_ended(&self) {
        if let Some(key) = &self.cancel_key {
            key.requests_ended().await;
        }
    }
}
