//! Parsers for the single values in an HTTP listener's configuration: methods, statuses, names of header fields, and
//! patterns. Each entry of `scalars!` gives a type, its description for error messages, and its parser.

use crate::config::{ScalarForm, whole};
use crate::decide::rules::{HostPattern, PathPattern, ValuePattern, check_capture_name, is_field_name};
use crate::scalars;
use crate::wire::body::{BodyFormat, BodySelector};

scalars! {
    /// A method. It is kept in capital letters, as clients send it.
    pub HttpMethodName(Box<str>): "an HTTP method", "HTTP methods", ScalarForm::Like("[^*]+"), method;
    /// A final status.
    pub HttpStatusCode(u16): "an HTTP status", "HTTP statuses", ScalarForm::Number(200, 599, "[2-5][0-9][0-9]"), status;
    /// The paths that a rule takes.
    pub PathPatternText(PathPattern): "a path as \"/{bucket}/{*key}\"", "paths", ScalarForm::Text, PathPattern::parse;
    /// The hosts that a rule takes.
    pub HostPatternText(HostPattern): "a host name", "host names", ScalarForm::Text, HostPattern::parse;
    /// The value of a Host field.
    pub SiteName(Box<str>): "a host name", "host names", ScalarForm::Text, site_name;
    /// The values of a field that a rule takes.
    pub TextPattern(ValuePattern): "a value", "values", ScalarForm::Text, ValuePattern::parse;
    /// The name of a header field that carries a token.
    pub TokenField(Box<str>): "the name of a header field", "names of header fields", ScalarForm::Text, token_header;
    /// The name of a header field that is a condition of a rule.
    pub MatchedField(Box<str>): "the name of a header field", "names of header fields", ScalarForm::Text, matched_header;
    /// The name of a header field that holds a path.
    pub PathField(Box<str>): "the name of a header field", "names of header fields", ScalarForm::Text, path_header;
    /// The name of a header field that holds an id.
    pub(crate) IdHeader(Box<str>): "the name of a header field", "names of header fields", ScalarForm::Text, id_header;
    /// The user's name for an entry of `captures`.
    pub(crate) CaptureName(Box<str>): "a name", "names", ScalarForm::Text, |text: &str| check_capture_name(text).map(|()| text.into());
    /// Selects values in JSON.
    pub JsonSelector(BodySelector): "a selector as $.id", "selectors", ScalarForm::Text, |text| selector(BodyFormat::Json, text);
    /// Selects values in XML.
    pub XmlSelector(BodySelector): "a selector as //Id", "selectors", ScalarForm::Text, |text| selector(BodyFormat::Xml, text);
    /// Selects a field of a form or a query.
    pub FormField(BodySelector): "the name of a field", "names of fields", ScalarForm::Text, |text| selector(BodyFormat::Form, text);
    /// The name of a query field.
    pub QueryName(Box<str>): "the name of a query field", "names of query fields", ScalarForm::Text, query_name;
    /// The name of a cookie.
    pub CookieName(Box<str>): "the name of a cookie", "names of cookies", ScalarForm::Text, cookie_name;
}

fn site_name(text: &str) -> Result<Box<str>, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:[]".contains(&byte);
    match crate::base::url::UrlHost::read(text) {
        Some(host) if !host.name.is_empty() && text.bytes().all(is_plain) => Ok(text.into()),
        _ => Err("write NAME or NAME:PORT, without a scheme and a path".into()),
    }
}

fn status(text: &str) -> Result<u16, String> {
    match whole(text) {
        Some(n @ 200..=599) => u16::try_from(n).map_err(|e| e.to_string()),
        _ => Err(format!("{text:?} is not a final HTTP status, from 200 to 599")),
    }
}

