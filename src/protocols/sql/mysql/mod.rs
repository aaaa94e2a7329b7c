//! The gate for MySQL and MariaDB: the login, commands that change the user or the database or set a token, and
//! `KILL`. `database/` does the rest.

mod kill;
mod login;
mod own;
mod packets;
mod password;
mod proof;
mod role;
mod transaction;
mod upstream_keys;
mod variables;

use std::sync::Arc;

use self::kill::{Killer, ServerSession};
use self::packets::Packets;
use self::proof::{Borrowed, SetAside};
use self::upstream_keys::MysqlUpstreamKeys;
use self::variables::ServerVariables;
use crate::base::Reason;
use crate::config::{Configured, Cover, File, ListenerKeys, Optional, Reader, RuleList, Text, Upstream};
use crate::decide::proof::{Case, Finding};
use crate::decide::rules::database::Login;
use crate::gate::Gate;
use crate::gate::admission::Refusal;
use crate::gate::upstream::{Conn, Guide, OwnLogin, Search};
use crate::protocols::sql::{
    self, ClientLink, Database, Dialect, End, Holder, Link, Reach, RuleKeys, Screened, ServerKeys, Session,
    SessionKeys, SessionNames, Settings, shown,
};
use crate::section;
use crate::wire::conversation::{Activity, Conversation, Upcoming};
use crate::wire::mysql::{
    Batches, COM_INIT_DB, HEADER, LoginPacket, LoginTerms, MysqlCommands, MysqlConversation, MysqlStatements,
    OK, Reading, error,
};
use crate::wire::steps::Message;

/// A session with a MySQL server.
#[derive(Debug)]
pub struct Mysql {
    terms: LoginTerms,
    at_server: ServerSession,
    names: SessionNames,
    statements: MysqlStatements,
    commands: MysqlCommands,
    batches: Batches,
    variables: ServerVariables,
    /// The gate has begun the transaction, and the server doesn't know yet.
    owes_begin: bool,
}

section! {
    /// A listener for MySQL and MariaDB.
    pub struct MysqlKeys = "a listener" {
        ..listener: ListenerKeys,
        /// The server.
        upstream: MysqlUpstreamKeys,
        /// The rules, in order. The first rule that matches a login takes the session. Only a listener with mode: observe
        /// may have none.
        rules: RuleList<RuleKeys> => "[{ name: all, resource: \"mysql/{database}\", token: { connection_attribute: fencing_token } }]",
        ..session: SessionKeys,
    }
}

section! {
    /// The server.
    pub struct MysqlServerKeys = "an upstream" {
        ..server: ServerKeys,
        /// A user with which fencegate stops the statements and ends the sessions of older holders, and asks whether
        /// a server takes writes. If left out, fencegate uses the connection of the new holder, which can do that
        /// only for the same user.
        username: Optional<Text> => "gate",
        /// The file with that user's password. fencegate reads it again when it changes.
        password_file: Optional<File> => "/run/secrets/mysql",
    }
}

/// The settings that only MySQL has.
#[derive(Debug)]
#[doc(hidden)]
pub struct Options {
    killer: Option<Killer>,
    reach: Reach,
    proof: bool,
    proof_covers: Vec<String>,
}

impl Dialect for Mysql {
    const WORD: &'static str = "mysql";
    const ABOUT: &'static str = "Clients speak the protocol of MySQL and MariaDB. Each command is fenced.";
    const HAS_OUTAGE_ERRORS: bool = false;

    type Keys = MysqlKeys;
    type Options = Options;
    type Conversation = MysqlConversation;

    fn check(reader: &mut Reader, keys: MysqlKeys) -> Option<Configured<Settings<Options>>> {
        let MysqlServerKeys {
            server,
            username,
            password_file,
            ..
        } = keys.upstream;
        let password = server.own_password(reader, password_file.as_deref());
        let killer = username.map(|user| Killer::new(user, password, &server));
        let proof_covers = reader.added.proof_covers.clone();
        sql::check(
            reader,
            (&keys.listener, &server, &keys.session),
            &keys.rules,
            &[],
            Options {
                killer,
                reach: Reach::default(),
                proof: server.proof,
                proof_covers,
            },
        )
    }

