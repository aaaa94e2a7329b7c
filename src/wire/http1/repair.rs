//! Repairs the head (status line and header fields) of an old server's HTTP/1 response, after the strict parser has
//! refused it.
//!
//! Only defects that both HAProxy and nginx pass on are repaired. The strict parser then reads the result, so a client
//! never sees a defect. Requests are never repaired, because the store might read them in another way than the gate.

use super::fields::{is_valid_connection, token};
use super::loose_lines::{
    is_blank, is_folded, lines, split_at_colon, without_blanks, write_field, write_text_line,
};
use super::response::ResponseError;

/// Returns the head in standard form. `Connection: close` is added, because such a server may also be wrong about
/// where its response ends.
///
/// # Errors
/// The defect that can't be repaired.
#[cold]
pub(crate) fn repair_response_head(head: &[u8]) -> Result<Vec<u8>, ResponseError> {
    let mut lines = lines(head);
    let mut repaired = status_line(lines.next().unwrap_or_default())?;
    let mut framing = FramingFields::default();
    for line in lines.take_while(|line| !line.is_empty()) {
        let (name, value) = field(line)?;
        if name.eq_ignore_ascii_case("content-length") {
            framing.take_lengths(value)?;
        } else if name.eq_ignore_ascii_case("transfer-encoding") {
            framing.take_coding(value)?;
        } else if !name.eq_ignore_ascii_case("connection") || is_valid_connection(value) {
            write_field(&mut repaired, name.as_bytes(), value);
        }
    }
    framing.write(&mut repaired);
    repaired.extend_from_slice(b"Connection: close\r\n\r\n");
    Ok(repaired)
}

/// The repaired status line. Its version is always 1.1, because some servers send chunks and claim HTTP/1.0.
fn status_line(line: &[u8]) -> Result<Vec<u8>, ResponseError> {
    if line.is_empty() {
        return Err(ResponseError("blank lines before the status line"));
    }
    let (version, rest) = first_word(line);
    let (status, reason) = first_word(rest);
    if !matches!(
        version.strip_prefix(b"HTTP/"),
        Some([b'0'..=b'9', b'.', b'0'..=b'9'])
    ) {
        return Err(ResponseError(
            "the status line doesn't begin with HTTP/1.1 or the like",
        ));
    }
    if status.len() != 3 || !status.iter().all(u8::is_ascii_digit) {
        return Err(ResponseError("the status doesn't have three digits"));
    }
    if reason.contains(&b'\r') {
        return Err(ResponseError("the status line has a CR without its LF"));
    }
    let mut repaired = [b"HTTP/1.1 ", status, b" "].concat();
    write_text_line(&mut repaired, reason);
    Ok(repaired)
}

/// The name and the value in a line of a head.
fn field(line: &[u8]) -> Result<(&str, &[u8]), ResponseError> {
    if is_folded(line) {
        return Err(ResponseError("a field is folded, or begins with a blank"));
    }
    let (name, value) = split_at_colon(line).ok_or(ResponseError("a line of the head has no colon"))?;
    if name.last().is_some_and(is_blank) {
        return Err(ResponseError("a field has a blank before its colon"));
    }
    let name = token(name).filter(|name| !name.is_empty());
    let name = name.ok_or(ResponseError(
        "a field's name is empty, or has a forbidden character",
    ))?;
    if value.contains(&b'\r') || value.contains(&0) {
        return Err(ResponseError("a field's value has a NUL, or a CR without its LF"));
    }
    Ok((name, without_blanks(value)))
}

/// What the fields of a head say about the end of its body.
#[derive(Default)]
struct FramingFields {
    length: Option<u64>,
    is_chunked: bool,
}

impl FramingFields {
    fn take_lengths(&mut self, list: &[u8]) -> Result<(), ResponseError> {
        for digits in list.split(|byte| *byte == b',').map(without_blanks) {
            let length =
                number(digits).ok_or(ResponseError("a Content-Length that is not a plain number"))?;
            if self.length.replace(length).is_some_and(|other| other != length) {
                return Err(ResponseError("two values of Content-Length differ"));
            }
        }
        Ok(())
    }

    fn take_coding(&mut self, coding: &[u8]) -> Result<(), ResponseError> {
        if coding.is_empty() {
            return Ok(());
        }
        if self.is_chunked || !coding.eq_ignore_ascii_case(b"chunked") {
            return Err(ResponseError("a Transfer-Encoding other than chunked alone"));
        }
        self.is_chunked = true;
        Ok(())
    }

    /// Writes the one framing field. Chunked encoding overrides a length (RFC 9112, 6.3).
    fn write(&self, out: &mut Vec<u8>) {
        if self.is_chunked {
            write_field(out, b"Transfer-Encoding", b"chunked");
        } else if let Some(length) = self.length {
            write_field(out, b"Content-Length", length.to_string().as_bytes());
        }
    }
}

/// The bytes before the first blank, and the rest without the blanks around it.
fn first_word(text: &[u8]) -> (&[u8], &[u8]) {
    let (word, rest) = text.split_at(text.iter().position(is_blank).unwrap_or(text.len()));
    (word, without_blanks(rest))
}

/// Parses a number without a sign. `str::parse` alone would accept a `+`.
fn number(digits: &[u8]) -> Option<u64> {
    let text = str::from_utf8(digits).ok()?;
    text.parse().ok().filter(|_| !text.starts_with('+'))
}
