//! Takes the client's commands, and leads each one through its stages.
//!
//! A stage that lacks something returns a [`Need`], and the command goes to the shell as [`Waiting`]. No later command is
//! taken meanwhile, but the earlier ones go on. [`Machine::resume`] brings the command back with the shell's [`Answer`].

use std::borrow::Cow;
use std::time::{Duration, Instant};

use smallvec::SmallVec;

use super::context::Context;
use super::input::{Disposition, Extent, OWN_BYTES, Presence, Progress, Received};
use super::pending::{Exposure, ReplyKind};
use super::permit::Permit;
use super::resource::{Resource, Resources};
use super::{End, Machine, Stop};
use crate::decide::rules::redis::Notes;
use crate::decide::rules::verdict::Claims;
use crate::protocols::redis::classify::Kind;
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::keys::Keys;

/// All that is known of a command so far.
pub(super) struct Command<F> {
    stage: Stage,
    pub extent: Extent,
    /// How often it was put back, if it is a blocking pop.
    pub retries: u32,
    pub role: Role,
    pub keys: Keys,
    pub reply: ReplyKind,
    /// It may not run on a spare connection.
    pub needs_place: bool,
    pub request: Request,
    pub flight: F,
    pub has_raised: bool,
    pub exposure: Exposure,
    /// It writes without a fence, and `fencegate traffic` wants its time.
    pub is_timed: bool,
}

/// The next step of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    Screen,
    Keys,
    Judge,
    Admit,
    /// The second half of `admit.rs`: the command has its flight.
    Record,
    Send,
    /// A blocking pop was refused for the moment, and begins again.
    Retry,
}

/// What kind of command it is.
pub(super) enum Role {
    Unknown,
    /// It concerns only the connection.
    Connection,
    /// `may_block`: one of the transaction's commands could block outside a transaction.
    Exec {
        may_block: bool,
    },
    /// The rules have judged it. `name` is in UTF-8, as the server's table has it.
    Data {
        name: SmallVec<[u8; 32]>,
        kind: Kind,
    },
}

/// The tokens of a command or a transaction that have to be compared.
#[derive(Default)]
pub(crate) struct Request {
    pub resources: Resources,
    pub write: bool,
    /// How long it may wait.
    pub timeout: Duration,
}

/// The result of a stage.
pub(super) type Step = Result<Next, NotSent>;

pub(super) enum Next {
    Go(Stage),
    /// The command goes on with this stage when the shell has met its need.
    Wait(Need, Stage),
    Done(Disposition),
}

/// What only the shell can get, because it takes time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    /// The connection to the server. If the time is right, the shell also asks who that connection is.
    Server(Purpose),
    /// The connection, and the server's command table.
    Table,
    /// The keys of a command that the table can't tell.
    Keys,
    /// A place among `max_connections`, in exchange for a spare connection.
    Place,
    /// A flight for tokens that are not open: they raise their marks, and wait for older writes.
    Flight,
    /// The durable record of this connection, so that it can be ended at the server later.
    Record,
    /// The answer to a `FENCE REPORT`.
    Report,
    /// About so much time, but no more than `at_most`.
    Pause { about: Duration, at_most: Duration },
}

/// For which kind of command the server is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// It gives a password or a name, so a token may follow.
    Login,
    /// The server would queue the gate's questions behind it.
    Multi,
    /// It counts for the server's next command, which must not be a question of the gate.
    Prefix,
    Other,
}

