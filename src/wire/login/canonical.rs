//! Builds the *canonical request* of AWS Signature Version 4: the normalised text that a client signs. The gate
//! needs it to verify a client's signature. It follows S3's variant, in which the path is encoded once, and keeps
//! its dots and empty segments.

use percent_encoding::percent_decode_str;

use super::{HttpLoginError, LoginRequestHead, is_same_field_name};

/// Appends the canonical request. `names` are the signed fields, with `;` between them.
pub(super) fn write(
    out: &mut Vec<u8>,
    request: LoginRequestHead<'_>,
    names: &str,
    body_hash: &str,
) -> Result<(), HttpLoginError> {
    out.extend_from_slice(request.method.as_bytes());
    out.push(b'\n');
    let query_at = request.target.find('?');
    write_path(out, &request.target[..query_at.unwrap_or(request.target.len())]);
    out.push(b'\n');
    if query_at.is_some() {
        write_query(out, request);
    }
    out.push(b'\n');
    write_fields(out, request, names)?;
    for line in [names, body_hash] {
        out.push(b'\n');
        out.extend_from_slice(line.as_bytes());
    }
    Ok(())
}

/// Whether `written` is the query parameter `name`, after percent-decoding and ignoring case.
pub(super) fn is_named(written: &str, name: &str) -> bool {
    let decoded = percent_decode_str(written).map(|byte| byte.to_ascii_lowercase());
    decoded.eq(name.bytes().map(|byte| byte.to_ascii_lowercase()))
}

fn write_path(out: &mut Vec<u8>, path: &str) {
    if path.bytes().all(|byte| is_unreserved(byte) || byte == b'/') {
        return out.extend_from_slice(path.as_bytes());
    }
    for byte in percent_decode_str(path) {
        match byte {
            b'/' => out.push(byte),
            _ => write_encoded(out, byte),
        }
    }
}

fn write_query(out: &mut Vec<u8>, request: LoginRequestHead<'_>) {
    let encoded = |text: &str| {
        let mut part = Vec::with_capacity(text.len());
        percent_decode_str(&text.replace('+', " ")).for_each(|byte| write_encoded(&mut part, byte));
        part
    };
    let signed = request
        .parameters()
        .filter(|(name, _)| *name != "X-Amz-Signature");
    let mut pairs: Vec<_> = signed
        .map(|(name, value)| (encoded(name), encoded(value)))
        .collect();
    pairs.sort_unstable();
    for (at, (name, value)) in pairs.iter().enumerate() {
        if at > 0 {
            out.push(b'&');
        }
        out.extend_from_slice(name);
        out.push(b'=');
        out.extend_from_slice(value);
    }
}

fn write_fields(out: &mut Vec<u8>, request: LoginRequestHead<'_>, names: &str) -> Result<(), HttpLoginError> {
    let mut unsigned = request
        .fields
        .iter()
        .filter(|field| must_be_signed(field.name))
        .count();
    if has_any(names, |byte| byte.is_ascii_uppercase()) {
        return Err(WRONG_NAMES);
    }
    let mut last = "";
    for (number, name) in names.split(';').enumerate() {
        // The names must ascend strictly. A repeated name could hide an unsigned field, and multiply the bytes to hash.
        if name <= last || number == NAMES_MAX {
            return Err(WRONG_NAMES);
        }
        last = name;
        out.extend_from_slice(name.as_bytes());
        out.push(b':');
        for (at, value) in request.values(name).enumerate() {
            if at > 0 {
                out.push(b',');
            }
            write_value(out, value);
            unsigned -= usize::from(must_be_signed(name));
        }
        out.push(b'\n');
    }
    match unsigned > 0 || drops_signed_field(request, names.split(';').chain([BODY_HASH])) {
        true => Err(HttpLoginError::Unsigned),
        false => Ok(()),
    }
}

/// Whether this field has to be among the signed ones. The time and the body's hash are signed in other places.
fn must_be_signed(name: &str) -> bool {
    match has_amz_prefix(name) {
        true => !is_same_field_name(name, "x-amz-date") && !is_same_field_name(name, BODY_HASH),
        false => name.eq_ignore_ascii_case("host"),
    }
}

/// Whether a name begins with `x-amz-`. Some stores read `_` as `-`.
pub(super) fn has_amz_prefix(name: &str) -> bool {
    matches!(
        name.as_bytes(),
        [b'x' | b'X', b'-' | b'_', _, _, _, b'-' | b'_', ..]
    ) && name.as_bytes()[2..5].eq_ignore_ascii_case(b"amz")
}

/// Whether `Connection` names a signed field. The gate would then drop that field as hop-by-hop, and an attacker can
/// add `Connection` without breaking the signature.
pub(super) fn drops_signed_field<'n>(
    request: LoginRequestHead<'_>,
    signed: impl Iterator<Item = &'n str> + Clone,
) -> bool {
    let lists = request.values("connection");
    let removed = lists.flat_map(|list| list.split(|byte| *byte == b','));
    removed
        .map(<[u8]>::trim_ascii)
        .enumerate()
        .any(|(number, removed)| {
            number == NAMES_MAX
                || signed
                    .clone()
                    .any(|name| removed.eq_ignore_ascii_case(name.as_bytes()))
        })
}

/// Appends a field's value. Each run of white space becomes one space.
fn write_value(out: &mut Vec<u8>, value: &[u8]) {
    if memchr::memchr2(b' ', b'\t', value).is_none() {
        return out.extend_from_slice(value);
    }
    let words = value
        .split(u8::is_ascii_whitespace)
        .filter(|word| !word.is_empty());
    for (at, word) in words.enumerate() {
        if at > 0 {
            out.push(b' ');
        }
        out.extend_from_slice(word);
    }
}

fn write_encoded(out: &mut Vec<u8>, byte: u8) {
    match is_unreserved(byte) {
        true => out.push(byte),
        false => out.extend_from_slice(percent_encoding::percent_encode_byte(byte).as_bytes()),
    }
}

/// Whether any byte satisfies `is_wanted`. There is no early exit, so that the compiler can check many bytes at once.
fn has_any(text: &str, is_wanted: impl Fn(u8) -> bool) -> bool {
    text.bytes().fold(false, |found, byte| found | is_wanted(byte))
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

/// The name of the header field, and of the query parameter, that has the body's hash.
pub(super) const BODY_HASH: &str = "x-amz-content-sha256";
const NAMES_MAX: usize = 256;
const WRONG_NAMES: HttpLoginError =
    HttpLoginError::Malformed("SignedHeaders needs 1 to 256 sorted names in lower case");
