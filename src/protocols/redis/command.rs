//! Recognizes the Redis commands that the gate itself has to understand, because they change the state of the connection
//! or the form of its replies: `MULTI`, `AUTH`, `SUBSCRIBE`, the gate's own `FENCE`, and others. It also recognizes the
//! commands that may block. All other commands are looked up in the server's command table.

use smallvec::SmallVec;

/// A command that the gate itself has to understand. It has the same name on every server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConnectionCommand<'w> {
    /// `FENCE`, a command that the gate answers itself.
    Fence,
    Multi,
    Exec,
    Discard,
    Reset,
    Quit,
    Monitor,
    /// `CLIENT SETNAME`.
    SetName(&'w [u8]),
    /// `HELLO`, with the user and the name that it sets.
    Hello {
        user: Option<&'w [u8]>,
        name: Option<&'w [u8]>,
    },
    /// `AUTH`, with the user.
    Auth(&'w [u8]),
    /// `CLIENT REPLY`.
    ClientReply(&'w [u8]),
    /// A command that only concerns the connection, and touches no data.
    Harmless,
    /// `SUBSCRIBE`, `UNSUBSCRIBE` and their variants, with the number of names.
    Subscription(SubscriptionKind, usize),
    /// `SYNC` and `PSYNC`. After the reply the connection carries the server's writes, and no replies.
    Sync,
    /// `REPLCONF ACK`: a replica reports how far it has come. There is no reply.
    ReplicaAck,
}

/// A kind of `SUBSCRIBE` or `UNSUBSCRIBE`, and of its confirmations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SubscriptionKind {
    Subscribe,
    Unsubscribe,
    PatternSubscribe,
    PatternUnsubscribe,
    /// Shard channels. The server also ends these subscriptions by itself, so they can't be counted.
    Shard,
}

impl<'w> ConnectionCommand<'w> {
    /// Recognizes a command by its words. `None` for a command that only the server's command table describes.
    pub(crate) fn read(words: &[&'w [u8]]) -> Option<Self> {
        let first = lower(words.first()?);
        let word = |index: usize| words.get(index).copied();
        Some(match &first[..] {
            b"fence" => Self::Fence,
            b"multi" => Self::Multi,
            b"exec" => Self::Exec,
            b"discard" => Self::Discard,
            b"reset" => Self::Reset,
            b"quit" => Self::Quit,
            b"monitor" => Self::Monitor,
            b"hello" => hello(words),
            b"auth" => match words {
                [_, user, _] => Self::Auth(user),
                _ => Self::Auth(b"default"),
            },
            b"client" => match (&lower(word(1).unwrap_or_default())[..], words) {
                (b"setname", [_, _, name]) => Self::SetName(name),
                (b"reply", [_, _, how]) => Self::ClientReply(how),
                _ => Self::Harmless,
            },
            b"command" | b"select" | b"ping" | b"echo" => Self::Harmless,
            b"psync" | b"sync" => Self::Sync,
            b"replconf" if word(1).is_some_and(|word| word.eq_ignore_ascii_case(b"ack")) => Self::ReplicaAck,
            b"replconf" => Self::Harmless,
            other => Self::Subscription(SubscriptionKind::of(other)?, words.len() - 1),
        })
    }

    /// Whether the gate accepts the command in a transaction. It refuses names, users and subscriptions
    /// there, because they would take effect only with `EXEC`, or change the reply to it.
    pub(crate) fn is_allowed_in_transaction(self) -> bool {
        matches!(
            self,
            Self::Fence
                | Self::Multi
                | Self::Exec
                | Self::Discard
                | Self::Reset
                | Self::Quit
                | Self::Harmless
                | Self::ReplicaAck
        )
    }

    /// Says in words what the gate does with the command.
    fn explain(self) -> &'static str {
        match self {
            Self::Fence => "handled by the gate: from now on the connection presents this token",
            Self::Multi => {
                "passes: it begins a transaction, whose commands are compared as they come, and at EXEC"
            }
            Self::Exec => {
                "the tokens for all resources of the transaction are compared again, and higher ones raise their marks; if a token is stale, the transaction is discarded"
            }
            Self::Discard => "passes: it ends the transaction, and none of its commands run",
            Self::Reset => "passes: the connection presents no token from here on",
            Self::SetName(_) | Self::Hello { .. } | Self::Auth(_) => {
                "passes: if the client name has a token, the connection presents it from now on; if a rule has a pattern, the user name can have the token too"
            }
            Self::ClientReply(_) => {
                "handled by the gate: the server always replies, and the gate leaves the replies out"
            }
            Self::Quit | Self::Monitor | Self::Harmless | Self::Subscription(..) => {
                "passes: it is about the connection, and changes no data"
            }
            Self::Sync => {
                "reads all keys, so unmatched.reads decides; after that, the connection carries only the server's writes"
            }
            Self::ReplicaAck => "passes from a replica, and is dropped from everybody else",
        }
    }
}

impl SubscriptionKind {
    /// The kind of a command in lower case, or of the first word of a confirmation.
    pub(crate) fn of(word: &[u8]) -> Option<SubscriptionKind> {
        Some(match word {
            b"subscribe" => Self::Subscribe,
            b"unsubscribe" => Self::Unsubscribe,
            b"psubscribe" => Self::PatternSubscribe,
            b"punsubscribe" => Self::PatternUnsubscribe,
            b"ssubscribe" | b"sunsubscribe" => Self::Shard,
            _ => return None,
        })
    }
}

fn hello<'w>(words: &[&'w [u8]]) -> ConnectionCommand<'w> {
    let mut user = None;
    let mut name = None;
    let mut rest = words.get(2..).unwrap_or_default();
    loop {
        rest = match rest {
            [option, one, _, tail @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                user = Some(*one);
                tail
            }
            [option, one, tail @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                name = Some(*one);
                tail
            }
            _ => return ConnectionCommand::Hello { user, name },
        };
    }
}

/// Whether a command with these words may wait for other clients. `blocking` is its flag in the server's
/// table.
pub(crate) fn may_block(name: &str, blocking: bool, words: &[&[u8]]) -> bool {
    match name {
        "wait" | "waitaof" => true,
        "xread" | "xreadgroup" => words.iter().any(|word| {
            // The server reads the name of an option only up to a NUL.
            matches!(word.get(5), None | Some(0)) && word[..word.len().min(5)].eq_ignore_ascii_case(b"block")
        }),
        _ => blocking,
    }
}

/// A word in lower case. It is truncated to 64 bytes, which is more than any command's name has.
pub(crate) fn lower(word: &[u8]) -> SmallVec<u8, 32> {
    let mut lower: SmallVec<u8, 32> = SmallVec::from(&word[..word.len().min(64)]);
    lower.make_ascii_lowercase();
    lower
}

/// Says in words what the gate does with this command. `None` if the rules decide about it.
#[must_use]
pub(crate) fn explain(words: &[&[u8]]) -> Option<&'static str> {
    ConnectionCommand::read(words).map(ConnectionCommand::explain)
}