fn method(text: &str) -> Result<Box<str>, String> {
    if !is_field_name(text) {
        let words: Vec<&str> = text
            .split([',', ' ', '/', ';'])
            .filter(|word| is_field_name(word))
            .collect();
        return Err(match words.len() {
            0 | 1 => format!("{text:?} is not an HTTP method"),
            _ => format!(
                "{text:?} is not an HTTP method; write a list, as [{}]",
                words.join(", ")
            ),
        });
    }
    if text.contains('*') {
        return Err(format!(
            "{text:?} is not a method that clients send, and * is not a wildcard here: list the methods, or \
             leave out methods, so that the rule takes all writes"
        ));
    }
    Ok(text.to_ascii_uppercase().into())
}

fn token_header(text: &str) -> Result<Box<str>, String> {
    let name = header(text)?;
    if text.eq_ignore_ascii_case("cookie") {
        return Err("for a token in a cookie, write token: { cookie: NAME }".into());
    }
    if is_reserved_by_http(text) {
        return Err(format!(
            "{text} has a meaning of its own in HTTP and can't carry a token; Fencing-Token is a good name"
        ));
    }
    Ok(name)
}

fn matched_header(text: &str) -> Result<Box<str>, String> {
    let name = header(text)?;
    if text.eq_ignore_ascii_case("host") {
        return Err("the host is matched by match.host".into());
    }
    if is_connection_or_framing_field(text) {
        return Err(format!(
            "{text} is about the connection or the framing, and rules can't match by it"
        ));
    }
    Ok(name)
}

fn path_header(text: &str) -> Result<Box<str>, String> {
    token_header(text).map_err(|_| {
        format!("{text:?} is not a header field that can hold a path; use one such as Destination")
    })
}

fn id_header(text: &str) -> Result<Box<str>, String> {
    header(text)?;
    token_header(text).map_err(|_| format!("{text} has a meaning of its own in HTTP, and can't hold an id"))
}

fn selector(format: BodyFormat, text: &str) -> Result<BodySelector, String> {
    BodySelector::parse(format, text).map_err(|invalid| invalid.to_string())
}

fn header(text: &str) -> Result<Box<str>, String> {
    named(text, is_field_name(text), "the name of a header field")
}

fn cookie_name(text: &str) -> Result<Box<str>, String> {
    named(text, is_field_name(text), "the name of a cookie")
}

fn query_name(text: &str) -> Result<Box<str>, String> {
    let is_name = !text.is_empty() && !text.chars().any(char::is_control);
    named(
        text,
        is_name,
        "the name of a query field; write it decoded, without the =",
    )
}

fn named(text: &str, is_name: bool, what: &str) -> Result<Box<str>, String> {
    match is_name {
        true => Ok(text.into()),
        false => Err(format!("{text:?} is not {what}")),
    }
}

/// Whether the field is about the connection or the framing. Such fields are not forwarded.
fn is_connection_or_framing_field(name: &str) -> bool {
    matches!(
        &*name.to_ascii_lowercase(),
        "connection"
            | "keep-alive"
            | "proxy-connection"
            | "upgrade"
            | "expect"
            | "te"
            | "trailer"
            | "transfer-encoding"
            | "content-length"
    )
}

/// Whether HTTP gives the field another meaning, so that it can't carry a token.
fn is_reserved_by_http(name: &str) -> bool {
    let name = &*name.to_ascii_lowercase();
    is_connection_or_framing_field(name)
        || matches!(
            name,
            "host" | "authorization" | "via" | "x-forwarded-for" | "x-forwarded-proto"
        )
}

#[cfg(test)]
mod tests {
    use super::{method, token_header};

    #[test]
    fn methods_and_headers_that_would_never_match_are_refused() {
        assert!(method("PUT").is_ok() && method("M-SEARCH").is_ok());
        assert!(
            ["", "P T", "PUT,POST", "*", "P*"]
                .iter()
                .all(|text| method(text).is_err())
        );
        assert!(token_header("Fencing-Token").is_ok());
        assert!(
            ["Host", "Fencing Token", "", "connection"]
                .iter()
                .all(|text| token_header(text).is_err())
        );
    }
}
