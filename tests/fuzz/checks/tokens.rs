//! Tokens: any text in each format is compared with a reader that uses the numbers of the standard library.
//! The order of two tokens is checked too, and how tokens are taken out of headers, queries, cookies and
//! parts of a value.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;

use fencegate::internals::base::{Token, TokenFormat};
use fencegate::internals::decide::rules::{
    ClientIdentity, HttpRuleInput, HttpTokenCarrier, RawToken, TokenPattern, TokenSource,
};
use fencegate::internals::wire::http1::Header;

const FORMATS: [TokenFormat; 3] = [TokenFormat::Integer, TokenFormat::Hex, TokenFormat::Pair];

/// The first two lines of the input are texts, and the rest is a regular expression.
pub fn check(data: &[u8]) {
    let mut lines = data.splitn(3, |b| *b == b'\n');
    let first = lines.next().unwrap_or_default();
    let second = lines.next().unwrap_or_default();
    let expression = lines.next().unwrap_or_default();
    for format in FORMATS {
        let (a, b) = (check_text(format, first), check_text(format, second));
        if let (Some((a, a_expected)), Some((b, b_expected))) = (a, b) {
            assert_eq!(a.cmp(&b), a_expected.cmp(&b_expected), "{format:?}: {a:?} {b:?}");
        }
    }
    check_expression(expression, first);
    check_user_agent(first);
    if let Ok(query) = std::str::from_utf8(first) {
        check_query(query);
    }
    check_cookies(first, second);
}

/// A token as the standard library reads it: an epoch and a number. Formats without an epoch have epoch 0.
type Expected = (u64, u64);

fn check_text(format: TokenFormat, text: &[u8]) -> Option<(Token, Expected)> {
    let read = format.parse(text).ok();
    let expected = std::str::from_utf8(text)
        .ok()
        .and_then(|text| expected(format, text.trim_matches([' ', '\t'])));
    assert_eq!(
        read.map(|token| token.0),
        expected.map(|(epoch, number)| (u128::from(epoch) << 64) + u128::from(number)),
        "{format:?}: {:?}",
        text.escape_ascii().to_string()
    );
    let token = read?;
    let shown = format.show(token).to_string();
    assert_eq!(
        format.parse(shown.as_bytes()),
        Ok(token),
        "{format:?} shows {shown}"
    );
    let padded = format!(" \t{shown}\t ");
    assert_eq!(format.parse(padded.as_bytes()), Ok(token));
    for tail in ["0x", ",", " 1", "\n", "\0", "."] {
        assert!(
            format.parse(format!("{shown}{tail}").as_bytes()).is_err(),
            "{format:?}: {shown}{tail:?}"
        );
    }
    Some((token, expected?))
}

fn expected(format: TokenFormat, text: &str) -> Option<Expected> {
    match format {
        TokenFormat::Integer => Some((0, integer(text)?)),
        TokenFormat::Hex => {
            let digits = text
                .strip_prefix("0x")
                .or_else(|| text.strip_prefix("0X"))
                .unwrap_or(text);
            let sound = (1..=16).contains(&digits.len()) && digits.bytes().all(|b| b.is_ascii_hexdigit());
            sound.then(|| Some((0, u64::from_str_radix(digits, 16).ok()?)))?
        }
        TokenFormat::Pair => {
            let parts: Vec<&str> = text.split(['.', '-', ':']).collect();
            let [epoch, counter] = parts[..] else { return None };
            Some((integer(epoch)?, integer(counter)?))
        }
    }
}

/// Accepts only the one text that Rust prints for the number: no leading zeros, and no sign.
fn integer(text: &str) -> Option<u64> {
    let number: u64 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}

/// The text that an expression takes out of a value is a part of this value.
fn check_expression(expression: &[u8], value: &[u8]) {
    let Ok(expression) = std::str::from_utf8(expression) else {
        return;
    };
    let Ok(pattern) = TokenPattern::parse(expression) else {
        return;
    };
    assert_eq!(pattern.as_str(), expression);
    if let RawToken::One(taken) = look(header("User-Agent", Some(pattern)), "/", &[("User-Agent", value)]) {
        let is_part = taken.is_empty() || value.windows(taken.len()).any(|part| *part == *taken);
        assert!(is_part, "{expression:?} takes {taken:?} out of {value:?}");
    }
}

