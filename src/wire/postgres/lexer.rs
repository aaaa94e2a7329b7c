//! A streaming lexer for PostgreSQL's SQL. It splits a text into *lexemes* (words, strings and signs) as the server
//! does. The gate uses it to find statements that set a token, without being misled by strings or comments. The
//! text may arrive in any pieces, and only the start of each lexeme is kept.

use std::borrow::Cow;

use memchr::{memchr, memchr2};

use crate::wire::MalformedError;
use crate::wire::sql::{ClientEncoding, KEPT_MAX, LexemePrefix, StringSyntax, is_in_word, is_space};

/// The kind of a lexeme. Its text is in [`PostgresLexer::text`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PostgresLexeme {
    /// A keyword, or a name without quotes.
    Word,
    /// A name in double quotes.
    Name,
    String,
    Number,
    /// `$1`. The text has the digits.
    Parameter,
    Sign(u8),
}

/// The state between two bytes of one text.
#[derive(Clone, Debug, Default)]
pub(crate) struct PostgresLexer {
    /// The last lexeme, without its quotes. Its escapes are not resolved.
    pub(crate) text: LexemePrefix,
    /// The escapes that the last string or name can have.
    pub(crate) escapes: StringEscapes,
    syntax: StringSyntax,
    state: PostgresLexerState,
    /// The next byte is the second one of a two-byte character.
    is_in_pair: bool,
    /// The delimiter of a string in dollar quotes.
    tag: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum StringEscapes {
    #[default]
    None,
    /// As in `E'\n'`.
    Backslash,
    /// As in `U&'\000A'`.
    Unicode,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum PostgresLexerState {
    #[default]
    Between,
    Word,
    Number,
    Parameter,
    /// After a `-` or a `/`, which may begin a comment.
    After(u8),
    LineComment,
    Comment {
        depth: u32,
        last: u8,
    },
    /// After `U&`.
    Ampersand,
    /// Inside these quotes.
    Quoted(u8),
    Backslash,
    /// After a quote, which ends the lexeme unless it is doubled.
    AfterQuote(u8),
    /// In the white space after a string. If a line break and another string follow, both form one string.
    Gap {
        has_newline: bool,
        dashes: u8,
    },
    DollarTag,
    /// Inside dollar quotes, after this many bytes of the closing delimiter.
    DollarQuoted(usize),
}

/// What a byte does to the present lexeme.
enum LexerTransition {
    Continues,
    /// The byte is the last one of this lexeme.
    Ends(PostgresLexeme),
    /// The byte is not consumed, and is read again in the new state. A lexeme may have ended before the byte.
    Reread(Option<PostgresLexeme>),
}

impl PostgresLexer {
    /// Begins another text.
    pub(crate) fn restart(&mut self, syntax: StringSyntax) {
        self.syntax = syntax;
        self.state = PostgresLexerState::Between;
        self.is_in_pair = false;
    }

    /// Consumes bytes up to the end of the next lexeme. `None` if they end before it.
    ///
    /// # Errors
    /// The end of a string can't be found with bounded memory.
    #[inline]
    pub(crate) fn next(&mut self, bytes: &mut &[u8]) -> Result<Option<PostgresLexeme>, MalformedError> {
        loop {
            self.take_run(bytes);
            let Some((&byte, rest)) = bytes.split_first() else {
                return Ok(None);
            };
            let mut is_in_pair = self.is_in_pair;
            let lexeme = match self.step(self.syntax.encoding.mask_trail_byte(byte, &mut is_in_pair))? {
                LexerTransition::Reread(None) => continue,
                LexerTransition::Reread(lexeme) => return Ok(lexeme),
                LexerTransition::Continues => None,
                LexerTransition::Ends(lexeme) => Some(lexeme),
            };
            *bytes = rest;
            self.is_in_pair = is_in_pair;
            if lexeme.is_some() {
                return Ok(lexeme);
            }
        }
    }

    /// The text of the last lexeme, with the escapes resolved. Unicode escapes begin with a backslash.
    pub(crate) fn value(&self) -> Cow<'_, [u8]> {
        let text = self.text.bytes();
        match self.escapes {
            StringEscapes::Backslash if text.contains(&b'\\') => resolve_backslashes(text).into(),
            StringEscapes::Unicode => resolve_unicode(text, b'\\').into(),
            StringEscapes::None | StringEscapes::Backslash => text.into(),
        }
    }

    /// A fast path: consumes in one step all bytes that can't end the present word or string.
    #[inline]
    fn take_run(&mut self, bytes: &mut &[u8]) {
        let end = match self.state {
            _ if self.syntax.encoding != ClientEncoding::Ascii => return,
            PostgresLexerState::Word => bytes.iter().position(|byte| !is_in_word(*byte)),
            PostgresLexerState::Quoted(quote) => memchr2(quote, b'\\', bytes),
            PostgresLexerState::DollarQuoted(0) => memchr(b'$', bytes),
            _ => return,
        };
        let (run, rest) = bytes.split_at(end.unwrap_or(bytes.len()));
        self.text.extend(run);
        *bytes = rest;
    }

    #[inline]
    fn step(&mut self, byte: u8) -> Result<LexerTransition, MalformedError> {
        Ok(match (self.state, byte) {
            (PostgresLexerState::Between, _) => self.begin(byte),

            (PostgresLexerState::Word, _) if is_in_word(byte) => self.keep(byte, PostgresLexerState::Word),
            (PostgresLexerState::Word, b'\'') if self.text.is("e") => {
                self.open(byte, StringEscapes::Backslash)
            }
            (PostgresLexerState::Word, b'\'') if self.text.is("b") || self.text.is("x") => {
                self.open(byte, StringEscapes::None)
            }
            (PostgresLexerState::Word, b'&') if self.text.is("u") => {
                self.transition_to(PostgresLexerState::Ampersand)
            }
            (PostgresLexerState::Ampersand, b'\'' | b'"') => self.open(byte, StringEscapes::Unicode),
            (PostgresLexerState::Word | PostgresLexerState::Ampersand, _) => {
                self.end_before(PostgresLexeme::Word)
            }
            (PostgresLexerState::Number, b'.' | b'_') => self.keep(byte, PostgresLexerState::Number),
            (PostgresLexerState::Number, _) if byte.is_ascii_alphanumeric() => {
                self.keep(byte, PostgresLexerState::Number)
            }
            (PostgresLexerState::Number, _) => self.end_before(PostgresLexeme::Number),
            (PostgresLexerState::Parameter, b'0'..=b'9') => self.keep(byte, PostgresLexerState::Parameter),
            (PostgresLexerState::Parameter, _) => self.end_before(PostgresLexeme::Parameter),

            (PostgresLexerState::After(b'-'), b'-') => self.transition_to(PostgresLexerState::LineComment),
            (PostgresLexerState::After(b'/'), b'*') => {
                self.transition_to(PostgresLexerState::Comment { depth: 1, last: 0 })
            }
            (PostgresLexerState::After(sign), _) => self.end_before(PostgresLexeme::Sign(sign)),
            (PostgresLexerState::LineComment, b'\n' | b'\r') => {
                self.transition_to(PostgresLexerState::Between)
            }
            (PostgresLexerState::LineComment, _) => LexerTransition::Continues,
            (PostgresLexerState::Comment { depth, last }, _) => {
                self.transition_to(in_comment(depth, last, byte))
            }

            (PostgresLexerState::Quoted(quote), _) if byte == quote => {
                self.transition_to(PostgresLexerState::AfterQuote(quote))
            }
            (PostgresLexerState::Quoted(_), b'\\') if self.escapes == StringEscapes::Backslash => {
                self.keep(byte, PostgresLexerState::Backslash)
            }
            (PostgresLexerState::Quoted(quote), _) => self.keep(byte, PostgresLexerState::Quoted(quote)),
            (PostgresLexerState::Backslash, _) => self.keep(byte, PostgresLexerState::Quoted(b'\'')),
            (PostgresLexerState::AfterQuote(quote), _) if byte == quote => {
                self.keep(byte, PostgresLexerState::Quoted(quote))
            }
            (PostgresLexerState::AfterQuote(b'"'), _) => self.end_before(PostgresLexeme::Name),
            (PostgresLexerState::AfterQuote(_), _) => self.in_gap(false, 0, byte),
            (PostgresLexerState::Gap { has_newline, dashes }, _) => self.in_gap(has_newline, dashes, byte),

            (PostgresLexerState::DollarTag, _) => self.in_tag(byte)?,
            (PostgresLexerState::DollarQuoted(matched), _) => self.in_dollars(matched, byte),
        })
    }

    #[inline]
    fn begin(&mut self, byte: u8) -> LexerTransition {
        self.text.clear();
        self.escapes = StringEscapes::None;
        match byte {
            _ if is_space(byte) => LexerTransition::Continues,
            b'0'..=b'9' => self.keep(byte, PostgresLexerState::Number),
            b'$' => self.keep(byte, PostgresLexerState::DollarTag),
            _ if is_in_word(byte) => self.keep(byte, PostgresLexerState::Word),
            b'\'' if self.syntax.has_escapes => self.open(byte, StringEscapes::Backslash),
            b'\'' | b'"' => self.open(byte, StringEscapes::None),
            b'-' | b'/' => self.transition_to(PostgresLexerState::After(byte)),
            _ => LexerTransition::Ends(PostgresLexeme::Sign(byte)),
        }
    }

    fn in_gap(&mut self, has_newline: bool, dashes: u8, byte: u8) -> LexerTransition {
        let gap = |has_newline, dashes| PostgresLexerState::Gap { has_newline, dashes };
        match (dashes, byte) {
            (0 | 1, b'-') => self.transition_to(gap(has_newline, dashes + 1)),
            (1, _) => {
                self.state = PostgresLexerState::After(b'-');
                LexerTransition::Reread(Some(PostgresLexeme::String))
            }
            (_, b'\n' | b'\r') => self.transition_to(gap(true, 0)),
            (0, b'\'') if has_newline => self.transition_to(PostgresLexerState::Quoted(byte)),
            (0, _) if !is_space(byte) => self.end_before(PostgresLexeme::String),
            _ => self.transition_to(gap(has_newline, dashes)),
        }
    }

    fn in_tag(&mut self, byte: u8) -> Result<LexerTransition, MalformedError> {
        Ok(match byte {
            b'0'..=b'9' if self.text.is("$") => {
                self.text.clear();
                self.keep(byte, PostgresLexerState::Parameter)
            }
            b'$' if self.text.bytes().len() >= KEPT_MAX => {
                return Err(MalformedError("the tag of a string in dollar quotes is too long"));
            }
            b'$' => {
                self.tag = [self.text.bytes(), b"$"].concat();
                self.text.clear();
                self.transition_to(PostgresLexerState::DollarQuoted(0))
            }
            _ if is_in_word(byte) => self.keep(byte, PostgresLexerState::DollarTag),
            _ => self.end_before(PostgresLexeme::Sign(b'$')),
        })
    }

    fn in_dollars(&mut self, matched: usize, byte: u8) -> LexerTransition {
        self.text.push(byte);
        if byte != self.tag[matched] {
            return self.transition_to(PostgresLexerState::DollarQuoted((byte == b'$').into()));
        }
        if matched + 1 < self.tag.len() {
            return self.transition_to(PostgresLexerState::DollarQuoted(matched + 1));
        }
        self.text.drop_last(self.tag.len());
        self.state = PostgresLexerState::Between;
        LexerTransition::Ends(PostgresLexeme::String)
    }

    fn open(&mut self, quote: u8, escapes: StringEscapes) -> LexerTransition {
        self.text.clear();
        self.escapes = escapes;
        self.transition_to(PostgresLexerState::Quoted(quote))
    }

    fn keep(&mut self, byte: u8, state: PostgresLexerState) -> LexerTransition {
        self.text.push(byte);
        self.transition_to(state)
    }

    fn transition_to(&mut self, state: PostgresLexerState) -> LexerTransition {
        self.state = state;
        LexerTransition::Continues
    }

    fn end_before(&mut self, lexeme: PostgresLexeme) -> LexerTransition {
        self.state = PostgresLexerState::Between;
        LexerTransition::Reread(Some(lexeme))
    }
}

/// The state after one byte inside a block comment. Such comments can be nested.
fn in_comment(depth: u32, last: u8, byte: u8) -> PostgresLexerState {
    let (depth, last) = match (last, byte) {
        (b'*', b'/') if depth == 1 => return PostgresLexerState::Between,
        (b'*', b'/') => (depth - 1, 0),
        (b'/', b'*') => (depth.saturating_add(1), 0),
        _ => (depth, byte),
    };
    PostgresLexerState::Comment { depth, last }
}

/// Resolves the escapes of `E'…'`.
fn resolve_backslashes(mut text: &[u8]) -> Vec<u8> {
    let mut value = Vec::new();
    while let Some(&byte) = text.split_off_first() {
        let Some(&kind) = text.first().filter(|_| byte == b'\\') else {
            value.push(byte);
            continue;
        };
        if let Some(code) = take_number(&mut text, 8, 3) {
            value.push(code as u8);
            continue;
        }
        text = &text[1..];
        match kind {
            b'x' => value.push(take_number(&mut text, 16, 2).map_or(kind, |code| code as u8)),
            b'u' => push_character(&mut value, take_number(&mut text, 16, 4)),
            b'U' => push_character(&mut value, take_number(&mut text, 16, 8)),
            _ => value.push(memchr(kind, b"bfnrtv").map_or(kind, |at| b"\x08\x0C\n\r\t\x0B"[at])),
        }
    }
    value
}

/// Resolves the escapes of `U&'…'` and `U&"…"`.
pub(crate) fn resolve_unicode(mut text: &[u8], escape: u8) -> Vec<u8> {
    let mut value = Vec::new();
    while let Some(&byte) = text.split_off_first() {
        match text.split_first() {
            _ if byte != escape => value.push(byte),
            Some((&next, rest)) if next == escape => {
                text = rest;
                value.push(escape);
            }
            Some((b'+', rest)) => {
                text = rest;
                push_character(&mut value, take_number(&mut text, 16, 6));
            }
            _ => push_character(&mut value, take_number(&mut text, 16, 4)),
        }
    }
    value
}

fn take_number(text: &mut &[u8], radix: u32, digits_max: usize) -> Option<u32> {
    let digits = text.iter().take(digits_max);
    let len = digits
        .take_while(|byte| char::from(**byte).is_digit(radix))
        .count();
    u32::from_str_radix(str::from_utf8(text.split_off(..len)?).ok()?, radix).ok()
}

/// Appends a character. Half of a surrogate pair becomes a byte that is not UTF-8, so that the value is visibly
/// invalid.
fn push_character(value: &mut Vec<u8>, code: Option<u32>) {
    match code.and_then(char::from_u32) {
        Some(character) => value.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        None => value.push(0xFF),
    }
}
