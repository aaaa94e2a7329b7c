//! The first stage of the session's state machine. It refuses the Redis commands that this client may not send, whatever
//! the rules say: commands before a login, commands that a read-only client may not run, and commands that would reveal
//! passwords or server addresses. It also checks logins at a listener with `clients`.

use super::command::{
    CommandNeed, CommandRole, CommandStage, CommandState, NotSent, ServerPurpose, StageOutcome, StageResult,
};
use super::context::{MachineContext, SessionNotice};
use super::input::CommandDisposition;
use super::profile::ClientLoginState;
use super::server::{ServerConnKind, ServerConnMode};
use super::{RedisMachine, RedisSessionEnd};
use crate::base::Reason;
use crate::gate::READ_ONLY_LOGIN;
use crate::protocols::redis::command::{ConnectionCommand, SubscriptionKind, lower};
use crate::protocols::redis::credentials::{CheckedRedisLogin, TOUCHES_SECRETS, login_in, touches_secrets};
use crate::protocols::redis::error_reply::RedisRefusal;
use crate::protocols::redis::sentinel::{NO_SENTINEL, asks_for_addresses, may_be_an_event};
use crate::wire::resp::write_command;

impl<C: MachineContext> RedisMachine<'_, C> {
    pub(super) fn screen(&mut self, command: &mut CommandState<C::Flight>, words: &[&[u8]]) -> StageResult {
        let is_whole = command.extent.is_whole();
        let known = ConnectionCommand::read(words);
        match (self.server.mode, known) {
            (ServerConnMode::Replica, Some(ConnectionCommand::ReplicaAck)) if is_whole => {
                return Ok(self.pass_ack(words));
            }
            (ServerConnMode::Replica, _) => {
                self.log(SessionNotice::CommandOfReplica);
                return Err(RedisSessionEnd::ClientGone.into());
            }
            (ServerConnMode::Monitor, Some(ConnectionCommand::Quit | ConnectionCommand::Reset)) => {}
            (ServerConnMode::Monitor, _) => {
                return Err(RedisRefusal::new(Reason::NotAllowed, AFTER_MONITOR).into());
            }
            (ServerConnMode::Commands | ServerConnMode::Subscribed(_), _) => {}
        }
        if self.profile.needs_login() && !(is_whole && known.is_some_and(is_allowed_before_login)) {
            return self.answer_before_login(known.filter(|_| is_whole));
        }
        if self.profile.is_reader() && known.is_some_and(|known| !is_allowed_for_reader(known, words)) {
            return Err(read_only_refusal(words[0]));
        }
        if self.config.has_credentials && touches_secrets(words, is_whole) {
            return Err(RedisRefusal::new(Reason::NotAllowed, TOUCHES_SECRETS).into());
        }
        let Some(shows_addresses) = self.shows_addresses(known, words) else {
            return Ok(StageOutcome::Wait(CommandNeed::Table, CommandStage::Screen));
        };
        if shows_addresses {
            let error = RedisRefusal::new(Reason::NotAllowed, NO_SENTINEL);
            self.refuse_unless_observing(error.for_command(&String::from_utf8_lossy(words[0])))?;
        }
        match known {
            Some(known) if is_whole => self.interpret(command, known, words),
            None if !words.is_empty() => {
                let is_prefix = words[0].eq_ignore_ascii_case(b"asking");
                let purpose = if is_prefix {
                    ServerPurpose::Prefix
                } else {
                    ServerPurpose::Other
                };
                Ok(self.with_server(purpose, CommandStage::Keys))
            }
            // Only a part of a large command has come. Connect first: only the server knows if the client may send it.
            _ if self.server.conn_kind == ServerConnKind::Closed => {
                command.role = CommandRole::Connection;
                Ok(StageOutcome::Wait(
                    CommandNeed::Server(ServerPurpose::Other),
                    CommandStage::Screen,
                ))
            }
            _ => Err(NotSent::NeedsMore),
        }
    }

    /// Goes on with this stage, once the server's connection is ready for such a command.
    #[inline]
    pub(super) fn with_server(&self, purpose: ServerPurpose, stage: CommandStage) -> StageOutcome {
        match self.server.is_ready_for(purpose, self.profile.is_holder) {
            true => StageOutcome::Go(stage),
            false => StageOutcome::Wait(CommandNeed::Server(purpose), stage),
        }
    }

    /// Forwards a replica's `REPLCONF ACK`, which only reports how far the replica has come. It gets no reply.
    fn pass_ack(&mut self, words: &[&[u8]]) -> StageOutcome {
        self.outbox.queue(|out| write_command(out, words.iter().copied()));
        StageOutcome::Done(CommandDisposition::Answered)
    }

    /// Whether the client would learn addresses that the gate doesn't translate. `None` if the command table is needed.
    fn shows_addresses(&self, known: Option<ConnectionCommand<'_>>, words: &[&[u8]]) -> Option<bool> {
        use SubscriptionKind::{PatternSubscribe, Subscribe};
        match known {
            None => Some(asks_for_addresses(words)),
            Some(ConnectionCommand::Subscription(Subscribe | PatternSubscribe, _))
                if words[1..].iter().any(|name| may_be_an_event(name)) =>
            {
                Some(self.server.table.as_ref()?.knows(b"sentinel"))
            }
            Some(_) => Some(false),
        }
    }

    // ---- logins at the gate

    /// No command of a client without a login reaches the server.
    fn answer_before_login(&mut self, known: Option<ConnectionCommand<'_>>) -> StageResult {
        match known {
            Some(ConnectionCommand::Quit) => {
                self.is_ending = true;
                Ok(self.answer_and_finish(b"+OK\r\n"))
            }
            Some(ConnectionCommand::Reset) => {
                self.profile.reset();
                Ok(self.answer_and_finish(b"+RESET\r\n"))
            }
            _ => Err(self.refuse_without_login()),
        }
    }

    pub(crate) fn refuse_without_login(&mut self) -> NotSent {
        self.log(SessionNotice::CommandWithoutLogin);
        NotSent::Error("NOAUTH Authentication required.".into())
    }

    /// Checks the login of an `AUTH` or a `HELLO`, if the listener has `clients`.
    pub(super) fn check_login(&self, words: &[&[u8]]) -> Result<Option<CheckedRedisLogin>, NotSent> {
        if !self.config.checks_logins {
            return Ok(None);
        }
        let checked = self.context.check_login(login_in(words), true);
        checked.map(Some).ok_or(NotSent::Error(WRONG_PASSWORD.into()))
    }

    /// Ends a connection that would not get in under the present configuration. A client library then connects and logs in again.
    pub(super) fn check_login_again(&mut self) {
        let user = match std::mem::take(&mut self.profile.login) {
            ClientLoginState::Accepted(earlier) => Some(earlier.user),
            ClientLoginState::NotNeeded | ClientLoginState::Missing => None,
        };
        if self.config.checks_logins {
            let checked = self.context.check_login(user, false);
            self.profile.login = checked.map_or(ClientLoginState::Missing, ClientLoginState::Accepted);
        }
        self.is_ending |= self.profile.needs_login() && self.server.conn_kind != ServerConnKind::Closed
            || self.profile.is_reader()
                && matches!(
                    self.server.mode,
                    ServerConnMode::Replica | ServerConnMode::Monitor
                );
    }
}

