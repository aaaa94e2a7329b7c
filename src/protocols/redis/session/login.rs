//! What a session does if the gate has `upstream.credentials`: it logs in as the gate's user, and keeps the
//! client's own login from the server.

use super::Session;
use super::commands::{Decision, NotSent};
use super::pending::ReplyKind;
use crate::base::Reason;
use crate::config::EXCLUDED_CLIENT;
use crate::gate::upstream::Conn;
use crate::observe::paced;
use crate::protocols::redis::command::ConnectionCommand;
use crate::protocols::redis::control::{self, ControlError};
use crate::protocols::redis::credentials::hello_without_auth;
use crate::protocols::redis::error_reply::ErrorReply;
use crate::wire::resp::write_command;

impl<'a> Session<'a> {
    /// Ends the connection of a client that may not use the credentials.
    pub(super) fn check_client(&mut self) {
        let credentials = self.gate.settings.credentials();
        if credentials.is_some_and(|credentials| !credentials.allow(&self.peer.sender())) {
            self.refuse(&ErrorReply::new(Reason::NotAllowed, EXCLUDED_CLIENT));
            self.is_ending = true;
        }
    }

    /// Logs in on a new connection. No command is sent before the server has agreed, because it would run as
    /// the default user.
    pub(super) async fn log_in(&mut self, conn: &mut Conn) -> Result<(), NotSent> {
        let gate = self.gate;
        let Some(credentials) = gate.settings.credentials() else {
            return Ok(());
        };
        let (user, patience) = (
            credentials.current(),
            gate.settings.keys.upstream.response_timeout,
        );
        let login = Box::pin(tokio::time::timeout(patience, control::log_in(conn, &user)));
        if let Err(error) = self
            .meanwhile(login)
            .await?
            .unwrap_or(Err(ControlError::Late(patience)))
        {
            let listener = &*gate.listener.name;
            paced!(warn, listener, %error, "the gate can't log in with upstream.credentials");
            return Err(ErrorReply::new(Reason::UpstreamUnreachable, error.to_string()).into());
        }
        self.server.state.is_authenticated = Some(true);
        Ok(())
    }

    /// Logs in again, because `RESET` has logged the connection out.
    pub(super) fn log_in_again(&mut self) {
        if let Some(credentials) = self.gate.settings.credentials() {
            let user = credentials.current();
            self.send_own(ReplyKind::Login, &user.auth());
        }
    }

    /// Decides about `AUTH` and `HELLO`. The password is dropped. A token in the user's name counts.
    pub(super) async fn decide_login(
        &mut self,
        command: ConnectionCommand<'_>,
        words: &[&[u8]],
    ) -> Result<Decision<'a>, NotSent> {
        let decision = self.decide_connection_command(command, words, &[]).await?;
        let Decision::Send(ReplyKind::Naming(naming), ..) = decision else {
            unreachable!("AUTH and HELLO name the connection, or are refused");
        };
        let malformed = NotSent::Error("ERR syntax error".into());
        if naming.hello {
            let mut request = Vec::new();
            write_command(
                &mut request,
                hello_without_auth(words).ok_or(malformed)?.into_iter(),
            );
            return Ok(Decision::Replace(ReplyKind::Naming(naming), request));
        }
        if !matches!(words.len(), 2 | 3) {
            return Err(malformed);
        }
        for change in &naming.changes {
            self.profile.identity.apply(change);
        }
        Ok(Decision::Answer(b"+OK\r\n".to_vec()))
    }
}
