//! Splits an *inline command* of Redis into words. That is a line as a person types it, with spaces between the
//! words and quotes where needed. The splitting follows Redis's own, so that a client's command keeps its meaning.

use std::ops::Range;

use super::RespError;

/// Splits a line, given without its end, into words. They are appended to `text` without their quotes.
pub(super) fn split(line: &[u8], text: &mut Vec<u8>, words: &mut Vec<Range<usize>>) -> Result<(), RespError> {
    let mut rest = line;
    while let Some(begin) = rest.iter().position(|byte| !is_space(*byte)) {
        let start = text.len();
        rest = word(&rest[begin..], text)?;
        words.push(start..text.len());
    }
    Ok(())
}

/// Whether C's `isspace` accepts this byte. Unlike Rust's function, it includes the vertical tab.
fn is_space(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == 0x0b
}

/// Appends the word at the start of `rest`, and gives what follows the word.
fn word<'l>(mut rest: &'l [u8], text: &mut Vec<u8>) -> Result<&'l [u8], RespError> {
    loop {
        rest = match rest {
            [] => return Ok(rest),
            [byte, ..] if is_space(*byte) => return Ok(rest),
            [quote @ (b'"' | b'\''), tail @ ..] => return quoted(*quote, tail, text),
            [byte, tail @ ..] => {
                text.push(*byte);
                tail
            }
        };
    }
}

/// Appends the text up to the closing quote, which ends the word.
fn quoted<'l>(quote: u8, mut rest: &'l [u8], text: &mut Vec<u8>) -> Result<&'l [u8], RespError> {
    loop {
        let (byte, tail) = match rest {
            [] => return Err(RespError::Quotes),
            [end, tail @ ..] if *end == quote => match tail.first() {
                Some(next) if !is_space(*next) => return Err(RespError::Quotes),
                _ => return Ok(tail),
            },
            [b'\\', b'\'', tail @ ..] if quote == b'\'' => (b'\'', tail),
            [b'\\', b'x', a, b, tail @ ..]
                if quote == b'"'
                    && let (Some(a), Some(b)) = (hex(*a), hex(*b)) =>
            {
                (a << 4 | b, tail)
            }
            [b'\\', escaped, tail @ ..] if quote == b'"' => (unescaped(*escaped), tail),
            [byte, tail @ ..] => (*byte, tail),
        };
        text.push(byte);
        rest = tail;
    }
}

fn unescaped(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

fn hex(digit: u8) -> Option<u8> {
    u8::try_from(char::from(digit).to_digit(16)?).ok()
}
