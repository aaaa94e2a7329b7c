//! Finds the text of the token in an HTTP request: in a header field, a query field or a cookie, or in a part of such
//! a value. A request in which two different places could hold the token is refused.

use std::borrow::Cow;

use httparse::Header;

use super::query::{self, PlusMeaning, QueryField};
use super::request::{HttpRuleInput, split_target};
use crate::decide::rules::raw_token::{RawToken, TokenPattern, single_token};

/// Where the token of a fence comes from.
#[derive(Clone, Debug)]
pub struct TokenSource {
    /// The field or cookie with the token.
    pub carrier: HttpTokenCarrier,
    /// Finds the token in a longer value; `None` if the whole value is the token.
    pub pattern: Option<TokenPattern>,
}

/// The field or cookie with a token.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum HttpTokenCarrier {
    /// A header field with one of these names. There is at least one name.
    Header(Box<[Box<str>]>),
    /// A query field.
    Query(Box<str>),
    /// A cookie.
    Cookie(Box<str>),
}

impl TokenSource {
    /// Finds the token of a request.
    #[must_use]
    pub fn find_token<'a>(&self, request: &HttpRuleInput<'a>) -> RawToken<'a> {
        let found = match &self.carrier {
            HttpTokenCarrier::Header(_) => {
                let fields = request
                    .fields
                    .iter()
                    .filter(|field| self.reads_header(field.name));
                single_token(fields.map(|field| field.value))
            }
            HttpTokenCarrier::Query(name) => in_query(split_target(request.target).1.unwrap_or(""), name),
            HttpTokenCarrier::Cookie(name) => single_token(cookies(request.fields, name)),
        };
        match (&self.pattern, found) {
            (Some(pattern), RawToken::One(value)) => pattern.find_in(value),
            (_, found) => found,
        }
    }

    /// Whether the token can be in a header field with this name.
    #[must_use]
    pub(crate) fn reads_header(&self, name: &str) -> bool {
        match &self.carrier {
            HttpTokenCarrier::Header(names) => names.iter().any(|known| is_same_name(known, name)),
            HttpTokenCarrier::Cookie(_) => name.eq_ignore_ascii_case("cookie"),
            HttpTokenCarrier::Query(_) => false,
        }
    }
}

fn in_query<'a>(query: &'a str, name: &str) -> RawToken<'a> {
    match query::find_exact(query, name) {
        QueryField::Absent => RawToken::Nothing,
        QueryField::Unclear => RawToken::Odd("the token was sent twice in the query, or has a ; beside it"),
        QueryField::Once(text) => match query::decode(text, PlusMeaning::Refused) {
            Some(Cow::Borrowed(text)) => RawToken::One(text.as_bytes().into()),
            Some(Cow::Owned(text)) => RawToken::One(text.into_bytes().into()),
            None => RawToken::Odd("the token in the query has a bad encoding"),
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

/// As `eq_ignore_ascii_case`, but quicker where most letters have the same case.
#[inline]
fn is_same_name(known: &str, name: &str) -> bool {
    let is_same = |(a, b): (u8, u8)| a == b || a ^ b == b'a' ^ b'A' && a.is_ascii_alphabetic();
    known.len() == name.len() && known.bytes().zip(name.bytes()).all(is_same)
}

#[cfg(test)]
mod tests {
    use super::is_same_name;

    #[test]
    fn names_are_compared_like_the_standard_library_does() {
        let texts: Vec<_> = ('\0'..='\u{ff}').map(|letter| format!("x{letter}")).collect();
        for known in &texts {
            for name in texts.iter().map(String::as_str).chain(["", "x", "xaa"]) {
                assert_eq!(is_same_name(known, name), known.eq_ignore_ascii_case(name));
            }
        }
    }
}
