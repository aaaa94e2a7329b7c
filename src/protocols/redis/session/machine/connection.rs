//! The stage of the session's state machine that handles Redis commands which change the connection itself: names and
//! logins, transactions, subscriptions, `QUIT`, `CLIENT REPLY`, and the gate's own `FENCE`. The gate has to track these,
//! because they can present a token, or change how replies are matched to commands.

use super::RedisMachine;
use super::command::{
    CommandNeed, CommandRole, CommandStage, CommandState, NotSent, ServerPurpose, StageOutcome, StageResult,
};
use super::context::MachineContext;
use super::input::CommandDisposition;
use super::pending::{IdentityChange, IdentityCommand, ReplyKind};
use super::profile::ReplyMode;
use crate::base::Reason;
use crate::decide::rules::UnmatchedPolicy;
use crate::protocols::redis::command::{ConnectionCommand, lower};
use crate::protocols::redis::credentials::hello_without_auth;
use crate::protocols::redis::error_reply::RedisRefusal;
use crate::wire::report::FencingStatus;
use crate::wire::resp::write_command;

impl<C: MachineContext> RedisMachine<'_, C> {
    /// Answers the command locally, or sets `command.reply`, which says how the server's reply changes the connection.
    pub(super) fn interpret(
        &mut self,
        command: &mut CommandState<C::Flight>,
        known: ConnectionCommand<'_>,
        words: &[&[u8]],
    ) -> StageResult {
        let in_transaction = self.profile.transaction.is_some();
        self.check_misplaced_token(known, words)?;
        if in_transaction && !known.is_allowed_in_transaction() {
            let error = RedisRefusal::new(Reason::NotAllowed, NOT_IN_TRANSACTION);
            return Err(error.for_command(&String::from_utf8_lossy(words[0])).into());
        }
        command.reply = match known {
            ConnectionCommand::Fence if !in_transaction && words.get(1) == Some(&&b"REPORT"[..]) => {
                return Ok(self.handle_fence_report(&words[2..]));
            }
            ConnectionCommand::Fence => return self.handle_fence_command(&words[1..]),
            ConnectionCommand::ClientReply(how) => return self.set_replies(how),
            ConnectionCommand::ReplicaAck => return Ok(StageOutcome::Done(CommandDisposition::Answered)),
            ConnectionCommand::Exec => return self.judge_exec(command),
            ConnectionCommand::SetName(name) => {
                self.read_names(IdentityCommand::SetName, None, Some(name), words)?
            }
            ConnectionCommand::Auth(user) => {
                self.read_names(IdentityCommand::Auth, Some(user), None, words)?
            }
            ConnectionCommand::Hello { user, name } => {
                self.read_names(IdentityCommand::Hello, user, name, words)?
            }
            ConnectionCommand::Multi => {
                // The server refuses a nested `MULTI`, but keeps the transaction. A pool's next user may have sent it.
                if self.profile.identity.is_of_transaction() {
                    self.profile.abort_transaction();
                }
                ReplyKind::Multi
            }
            ConnectionCommand::Sync => {
                if self.config.rules.unmatched.reads == UnmatchedPolicy::Deny {
                    let detail = "a replica reads every key, and unmatched.reads is deny";
                    self.refuse_unless_observing(RedisRefusal::new(Reason::UnmatchedWrite, detail))?;
                }
                ReplyKind::Sync
            }
            ConnectionCommand::Subscription(kind, names) => {
                match self.server.subscriptions().confirmations(kind, names) {
                    Some(left) => ReplyKind::Subscriptions { kind, left },
                    None => ReplyKind::ShardSubscriptions {
                        confirmed: false,
                        failed: false,
                    },
                }
            }
            ConnectionCommand::Discard => ReplyKind::Discard,
            ConnectionCommand::Reset => ReplyKind::Reset,
            ConnectionCommand::Quit => ReplyKind::Quit,
            ConnectionCommand::Monitor => ReplyKind::Monitor,
            // With this feature, a managed service would push the address of a server's successor. Clients work without it.
            ConnectionCommand::Harmless if is_client_subcommand(words, b"maint_notifications") => {
                self.profile.abort_transaction();
                return Err(NotSent::Error(
                    "ERR unknown subcommand 'MAINT_NOTIFICATIONS'".into(),
                ));
            }
            ConnectionCommand::Harmless => ReplyKind::Plain,
        };
        command.role = CommandRole::Connection;
        command.needs_slot =
            command.reply.is_subscription() || matches!(command.reply, ReplyKind::Sync | ReplyKind::Monitor);
        let purpose = match command.reply {
            ReplyKind::Naming(_) => ServerPurpose::Login,
            ReplyKind::Multi => ServerPurpose::Multi,
            _ if is_client_subcommand(words, b"caching") => ServerPurpose::Prefix,
            _ => ServerPurpose::Other,
        };
        Ok(self.with_server(purpose, CommandStage::Admit))
    }

    /// Handles `AUTH` or `HELLO` if the gate logs in with its own credentials. The client's password is dropped, but a
    /// token in the user's name counts.
    pub(super) fn handle_login(&mut self, naming: Box<IdentityChange>, words: &[&[u8]]) -> StageResult {
        if naming.by == IdentityCommand::Hello {
            let words = hello_without_auth(words).ok_or(SYNTAX_ERROR)?;
            let kind = ReplyKind::Naming(naming);
            self.queue_for_client(kind, |out| write_command(out, words.into_iter()));
            return Ok(StageOutcome::Done(CommandDisposition::Sent));
        }
        if !matches!(words.len(), 2 | 3) {
            return Err(SYNTAX_ERROR);
        }
        self.accept_names(&naming);
        Ok(self.answer_and_finish(b"+OK\r\n"))
    }

    /// `CLIENT REPLY`. The server doesn't get this command and always replies. The gate drops the replies
    /// that the client doesn't want.
    fn set_replies(&mut self, how: &[u8]) -> StageResult {
        match &lower(how)[..] {
            b"on" => {
                self.profile.replies = ReplyMode::On;
                return Ok(self.answer_and_finish(b"+OK\r\n"));
            }
            b"off" => self.profile.replies = ReplyMode::Off,
            b"skip" => self.profile.skip_next_reply(),
            _ => return Err(SYNTAX_ERROR),
        }
        Ok(StageOutcome::Done(CommandDisposition::Answered))
    }

    /// `FENCE REPORT`, by which `fencegate hold` and `fencegate verify` ask whether writes are fenced. See
    /// `wire/report.rs`.
    fn handle_fence_report(&mut self, arguments: &[&[u8]]) -> StageOutcome {
        match arguments {
            [b"ON"] => self.push_fencing(FencingStatus::Ok),
            [b"OUTAGES"] => self.profile.wants_outage_reports = true,
            _ => return StageOutcome::Wait(CommandNeed::Report, CommandStage::Send),
        }
        self.answer_and_finish(b"+OK\r\n")
    }
}

/// Whether this is `CLIENT` with this subcommand.
fn is_client_subcommand(words: &[&[u8]], subcommand: &[u8]) -> bool {
    matches!(words, [first, second, ..] if first.eq_ignore_ascii_case(b"client") && second.eq_ignore_ascii_case(subcommand))
}

const SYNTAX_ERROR: NotSent = NotSent::Error(std::borrow::Cow::Borrowed("ERR syntax error"));
const NOT_IN_TRANSACTION: &str =
    "the gate does not take this command inside a transaction; send it before MULTI";
