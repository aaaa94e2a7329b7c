//! A streaming lexer for MySQL's SQL. It splits a text into *lexemes*: words, strings, user variables and signs.
//! The gate uses it to find statements that set a token, without being misled by strings or comments.
//!
//! The text may arrive in any pieces, and only the start of each lexeme is kept. The text of `/*! … */` counts as
//! SQL, whichever version it names.

use memchr::memchr2;

use crate::wire::sql::{ClientEncoding, LexemePrefix, StringSyntax, is_in_word, is_space};

/// The kind of a lexeme. Its text is in [`MysqlLexer::text`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MysqlLexeme {
    /// A keyword, a number, or a name without quotes.
    Word,
    /// A string, or a name in quotes.
    Quoted,
    /// `@name`.
    Variable,
    Sign(u8),
}

/// The state between two bytes of one text.
#[derive(Clone, Debug, Default)]
pub(crate) struct MysqlLexer {
    /// The last lexeme, without its quotes.
    pub(crate) text: LexemePrefix,
    /// How the next bytes are read.
    pub(crate) syntax: StringSyntax,
    /// `sql_mode` has `ANSI_QUOTES`: double quotes hold a name, which has no escapes.
    pub(crate) has_ansi_quotes: bool,
    /// The last lexeme has an escape that its text doesn't show exactly.
    pub(crate) is_inexact: bool,
    state: MysqlLexerState,
    is_variable: bool,
    /// The next byte is the second one of a two-byte character.
    is_in_pair: bool,
    /// Inside `/*! … */`.
    is_conditional: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum MysqlLexerState {
    #[default]
    Between,
    Word,
    /// After a sign that may be the first of two, as in `--`, `/*` or `@@`.
    After(u8),
    /// After `--`, which begins a comment only before white space.
    Dashes,
    LineComment,
    /// After `/*`, or after MariaDB's `/*M`.
    CommentStart,
    Version,
    Comment {
        last: u8,
    },
    /// Inside these quotes.
    Quoted(u8),
    Backslash(u8),
    /// After a quote, which ends the lexeme unless it is doubled.
    AfterQuote(u8),
}

impl MysqlLexer {
    /// Begins another text.
    pub(crate) fn restart(&mut self) {
        self.state = MysqlLexerState::Between;
        self.is_in_pair = false;
        self.is_conditional = false;
    }

    /// Consumes bytes up to the end of the next lexeme. `None` if they end before it.
    #[inline]
    pub(crate) fn next(&mut self, bytes: &mut &[u8]) -> Option<MysqlLexeme> {
        loop {
            if let (MysqlLexerState::Quoted(quote), ClientEncoding::Ascii) =
                (self.state, self.syntax.encoding)
            {
                let (run, rest) = bytes.split_at(memchr2(quote, b'\\', bytes).unwrap_or(bytes.len()));
                self.text.extend(run);
                *bytes = rest;
            }
            let (&byte, rest) = bytes.split_first()?;
            let mut is_in_pair = self.is_in_pair;
            let byte = self.syntax.encoding.mask_trail_byte(byte, &mut is_in_pair);
            if let Some(ended) = self.lexeme_ended_by(byte) {
                self.state = MysqlLexerState::Between;
                return Some(ended);
            }
            *bytes = rest;
            self.is_in_pair = is_in_pair;
            if let Some(sign) = self.take(byte) {
                return Some(sign);
            }
        }
    }

    /// If this byte doesn't belong to the present lexeme, returns that lexeme, which has then ended.
    #[inline]
    fn lexeme_ended_by(&self, byte: u8) -> Option<MysqlLexeme> {
        let or_variable = |lexeme| {
            if self.is_variable {
                MysqlLexeme::Variable
            } else {
                lexeme
            }
        };
        match (self.state, byte) {
            (MysqlLexerState::Word, b'.') if self.is_variable => None,
            (MysqlLexerState::Word, _) if !is_in_word(byte) => Some(or_variable(MysqlLexeme::Word)),
            (MysqlLexerState::AfterQuote(quote), _) if byte != quote => {
                Some(or_variable(MysqlLexeme::Quoted))
            }
            (MysqlLexerState::After(b'-'), b'-')
            | (MysqlLexerState::After(b'/'), b'*')
            | (MysqlLexerState::After(b'*'), b'/') => None,
            (MysqlLexerState::After(b'@'), b'@' | b'\'' | b'"' | b'`' | b'.') => None,
            (MysqlLexerState::After(b'@'), _) if is_in_word(byte) => None,
            (MysqlLexerState::After(sign), _) => Some(MysqlLexeme::Sign(sign)),
            (MysqlLexerState::Dashes, _) if byte > b' ' && !matches!(byte, b'-' | 0x7F) => {
                Some(MysqlLexeme::Sign(b'-'))
            }
            _ => None,
        }
    }

