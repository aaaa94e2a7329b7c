//! Reads the host, a header field or a query field of an HTTP request, to fill a placeholder in a resource's name.
//! A value that stores could read in two ways is refused, because one resource must never get two names.

use std::borrow::Cow;

use httparse::Header;

use super::host::{self, HostPort};
use super::query::{PlusMeaning, decode, same_key};
use crate::base::Reason;
use crate::base::field::same_variable;

/// Why a resource could not be named.
pub(super) type NamingError = (Reason, &'static str);

/// Parses the value of `Host`. It is an error if another header field names a different host.
pub(super) fn host<'a>(host: &'a str, fields: &[Header<'_>]) -> Result<HostPort<'a>, NamingError> {
    let host = HostPort::read(host).ok_or(bad_request(
        "the rule names its resource by the host, and the Host field is missing or can't be read",
    ))?;
    if host::others(fields).any(|other| other.is_none_or(|other| !other.same_name(&host))) {
        return Err(ambiguous(
            "the rule names its resource by the host, and a field names another host than Host does",
        ));
    }
    Ok(host)
}

/// The value of the header field with this name. It is an error if the field is repeated, also under a name that some
/// backend treats as the same.
pub(super) fn header_value<'a>(fields: &[Header<'a>], name: &str) -> Result<&'a str, NamingError> {
    let alike = || fields.iter().filter(|field| same_variable(field.name, name));
    let field = alike()
        .find(|field| field.name.eq_ignore_ascii_case(name))
        .ok_or(bad_request("a header field that names the resource is missing"))?;
    if alike().nth(1).is_some() {
        return Err(ambiguous("a header field that names the resource was sent twice"));
    }
    let value = std::str::from_utf8(field.value)
        .map_err(|_| bad_request("a header field that names the resource is not UTF-8"))?
        .trim_matches([' ', '\t']);
    check_value(value)?;
    Ok(value)
}

/// The value of the query field with this name. It is an error if the field is repeated, also under a name that some
/// backend treats as the same.
pub(super) fn query_value<'a>(
    query: &'a str,
    name: &str,
    plus: PlusMeaning,
) -> Result<Cow<'a, str>, NamingError> {
    if query.contains([';', '#', '\\']) || query.bytes().any(|b| b <= b' ' || b == 0x7f) {
        return Err(ambiguous(
            "the query names the resource and can be read in two ways",
        ));
    }
    let decode =
        |text| decode(text, plus).ok_or(ambiguous("the query names the resource and has a bad encoding"));
    let mut found = None;
    for pair in query.split('&') {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let key = decode(key)?;
        if same_key(&key, name) && found.replace((key == name, value)).is_some() {
            return Err(ambiguous("a query field that names the resource was sent twice"));
        }
    }
    let Some((true, value)) = found else {
        return Err(bad_request("a query field that names the resource is missing"));
    };
    let value = decode(value)?;
    check_value(&value)?;
    Ok(value)
}

/// Refuses a value that a backend could read as another name.
pub(super) fn check_value(value: &str) -> Result<(), NamingError> {
    if value.is_empty() {
        return Err(bad_request("a field that names the resource is empty"));
    }
    let is_odd = value.chars().any(|c| c.is_control() || c == '\\')
        || value.split('/').any(|segment| matches!(segment, "" | "." | ".."));
    match is_odd {
        true => Err(ambiguous(
            "a field that names the resource can be read in two ways",
        )),
        false => Ok(()),
    }
}

pub(super) fn bad_request(detail: &'static str) -> NamingError {
    (Reason::BadRequest, detail)
}

pub(super) fn ambiguous(detail: &'static str) -> NamingError {
    (Reason::AmbiguousPath, detail)
}
