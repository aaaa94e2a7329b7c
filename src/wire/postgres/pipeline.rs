//! Finds the messages that may commit when a PostgreSQL client pipelines its requests. These are a Query, a
//! FunctionCall, the end of a COPY, a Sync outside a transaction block, and the Execute of any statement that is
//! not *plain*. A plain statement, such as `INSERT`, neither begins nor ends a transaction.
//!
//! The gate holds each such message back until the earlier responses have come. A lost connection then leaves at
//! most one request that can take effect. The server may still run the plain statements that it has received, but
//! rolls them back.

use std::hash::{DefaultHasher, Hasher};

use memchr::{memchr2, memmem};

use super::statements::take_name;
use super::{HEADER, PostgresConversation};
use crate::wire::conversation::{ServerActivity, SqlConversation};

/// Tracks which statements and portals of one session may commit.
#[derive(Debug, Default)]
pub(crate) struct PostgresPipeline {
    /// The effect of the unnamed prepared statement.
    unnamed: CommitEffect,
    /// The named statements that are not plain. SQL's `PREPARE` makes only plain ones.
    named: Vec<(NameHash, CommitEffect)>,
    /// There were more such statements than `named` can hold, so every named statement may commit.
    has_overflowed: bool,
    /// The portal of the last Bind. The Execute of any other portal is assumed to commit.
    portal: (NameHash, CommitEffect),
    block: TransactionBlock,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum CommitEffect {
    /// It neither begins nor ends a transaction.
    Plain,
    Begin,
    #[default]
    MayCommit,
}

/// Whether the server will be in a transaction block after it has run all messages that it has received.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum TransactionBlock {
    #[default]
    Unknown,
    /// A `BEGIN` was sent since the last Sync. If an error makes the server skip it, the server also skips all other
    /// messages up to the next Sync.
    InThisBatch,
    Open,
}

/// The hash of a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct NameHash(u64);

impl PostgresPipeline {
    /// Whether the message that begins with `piece` has to be held back: it may commit, and the server has not
    /// answered the earlier messages.
    #[inline]
    pub(crate) fn must_hold_back(&self, piece: &[u8], conversation: &PostgresConversation) -> bool {
        let Some((batches, executes)) = conversation.unanswered().filter(|_| !conversation.is_sending())
        else {
            return false;
        };
        let is_busy = batches > 0 || executes > 0;
        match piece[0] {
            // One statement and its Sync are one request.
            b'S' => self.block == TransactionBlock::Unknown && (batches > 0 || executes > 1),
            b'Q' | b'F' | b'c' | b'f' => is_busy,
            b'E' => is_busy && self.effect_of_execute(&piece[HEADER..]) == CommitEffect::MayCommit,
            _ => false,
        }
    }

    /// Records a piece that goes to the server. Call this before the conversation records it. The first piece of a
    /// message must contain the message's names.
    #[inline]
    pub(crate) fn record_sent(&mut self, piece: &[u8], conversation: &PostgresConversation) {
        if conversation.is_sending() {
            return;
        }
        if conversation.activity() == ServerActivity::Idle {
            self.block = match conversation.in_transaction() {
                true => TransactionBlock::Open,
                false => TransactionBlock::Unknown,
            };
        }
        let body = &piece[HEADER..];
        match piece[0] {
            b'P' => self.parse(body),
            b'B' => self.portal = self.effect_of_bind(body).unwrap_or_default(),
            b'C' => self.close(body),
            b'E' => match self.effect_of_execute(body) {
                CommitEffect::Begin if self.block == TransactionBlock::Unknown => {
                    self.block = TransactionBlock::InThisBatch
                }
                CommitEffect::Begin | CommitEffect::Plain => {}
                CommitEffect::MayCommit => self.block = TransactionBlock::Unknown,
            },
            b'S' if self.block == TransactionBlock::Open => {}
            b'S' | b'Q' | b'F' => self.block = TransactionBlock::Unknown,
            _ => {}
        }
    }

    fn parse(&mut self, mut body: &[u8]) {
        match (take_name(&mut body), CommitEffect::of(body)) {
            (Some([]), kind) => self.unnamed = kind,
            (Some(name), kind) => self.set(NameHash::of(name), kind),
            (None, _) => {}
        }
    }

    fn close(&mut self, body: &[u8]) {
        if let Some(name) = body.strip_prefix(b"S").and_then(|mut rest| take_name(&mut rest)) {
            self.set(NameHash::of(name), CommitEffect::Plain);
        }
    }

    fn set(&mut self, name: NameHash, kind: CommitEffect) {
        self.named.retain(|(other, _)| *other != name);
        match kind {
            CommitEffect::Plain => {}
            _ if self.named.len() < NAMED_MAX => self.named.push((name, kind)),
            _ => self.has_overflowed = true,
        }
    }

    fn effect_of_bind(&self, mut body: &[u8]) -> Option<(NameHash, CommitEffect)> {
        let portal = NameHash::of(take_name(&mut body)?);
        let kind = match take_name(&mut body)? {
            [] => self.unnamed,
            _ if self.has_overflowed => CommitEffect::MayCommit,
            _ if self.named.is_empty() => CommitEffect::Plain,
            name => {
                let name = NameHash::of(name);
                let found = self.named.iter().find(|(other, _)| *other == name);
                found.map_or(CommitEffect::Plain, |(_, kind)| *kind)
            }
        };
        Some((portal, kind))
    }

    fn effect_of_execute(&self, mut body: &[u8]) -> CommitEffect {
        let (portal, kind) = self.portal;
        match take_name(&mut body).map(NameHash::of) == Some(portal) {
            true => kind,
            false => CommitEffect::MayCommit,
        }
    }
}

impl CommitEffect {
    /// Classifies the text of a Parse by its first word. The server accepts only one statement there.
    fn of(text: &[u8]) -> CommitEffect {
        let word = first_word(text);
        let is_among = |words: &[&str]| words.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
        if is_among(&PLAIN_VERBS) {
            CommitEffect::Plain
        } else if is_among(&["BEGIN", "START"]) {
            CommitEffect::Begin
        } else {
            CommitEffect::MayCommit
        }
    }
}

impl NameHash {
    fn of(name: &[u8]) -> NameHash {
        if name.is_empty() {
            return NameHash::default();
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(name);
        NameHash(hasher.finish())
    }
}

/// The first word behind white space, parentheses and simple comments. Empty if something else comes first.
fn first_word(mut text: &[u8]) -> &[u8] {
    loop {
        text = match text.trim_ascii_start() {
            [b'(', rest @ ..] => rest,
            [b'-', b'-', rest @ ..] => &rest[memchr2(b'\n', b'\r', rest).unwrap_or(rest.len())..],
            [b'/', b'*', rest @ ..] => match memmem::find(rest, b"*/") {
                // Comments can be nested, and a nested comment is not parsed here.
                Some(end) if memmem::find(&rest[..=end], b"/*").is_none() => &rest[end + 2..],
                _ => return b"",
            },
            rest => return &rest[..rest.iter().take_while(|byte| byte.is_ascii_alphabetic()).count()],
        };
    }
}

const PLAIN_VERBS: [&str; 12] = [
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
