//! The codec for RESP, the protocol of Redis, in versions 2 and 3. [`CommandParser`] parses the commands of a client.
//! [`ReplyParser`] finds the end of each reply of the server. [`RespValue`] decodes small replies.
//!
//! The result is the same however the bytes are split. The readers are at least as strict as Redis: bytes
//! that Redis could read in another way are a [`RespError`], after which the connection has to be closed.

pub(crate) mod addresses;
mod inline;
mod reply;
mod request;
#[cfg(test)]
mod tests;
mod value;
mod write;

pub use self::reply::ReplyParser;
pub(crate) use self::reply::{ReplySummary, short_reply};
pub(crate) use self::request::{BULK_BYTES_MAX, WORDS_MAX};
pub use self::request::{CommandParser, CommandStatus};
pub use self::value::RespValue;
pub use self::write::write_command;
pub(crate) use self::write::write_error;

/// The bytes are not RESP, or exceed a limit. The texts are those of Redis, where Redis has one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RespError {
    /// A command that is typed as a line, and too long for that.
    #[error("too big inline request")]
    LongInline,
    /// A quote that is not closed, or a closing quote without a space behind it.
    #[error("unbalanced quotes in request")]
    Quotes,
    /// A zero byte in a line.
    #[error("a zero byte in an inline request")]
    Zero,
    /// An HTTP request, which a web page can make a browser send here.
    #[error("an HTTP request")]
    Http,
    /// The number of words is malformed or too large.
    #[error("invalid multibulk length")]
    Count,
    /// A word does not start with `$`.
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    NoBulk(u8),
    /// The length of a word is malformed or too large.
    #[error("invalid bulk length")]
    Length,
    /// A line or a word does not end with CR LF.
    #[error("a line or a bulk string does not end with CR LF")]
    LineEnd,
    /// A reply that is malformed, of an unknown type, or nested too deep.
    #[error("a reply that can't be read")]
    Reply,
    /// A reply without a command.
    #[error("a reply that nobody has asked for")]
    Unasked,
}

/// The longest line that holds a number: 64 bits, a sign, and some room.
const NUMBER_BYTES_MAX: usize = 32;

/// The line at the start of `bytes`, without its type byte, and the index after the line. `None` if the line is
/// incomplete. `wrong` is the error for a line that is too long.
fn number_line(bytes: &[u8], wrong: RespError) -> Result<Option<(&[u8], usize)>, RespError> {
    let looked_at = &bytes[..bytes.len().min(NUMBER_BYTES_MAX + 1)];
    let Some(at) = memchr::memchr(b'\r', looked_at) else {
        return if looked_at.len() > NUMBER_BYTES_MAX {
            Err(wrong)
        } else {
            Ok(None)
        };
    };
    match bytes.get(at + 1) {
        None => Ok(None),
        Some(b'\n') => Ok(Some((&bytes[1..at], at + 2))),
        Some(_) => Err(RespError::LineEnd),
    }
}

/// The fast path for lines such as `$5\r\n`: returns the number after the type byte, and the index after the line.
/// `None` if the line is incomplete, or if its number is unusual or malformed. The caller then uses [`number_line`].
#[inline]
fn number_line_fast(bytes: &[u8]) -> Option<(usize, usize)> {
    // Most numbers have one digit or two.
    match *bytes {
        [_, one @ b'0'..=b'9', b'\r', b'\n', ..] => Some((usize::from(one - b'0'), 4)),
        [_, ten @ b'1'..=b'9', one @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Some((usize::from(ten - b'0') * 10 + usize::from(one - b'0'), 5))
        }
        _ => long_number_line_fast(bytes),
    }
}

#[inline(never)]
fn long_number_line_fast(bytes: &[u8]) -> Option<(usize, usize)> {
    const DIGITS_MAX: usize = 8;
    let mut number = 0;
    for (at, byte) in bytes.iter().enumerate().skip(1).take(DIGITS_MAX + 1) {
        match byte {
            b'0'..=b'9' if number > 0 || at == 1 => number = number * 10 + usize::from(byte - b'0'),
            b'\r' if at > 1 && bytes.get(at + 1) == Some(&b'\n') => return Some((number, at + 2)),
            _ => return None,
        }
    }
    None
}

/// A decimal number as Redis writes and reads it: no plus, no leading zeros, no space.
fn number(text: &[u8]) -> Option<i64> {
    if let [first @ b'1'..=b'9', rest @ ..] = text
        && rest.len() < 18
    {
        // The fast path for usual numbers: 18 digits always fit.
        return rest.iter().try_fold(i64::from(first - b'0'), |sum, byte| {
            byte.is_ascii_digit().then(|| sum * 10 + i64::from(byte - b'0'))
        });
    }
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let plain = digits.iter().all(u8::is_ascii_digit) && (digits.first() != Some(&b'0') || text == b"0");
    if digits.is_empty() || !plain {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}
