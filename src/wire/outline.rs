//! Shortens an SQL statement for the error message with which the gate refuses it. The *outline* is one line, and
//! has no literals or comments, because they may be secret.

use std::collections::VecDeque;

use super::sql::is_space;
use super::steps::{LexemeKind, SqlLexeme};

/// The start of a text with `?` for each literal. `next` is a lexer: each call consumes and returns one lexeme.
pub(super) fn outline(sql: &[u8], mut next: impl FnMut(&mut &[u8]) -> Option<SqlLexeme>) -> String {
    // The outline stops at a backslash, because after it the session's settings decide where a string ends.
    let len = memchr::memchr(b'\\', sql).unwrap_or(sql.len());
    let text = [&sql[..len], b"\n;"].concat();
    let mut rest = &text[..];
    let mut shown = String::new();
    let mut start = 0;
    while let Some(item) = next(&mut rest) {
        if rest.is_empty() {
            return if len < sql.len() { shown + " ..." } else { shown };
        }
        let (before, taken) = text[..text.len() - rest.len()].split_at(start);
        start += taken.len();
        let is_apart = before
            .last()
            .into_iter()
            .chain(taken.first())
            .any(|byte| is_space(*byte))
            || item.kind == LexemeKind::Word && taken.len() > item.text.len();
        let part = lexeme(&item, taken);
        // A word right behind a string is the rest of a value whose quote was not escaped.
        if shown.len() + part.len() >= OUTLINE_LEN_MAX
            || !is_apart && item.kind == LexemeKind::Word && shown.ends_with('?')
        {
            break;
        }
        shown.extend((is_apart && !shown.is_empty()).then_some(' '));
        shown += &part;
        if item.is_any(&["password", "identified"]) {
            break;
        }
    }
    shown + " ..."
}

/// One lexeme as the outline shows it. `taken` are the bytes from the end of the previous lexeme to the end of this
/// one.
fn lexeme(item: &SqlLexeme, taken: &[u8]) -> String {
    let text = item.text.escape_ascii();
    match item.kind {
        // In MySQL, `0x1f` and `1e9` are words.
        LexemeKind::Word if !item.text.first().is_some_and(u8::is_ascii_digit) => taken
            [taken.len().saturating_sub(item.text.len())..]
            .escape_ascii()
            .to_string(),
        LexemeKind::Name => format!("\"{text}\""),
        LexemeKind::Text if taken.ends_with(b"`") => format!("`{text}`"),
        LexemeKind::Variable => format!("@{text}"),
        LexemeKind::Sign if taken.ends_with(b"@@") => "@@".into(),
        LexemeKind::Sign => text.to_string(),
        LexemeKind::Parameter if !item.text.is_empty() => format!("${text}"),
        LexemeKind::Word
        | LexemeKind::Text
        | LexemeKind::LongText
        | LexemeKind::Number
        | LexemeKind::Parameter
        | LexemeKind::Odd => "?".into(),
    }
}

/// The first bytes of the statements that a session has prepared most recently, each with its name or id. They are
/// kept so that the refusal of an execution can show its statement.
#[derive(Clone, Debug, Default)]
pub(super) struct PreparedTexts(VecDeque<(Vec<u8>, Vec<u8>)>);

impl PreparedTexts {
    pub(crate) fn keep(&mut self, name: &[u8], sql: &[u8]) {
        let same = self.0.iter().rposition(|(other, _)| other == name);
        let replaced = same.or((self.0.len() == TEXTS_MAX).then_some(0));
        let (mut key, mut text) = replaced.and_then(|at| self.0.remove(at)).unwrap_or_default();
        name.clone_into(&mut key);
        sql[..sql.len().min(TEXT_BYTES_MAX)].clone_into(&mut text);
        if let Some(last) = text.get_mut(TEXT_BYTES_MAX - 1) {
            // `outline` stops at a backslash, and appends "..." to show that something is missing.
            *last = b'\\';
        }
        self.0.push_back((key, text));
    }

    pub(crate) fn rename(&mut self, old: &[u8], new: &[u8]) {
        if let Some((name, _)) = self.0.iter_mut().rfind(|(name, _)| name == old) {
            new.clone_into(name);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.0
            .iter()
            .rfind(|(other, _)| other == name)
            .map(|(_, text)| &text[..])
    }
}

/// The longest outline. MySQL's clients keep only 512 bytes of an error.
const OUTLINE_LEN_MAX: usize = 240;
const TEXTS_MAX: usize = 128;
const TEXT_BYTES_MAX: usize = 512;
