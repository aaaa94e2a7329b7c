//! Finds the messages of a pipeline that may commit: a Query, a FunctionCall, the end of a COPY, a Sync outside a
//! transaction block, and the Execute of any statement that is not *plain*.
//!
//! If each of them waits for the earlier answers, a lost connection leaves at most one request that can take effect.
//! The server may run the plain statements that it has got, but rolls them back.

use std::hash::{DefaultHasher, Hasher};

use memchr::{memchr2, memmem};

use super::statements::take_name;
use super::{HEADER, PostgresConversation};
use crate::wire::conversation::{Activity, Conversation};

/// What one session has sent.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    unnamed: Kind,
    /// The named statements that are not plain. SQL's `PREPARE` makes only plain ones.
    named: Vec<(Name, Kind)>,
    /// There were more of them than can be kept.
    has_overflowed: bool,
    /// The portal of the last Bind. Any other one may commit.
    portal: (Name, Kind),
    block: Block,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Kind {
    /// It neither begins nor ends a transaction.
    Plain,
    Begin,
    #[default]
    MayCommit,
}

/// Whether the server will be in a transaction block when it has run all that it has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Block {
    #[default]
    Unknown,
    /// An error may make it skip the `BEGIN`, but then it also skips the rest of this batch.
    InThisBatch,
    Open,
}

/// The hash of a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Name(u64);

impl Pipeline {
    /// Whether the message that begins with `piece` may commit, and the server has not answered the earlier ones.
    #[inline]
    pub fn commits_ahead(&self, piece: &[u8], conversation: &PostgresConversation) -> bool {
        let Some((batches, executes)) = conversation.unanswered().filter(|_| !conversation.is_sending())
        else {
            return false;
        };
        let is_busy = batches > 0 || executes > 0;
        match piece[0] {
            // One statement and its Sync are one request.
            b'S' => self.block == Block::Unknown && (batches > 0 || executes > 1),
            b'Q' | b'F' | b'c' | b'f' => is_busy,
            b'E' => is_busy && self.executed(&piece[HEADER..]) == Kind::MayCommit,
            _ => false,
        }
    }

    /// Call this before the conversation notes the piece. A first piece has the names of its message.
    #[inline]
    pub fn note_sent(&mut self, piece: &[u8], conversation: &PostgresConversation) {
        if conversation.is_sending() {
            return;
        }
        if conversation.activity() == Activity::Idle {
            self.block = match conversation.in_transaction() {
                true => Block::Open,
                false => Block::Unknown,
            };
        }
        let body = &piece[HEADER..];
        match piece[0] {
            b'P' => self.parse(body),
            b'B' => self.portal = self.bound(body).unwrap_or_default(),
            b'C' => self.close(body),
            b'E' => match self.executed(body) {
                Kind::Begin if self.block == Block::Unknown => self.block = Block::InThisBatch,
                Kind::Begin | Kind::Plain => {}
                Kind::MayCommit => self.block = Block::Unknown,
            },
            b'S' if self.block == Block::Open => {}
            b'S' | b'Q' | b'F' => self.block = Block::Unknown,
            _ => {}
        }
    }

    fn parse(&mut self, mut body: &[u8]) {
        match (take_name(&mut body), Kind::of(body)) {
            (Some([]), kind) => self.unnamed = kind,
            (Some(name), kind) => self.set(Name::of(name), kind),
            (None, _) => {}
        }
    }

    fn close(&mut self, body: &[u8]) {
        if let Some(name) = body.strip_prefix(b"S").and_then(|mut rest| take_name(&mut rest)) {
            self.set(Name::of(name), Kind::Plain);
        }
    }

    fn set(&mut self, name: Name, kind: Kind) {
        self.named.retain(|(other, _)| *other != name);
        match kind {
            Kind::Plain => {}
            _ if self.named.len() < NAMED_MAX => self.named.push((name, kind)),
            _ => self.has_overflowed = true,
        }
    }

    fn bound(&self, mut body: &[u8]) -> Option<(Name, Kind)> {
        let portal = Name::of(take_name(&mut body)?);
        let kind = match take_name(&mut body)? {
            [] => self.unnamed,
            _ if self.has_overflowed => Kind::MayCommit,
            _ if self.named.is_empty() => Kind::Plain,
            name => {
                let name = Name::of(name);
                let found = self.named.iter().find(|(other, _)| *other == name);
                found.map_or(Kind::Plain, |(_, kind)| *kind)
            }
        };
        Some((portal, kind))
    }

    fn executed(&self, mut body: &[u8]) -> Kind {
        let (portal, kind) = self.portal;
        match take_name(&mut body).map(Name::of) == Some(portal) {
            true => kind,
            false => Kind::MayCommit,
        }
    }
}

impl Kind {
    /// The server takes only one statement in a Parse.
    fn of(text: &[u8]) -> Kind {
        let word = first_word(text);
        let is_among = |words: &[&str]| words.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
        if is_among(&PLAIN) {
            Kind::Plain
        } else if is_among(&["BEGIN", "START"]) {
            Kind::Begin
        } else {
            Kind::MayCommit
        }
    }
}

impl Name {
    fn of(name: &[u8]) -> Name {
        if name.is_empty() {
            return Name::default();
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(name);
        Name(hasher.finish())
    }
}

/// The first word behind white space, parentheses and simple comments. Empty if something else comes first.
fn first_word(mut text: &[u8]) -> &[u8] {
    loop {
        text = match text.trim_ascii_start() {
            [b'(', rest @ ..] => rest,
            [b'-', b'-', rest @ ..] => &rest[memchr2(b'\n', b'\r', rest).unwrap_or(rest.len())..],
            [b'/', b'*', rest @ ..] => match memmem::find(rest, b"*/") {
                // Comments can be nested.
                Some(end) if memmem::find(&rest[..=end], b"/*").is_none() => &rest[end + 2..],
                _ => return b"",
            },
            rest => return &rest[..rest.iter().take_while(|byte| byte.is_ascii_alphabetic()).count()],
        };
    }
}

const PLAIN: [&str; 12] = [
    "SELECT",
    "INSERT",
    "UPDATE",
    "DELETE",
    "MERGE",
    "WITH",
    "VALUES",
    "SET",
    "SHOW",
    "FETCH",
    "SAVEPOINT",
    "RELEASE",
];
const NAMED_MAX: usize = 1024;