    fn search(guide: Guide, options: &Options) -> Option<Search> {
        Some(role::search(guide, options.killer.as_ref()?))
    }

    fn records_sessions(options: &Options) -> bool {
        options.proof
    }

    fn own_user(options: &Options) -> Option<(&str, &Reach)> {
        Some((options.killer.as_ref()?.name(), &options.reach))
    }

    fn proof_covers(options: &Options) -> &[String] {
        &options.proof_covers
    }

    async fn remote_parts(
        &self,
        server: &mut Conn,
        answer_len: usize,
        _: &MysqlConversation,
    ) -> Result<Vec<String>, End> {
        let aside = SetAside::new(server, answer_len);
        let mut line = Borrowed {
            server: &mut *aside.server,
            at: self.at_server.server(),
            terms: &self.terms,
            greeting: None,
            is_free: true,
        };
        sql::proof::parts_after_cancel::<Self>(&mut line).await
    }

    async fn prove(gate: &Gate<Database<Self>>, cases: &[Arc<Case>]) -> Vec<Finding> {
        let Some(user) = &gate.settings.options.killer else {
            return vec![Finding::Unprovable("there is no upstream.username".into()); cases.len()];
        };
        let open = |name: &_, server: &Upstream, _database: Option<&str>| role::open(user, name, &server.url);
        let cover = Cover::new(&gate.settings.options.proof_covers);
        sql::proof::prove::<Self, _, _>((&gate.listener.upstream, gate.route()), cases, &cover, open).await
    }

    async fn try_login(gate: &Gate<Database<Self>>) -> OwnLogin {
        let Some(user) = &gate.settings.options.killer else {
            return OwnLogin::Absent;
        };
        sql::proof::try_login(gate, |server| role::open(user, &server.url, &server.url)).await
    }

    async fn log_in(
        holder: &mut Holder<'_, Self>,
        client: ClientLink,
    ) -> Option<(Self, Link<MysqlConversation>)> {
        login::log_in(holder, client).await
    }

    async fn relay(session: &mut Session<'_, Self>) -> End {
        sql::transaction::relay(session).await
    }

    /// Under `scope: session`, only a login presents a token. A command that tries it in another way ends the session.
    fn screen(
        &mut self,
        holder: &mut Holder<'_, Self>,
        link: &Link<MysqlConversation>,
        len: usize,
        _is_fenced: bool,
    ) -> Result<Screened, End> {
        let (piece, names) = (&link.client.inbox.filled()[..len], self.names.of(holder));
        let conversation = &link.conversation;
        let is_start = !conversation.is_sending() && conversation.activity() == Activity::Idle;
        if is_start && self.batches.needs_more(piece, conversation) {
            return Ok(Screened::Incomplete);
        }
        let reading = self.statements.read(piece, conversation, names);
        if is_start && !matches!(reading, Ok(None)) {
            self.batches
                .note_sent(piece, &mut self.statements, conversation, names);
        }
        let (kind, name) = match reading {
            Ok(None) => return Ok(Screened::Incomplete),
            Ok(Some(Reading::Nothing)) => return Ok(Screened::Fenced),
            Ok(Some(Reading::Variable(name))) => ("the variable @", name),
            Ok(Some(Reading::Attribute(name))) => ("the query attribute ", name),
            Err(malformed) => {
                holder.object(Refusal::new(Reason::BadRequest, malformed.0))?;
                return Ok(Screened::Fenced);
            }
        };
        holder.note_assignment(&name);
        let name = shown(&name);
        let detail = format!(
            "{kind}{name} can't change the token or the resource; send them in the login of a new connection, or of COM_CHANGE_USER"
        );
        holder.object(Refusal::new(Reason::NotAllowed, detail))?;
        Ok(Screened::Fenced)
    }

