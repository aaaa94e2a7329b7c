//! A command on its way through the stages: what is known of it, what a stage can decide, and what it can wait for.

use std::borrow::Cow;
use std::time::Duration;

use smallvec::SmallVec;

use super::End;
use super::input::{Disposition, Extent, Received};
use super::pending::{Exposure, ReplyKind};
use super::permit::Permit;
use super::resource::{Resource, Resources};
use crate::decide::rules::verdict::Claims;
use crate::protocols::redis::classify::Kind;
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::keys::Keys;

/// All that is known of a command so far.
pub(super) struct Command<F> {
    pub stage: Stage,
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
    /// It concerns only the connection. If the shell can't meet its need, the connection ends.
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

/// Something that a command has to wait for. Only the shell can get it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    /// The connection to the server. Before some commands, the shell also asks the server who that connection is.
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
    /// A pause with jitter. It is never longer than `at_most`.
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
    /// The shell has changed only the state of the connection.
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
    pub(super) command: Command<F>,
}

impl<F: Permit> Command<F> {
    #[inline]
    pub fn new(extent: Extent, retries: u32) -> Self {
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

    pub fn learn(&mut self, answer: Answer<F>) {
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
