//! Decides about commands that change the connection, so that the gate itself has to understand them: names
//! and tokens, transactions, subscriptions, `QUIT`, `CLIENT REPLY`.

use std::sync::Arc;

use super::Session;
use super::commands::{Decision, NotSent};
use super::pending::{Naming, ReplyKind};
use super::resource::Resources;
use crate::base::Reason;
use crate::decide::rules::Policy;
use crate::decide::rules::redis::{Carrier, Misplaced};
use crate::marks::keeper::Flight;
use crate::protocols::redis::User;
use crate::protocols::redis::command::{ConnectionCommand, lower};
use crate::protocols::redis::error_reply::ErrorReply;

impl<'a> Session<'a> {
    pub(super) async fn decide_connection_command(
        &mut self,
        command: ConnectionCommand<'_>,
        words: &[&[u8]],
        behind: &[u8],
    ) -> Result<Decision<'a>, NotSent> {
        if self.profile.transaction.is_some() && !command.fits_a_transaction() {
            self.profile.abort_transaction();
            return Err(NotSent::Error(
                "ERR the gate does not take this command inside a transaction".into(),
            ));
        }
        let kind = match command {
            ConnectionCommand::Fence => return self.fence(&words[1..]),
            ConnectionCommand::ClientReply(how) => return self.set_replies(how),
            ConnectionCommand::ReplicaAck => return Ok(Decision::Done),
            ConnectionCommand::Exec => return self.decide_exec(behind).await,
            ConnectionCommand::Sync if self.gate.settings.rules.unmatched.reads == Policy::Deny => {
                let detail = "a replica reads every key, and unmatched.reads is deny";
                return Err(ErrorReply::new(Reason::UnmatchedWrite, detail).into());
            }
            ConnectionCommand::Sync => ReplyKind::Sync,
            ConnectionCommand::SetName(name) => self.naming(None, Some(name), false, None)?,
            ConnectionCommand::Auth(user) => self.naming(Some(user), None, false, self.login_in(words))?,
            ConnectionCommand::Hello { user, name } => self.naming(user, name, true, self.login_in(words))?,
            ConnectionCommand::Multi => {
                // The server refuses a second `MULTI` and goes on. It may come from the next user of a pool.
                if self.profile.identity.is_of_transaction() {
                    self.profile.abort_transaction();
                }
                ReplyKind::Multi
            }
            ConnectionCommand::Discard => ReplyKind::Discard,
            ConnectionCommand::Reset => ReplyKind::Reset,
            ConnectionCommand::Quit => ReplyKind::Quit,
            ConnectionCommand::Monitor => ReplyKind::Monitor,
            ConnectionCommand::Subscription(kind, names) => {
                match self.server.state.subscriptions.confirmations(kind, names) {
                    Some(left) => ReplyKind::Subscriptions { kind, left },
                    None => ReplyKind::ShardSubscriptions {
                        confirmed: false,
                        failed: false,
                    },
                }
            }
            ConnectionCommand::Harmless => ReplyKind::Plain,
        };
        let logs_in = matches!(kind, ReplyKind::Naming(_));
        let lasts = kind.is_subscription() || matches!(kind, ReplyKind::Sync | ReplyKind::Monitor);
        let mut reached = self.reach_for(logs_in).await;
        if lasts && reached.is_ok() {
            reached = self.need_place().await;
        }
        if let Err(not_sent) = reached {
            // The next commands are meant for a transaction, a database or a user that the connection doesn't
            // have. They must not reach the server if it is back by then.
            self.is_ending = true;
            return Err(not_sent);
        }
        if matches!(kind, ReplyKind::Multi) {
            self.identify().await?;
        } else if is_caching(words) {
            self.identify_before_prefix().await?;
        }
        Ok(Decision::Send(kind, Flight::unfenced(), Resources::new()))
    }

    /// Reads the tokens in a user's name and in a client's name. They count once the server has accepted the
    /// names.
    fn naming(
        &mut self,
        user: Option<&[u8]>,
        name: Option<&[u8]>,
        hello: bool,
        login: Option<Arc<User>>,
    ) -> Result<ReplyKind, NotSent> {
        let mut changes = Vec::new();
        for (carrier, text) in [(Carrier::User, user), (Carrier::Name, name)] {
            let Some(text) = text else { continue };
            let change = self.gate.settings.rules.read_presented(carrier, text);
            let change = change.map_err(|unread| self.refuse_token(carrier, text, unread))?;
            if change.has_token() {
                if !self.gate.settings.rules.takes_tokens_of_connections() {
                    // Some libraries ignore errors for names.
                    self.profile.identity.fail(carrier);
                    let (reason, detail) = Misplaced::NoTransaction.words();
                    return Err(ErrorReply::new(reason, detail).into());
                }
                self.profile.is_holder = true;
            }
            changes.push(change);
        }
        Ok(ReplyKind::Naming(Box::new(Naming {
            changes,
            hello,
            login,
        })))
    }

    /// `CLIENT REPLY`. The server doesn't get this command and always replies. The gate drops the replies
    /// that the client doesn't want.
    fn set_replies(&mut self, how: &[u8]) -> Result<Decision<'a>, NotSent> {
        match &lower(how)[..] {
            b"on" => {
                self.profile.want_replies(true);
                return Ok(Decision::Answer(b"+OK\r\n".to_vec()));
            }
            b"off" => self.profile.want_replies(false),
            b"skip" => self.profile.skip_next_reply(),
            _ => return Err(NotSent::Error("ERR syntax error".into())),
        }
        Ok(Decision::Done)
    }

    /// `EXEC`. All commands of the transaction are admitted together, each with the token that it came with.
    async fn decide_exec(&mut self, behind: &[u8]) -> Result<Decision<'a>, NotSent> {
        let Some(transaction) = &mut self.profile.transaction else {
            return Err(NotSent::Error("ERR EXEC without MULTI".into()));
        };
        let answer = match transaction.take() {
            None => b"-EXECABORT Transaction discarded because of previous errors.\r\n".to_vec(),
            Some(queued) => {
                match self.admit_transaction(&queued, behind).await {
                    Ok((flight, resources)) => return Ok(Decision::Send(ReplyKind::Exec, flight, resources)),
                    Err(NotSent::End(end)) => return Err(end.into()),
                    Err(NotSent::Refused(error)) => {
                        let error = error.for_command("exec");
                        self.gate
                            .refuse(&error, self.peer, &self.profile.stated(), self.keeper)
                    }
                    // These come only from a client without the server's password.
                    Err(NotSent::Error(_) | NotSent::NeedsMore | NotSent::AwaitsAuth) => {
                        b"-NOAUTH Authentication required.\r\n".to_vec()
                    }
                }
            }
        };
        self.end_transaction();
        Ok(Decision::Answer(answer))
    }
}

fn is_caching(words: &[&[u8]]) -> bool {
    matches!(words, [first, second, ..] if first.eq_ignore_ascii_case(b"client") && second.eq_ignore_ascii_case(b"caching"))
}
