//! The gate for MySQL and MariaDB. This folder has the parts that are specific to them: the login, the commands that change
//! the user or the database or set a token, and `KILL`. The parent module `sql` relays and fences the session.

mod kill;
mod login;
mod own_connection;
mod packets;
mod password;
mod proof;
mod role;
mod transaction;
mod variables;

use std::io;
use std::sync::Arc;

use self::kill::{KillableSession, OwnMysqlUser};
use self::packets::PacketSequence;
use self::proof::{BorrowedMysqlConn, InboxStash};
use self::variables::ServerVariables;
use crate::base::Reason;
use crate::config::{
    CheckedListener, ConfigReader, File, List, ListOfRules, ListenerKeys, Optional, ProofCoverage, Text,
    UpstreamConfig,
};
use crate::decide::proof::{OrphanedSession, ProbeFinding};
use crate::decide::rules::database::DatabaseLogin;
use crate::gate::admission::Refusal;
use crate::gate::upstream::{OwnLoginStatus, PrimarySearch, SearchHandle, UpstreamConn};
use crate::gate::{Gate, RefusedHost};
use crate::protocols::sql::{
    self, ClientServerLink, DatabaseDialect, KillRights, ScreenResult, SessionNames, SqlClientConn,
    SqlHolder, SqlProtocol, SqlRuleKeys, SqlServerKeys, SqlSession, SqlSessionEnd, SqlSessionKeys,
    SqlSettings, shown,
};
use crate::section;
use crate::wire::conversation::{ClientInput, ServerActivity, SqlConversation};
use crate::wire::mysql::{
    COM_INIT_DB, HEADER, LoginPacket, MysqlBatches, MysqlCommands, MysqlConversation, MysqlScanResult,
    MysqlStatements, OK, SessionCapabilities, error,
};
use crate::wire::steps::MessageSteps;

/// A session with a MySQL server.
#[derive(Debug)]
pub struct Mysql {
    /// The capabilities that the client and the server have agreed on at the login.
    terms: SessionCapabilities,
    server_session: KillableSession,
    names: SessionNames,
    statements: MysqlStatements,
    commands: MysqlCommands,
    batches: MysqlBatches,
    variables: ServerVariables,
    /// The gate has begun the transaction, and the server doesn't know yet.
    owes_begin: bool,
}

section! {
    /// A listener for MySQL and MariaDB.
    pub struct MysqlKeys = "a listener" {
        ..listener: ListenerKeys,
        /// The server.
        upstream: MysqlServerKeys,
        /// The rules, in order. The first rule that matches a login takes the session. Only a listener with mode: observe
        /// may have none.
        rules: ListOfRules<SqlRuleKeys> => "[{ name: all, resource: \"mysql/{database}\", token: { connection_attribute: fencing_token } }]",
        ..session: SqlSessionKeys,
    }
}

section! {
    /// The server.
    pub struct MysqlServerKeys = "an upstream" {
        ..server: SqlServerKeys,
        /// A user with which fencegate stops the statements and ends the sessions of older holders, and asks whether
        /// a server takes writes. If left out, fencegate uses the connection of the new holder, which can do that
        /// only for the same user.
        username: Optional<Text> => "gate",
        /// The file with that user's password. fencegate reads it again when it changes.
        password_file: Optional<File> => "/run/secrets/mysql",
        /// Storage engines through which no holder writes to another server, as the log names them. With others that
        /// may reach one, a new holder waits for settle_after after a cancelled or lost statement.
        proof_covers: Optional<List<Text>> => "[my_engine]",
    }
}

/// The settings that only MySQL has.
#[derive(Debug)]
pub struct MysqlDialectOptions {
    own_user: Option<OwnMysqlUser>,
    kill_rights: KillRights,
    proof: bool,
    proof_covers: Vec<String>,
}

impl DatabaseDialect for Mysql {
    const WORD: &'static str = "mysql";
    const ABOUT: &'static str = "Clients speak the protocol of MySQL and MariaDB. Each command is fenced.";
    const HAS_OUTAGE_ERRORS: bool = false;

    type Keys = MysqlKeys;
    type Options = MysqlDialectOptions;
    type Conversation = MysqlConversation;

    fn check(
        reader: &mut ConfigReader,
        keys: MysqlKeys,
    ) -> Option<CheckedListener<SqlSettings<MysqlDialectOptions>>> {
        let MysqlServerKeys {
            server,
            username,
            password_file,
            proof_covers,
            ..
        } = keys.upstream;
        let password = server.own_password(reader, password_file.as_deref());
        let own_user = username.map(|user| OwnMysqlUser::new(user, password, &server));
        sql::check(
            reader,
            (&keys.listener, &server, &keys.session),
            &keys.rules,
            &[],
            MysqlDialectOptions {
                own_user,
                kill_rights: KillRights::default(),
                proof: server.proof,
                proof_covers: proof_covers.unwrap_or_default(),
            },
        )
    }

