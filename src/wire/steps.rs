//! A minimal model of SQL, for rules with `scope: transaction`, under which a token counts for one transaction. The
//! gate reduces each statement to *steps*. It recognises only transaction control, settings, and a list of whole
//! statements that change nothing. Every other statement is [`SqlStep::Work`], which may write and is not parsed. The
//! parts for each dialect are in `postgres/steps.rs` and `mysql/steps.rs`.

use std::sync::Arc;

use smallvec::SmallVec;

/// What a message of a client does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum MessageSteps {
    /// It runs no statement of its own.
    Nothing,
    /// It prepares a statement with these steps.
    Prepares(Vec<SqlStep>),
    /// It runs these steps.
    Runs(Vec<SqlStep>),
    /// It sets this reserved name (one that carries a token or a resource) in a way that the gate can't read.
    SetsUnreadably(Vec<u8>),
    /// It detaches the transaction from the session, so that any session can commit it, as `PREPARE TRANSACTION` does.
    Detaches,
}

/// What a statement does. A statement without any effect, such as `SHOW`, has no step. Some statements have several.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum SqlStep {
    Begin,
    Commit,
    /// It first commits any open transaction, as MySQL's `BEGIN` does.
    ImplicitCommit,
    Rollback,
    /// It changes no data, but changes session state that a rollback would restore.
    Setting,
    /// It changes no data, but the transaction takes its snapshot.
    Read,
    /// It matches this entry in the rule's list of harmless statements. It counts as `Read` while the rule has the
    /// entry, and otherwise as `Work`. The entry is kept because a prepared statement can outlast a reload of the
    /// rules.
    Listed(Arc<[SqlLexeme]>),
    /// It gives a setting or a variable a value.
    Sets(SetOperation),
    /// It may do anything. What follows it was not read.
    Work,
}

/// An assignment to a setting or a variable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SetOperation {
    pub(crate) name: SqlOperand,
    pub(crate) value: SqlOperand,
    /// A boolean: whether the value lasts only until the end of the transaction.
    pub(crate) is_local: SqlOperand,
}

/// A value in a statement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum SqlOperand {
    Text(Vec<u8>),
    /// The parameter with this index, from 0.
    Parameter(usize),
    /// A null, or something that only the server can compute.
    Unknown,
}

impl SqlOperand {
    pub(crate) fn from_bool(is_true: bool) -> SqlOperand {
        SqlOperand::Text(vec![if is_true { b't' } else { b'f' }])
    }

    pub(crate) fn text(&self) -> Option<&[u8]> {
        match self {
            SqlOperand::Text(text) => Some(text),
            SqlOperand::Parameter(_) | SqlOperand::Unknown => None,
        }
    }

    pub(crate) fn is_true(&self) -> bool {
        let words = [&b"t"[..], b"true", b"on", b"y", b"yes", b"1"];
        self.text()
            .is_some_and(|text| words.iter().any(|word| word.eq_ignore_ascii_case(text)))
    }
}

/// Puts the values of parameters into the steps of a prepared statement.
pub(crate) fn bind(steps: &[SqlStep], parameter: impl Fn(usize) -> SqlOperand) -> Vec<SqlStep> {
    let value = |operand: &SqlOperand| match operand {
        SqlOperand::Parameter(index) => parameter(*index),
        other => other.clone(),
    };
    let bound = steps.iter().map(|step| match step {
        SqlStep::Sets(set) => SqlStep::Sets(SetOperation {
            name: value(&set.name),
            value: value(&set.value),
            is_local: value(&set.is_local),
        }),
        other => other.clone(),
    });
    bound.collect()
}

/// One lexeme. A word is in lower case, and a string has no quotes or escapes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SqlLexeme {
    pub(crate) kind: LexemeKind,
    pub(crate) text: SmallVec<u8, 24>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LexemeKind {
    Word,
    /// A name in quotes.
    Name,
    Text,
    Number,
    /// A placeholder: `$1` or `?`. The text has its digits, if it has any.
    Parameter,
    /// MySQL's `@name`.
    Variable,
    Sign,
    /// A string of which only the start is kept.
    LongText,
    /// A lexeme whose text is not known exactly, because it was truncated or has an unusual escape.
    Odd,
}

impl SqlLexeme {
    pub(super) fn new(kind: LexemeKind, text: &[u8]) -> SqlLexeme {
        let mut text = SmallVec::from(text);
        if kind == LexemeKind::Word {
            text.make_ascii_lowercase();
        }
        SqlLexeme { kind, text }
    }

    /// Whether it is this keyword or sign.
    pub(super) fn is(&self, word: &str) -> bool {
        matches!(self.kind, LexemeKind::Word | LexemeKind::Sign) && &self.text[..] == word.as_bytes()
    }

    pub(super) fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is(word))
    }
}

/// Takes these words from the front, if they are all there.
pub(super) fn eat(items: &mut &[SqlLexeme], words: &[&str]) -> bool {
    let has = items.len() >= words.len() && items.iter().zip(words).all(|(item, word)| item.is(word));
    if has {
        *items = &items[words.len()..];
    }
    has
}

/// Takes `AS name` from the front, if it is there.
pub(super) fn eat_alias(items: &mut &[SqlLexeme]) {
    if let [word, name, rest @ ..] = items
        && word.is("as")
        && matches!(name.kind, LexemeKind::Word | LexemeKind::Name | LexemeKind::Text)
    {
        *items = rest;
    }
}

