//! The state machine that makes all decisions of a Redis session. It does no I/O. The *shell* (`../shell/`) does that: it
//! feeds the machine bytes and the time, and carries out its effects (`context.rs`). If a command has to wait, for example
//! for a connection to the server, the shell awaits that and resumes the command.
//!
//! A command passes these stages in order. `stages.rs` takes it from one to the next, and lets it wait for the shell.
//!
//! | stage | decides |
//! | --- | --- |
//! | `screen.rs` | whether this client may send such a command at all |
//! | `connection.rs` | about a command that changes the connection. It skips the next two stages |
//! | `keys.rs` | which keys the command touches |
//! | `judge.rs` | what the rules say about these keys |
//! | `admit.rs` | whether its tokens may pass. It gets a flight here: the permit to be sent |
//! | `send.rs` | when its bytes go to the server. Until then a newer holder can stop it (`cut.rs`) |
//! | `settle.rs` | who gets the reply, and what that changes |
//!
//! Each stage can end the command with an error, which takes the place of the reply (`refuse.rs`).
//!
//! `pipeline.rs` is the fast loop for commands that have to wait in no stage. `tokens.rs`, `transaction.rs` and
//! `blocking.rs` have the rules for these kinds of commands. The other files have the parts of the state.

#![deny(clippy::disallowed_methods, clippy::disallowed_macros)]

mod admit;
mod blocked;
mod blocking;
mod command;
mod connection;
mod context;
mod cut;
mod exec_reply;
mod flight;
mod input;
mod judge;
mod keys;
mod lookahead;
mod outbox;
mod pending;
mod pipeline;
mod profile;
mod reader;
mod refuse;
mod resource;
mod screen;
mod send;
mod server;
mod settle;
mod stages;
mod subscriptions;
mod tokens;
mod transaction;
mod used;

use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) use self::command::{
    AdmissionRequest, CommandNeed, NeedResult, NotSent, ServerPurpose, WaitingCommand,
};
pub(super) use self::context::{FenceDenial, MachineContext, MachineEvent, SessionNotice};
pub(super) use self::flight::MachineFlight;
pub(super) use self::input::{ClientPresence, CommandInput, InputMode, OWN_BYTES, STREAM_AT};
pub(super) use self::lookahead::UpcomingRequest;
use self::outbox::CommandOutbox;
pub(super) use self::pending::ReplyKind;
use self::pending::{PendingReplies, ReloadExposure};
pub(super) use self::profile::ClientProfile;
use self::reader::ReplyReader;
pub(super) use self::resource::{CommandResource, claims_of, error_reply};
pub(super) use self::server::{ClientIdState, RecordStage, ServerAuthState, ServerConnKind, ServerConnState};
pub(super) use self::stages::InputProgress;
use self::used::UsedResources;
#[cfg(test)]
use super::tests::Mistake;
use crate::base::Reason;
use crate::decide::rules::redis::{CachedClaim, ConnectionTokens, RedisRuleInput, RedisRules, RedisScratch};
use crate::decide::rules::{ClientIdentity, RenameEffect, RuleList, changes_locks};
use crate::protocols::redis::classify::CommandEffect;

/// A session under one configuration.
pub(crate) struct RedisMachine<'a, C: MachineContext> {
    pub(crate) context: C,
    config: MachineConfig<'a>,
    /// The time of the latest event.
    now: Instant,
    /// The shell sets `reload` and `stop`.
    pub(crate) reload: Option<PendingReload>,
    pub(crate) stop: ShutdownStage,

    // The client's side.
    pub(crate) input: CommandInput,
    pub(crate) profile: ClientProfile,
    pub(crate) used: UsedResources,

    // The server's side.
    pub(crate) server: ServerConnState,
    pub(crate) outbox: CommandOutbox,
    pub(crate) pending: PendingReplies<C::Flight>,
    reader: ReplyReader,

    /// The buffer for the claims (each a resource with its token) of the command that is being decided.
    scratch: RedisScratch,
    /// The rules' last decision for a key that is read, and for one that is written. `pipeline.rs` reuses them.
    cached_claims: [Option<CachedClaim>; 2],
    /// `lookahead.rs` has started to store the higher tokens of commands with numbers below this one. The fast loop
    /// must not take these commands, because it doesn't number them.
    ahead_until: u64,
    /// No more commands are taken. The connection ends once the client has got all its replies.
    is_ending: bool,
    /// One command will never get a reply. The client would mistake any later reply for the missing one.
    has_missing_reply: bool,
    /// The error reply for an outage, if the gate closes the connection instead of sending it (`refuse.rs`).
    outage: Option<Vec<u8>>,
}