    /// In MySQL the server sends the first packet, before any TLS.
    async fn refuse_host(host: RefusedHost) -> io::Result<()> {
        let packet = error(0, &format!("fencegate: {}", host.text()));
        host.send_and_close(&packet).await
    }

    fn search(guide: SearchHandle, options: &MysqlDialectOptions) -> Option<PrimarySearch> {
        Some(role::search(guide, options.own_user.as_ref()?))
    }

    fn records_sessions(options: &MysqlDialectOptions) -> bool {
        options.proof
    }

    fn own_user(options: &MysqlDialectOptions) -> Option<(&str, &KillRights)> {
        Some((options.own_user.as_ref()?.name(), &options.kill_rights))
    }

    fn proof_covers(options: &MysqlDialectOptions) -> &[String] {
        &options.proof_covers
    }

    async fn remote_parts(
        &self,
        server: &mut UpstreamConn,
        response_len: usize,
        _: &MysqlConversation,
    ) -> Result<Vec<String>, SqlSessionEnd> {
        let stash = InboxStash::new(server, response_len);
        let mut conn = BorrowedMysqlConn {
            server: &mut *stash.server,
            at: self.server_session.server(),
            terms: &self.terms,
            greeting: None,
            is_free: true,
        };
        sql::proof::parts_after_cancel::<Self>(&mut conn).await
    }

    async fn prove(gate: &Gate<SqlProtocol<Self>>, orphans: &[Arc<OrphanedSession>]) -> Vec<ProbeFinding> {
        let Some(user) = &gate.settings.options.own_user else {
            return vec![ProbeFinding::Unprovable("there is no upstream.username".into()); orphans.len()];
        };
        let open =
            |name: &_, server: &UpstreamConfig, _database: Option<&str>| role::open(user, name, &server.url);
        let cover = ProofCoverage::new(&gate.settings.options.proof_covers);
        sql::proof::prove::<Self, _, _>((&gate.listener.upstream, gate.route()), orphans, &cover, open).await
    }

    async fn try_login(gate: &Gate<SqlProtocol<Self>>) -> OwnLoginStatus {
        let Some(user) = &gate.settings.options.own_user else {
            return OwnLoginStatus::Absent;
        };
        sql::proof::try_login(gate, |server| role::open(user, &server.url, &server.url)).await
    }

    async fn log_in(
        holder: &mut SqlHolder<'_, Self>,
        client: SqlClientConn,
    ) -> Option<(Self, ClientServerLink<MysqlConversation>)> {
        login::log_in(holder, client).await
    }

    async fn relay(session: &mut SqlSession<'_, Self>) -> SqlSessionEnd {
        sql::transaction::relay(session).await
    }

    /// Under `scope: session`, only a login presents a token. A command that tries it in another way ends the session.
    fn screen(
        &mut self,
        holder: &mut SqlHolder<'_, Self>,
        link: &ClientServerLink<MysqlConversation>,
        len: usize,
        _is_fenced: bool,
    ) -> Result<ScreenResult, SqlSessionEnd> {
        let piece = &link.client.inbox.filled()[..len];
        let names = self.names.of(holder);
        let conversation = &link.conversation;
        let is_start = !conversation.is_sending() && conversation.activity() == ServerActivity::Idle;
        if is_start && self.batches.needs_more(piece, conversation) {
            return Ok(ScreenResult::Incomplete);
        }
        let reading = self.statements.read(piece, conversation, names);
        if is_start && !matches!(reading, Ok(None)) {
            self.batches
                .record_sent(piece, &mut self.statements, conversation, names);
        }
        let (kind, name) = match reading {
            Ok(None) => return Ok(ScreenResult::Incomplete),
            Ok(Some(MysqlScanResult::Nothing)) => return Ok(ScreenResult::Fenced),
            Ok(Some(MysqlScanResult::Variable(name))) => ("the variable @", name),
            Ok(Some(MysqlScanResult::Attribute(name))) => ("the query attribute ", name),
            Err(malformed) => {
                holder.refuse_if_enforced(Refusal::new(Reason::BadRequest, malformed.0))?;
                return Ok(ScreenResult::Fenced);
            }
        };
        holder.record_assignment(&name);
        let name = shown(&name);
        let detail = format!(
            "{kind}{name} can't change the token or the resource; send them in the login of a new connection, or of COM_CHANGE_USER"
        );
        holder.refuse_if_enforced(Refusal::new(Reason::NotAllowed, detail))?;
        Ok(ScreenResult::Fenced)
    }

