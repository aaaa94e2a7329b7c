//! Splits MySQL's SQL into words, strings, user variables and signs. The text may come in any pieces, and only
//! the start of each lexeme is kept. The text of `/*! … */` counts as SQL, whichever version it names.

use memchr::memchr2;

use crate::wire::sql::{Encoding, Kept, Syntax, is_in_word, is_space};

/// The kind of a lexeme. Its text is in [`Lexer::text`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lexeme {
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
pub struct Lexer {
    /// The last lexeme, without its quotes.
    pub text: Kept,
    /// How the next bytes are read.
    pub syntax: Syntax,
    /// `sql_mode` has `ANSI_QUOTES`: double quotes hold a name, which has no escapes.
    pub has_ansi_quotes: bool,
    /// The last lexeme has an escape that its text doesn't show exactly.
    pub is_inexact: bool,
    state: State,
    is_variable: bool,
    is_in_pair: bool,
    /// Inside `/*! … */`.
    is_conditional: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum State {
    #[default]
    Between,
    Word,
    /// After a sign that may be the first of two.
    After(u8),
    /// After `--`, which begins a comment only before white space.
    Dashes,
    LineComment,
    /// After `/*`, or after MariaDB's `/*M`.
    Opened,
    Version,
    Comment {
        last: u8,
    },
    /// Inside these quotes.
    Quoted(u8),
    Backslash(u8),
    /// After a quote, which ends the lexeme unless it is doubled.
    Quote(u8),
}

impl Lexer {
    /// Begins another text.
    pub fn restart(&mut self) {
        (self.state, self.is_in_pair, self.is_conditional) = (State::Between, false, false);
    }

    /// Takes bytes up to the end of the next lexeme. `None` if they end before it.
    #[inline]
    pub fn next(&mut self, bytes: &mut &[u8]) -> Option<Lexeme> {
        loop {
            if let (State::Quoted(quote), Encoding::Ascii) = (self.state, self.syntax.encoding) {
                let (run, rest) = bytes.split_at(memchr2(quote, b'\\', bytes).unwrap_or(bytes.len()));
                self.text.extend(run);
                *bytes = rest;
            }
            let (&byte, rest) = bytes.split_first()?;
            let mut is_in_pair = self.is_in_pair;
            let byte = self.syntax.encoding.unmask(byte, &mut is_in_pair);
            if let Some(ended) = self.end_before(byte) {
                self.state = State::Between;
                return Some(ended);
            }
            (*bytes, self.is_in_pair) = (rest, is_in_pair);
            if let Some(sign) = self.take(byte) {
                return Some(sign);
            }
        }
    }

    /// The lexeme that has ended, if this byte doesn't belong to it.
    #[inline]
    fn end_before(&self, byte: u8) -> Option<Lexeme> {
        let or_variable = |lexeme| {
            if self.is_variable {
                Lexeme::Variable
            } else {
                lexeme
            }
        };
        match (self.state, byte) {
            (State::Word, b'.') if self.is_variable => None,
            (State::Word, _) if !is_in_word(byte) => Some(or_variable(Lexeme::Word)),
            (State::Quote(quote), _) if byte != quote => Some(or_variable(Lexeme::Quoted)),
            (State::After(b'-'), b'-') | (State::After(b'/'), b'*') | (State::After(b'*'), b'/') => None,
            (State::After(b'@'), b'@' | b'\'' | b'"' | b'`' | b'.') => None,
            (State::After(b'@'), _) if is_in_word(byte) => None,
            (State::After(sign), _) => Some(Lexeme::Sign(sign)),
            (State::Dashes, _) if byte > b' ' && !matches!(byte, b'-' | 0x7F) => Some(Lexeme::Sign(b'-')),
            _ => None,
        }
    }

    /// Takes a byte. Returns it if it is a lexeme of its own.
    #[inline]
    fn take(&mut self, byte: u8) -> Option<Lexeme> {
        self.state = match (self.state, byte) {
            (State::Version, b'0'..=b'9') => State::Version,
            (State::Between | State::Version, _) => return self.begin(byte, false),
            (State::Word, _) => self.keep(byte, State::Word),
            // `@@` begins a variable of the server.
            (State::After(b'@'), b'@') => {
                self.state = State::Between;
                return Some(Lexeme::Sign(byte));
            }
            (State::After(b'@'), _) => return self.begin(byte, true),

            (State::After(b'-'), _) | (State::Dashes, b'-') => State::Dashes,
            (State::Dashes | State::LineComment, b'\n') => State::Between,
            (State::Dashes | State::LineComment, _) => State::LineComment,
            (State::After(b'/'), _) | (State::Opened, b'M') => State::Opened,
            (State::After(_), _) => {
                self.is_conditional = false;
                State::Between
            }
            (State::Opened, b'!') => {
                self.is_conditional = true;
                State::Version
            }
            (State::Comment { last: b'*' }, b'/') => State::Between,
            (State::Opened | State::Comment { .. }, _) => State::Comment { last: byte },

            (State::Quoted(quote), _) if byte == quote => State::Quote(quote),
            (State::Quoted(quote), b'\\') if self.has_escapes(quote) => State::Backslash(quote),
            (State::Backslash(quote), _) if !matches!(byte, b'\'' | b'"' | b'\\') => {
                self.is_inexact = true;
                let is_space = matches!(byte, b'n' | b'r' | b't');
                self.keep(if is_space { b'\n' } else { byte }, State::Quoted(quote))
            }
            (State::Quoted(quote) | State::Quote(quote) | State::Backslash(quote), _) => {
                self.keep(byte, State::Quoted(quote))
            }
        };
        None
    }

    #[inline]
    fn begin(&mut self, byte: u8, is_variable: bool) -> Option<Lexeme> {
        self.text.clear();
        (self.state, self.is_variable, self.is_inexact) = (State::Between, is_variable, false);
        self.state = match byte {
            _ if is_space(byte) => State::Between,
            b'\'' | b'"' | b'`' => State::Quoted(byte),
            _ if is_in_word(byte) || is_variable => self.keep(byte, State::Word),
            b'#' => State::LineComment,
            b'-' | b'/' | b'@' => State::After(byte),
            b'*' if self.is_conditional => State::After(byte),
            _ => return Some(Lexeme::Sign(byte)),
        };
        None
    }

    fn has_escapes(&self, quote: u8) -> bool {
        self.syntax.has_escapes && (quote == b'\'' || quote == b'"' && !self.has_ansi_quotes)
    }

    fn keep(&mut self, byte: u8, state: State) -> State {
        self.text.push(byte);
        state
    }
}