static USER_AGENT: LazyLock<TokenPattern> =
    LazyLock::new(|| TokenPattern::parse(r"app/fencing-token\.(\d+)").unwrap());

/// Compares the expression of the documentation with a search without a regular expression.
fn check_user_agent(value: &[u8]) {
    let text = match std::str::from_utf8(value) {
        Ok(text) if text.is_ascii() => text,
        // `\d` also matches digits of other scripts, but they are no token.
        _ => return,
    };
    let digits = |rest: &str| rest.bytes().take_while(u8::is_ascii_digit).count();
    let found: Vec<&str> = text
        .match_indices("app/fencing-token.")
        .map(|(at, word)| &text[at + word.len()..])
        .filter(|rest| digits(rest) > 0)
        .map(|rest| &rest[..digits(rest)])
        .collect();
    let pattern = Some(USER_AGENT.clone());
    let sent = look(header("User-Agent", pattern), "/", &[("User-Agent", value)]);
    match (&found[..], sent) {
        ([], RawToken::Nothing) | ([_, _, ..], RawToken::Odd(_)) => {}
        ([one], RawToken::One(taken)) => assert_eq!(one.as_bytes(), &*taken),
        (found, sent) => panic!("{text:?} contains {found:?}, but the pattern takes {sent:?}"),
    }
}

/// If a token is taken from a query, there is no second field of this name.
fn check_query(query: &str) {
    let target = format!("/?{query}");
    let source = TokenSource {
        carrier: HttpTokenCarrier::Query("token".into()),
        pattern: None,
    };
    let sent = look(source, &target, &[]);
    let fields = query.split(['&', ';']);
    let own: Vec<&str> = fields
        .filter(|field| field.split('=').next() == Some("token"))
        .collect();
    match (&own[..], sent) {
        ([], RawToken::Nothing) | (_, RawToken::Odd(_)) => {}
        // The field's name is written with an escape.
        ([], RawToken::One(_)) => assert!(query.contains('%'), "{query:?}"),
        ([one], RawToken::One(taken)) => {
            let value = one
                .strip_prefix("token")
                .and_then(|rest| rest.strip_prefix('='))
                .unwrap_or("");
            assert!(value.contains('%') || value.as_bytes() == &*taken, "{query:?}");
        }
        (own, sent) => panic!("{query:?} contains {own:?}, but {sent:?} is taken"),
    }
}

/// Cookies in two fields mean the same as in one field.
fn check_cookies(first: &[u8], second: &[u8]) {
    let source = || TokenSource {
        carrier: HttpTokenCarrier::Cookie("token".into()),
        pattern: None,
    };
    let joined = [first, second].join(&b"; "[..]);
    let in_two = look(source(), "/", &[("Cookie", first), ("cookie", second)]);
    let in_one = look(source(), "/", &[("Cookie", &joined)]);
    let meaning = |sent: &RawToken<'_>| match sent {
        RawToken::Nothing => "nothing".into(),
        RawToken::Odd(detail) => (*detail).to_owned(),
        RawToken::One(value) => value.trim_ascii().escape_ascii().to_string(),
    };
    assert_eq!(meaning(&in_two), meaning(&in_one));
}

fn header(name: &str, pattern: Option<TokenPattern>) -> TokenSource {
    TokenSource {
        pattern,
        carrier: HttpTokenCarrier::Header([name.into()].into()),
    }
}

fn look(source: TokenSource, target: &str, fields: &[(&str, &[u8])]) -> RawToken<'static> {
    let fields: Vec<Header<'_>> = fields
        .iter()
        .map(|(name, value)| Header { name, value })
        .collect();
    let request = HttpRuleInput {
        method: "PUT",
        target,
        host: "store.test",
        fields: &fields,
        from: ClientIdentity {
            ip: IpAddr::V4(Ipv4Addr::LOCALHOST),
            cert: None,
        },
    };
    match source.find_token(&request) {
        RawToken::Nothing => RawToken::Nothing,
        RawToken::Odd(detail) => RawToken::Odd(detail),
        RawToken::One(value) => RawToken::One(value.into_owned().into()),
    }
}