    fn send_ahead(
        &mut self,
        holder: &SqlHolder<'_, Self>,
        link: &ClientServerLink<MysqlConversation>,
    ) -> ClientInput {
        let bytes = link.client.inbox.filled();
        let names = self.names.of(holder);
        match self
            .batches
            .next(bytes, &mut self.statements, &link.conversation, names)
        {
            ClientInput::Piece(len) if self.commands.with_missing_types(&bytes[..len]).is_some() => {
                ClientInput::Early
            }
            ClientInput::Piece(len) => {
                self.commands.record_sent(&bytes[..len], &MessageSteps::Nothing);
                ClientInput::Piece(len)
            }
            waits => waits,
        }
    }

    async fn handle(
        &mut self,
        holder: &mut SqlHolder<'_, Self>,
        link: &mut ClientServerLink<MysqlConversation>,
        len: usize,
    ) -> Result<(), SqlSessionEnd> {
        let command = link.client.inbox.filled()[HEADER..len].to_vec();
        link.client.inbox.consume(len);
        let mut packets = PacketSequence::after_command();
        holder.restart_login();
        let handled = match command[0] {
            COM_INIT_DB => change_database(holder, link, &mut packets, &command).await,
            _ => self.change_user(holder, link, &mut packets, &command).await,
        };
        handled.inspect_err(|_| link.conversation = MysqlConversation::logging_in(packets.to_client))
    }

    async fn cancel(&self, gate: &Gate<SqlProtocol<Self>>, is_lost: bool) {
        // After a restart or a failover, another session may have the same session id.
        if !is_lost {
            // The route still leads to the session's server. Otherwise the session's connection would be lost.
            let host = gate.route().and_then(|route| route.server());
            let own_user = gate.settings.options.own_user.as_ref().zip(host.as_ref());
            self.server_session
                .kill(own_user.map(|(own_user, host)| own_user.for_host(host)).as_ref())
                .await;
        }
    }

    fn is_cancel_deferred(&self) -> bool {
        self.server_session.awaits_new_holder()
    }
}

impl Mysql {
    fn new(holder: &SqlHolder<'_, Self>, login: LoginPacket, server_session: KillableSession) -> Mysql {
        Mysql {
            names: SessionNames::new(holder, login::DEFAULT_TOKEN_NAME),
            statements: MysqlStatements::new(&login),
            commands: MysqlCommands::new(&login),
            batches: MysqlBatches::default(),
            variables: ServerVariables::default(),
            owes_begin: false,
            terms: login.into_session_capabilities(),
            server_session,
        }
    }

    async fn change_user(
        &mut self,
        holder: &mut SqlHolder<'_, Self>,
        link: &mut ClientServerLink<MysqlConversation>,
        packets: &mut PacketSequence,
        command: &[u8],
    ) -> Result<(), SqlSessionEnd> {
        let login = self.terms.parse_change(command)?;
        self.statements = MysqlStatements::new(&login);
        self.commands = MysqlCommands::new(&login);
        self.batches = MysqlBatches::default();
        link.conversation =
            login::authenticate(holder, packets, (&mut link.client, &mut link.server), login, None).await?;
        Ok(())
    }
}

/// Passes `COM_INIT_DB` on, if the session stays under the same fences. The command changes no data.
async fn change_database(
    holder: &mut SqlHolder<'_, Mysql>,
    link: &mut ClientServerLink<MysqlConversation>,
    packets: &mut PacketSequence,
    command: &[u8],
) -> Result<(), SqlSessionEnd> {
    let database = String::from_utf8_lossy(&command[1..]).into_owned();
    let login = DatabaseLogin {
        database,
        ..holder.login().clone()
    };
    if holder.would_change(&login) || holder.would_change_rule(&login) {
        let detail = "this database has another rule or resource; open a new connection to it";
        let refusal = Refusal::new(Reason::NotAllowed, detail);
        if !holder.only_observes() {
            let text = holder.refuse(&refusal);
            return link.client.send(&error(packets.to_client, &text)).await;
        }
        holder.refuse_if_enforced(refusal)?;
    }
    let response = holder
        .in_time(PacketSequence::round_trip(&mut link.server, command))
        .await?;
    if response.first() == Some(&OK) && holder.is_per_transaction() {
        holder.record_database(login.database);
    } else if response.first() == Some(&OK) {
        holder.present(login.user.as_bytes(), &command[1..], login.settings);
        holder.admit(&link.client.stream).await?.settle();
    }
    packets.send_client(&mut link.client, &response).await
}
