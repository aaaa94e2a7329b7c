//! The gate for PostgreSQL: the login, `SET fencegate.token`, and requests to cancel. `database/` does the
//! rest.

mod authentication;
mod cancel;
mod login;

use self::cancel::CancelKey;
use crate::base::Reason;
use crate::config::{Configured, Flag, List, ListenerKeys, Reader};
use crate::database::{
    self, ClientLink, Database, Dialect, End, Holder, Link, RuleKeys, ServerKeys, SessionKeys, Settings,
};
use crate::gate::Gate;
use crate::rules::database::Login;
use crate::section;
use crate::wire::conversation::Conversation;
use crate::wire::postgres::{PostgresConversation, message, token_in_query};

/// A session with a PostgreSQL server.
#[derive(Debug)]
pub struct Postgres {
    /// `None` if the gate can't read the session, or the server has sent no key.
    cancel_key: Option<CancelKey>,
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

    /// Answers `SET fencegate.token = '…'`.
    async fn handle(
        &mut self,
        holder: &mut Holder<'_, Self>,
        link: &mut Link<PostgresConversation>,
        len: usize,
    ) -> Result<(), End> {
        let token =
            token_in_query(&link.client.inbox.filled()[..len]).expect("the conversation has found a token");
        if holder.is_read_only {
            return Err(End::new(
                Reason::NotAllowed,
                "this session is read-only; connect again with the token",
            ));
        }
        // Otherwise the new token could commit what the old one has written.
        if link.conversation.in_transaction()
            && holder.would_change(&Login {
                renewed: Some(token.to_vec()),
                ..holder.login().clone()
            })
        {
            return Err(End::new(
                Reason::NotAllowed,
                "the token can't change inside a transaction; set it before BEGIN",
            ));
        }
        holder.renew(token);
        link.client.inbox.consume(len);
        holder.admit(&link.client.stream).await?.settle();
        let answer = [
            message(b'C', b"SET\0"),
            message(b'Z', &[link.conversation.status()]),
        ];
        link.client.send(&answer.concat()).await
    }

    /// The key is secret, so another server would ignore it.
    async fn cancel(&self, _: &Gate<Database<Self>>, _is_lost: bool) {
        if let Some(key) = &self.cancel_key {
            key.cancel().await;
        }
    }
}