/// What a connection keeps when there is a new configuration.
#[derive(Default)]
pub(crate) struct SavedMachineState {
    input: CommandInput,
    profile: ClientProfile,
    used: UsedResources,
    server: ServerConnState,
    outbox: CommandOutbox,
    reader: ReplyReader,
}

/// The listener's settings, and who the client is.
#[derive(Clone, Copy)]
pub(crate) struct MachineConfig<'a> {
    pub(crate) rules: &'a RedisRules,
    pub(crate) sender: ClientIdentity<'a>,
    /// The listener has `clients`.
    pub(crate) checks_logins: bool,
    /// The gate logs in at the server for its clients.
    pub(crate) has_credentials: bool,
    /// `upstream.proof`: after a lost reply, the gate kills the session at the server to prove that its writes are over.
    pub(crate) has_proof: bool,
    pub(crate) response_timeout: Duration,
}

/// A newer configuration, with which the connection goes on when its present commands are done.
pub(crate) struct PendingReload {
    pub(crate) rules: Arc<RedisRules>,
    /// The new configuration lets this client in, and connects to the server in the same way.
    pub(crate) keeps_session: bool,
}

/// How far the gate's graceful shutdown has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ShutdownStage {
    No,
    /// A pipeline gets a moment to finish, because some libraries repeat all of it if one reply is missing.
    Begun,
    GraceIsOver,
}

/// Why a session ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RedisSessionEnd {
    /// There is a new configuration, and no command is under way.
    Replaced,
    /// The client has got all its replies.
    Graceful,
    /// The client has left, or doesn't read.
    ClientGone,
    /// Some replies can't be given any more.
    Lost(Reason),
    /// Another client has unblocked a command that may still run. The client gets that error, and no further reply.
    Unblocked,
}

/// The error text for a transaction, a blocking command or a large command that a reload has interrupted.
const RULES_CHANGED: &str = "a reload has brought stricter rules since this began; send it again";

impl<'a> MachineConfig<'a> {
    /// Whether the gate may need the client's own login, to end old sessions.
    pub(crate) fn keeps_logins(&self) -> bool {
        self.has_proof && !self.has_credentials
    }

    /// A command of this client, as the rules see it.
    #[inline]
    pub(crate) fn rule_input(
        &self,
        name: &'a str,
        kind: CommandEffect,
        identity: &'a ConnectionTokens,
    ) -> RedisRuleInput<'a> {
        RedisRuleInput {
            name,
            write: kind.write,
            undeclared: kind.undeclared,
            identity,
            from: self.sender,
        }
    }
}

impl<'a, C: MachineContext> RedisMachine<'a, C> {
    pub(crate) fn new(context: C, config: MachineConfig<'a>, saved: SavedMachineState, now: Instant) -> Self {
        let mut machine = RedisMachine {
            context,
            config,
            now,
            reload: None,
            stop: ShutdownStage::No,
            input: saved.input,
            profile: saved.profile,
            used: saved.used,
            server: saved.server,
            outbox: saved.outbox,
            pending: PendingReplies::default(),
            reader: saved.reader,
            scratch: RedisScratch::default(),
            cached_claims: [None, None],
            ahead_until: 0,
            is_ending: false,
            has_missing_reply: false,
            outage: None,
        };
        machine.profile.identity.read_again(config.rules);
        machine.check_login_again();
        machine
    }

