//! The types that carry one Redis command through the stages of the session's state machine (`mod.rs` lists the stages).
//!
//! The machine does no I/O. If a stage lacks something, it returns a [`CommandNeed`], and the command waits. The *shell*, which
//! does the session's I/O, then gets that thing, and resumes the command with a [`NeedResult`].

use std::borrow::Cow;
use std::time::Duration;

use smallvec::SmallVec;

use super::RedisSessionEnd;
use super::flight::MachineFlight;
use super::input::{CommandDisposition, CommandExtent, ReceivedCommand};
use super::pending::{ReloadExposure, ReplyKind};
use super::resource::{CommandResource, CommandResources};
use crate::decide::rules::verdict::RequestClaims;
use crate::protocols::redis::classify::CommandEffect;
use crate::protocols::redis::error_reply::RedisRefusal;
use crate::protocols::redis::keys::CommandKeys;

/// All that is known of a command so far.
pub(super) struct CommandState<F> {
    pub(crate) stage: CommandStage,
    pub(crate) extent: CommandExtent,
    /// How often the command was retried, if it is a blocking pop.
    pub(crate) retries: u32,
    pub(crate) role: CommandRole,
    pub(crate) keys: CommandKeys,
    pub(crate) reply: ReplyKind,
    /// The command needs a slot among `max_connections`. It may not run on a spare connection beyond that limit.
    pub(crate) needs_slot: bool,
    pub(crate) request: AdmissionRequest,
    /// The command's permit to be sent. Until the command is admitted, this is a placeholder without a token check.
    pub(crate) flight: F,
    /// The command's token has become the new highest token of a resource.
    pub(crate) has_raised: bool,
    pub(crate) exposure: ReloadExposure,
    /// The command writes without a fence, and its duration is measured for `fencegate traffic`.
    pub(crate) is_timed: bool,
}

/// The next step of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CommandStage {
    Screen,
    Keys,
    Judge,
    Admit,
    /// The second half of `admit.rs`: an admitted write waits until its connection is recorded durably.
    Record,
    Send,
    /// A blocking pop was refused for the moment, and begins again.
    Retry,
}

/// What kind of command it is.
pub(super) enum CommandRole {
    Unknown,
    /// The command concerns only the connection. If the shell can't get what the command needs, the connection ends.
    Connection,
    /// `may_block`: one of the transaction's commands could block outside a transaction.
    Exec {
        may_block: bool,
    },
    /// The rules have judged it. `name` is in UTF-8, as the server's table has it.
    Data {
        name: SmallVec<u8, 32>,
        kind: CommandEffect,
    },
}

/// The tokens of a command or a transaction that have to be compared.
#[derive(Default)]
pub(crate) struct AdmissionRequest {
    pub(crate) resources: CommandResources,
    pub(crate) write: bool,
    /// How long it may wait.
    pub(crate) timeout: Duration,
}

/// The result of a stage.
pub(super) type StageResult = Result<StageOutcome, NotSent>;

pub(super) enum StageOutcome {
    Go(CommandStage),
    /// The command goes on with this stage when the shell has met its need.
    Wait(CommandNeed, CommandStage),
    Done(CommandDisposition),
}

/// Something that a command has to wait for. Only the shell can get it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CommandNeed {
    /// The connection to the server. Before some commands, the shell also asks the server for that connection's id.
    Server(ServerPurpose),
    /// The connection, and the server's command table.
    Table,
    /// The command's keys from the server, because the command table doesn't describe them.
    Keys,
    /// A slot among `max_connections`, in exchange for a spare connection.
    Slot,
    /// A flight for tokens that can't pass at once. A higher token has to be stored first, and older writes have to end.
    Flight,
    /// The durable record of this connection, so that it can be ended at the server later.
    Record,
    /// The reply to a `FENCE REPORT`.
    Report,
    /// A pause with jitter. It is never longer than `at_most`.
    Pause { about: Duration, at_most: Duration },
}

/// For which kind of command the server is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ServerPurpose {
    /// The command gives a password or a name, so a token may follow.
    Login,
    /// `MULTI`. After it, the server would only queue the gate's own queries.
    Multi,
    /// A command such as `ASKING`, which applies to the next command. No query of the gate may come between the two.
    Prefix,
    Other,
}

/// What the shell has got for a [`CommandNeed`].
pub(crate) enum NeedResult<F> {
    /// The shell has changed only the state of the connection.
    Ready,
    Keys(CommandKeys),
    Slot {
        has_raised: bool,
    },
    Flight {
        flight: F,
        has_raised: bool,
    },
    Report(Vec<u8>),
}

/// Why a command is not sent, or not yet.
pub(crate) enum NotSent {
    /// The gate refuses it.
    Refused(Box<RedisRefusal>),
    /// The client gets an error, as the server would write it.
    Error(Cow<'static, str>),
    /// Its keys have not come yet.
    NeedsMore,
    /// The command waits for a reply: to learn whether the client is authenticated, or because too much is in flight.
    AwaitsReplies,
    /// The whole session ends.
    End(RedisSessionEnd),
}

/// A command that waits for the shell.
pub(crate) struct WaitingCommand<F> {
    pub(crate) need: CommandNeed,
    pub(crate) received: ReceivedCommand,
    pub(super) command: CommandState<F>,
}

impl<F: MachineFlight> CommandState<F> {
    #[inline]
    pub(crate) fn new(extent: CommandExtent, retries: u32) -> Self {
        CommandState {
            stage: CommandStage::Screen,
            extent,
            retries,
            role: CommandRole::Unknown,
            keys: CommandKeys::Unknown,
            reply: ReplyKind::Plain,
            needs_slot: false,
            request: AdmissionRequest::default(),
            flight: F::unfenced(),
            has_raised: false,
            exposure: ReloadExposure::default(),
            is_timed: false,
        }
    }

    pub(crate) fn apply(&mut self, result: NeedResult<F>) {
        match result {
            NeedResult::Ready => {}
            NeedResult::Keys(keys) => self.keys = keys,
            NeedResult::Slot { has_raised } => self.has_raised = has_raised,
            NeedResult::Flight { flight, has_raised } => {
                self.flight = flight;
                self.has_raised |= has_raised;
            }
            NeedResult::Report(result) => self.reply = ReplyKind::Own(result),
        }
    }

    /// Its name and kind, once the rules have judged it.
    pub(crate) fn judged(&self) -> Option<(&str, CommandEffect)> {
        let CommandRole::Data { name, kind } = &self.role else {
            return None;
        };
        Some((str::from_utf8(name).expect("it was copied from a str"), *kind))
    }
}

impl<F> WaitingCommand<F> {
    pub(crate) fn request(&self) -> &AdmissionRequest {
        &self.command.request
    }

    /// Whether one of its tokens has become a resource's highest token while the command waited for a slot.
    pub(crate) fn has_raised(&self) -> bool {
        self.command.has_raised
    }
}

impl AdmissionRequest {
    pub(super) fn of(claims: &RequestClaims, write: bool) -> AdmissionRequest {
        AdmissionRequest {
            resources: CommandResource::all_of(claims),
            write,
            timeout: claims.drain_timeout(),
        }
    }

    pub(crate) fn has_token(&self) -> bool {
        self.resources.iter().any(CommandResource::has_token)
    }
}

impl From<RedisSessionEnd> for NotSent {
    fn from(end: RedisSessionEnd) -> NotSent {
        NotSent::End(end)
    }
}

impl From<RedisRefusal> for NotSent {
    fn from(error: RedisRefusal) -> NotSent {
        NotSent::Refused(Box::new(error))
    }
}