/// Whether a client may send this command before its login. That holds for a login, and for the commands that the gate
/// answers itself: `fencegate hold` sends its token before the program that it runs logs in.
fn is_allowed_before_login(known: ConnectionCommand<'_>) -> bool {
    use ConnectionCommand::{Auth, ClientReply, Fence, Hello};
    matches!(
        known,
        Auth(_) | Hello { user: Some(_), .. } | Fence | ClientReply(_)
    )
}

/// Whether a read-only client may send this command. It must not disturb or watch other connections.
fn is_allowed_for_reader(known: ConnectionCommand<'_>, words: &[&[u8]]) -> bool {
    const OWN: &str = "caching getname getredir help id info no-touch setinfo tracking trackinginfo";
    match (known, words) {
        (ConnectionCommand::Monitor | ConnectionCommand::Sync, _) => false,
        (ConnectionCommand::Harmless, [first, second, ..]) if first.eq_ignore_ascii_case(b"client") => {
            OWN.split(' ').any(|own| own.as_bytes() == &lower(second)[..])
        }
        _ => !words[0].eq_ignore_ascii_case(b"replconf"),
    }
}

/// The refusal of a reader's command.
pub(super) fn read_only_refusal(name: &[u8]) -> NotSent {
    let error = RedisRefusal::new(Reason::NotAllowed, READ_ONLY_LOGIN);
    error.for_command(&String::from_utf8_lossy(&lower(name))).into()
}

const AFTER_MONITOR: &str = "only QUIT and RESET are allowed after MONITOR";
const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";