/// Calls `take` with the lexemes and the bytes of each statement, until `take` returns false because it doesn't know
/// the statement. Returns the text from the first unknown statement on. `next` is a lexer: each call consumes and
/// returns one lexeme.
pub(super) fn each_statement(
    sql: &[u8],
    mut next: impl FnMut(&mut &[u8]) -> Option<SqlLexeme>,
    mut take: impl FnMut(&[SqlLexeme], &[u8]) -> bool,
) -> Option<&[u8]> {
    let mut unknown = sql;
    let mut rest = sql;
    let mut end = &b"\n;"[..];
    let mut items = Vec::new();
    let mut items_max = ITEMS_MAX;
    while !end.is_empty() {
        // Without a lexeme, the text ends inside a string or a comment.
        let Some(item) = next(&mut rest).or_else(|| next(&mut end)) else {
            return Some(unknown);
        };
        if !item.is(";") {
            if item.is("union") {
                items_max = UNION_ITEMS_MAX;
            }
            if items.len() == items_max || items.is_empty() && item.is_any(&WRITES) {
                return Some(unknown);
            }
            items.push(item);
        } else if items.is_empty() || take(&items, &unknown[..unknown.len() - rest.len()]) {
            items.clear();
            unknown = rest;
        } else {
            return Some(unknown);
        }
    }
    None
}

/// Replaces each *marker* in a text by spaces. A marker is a few words that a client adds to the statement that sets
/// its token. A server refuses these words, so the client gets an error if it bypasses the gate.
///
/// `marker_len` gets the lexemes, starting one before a possible marker, and returns how many belong to the marker.
/// `work_len` returns the length of a text from its first [`SqlStep::Work`] on. That part must not be changed.
pub(super) fn blank_markers(
    sql: &[u8],
    mut next: impl FnMut(&mut &[u8]) -> Option<SqlLexeme>,
    marker_len: impl Fn(&[SqlLexeme]) -> Option<usize>,
    work_len: impl FnOnce(&[u8]) -> usize,
) -> Option<Vec<u8>> {
    let mut rest = sql;
    let lexemes = std::iter::from_fn(|| Some((next(&mut rest)?, sql.len() - rest.len())));
    let (items, ends): (Vec<_>, Vec<_>) = lexemes.take(ITEMS_MAX).unzip();
    let mut plain = sql.to_vec();
    let mut last_end = None;
    for at in 0..items.len() {
        if let Some(len) = marker_len(&items[at..]) {
            plain[ends[at]..ends[at + len]].fill(b' ');
            last_end = Some(ends[at + len]);
        }
    }
    (last_end? + work_len(&plain) <= sql.len()).then_some(plain)
}

/// Whole statements that need no token.
#[derive(Clone, Debug, Default)]
pub(crate) struct HarmlessStatements(Vec<Arc<[SqlLexeme]>>);

impl HarmlessStatements {
    /// Parses the entries. `None` unless each text is one statement that could be harmless. `lexer` makes a new lexer
    /// for each text.
    pub(super) fn of<'a, L: FnMut(&mut &[u8]) -> Option<SqlLexeme>>(
        texts: impl IntoIterator<Item = &'a str>,
        lexer: impl Fn() -> L,
    ) -> Option<HarmlessStatements> {
        let mut all = Vec::new();
        for (index, text) in texts.into_iter().enumerate() {
            let unknown = each_statement(text.as_bytes(), lexer(), |items, _| {
                all.push(without_alias(items).into());
                true
            });
            if unknown.is_some() || all.len() != index + 1 {
                return None;
            }
        }
        Some(HarmlessStatements(all))
    }

    pub(super) fn has(&self, items: &[SqlLexeme]) -> bool {
        self.entry(without_alias(items)).is_some()
    }

    /// The step of a statement that is listed.
    pub(super) fn step(&self, items: &[SqlLexeme]) -> Option<SqlStep> {
        self.entry(without_alias(items)).cloned().map(SqlStep::Listed)
    }

    /// Whether this list has the entry of a [`SqlStep::Listed`], or a more general one.
    pub(crate) fn covers(&self, entry: &[SqlLexeme]) -> bool {
        self.entry(entry).is_some()
    }

    /// The entry that matches these lexemes. A parameter in an entry stands for any string, number or parameter.
    fn entry(&self, items: &[SqlLexeme]) -> Option<&Arc<[SqlLexeme]>> {
        let fits = |(listed, item): (&SqlLexeme, &SqlLexeme)| match listed.kind {
            LexemeKind::Parameter => matches!(
                item.kind,
                LexemeKind::Text | LexemeKind::LongText | LexemeKind::Number | LexemeKind::Parameter
            ),
            kind => listed == item && !matches!(kind, LexemeKind::LongText | LexemeKind::Odd),
        };
        let mut all = self.0.iter();
        all.find(|listed| listed.len() == items.len() && listed.iter().zip(items).all(fits))
    }
}

fn without_alias(items: &[SqlLexeme]) -> &[SqlLexeme] {
    let (start, mut end) = items.split_at(items.len().saturating_sub(2));
    eat_alias(&mut end);
    if end.is_empty() { start } else { items }
}

/// A statement with more lexemes is work.
const ITEMS_MAX: usize = 500;
/// The limit of lexemes after a `UNION`. It is enough for the query that describes 1,000 sequences.
const UNION_ITEMS_MAX: usize = 20_000;
/// A statement that begins with one of these is not read any further.
const WRITES: [&str; 6] = ["insert", "update", "delete", "replace", "merge", "copy"];
/// A message of up to this length is read whole before the server gets a part of it.
pub(crate) const BUFFERED_MESSAGE_MAX: usize = 1024 * 1024;