    /// The state with which the connection goes on after [`RedisSessionEnd::Replaced`].
    pub(crate) fn save(self) -> SavedMachineState {
        SavedMachineState {
            input: self.input,
            profile: self.profile,
            used: self.used,
            server: self.server,
            outbox: self.outbox,
            reader: self.reader,
        }
    }

    /// Takes no more commands. The client still gets the replies that wait for it.
    pub(crate) fn end(&mut self) {
        self.is_ending = true;
    }

    /// Ends the session after a command that gets no reply. The gate then answers no later command.
    fn end_with_missing_reply(&mut self) {
        self.is_ending = true;
        self.has_missing_reply = true;
    }

    #[inline]
    pub(crate) fn is_ending(&self) -> bool {
        self.is_ending
    }

    /// Whether the connection can end as soon as the client has got its replies.
    pub(crate) fn is_finished(&self) -> bool {
        self.pending.is_empty() && (self.is_ending || self.input.has_ended() && self.input.is_idle())
    }

    /// Whether no command and no reply is under way.
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.input.is_idle() && self.reader.is_between_replies()
    }

    /// Whether no byte waits in the machine, and only plain replies are to come. That is nearly always so.
    #[inline]
    pub(crate) fn is_steady(&self) -> bool {
        self.input.is_steady()
            && self.server.conn_kind == ServerConnKind::Open
            && self.expects_plain_replies()
            && self.outbox.is_empty()
            && self.pending.is_steady()
            && !self.is_ending
    }

    /// Whether the client awaits no replies, and only receives pushed messages, as a subscriber does.
    pub(crate) fn only_listens(&self) -> bool {
        self.pending.is_empty() && self.server.may_send_pushes()
    }

    /// How much memory the commands need that are not decided yet.
    #[inline]
    pub(crate) fn held_bytes(&self) -> usize {
        let transaction = self.profile.transaction.as_ref();
        self.input.held() + transaction.map_or(0, |open| open.held)
    }

    // ---- reloads

    /// After a reload, the commands under way are finished under the earlier rules, and new ones wait for that. A
    /// transaction is finished too, and so is a command of which only a part has come.
    #[inline]
    pub(crate) fn waits_for_new_rules(&self) -> bool {
        self.next_config().is_some()
            && self.profile.transaction.is_none()
            && self.input.progress != InputMode::Streaming
    }

    /// A reload has brought settings under which this connection can't go on. Fenced writes that the server has got are
    /// answered first, because they would otherwise be in doubt.
    #[cold]
    pub(crate) fn on_outdated(&mut self) -> Result<(), RedisSessionEnd> {
        if !std::mem::replace(&mut self.is_ending, true) {
            self.log(SessionNotice::Outdated);
        }
        match !self.pending.awaits_server() || self.pending.has_committed_write() {
            true => Ok(()),
            false => Err(RedisSessionEnd::Lost(Reason::Draining)),
        }
    }

    #[inline]
    fn next_config(&self) -> Option<&PendingReload> {
        self.reload.as_ref().filter(|_| !self.is_ending)
    }

    /// Whether the latest rules could stop a write that the session's rules let pass.
    fn reload_may_refuse(&self, exposure: ReloadExposure) -> bool {
        self.next_config().is_some_and(|PendingReload { rules, .. }| {
            exposure.lacks_token && rules.is_stricter_than(self.config.rules)
                || exposure.names_lock && changes_locks(&**rules, self.config.rules)
        })
    }

    /// Whether the latest rules give some resources other names than the session's rules.
    fn reload_renames_resources(&self) -> bool {
        let renames =
            |reload: &PendingReload| reload.rules.renaming(self.config.rules) == RenameEffect::Renamed;
        self.next_config().is_some_and(renames)
    }

    fn log(&mut self, notice: SessionNotice) {
        self.context.report(MachineEvent::Notice(notice));
    }
}
