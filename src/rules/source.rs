//! Finds the text of a token in a request: in a header field, a query field or a cookie, or in a part of such
//! a value. If a request could have two tokens, it has none that counts, and is refused.

use std::borrow::Cow;

use httparse::Header;
use regex::bytes::{Regex, RegexBuilder};

use super::query::{self, Field, Plus};
use super::request::{Request, split_target};
use crate::base::{Token, TokenFormat};

/// Where the token of a fence comes from.
#[derive(Clone, Debug)]
pub struct TokenSource {
    /// The field or cookie with the token.
    pub carrier: Carrier,
    /// Finds the token in a longer value; `None` if the whole value is the token.
    pub pattern: Option<TokenPattern>,
}

/// The field or cookie with a token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Carrier {
    /// A header field with one of these names. There is at least one name.
    Header(Box<[Box<str>]>),
    /// A query field.
    Query(Box<str>),
    /// A cookie.
    Cookie(Box<str>),
}

/// A regular expression with one group, which is the token.
#[derive(Clone, Debug)]
pub struct TokenPattern(Regex);

/// What a request has in the place of a token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Sent<'a> {
    /// Nothing.
    Nothing,
    /// The text of one token, not parsed yet.
    One(Cow<'a, [u8]>),
    /// Something that can't be a single token, and why.
    Odd(&'static str),
}

impl Sent<'_> {
    /// The token, if this is exactly one of this format.
    pub(super) fn token(&self, format: TokenFormat) -> Option<Token> {
        match self {
            Sent::One(text) => format.parse(text).ok(),
            Sent::Nothing | Sent::Odd(_) => None,
        }
    }
}

impl TokenSource {
    /// A header field with this name.
    #[must_use]
    pub fn header(name: &str) -> TokenSource {
        TokenSource {
            carrier: Carrier::Header([name.into()].into()),
            pattern: None,
        }
    }

    /// Finds the token of a request.
    #[must_use]
    pub fn look<'a>(&self, request: &Request<'a>) -> Sent<'a> {
        let found = match &self.carrier {
            Carrier::Header(_) => {
                let fields = request
                    .fields
                    .iter()
                    .filter(|field| self.reads_header(field.name));
                only(fields.map(|field| field.value))
            }
            Carrier::Query(name) => in_query(split_target(request.target).1.unwrap_or(""), name),
            Carrier::Cookie(name) => only(cookies(request.fields, name)),
        };
        match (&self.pattern, found) {
            (Some(pattern), Sent::One(value)) => pattern.take(value),
            (_, found) => found,
        }
    }

    /// Whether the token can be in a header field with this name.
    #[must_use]
    pub fn reads_header(&self, name: &str) -> bool {
        match &self.carrier {
            Carrier::Header(names) => names.iter().any(|known| known.eq_ignore_ascii_case(name)),
            Carrier::Cookie(_) => name.eq_ignore_ascii_case("cookie"),
            Carrier::Query(_) => false,
        }
    }
}

pub(super) fn only<'a>(mut values: impl Iterator<Item = &'a [u8]>) -> Sent<'a> {
    match (values.next(), values.next()) {
        (None, _) => Sent::Nothing,
        (Some(value), None) => Sent::One(value.into()),
        (Some(_), Some(_)) => Sent::Odd("the token was sent twice"),
    }
}

fn in_query<'a>(query: &'a str, name: &str) -> Sent<'a> {
    match query::find_own(query, name) {
        Field::Absent => Sent::Nothing,
        Field::Unclear => Sent::Odd("the token was sent twice in the query, or has a ; beside it"),
        Field::Once(text) => match query::decode(text, Plus::Refused) {
            Some(Cow::Borrowed(text)) => Sent::One(text.as_bytes().into()),
            Some(Cow::Owned(text)) => Sent::One(text.into_bytes().into()),
            None => Sent::Odd("the token in the query has a bad encoding"),
        },
    }
}

/// The values of all cookies with this name. HTTP/2 may split the cookies over several fields.
fn cookies<'a>(fields: &'a [Header<'a>], name: &str) -> impl Iterator<Item = &'a [u8]> {
    fields
        .iter()
        .filter(|field| field.name.eq_ignore_ascii_case("cookie"))
        .flat_map(|field| field.value.split(|b| *b == b';'))
        .filter_map(move |cookie| {
            let at = cookie.iter().position(|b| *b == b'=')?;
            (cookie[..at].trim_ascii() == name.as_bytes()).then(|| &cookie[at + 1..])
        })
}

impl TokenPattern {
    /// Reads a regular expression.
    ///
    /// # Errors
    /// What is wrong, and how to write it.
    pub fn parse(text: &str) -> Result<TokenPattern, String> {
        let regex = RegexBuilder::new(text)
            .size_limit(SIZE_BYTES_MAX)
            .build()
            .map_err(|error| format!("{text:?} is not a regular expression: {}", last_line(&error)))?;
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

    pub(super) fn take<'a>(&self, value: Cow<'a, [u8]>) -> Sent<'a> {
        let mut matches = self.0.captures_iter(&value);
        let group = match (matches.next(), matches.next()) {
            (None, _) => return Sent::Nothing,
            (Some(_), Some(_)) => return Sent::Odd("the value has more than one token"),
            (Some(found), None) => found.get(1).map(|group| group.range()),
        };
        drop(matches);
        match (group, value) {
            (None, _) => Sent::Odd("the value matches the rule's pattern, but has no token"),
            (Some(place), Cow::Borrowed(value)) => Sent::One(value[place].into()),
            (Some(place), Cow::Owned(value)) => Sent::One(value[place].to_vec().into()),
        }
    }
}

impl PartialEq for TokenPattern {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

const SIZE_BYTES_MAX: usize = 1 << 20;

/// The last line of the message. The lines before it show the place of the error in the expression.
fn last_line(error: &regex::Error) -> String {
    let text = error.to_string();
    let last = text.lines().last().unwrap_or_default();
    last.trim().trim_start_matches("error: ").to_owned()
}