/// What the shell has got for a [`Need`].
pub(crate) enum Answer<F> {
    /// The command needs nothing for itself.
    Ready,
    Keys(Keys),
    Place {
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
    Refused(Box<ErrorReply>),
    /// The client gets an error, as the server would write it.
    Error(Cow<'static, str>),
    /// Its keys have not come yet.
    NeedsMore,
    /// Only a reply tells whether the client is authenticated, or the command would be too far ahead of the replies.
    AwaitsReplies,
    /// The whole session ends.
    End(End),
}

/// A command that waits for the shell.
pub(crate) struct Waiting<F> {
    pub need: Need,
    pub received: Received,
    command: Command<F>,
}

/// How far the machine has come with the client's bytes.
pub(crate) enum Taken<F> {
    Nothing,
    Something,
    Waiting(Box<Waiting<F>>),
}

impl<C: Context> Machine<'_, C> {
    /// Takes what the client has sent, as far as possible. `takes_replies`: there is room for the client's replies.
    pub fn take_commands(&mut self, takes_replies: bool, now: Instant) -> Result<Taken<C::Flight>, End> {
        self.now = now;
        let mut taken = Taken::Nothing;
        while self.may_take(takes_replies) {
            let next = match self.input.progress {
                Progress::Commands => self.take_command()?,
                Progress::Streaming | Progress::Skipping => self.take_piece().into(),
            };
            match next {
                Taken::Nothing => break,
                Taken::Something => taken = next,
                Taken::Waiting(_) => return Ok(next),
            }
        }
        // Its `EXEC` has not come with it, or was refused.
        self.outbox.release_multi();
        // Don't wait if the rest of a command will never come, or if the client of a blocked command has left.
        if self.input.presence == Presence::HalfClosed {
            let is_cut_off = self.input.progress != Progress::Commands
                && self.has_room(takes_replies)
                && matches!(taken, Taken::Nothing);
            if is_cut_off || self.pending.is_blocked() {
                self.input.presence = Presence::Gone;
                taken = Taken::Something;
            }
        }
        Ok(taken)
    }

    /// Goes on with a command that has waited. Call [`Machine::take_commands`] when it waits no more.
    pub fn resume(
        &mut self,
        waiting: Waiting<C::Flight>,
        answer: Result<Answer<C::Flight>, NotSent>,
        now: Instant,
    ) -> Result<Taken<C::Flight>, End> {
        self.now = now;
        let mut command = waiting.command;
        let failure = answer.map(|answer| command.learn(answer)).err();
        // The next commands are meant for a transaction, a database or a user that the connection doesn't
        // have. They must not reach the server if it is back by then.
        self.is_ending |= failure.is_some() && matches!(command.role, Role::Connection);
        self.advance(waiting.received, command, failure)
    }

    fn take_command(&mut self) -> Result<Taken<C::Flight>, End> {
        let retries = std::mem::take(&mut self.input.retries);
        // An element for a client that has left would be lost. After a stop, libraries connect again.
        let drops_pop = retries > 0 && (self.input.has_ended() || self.stop != Stop::No);
        if drops_pop || self.config.disconnects_in_outages && self.stop == Stop::MomentIsOver {
            self.is_ending = true;
            return Ok(Taken::Something);
        }
        // The fast loop would keep the memory of a large command's words and claims.
        if self.input.held() <= OWN_BYTES && self.take_usual_commands() {
            return Ok(Taken::Something);
        }
        // Only a command that takes this way can change the connection's tokens.
        self.precedents.clear();
        match self.input.next_command() {
            Ok(Some(received)) => {
                let command = Command::new(received.extent(), retries);
                self.advance(received, command, None)
            }
            Ok(None) => Ok(Taken::Nothing),
            Err(error) => {
                self.refuse_unreadable(error);
                Ok(Taken::Something)
            }
        }
    }

    /// Runs the command's stages until it is done or has to wait. `failure` is why the shell could not meet its need.
    #[inline]
    fn advance(
        &mut self,
        received: Received,
        mut command: Command<C::Flight>,
        mut failure: Option<NotSent>,
    ) -> Result<Taken<C::Flight>, End> {
        let words = received.words();
        let disposition = loop {
            let step = match (failure.take(), command.stage) {
                (Some(not_sent), _) => Err(not_sent),
                (None, Stage::Screen) => self.screen(&mut command, &words),
                (None, Stage::Keys) => self.find_keys(&mut command, &words),
                (None, Stage::Judge) => self.judge(&mut command, &words),
                (None, Stage::Admit) => self.admit(&mut command),
                (None, Stage::Record) => Ok(self.record(&command)),
                (None, Stage::Send) => self.send(&mut command, &words, &received),
                (None, Stage::Retry) => Ok(Next::Done(Disposition::Answered)),
            };
            match step.or_else(|not_sent| self.reject(&command, &words, not_sent))? {
                Next::Go(stage) => command.stage = stage,
                Next::Done(disposition) => break disposition,
                Next::Wait(need, stage) => {
                    command.stage = stage;
                    drop(words);
                    let waiting = Waiting {
                        need,
                        received,
                        command,
                    };
                    return Ok(Taken::Waiting(Box::new(waiting)));
                }
            }
        };
        drop(words);
        if received.is_large() {
            self.notes = Notes::default();
        }
        self.input.take_back(received, disposition);
        if let (Stage::Retry, ReplyKind::Blocking(blocked)) = (command.stage, command.reply) {
            self.resume_pop(*blocked, command.retries);
        }
        Ok(matches!(disposition, Disposition::Sent | Disposition::Answered).into())
    }

    /// Whether another command may be taken, or more of the present one.
    #[inline]
    pub fn may_take(&self, takes_replies: bool) -> bool {
        // The rest of a command does not have to wait for earlier replies.
        let is_free = self.input.progress != Progress::Commands || !self.awaits_barrier();
        !self.input.is_empty() && is_free && self.has_room(takes_replies) && !self.waits_for_new_rules()
    }

    /// Whether the next command has to wait for a reply, because the reply decides what that command means.
    #[inline]
    fn awaits_barrier(&self) -> bool {
        let is_held = self.outbox.is_holding() && self.profile.transaction.is_none();
        self.pending.ends_with_barrier() || is_held
    }

    /// Whether there is room for more: among the pending replies, and in the buffers for the client and the server.
    #[inline]
    fn has_room(&self, takes_replies: bool) -> bool {
        !self.is_ending
            && self.input.presence != Presence::Gone
            && (takes_replies || self.takes_large_command())
            && !self.pending.is_full()
            && self.outbox.room() > 0
    }

    /// A large command goes on although earlier replies are unread. Otherwise it would keep its memory, and its rest would
    /// fill the backlog too.
    #[cold]
    pub fn takes_large_command(&self) -> bool {
        let needs_replies = self.pending.is_full() || self.awaits_barrier() || self.waits_for_new_rules();
        self.input.held() > OWN_BYTES && !needs_replies
    }
}

impl<F: Permit> Command<F> {
    #[inline]
    fn new(extent: Extent, retries: u32) -> Self {
        Command {
            stage: Stage::Screen,
            extent,
            retries,
            role: Role::Unknown,
            keys: Keys::Unknown,
            reply: ReplyKind::Plain,
            needs_place: false,
            request: Request::default(),
            flight: F::unfenced(),
            has_raised: false,
            exposure: Exposure::default(),
            is_timed: false,
        }
    }

