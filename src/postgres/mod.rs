//! The gate for PostgreSQL: the login, statements that set a token or a resource, and requests to cancel.
//! `database/` does the rest.

mod authentication;
mod cancel;
mod login;
mod set;
mod transaction;

use self::cancel::CancelKey;
use self::set::SessionSettings;
use self::transaction::Pooled;
use crate::base::Reason;
use crate::config::{Configured, Flag, List, ListenerKeys, Reader};
use crate::database::{
    self, ClientLink, Database, Dialect, End, Holder, Link, RuleKeys, Screened, ServerKeys, Session,
    SessionKeys, Settings,
};
use crate::gate::Gate;
use crate::section;
use crate::wire::postgres::PostgresConversation;

/// A session with a PostgreSQL server.
#[derive(Debug)]
pub struct Postgres {
    /// `None` if the gate can't read the session, or the server has sent no key.
    cancel_key: Option<CancelKey>,
    /// `None` if the gate can't read the session.
    settings: Option<SessionSettings>,
    pooled: Pooled,
}

section! {
    /// A listener for PostgreSQL.
    pub struct PostgresKeys = "a listener" {
        ..listener: ListenerKeys,
        /// The server.
        upstream: ServerKeys,
        /// The rules, in order. The first rule that matches a login takes the session.
        rules: List<RuleKeys> => "[{ name: all, resource: \"pg/{database}\", token: { startup_option: fencegate.token } }]",
        /// For TLS on both sides with different certificates. The server then refuses clients that prefer
        /// channel binding. With true, fencegate asks such a client for its password and logs in with it.
        ask_for_password: Flag = "true",
        ..session: SessionKeys,
    }
}

impl Dialect for Postgres {
    const WORD: &'static str = "postgres";
    const ABOUT: &'static str = "Clients speak the protocol of PostgreSQL. Each statement is fenced.";

    type Keys = PostgresKeys;
    type Options = PostgresKeys;
    type Conversation = PostgresConversation;

    fn check(reader: &mut Reader, keys: PostgresKeys) -> Option<Configured<Settings<PostgresKeys>>> {
        let shared = (&keys.listener, &keys.upstream, &keys.session);
        database::check(reader, shared, &keys.rules, &[b"postgresql"], keys.clone())
    }

    async fn log_in(
        holder: &mut Holder<'_, Self>,
        client: ClientLink,
    ) -> Option<(Self, Link<PostgresConversation>)> {
        login::log_in(holder, client).await
    }

    async fn relay(session: &mut Session<'_, Self>) -> End {
        database::transaction::relay(session).await
    }

    fn screen(
        &mut self,
        holder: &mut Holder<'_, Self>,
        link: &Link<PostgresConversation>,
        len: usize,
        is_fenced: bool,
    ) -> Result<Screened, End> {
        let piece = &link.client.inbox.filled()[..len];
        match &mut self.settings {
            Some(settings) => settings.screen(holder, &link.conversation, piece, is_fenced),
            None => Ok(Screened::Fenced),
        }
    }

    async fn handle(
        &mut self,
        _: &mut Holder<'_, Self>,
        _: &mut Link<PostgresConversation>,
        _: usize,
    ) -> Result<(), End> {
        Err(End::new(
            Reason::BadRequest,
            "all messages of PostgreSQL are for the server",
        ))
    }

    /// The key is secret, so another server would ignore it.
    async fn cancel(&self, _: &Gate<Database<Self>>, _is_lost: bool) {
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