    fn send_ahead(&mut self, holder: &Holder<'_, Self>, link: &Link<MysqlConversation>) -> Upcoming {
        let (bytes, names) = (link.client.inbox.filled(), self.names.of(holder));
        match self
            .batches
            .next(bytes, &mut self.statements, &link.conversation, names)
        {
            Upcoming::Piece(len) if self.commands.completed(&bytes[..len]).is_some() => Upcoming::Early,
            Upcoming::Piece(len) => {
                self.commands.note_sent(&bytes[..len], &Message::Nothing);
                Upcoming::Piece(len)
            }
            waits => waits,
        }
    }

    async fn handle(
        &mut self,
        holder: &mut Holder<'_, Self>,
        link: &mut Link<MysqlConversation>,
        len: usize,
    ) -> Result<(), End> {
        let command = link.client.inbox.filled()[HEADER..len].to_vec();
        link.client.inbox.consume(len);
        let mut packets = Packets::after_command();
        holder.restart_login();
        let handled = match command[0] {
            COM_INIT_DB => change_database(holder, link, &mut packets, &command).await,
            _ => self.change_user(holder, link, &mut packets, &command).await,
        };
        handled.inspect_err(|_| link.conversation = MysqlConversation::logging_in(packets.to_client))
    }

    async fn cancel(&self, gate: &Gate<Database<Self>>, is_lost: bool) {
        // After a restart or a failover, another session may have this one's number.
        if !is_lost {
            // The session has the same server as the route. Otherwise its connection would be lost.
            let host = gate.route().and_then(|route| route.server());
            let killer = gate.settings.options.killer.as_ref().zip(host.as_ref());
            self.at_server
                .kill(killer.map(|(killer, host)| killer.for_host(host)).as_ref())
                .await;
        }
    }

    fn is_cancel_deferred(&self) -> bool {
        self.at_server.awaits_new_holder()
    }
}

impl Mysql {
    fn new(holder: &Holder<'_, Self>, login: LoginPacket, at_server: ServerSession) -> Mysql {
        Mysql {
            names: SessionNames::new(holder, login::RESERVED),
            statements: MysqlStatements::new(&login),
            commands: MysqlCommands::new(&login),
            batches: Batches::default(),
            variables: ServerVariables::default(),
            owes_begin: false,
            terms: login.into_terms(),
            at_server,
        }
    }

    async fn change_user(
        &mut self,
        holder: &mut Holder<'_, Self>,
        link: &mut Link<MysqlConversation>,
        packets: &mut Packets,
        command: &[u8],
    ) -> Result<(), End> {
        let login = self.terms.parse_change(command)?;
        (self.statements, self.commands) = (MysqlStatements::new(&login), MysqlCommands::new(&login));
        self.batches = Batches::default();
        link.conversation =
            login::authenticate(holder, packets, (&mut link.client, &mut link.server), login, None).await?;
        Ok(())
    }
}

/// Passes `COM_INIT_DB` on, if the session stays under the same fences. The command changes no data.
async fn change_database(
    holder: &mut Holder<'_, Mysql>,
    link: &mut Link<MysqlConversation>,
    packets: &mut Packets,
    command: &[u8],
) -> Result<(), End> {
    let database = String::from_utf8_lossy(&command[1..]).into_owned();
    let login = Login {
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
        holder.object(refusal)?;
    }
    let answer = holder.in_time(Packets::ask(&mut link.server, command)).await?;
    if answer.first() == Some(&OK) && holder.is_per_transaction() {
        holder.note_database(login.database);
    } else if answer.first() == Some(&OK) {
        holder.present(login.user.as_bytes(), &command[1..], login.settings);
        holder.admit(&link.client.stream).await?.settle();
    }
    packets.send_client(&mut link.client, &answer).await
}