    /// Consumes a byte. If the byte is a sign that forms a lexeme by itself, returns that lexeme.
    #[inline]
    fn take(&mut self, byte: u8) -> Option<MysqlLexeme> {
        self.state = match (self.state, byte) {
            (MysqlLexerState::Version, b'0'..=b'9') => MysqlLexerState::Version,
            (MysqlLexerState::Between | MysqlLexerState::Version, _) => return self.begin(byte, false),
            (MysqlLexerState::Word, _) => self.keep(byte, MysqlLexerState::Word),
            // `@@` begins a variable of the server.
            (MysqlLexerState::After(b'@'), b'@') => {
                self.state = MysqlLexerState::Between;
                return Some(MysqlLexeme::Sign(byte));
            }
            (MysqlLexerState::After(b'@'), _) => return self.begin(byte, true),

            (MysqlLexerState::After(b'-'), _) | (MysqlLexerState::Dashes, b'-') => MysqlLexerState::Dashes,
            (MysqlLexerState::Dashes | MysqlLexerState::LineComment, b'\n') => MysqlLexerState::Between,
            (MysqlLexerState::Dashes | MysqlLexerState::LineComment, _) => MysqlLexerState::LineComment,
            (MysqlLexerState::After(b'/'), _) | (MysqlLexerState::CommentStart, b'M') => {
                MysqlLexerState::CommentStart
            }
            (MysqlLexerState::After(_), _) => {
                self.is_conditional = false;
                MysqlLexerState::Between
            }
            (MysqlLexerState::CommentStart, b'!') => {
                self.is_conditional = true;
                MysqlLexerState::Version
            }
            (MysqlLexerState::Comment { last: b'*' }, b'/') => MysqlLexerState::Between,
            (MysqlLexerState::CommentStart | MysqlLexerState::Comment { .. }, _) => {
                MysqlLexerState::Comment { last: byte }
            }

            (MysqlLexerState::Quoted(quote), _) if byte == quote => MysqlLexerState::AfterQuote(quote),
            (MysqlLexerState::Quoted(quote), b'\\') if self.has_escapes(quote) => {
                MysqlLexerState::Backslash(quote)
            }
            (MysqlLexerState::Backslash(quote), _) if !matches!(byte, b'\'' | b'"' | b'\\') => {
                self.is_inexact = true;
                let is_space = matches!(byte, b'n' | b'r' | b't');
                self.keep(
                    if is_space { b'\n' } else { byte },
                    MysqlLexerState::Quoted(quote),
                )
            }
            (
                MysqlLexerState::Quoted(quote)
                | MysqlLexerState::AfterQuote(quote)
                | MysqlLexerState::Backslash(quote),
                _,
            ) => self.keep(byte, MysqlLexerState::Quoted(quote)),
        };
        None
    }

    #[inline]
    fn begin(&mut self, byte: u8, is_variable: bool) -> Option<MysqlLexeme> {
        self.text.clear();
        self.state = MysqlLexerState::Between;
        self.is_variable = is_variable;
        self.is_inexact = false;
        self.state = match byte {
            _ if is_space(byte) => MysqlLexerState::Between,
            b'\'' | b'"' | b'`' => MysqlLexerState::Quoted(byte),
            _ if is_in_word(byte) || is_variable => self.keep(byte, MysqlLexerState::Word),
            b'#' => MysqlLexerState::LineComment,
            b'-' | b'/' | b'@' => MysqlLexerState::After(byte),
            b'*' if self.is_conditional => MysqlLexerState::After(byte),
            _ => return Some(MysqlLexeme::Sign(byte)),
        };
        None
    }

    fn has_escapes(&self, quote: u8) -> bool {
        self.syntax.has_escapes && (quote == b'\'' || quote == b'"' && !self.has_ansi_quotes)
    }

    fn keep(&mut self, byte: u8, state: MysqlLexerState) -> MysqlLexerState {
        self.text.push(byte);
        state
    }
}
