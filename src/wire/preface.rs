//! Parses the *preface*: the line with which a client of a raw TCP listener presents its token, before its own
//! protocol begins. It is `FENCE resource token\n`, or `FENCE resource\n` if the client holds no token. The token may
//! be followed by the labels `LOCK name`, `TOKENS list` and `HOLDER text` (see `base/labels.rs`), and at the end by a
//! destination (see `destination.rs`). The result is the same however the bytes are split.
//!
//! There is one space between the words, and none around them. So a resource whose name has a space or a
//! control character can't be named here. The line may also end with `\r\n`. Bytes that begin in another way
//! are no preface.

pub(crate) use super::MalformedError;
use super::destination::PrefaceDestination;
use crate::base::TokenLabels;

/// What the line begins with.
const WORD: &[u8; 6] = b"FENCE ";

/// The line's words.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Preface<'a> {
    /// The resource's name.
    pub resource: &'a str,
    /// The token's text; `None` where the line ends before one.
    pub token: Option<&'a str>,
    /// What the client says about its locks and about itself.
    pub(crate) labels: TokenLabels,
    /// The node of a cluster that the client asks for.
    pub(crate) destination: Option<PrefaceDestination>,
}

/// What a connection begins with.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PrefaceStatus<'a> {
    /// A preface, and its length in bytes.
    Whole(Preface<'a>, usize),
    /// Perhaps a preface: more bytes are needed.
    Incomplete,
    /// Something else.
    Absent,
}

/// Reads the preface that `bytes` begin with. A line of more than `max` bytes is malformed.
///
/// # Errors
/// [`MalformedError`] for bytes that begin as a preface and can't become one.
pub fn parse(bytes: &[u8], max: usize) -> Result<PrefaceStatus<'_>, MalformedError> {
    if bytes.iter().zip(WORD).any(|(came, wanted)| came != wanted) {
        return Ok(PrefaceStatus::Absent);
    }
    let window = &bytes[..bytes.len().min(max)];
    let Some(end) = memchr::memchr(b'\n', window) else {
        return match bytes.len() < max {
            true => Ok(PrefaceStatus::Incomplete),
            false => Err(MalformedError("the preface is longer than max_header_bytes")),
        };
    };
    let words = window.get(WORD.len()..end).ok_or(MALFORMED_PREFACE)?;
    let words = words.strip_suffix(b"\r").unwrap_or(words);
    let words = std::str::from_utf8(words).map_err(|_| MalformedError("the preface is not UTF-8"))?;
    let is_word = |text: &str| !text.is_empty() && !text.contains(char::is_control);
    let (before, destination) = PrefaceDestination::split_off(words).unzip();
    let mut words = before.unwrap_or(words).split(' ');
    if !words.clone().all(is_word) {
        return Err(MALFORMED_PREFACE);
    }
    let resource = words.next().ok_or(MALFORMED_PREFACE)?;
    let token = words.next();
    let labels = TokenLabels::read(words.map(str::as_bytes)).ok_or(MALFORMED_PREFACE)?;
    let preface = Preface {
        resource,
        token,
        labels,
        destination,
    };
    Ok(PrefaceStatus::Whole(preface, end + 1))
}

const MALFORMED_PREFACE: MalformedError = MalformedError(
    "the preface is not FENCE, a resource and a token with one space between them; only LOCK, TOKENS and HOLDER may follow, each once with its value, and then TO with IP:PORT",
);

#[cfg(test)]
mod tests {
    use super::{PrefaceStatus, parse};

    #[test]
    fn a_line_is_read_whole_at_every_split() {
        for (text, resource, token) in [
            ("FENCE orders/1 34\n", "orders/1", Some("34")),
            ("FENCE ö 1.2\n", "ö", Some("1.2")),
            ("FENCE orders/1\n", "orders/1", None),
            ("FENCE orders/1 34\r\n", "orders/1", Some("34")),
            ("FENCE orders/1\r\n", "orders/1", None),
            ("FENCE a 34 LOCK b HOLDER pid=1\r\n", "a", Some("34")),
        ] {
            let long = [text.as_bytes(), b"FENCE x 1\n"].concat();
            for cut in 0..text.len() {
                assert_eq!(
                    parse(&long[..cut], 64),
                    Ok(PrefaceStatus::Incomplete),
                    "{text} {cut}"
                );
            }
            for cut in text.len()..=long.len() {
                let Ok(PrefaceStatus::Whole(line, len)) = parse(&long[..cut], 64) else {
                    panic!("{text} {cut}");
                };
                assert_eq!((line.resource, line.token, len), (resource, token, text.len()));
            }
        }
    }

    #[test]
    fn what_begins_otherwise_is_told_with_its_first_other_byte() {
        for text in [
            "G",
            "FE ",
            "FENCED a 1\n",
            "fence a 1\n",
            "FENCE\n",
            "FENCE\ta 1\n",
        ] {
            assert_eq!(parse(text.as_bytes(), 64), Ok(PrefaceStatus::Absent), "{text}");
        }
    }

    #[test]
    fn a_line_that_can_be_read_in_two_ways_is_malformed() {
        for text in [
            "FENCE \n",
            "FENCE  1\n",
            "FENCE a \n",
            "FENCE a  1\n",
            "FENCE a 1 \n",
            "FENCE a b 1\n",
            "FENCE a b c 1\n",
            "FENCE a LOCK b\n",
            "FENCE a 1 LOCK\n",
            "FENCE a 1 LOCK \n",
            "FENCE a 1 LOCK b LOCK b\n",
            "FENCE a 1\r\r\n",
            "FENCE a\r 1\n",
            "FENCE \r\n",
            "FENCE a\0b 1\n",
        ] {
            assert!(parse(text.as_bytes(), 64).is_err(), "{text:?}");
        }
        assert!(parse(b"FENCE \xff 1\n", 64).is_err());
        let line = format!("FENCE {} 1\n", "x".repeat(100));
        assert!(parse(line.as_bytes(), line.len()).is_ok());
        assert!(parse(line.as_bytes(), line.len() - 1).is_err());
        assert!(parse(&line.as_bytes()[..line.len() - 1], line.len() - 1).is_err());
    }
}
