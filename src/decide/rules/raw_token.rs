//! The unparsed text that a client sends as its token, in any protocol. A rule can also cut the token out of a longer
//! value, such as a user name, with a regular expression ([`TokenPattern`]).

use std::borrow::Cow;
use std::hash::{Hash, Hasher};

use regex::bytes::{Regex, RegexBuilder};

use crate::base::{Token, TokenFormat};

/// A regular expression with one group, which is the token.
#[derive(Clone, Debug)]
pub struct TokenPattern(Regex);

/// What a request has in the place of a token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RawToken<'a> {
    /// Nothing.
    Nothing,
    /// The text of one token, not parsed yet.
    One(Cow<'a, [u8]>),
    /// Something that can't be a single token, and why.
    Odd(&'static str),
}

/// The token for a fence, if the client has sent one. The error says why the client's text is not a token.
pub(crate) type ParsedToken = Result<Option<Token>, &'static str>;

impl RawToken<'_> {
    /// The token, if there is one.
    ///
    /// # Errors
    /// Why this is not one token of this format.
    #[inline]
    pub(super) fn read(&self, format: TokenFormat) -> ParsedToken {
        match self {
            RawToken::Nothing => Ok(None),
            RawToken::One(text) => format.parse(text).map(Some).map_err(|_| malformed(format)),
            RawToken::Odd(detail) => Err(detail),
        }
    }

    /// The token, if this is exactly one of this format.
    pub(super) fn token(&self, format: TokenFormat) -> Option<Token> {
        self.read(format).unwrap_or_default()
    }

    /// Whether this looks like a token of any format. A word such as `cafe` doesn't.
    pub(super) fn looks_like_token(&self) -> bool {
        let mut formats = [TokenFormat::Integer, TokenFormat::Hex, TokenFormat::Pair].into_iter();
        matches!(self, RawToken::One(text) if text.iter().any(u8::is_ascii_digit))
            && formats.any(|format| self.token(format).is_some())
    }
}

/// The error for a text that is not a token of this format.
pub(super) fn malformed(format: TokenFormat) -> &'static str {
    match format {
        TokenFormat::Integer => {
            "the token must be one integer from 0 to 18446744073709551615, without leading zeros; for a token such as 13.1, \
             give the rule format: pair"
        }
        TokenFormat::Hex => "the token must be one number of 1 to 16 hex digits",
        TokenFormat::Pair => "the token must be one pair EPOCH.COUNTER of integers",
    }
}

/// The only one of these values, as a token's text. More than one value is an error.
pub(super) fn single_token<'a>(mut values: impl Iterator<Item = &'a [u8]>) -> RawToken<'a> {
    match (values.next(), values.next()) {
        (None, _) => RawToken::Nothing,
        (Some(value), None) => RawToken::One(value.into()),
        (Some(_), Some(_)) => RawToken::Odd("the token was sent twice"),
    }
}

impl TokenPattern {
    /// Reads a regular expression.
    ///
    /// # Errors
    /// The text says what is wrong, and how to write the expression.
    pub fn parse(text: &str) -> Result<TokenPattern, String> {
        let regex = RegexBuilder::new(text)
            .size_limit(SIZE_BYTES_MAX)
            .build()
            .map_err(|error| match error {
                regex::Error::CompiledTooBig(_) => format!(
                    "{text:?} compiles to more than 1 MiB; write [0-9] and [0-9A-Za-z_] for \\d and \\w, which stand for all \
                     digits and letters of Unicode"
                ),
                error => format!("{text:?} is not a regular expression: {}", last_line(&error)),
            })?;
        // The whole match counts as a group too.
        match regex.captures_len() - 1 {
            1 => Ok(TokenPattern(regex)),
            found => Err(format!(
                "{text:?} has {found} groups, and it needs exactly one, around the token, as in 'app/fencing-token\\.(\\d+)'; write other groups as (?:…)"
            )),
        }
    }

    /// The expression as written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// The text without the part that the expression matches.
    pub(super) fn remove_from(&self, text: &str) -> String {
        String::from_utf8_lossy(&self.0.replace(text.as_bytes(), b"")).into_owned()
    }

    /// Finds the token's text in a value. More than one match is an error.
    pub(crate) fn find_in<'a>(&self, value: Cow<'a, [u8]>) -> RawToken<'a> {
        let mut matches = self.0.captures_iter(&value);
        let group = match (matches.next(), matches.next()) {
            (None, _) => return RawToken::Nothing,
            (Some(_), Some(_)) => return RawToken::Odd("the value has more than one token"),
            (Some(found), None) => found.get(1).map(|group| group.range()),
        };
        drop(matches);
        match (group, value) {
            (None, _) => RawToken::Odd("the value matches the rule's pattern, but has no token"),
            (Some(place), Cow::Borrowed(value)) => RawToken::One(value[place].into()),
            (Some(place), Cow::Owned(value)) => RawToken::One(value[place].to_vec().into()),
        }
    }
}

impl PartialEq for TokenPattern {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for TokenPattern {}

impl Hash for TokenPattern {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

const SIZE_BYTES_MAX: usize = 1 << 20;

/// The last line of the message. The lines before it show the place of the error in the expression.
fn last_line(error: &regex::Error) -> String {
    let text = error.to_string();
    let last = text.lines().last().unwrap_or_default();
    last.trim().trim_start_matches("error: ").to_owned()
}