    fn learn(&mut self, answer: Answer<F>) {
        match answer {
            Answer::Ready => {}
            Answer::Keys(keys) => self.keys = keys,
            Answer::Place { has_raised } => self.has_raised = has_raised,
            Answer::Flight { flight, has_raised } => {
                self.flight = flight;
                self.has_raised |= has_raised;
            }
            Answer::Report(answer) => self.reply = ReplyKind::Own(answer),
        }
    }

    /// Its name and kind, once the rules have judged it.
    pub fn judged(&self) -> Option<(&str, Kind)> {
        let Role::Data { name, kind } = &self.role else {
            return None;
        };
        Some((str::from_utf8(name).expect("it was copied from a str"), *kind))
    }
}

impl<F> Waiting<F> {
    pub fn request(&self) -> &Request {
        &self.command.request
    }

    /// Whether its tokens have raised a mark while it waited for a place.
    pub fn has_raised(&self) -> bool {
        self.command.has_raised
    }
}

impl Request {
    pub(super) fn of(claims: &Claims, write: bool) -> Request {
        Request {
            resources: Resource::all_of(claims),
            write,
            timeout: claims.drain_timeout(),
        }
    }

    pub fn has_token(&self) -> bool {
        self.resources.iter().any(Resource::has_token)
    }
}

impl<F> From<bool> for Taken<F> {
    fn from(took: bool) -> Self {
        if took { Taken::Something } else { Taken::Nothing }
    }
}

impl From<End> for NotSent {
    fn from(end: End) -> NotSent {
        NotSent::End(end)
    }
}

impl From<ErrorReply> for NotSent {
    fn from(error: ErrorReply) -> NotSent {
        NotSent::Refused(Box::new(error))
    }
}
