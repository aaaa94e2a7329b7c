//! Parses and prints fencing tokens. A token is a number that grows each time a lock is acquired. Each rule of the
//! configuration says in which of three formats its tokens are written.

use std::fmt;

/// A fencing token, as the number that is compared. For the format `pair` it is `epoch << 64 | counter`, so that
/// the epoch decides first. The type is aligned to 8 bytes, because the gate holds a great many tokens, and a plain
/// `u128` would waste memory on padding.
#[repr(Rust, packed(8))]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Token(pub u128);

/// How a rule's tokens are written.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum TokenFormat {
    /// `0` or `[1-9][0-9]*`, up to 2^64-1, such as an etcd revision, a Raft term or a Kafka epoch.
    #[default]
    Integer,
    /// 1 to 16 hex digits, with or without `0x`, such as a ZooKeeper zxid.
    Hex,
    /// `EPOCH.COUNTER`, also with `-` or `:`, each an integer.
    Pair,
}

/// The text is not a token in the rule's format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MalformedTokenError;

impl TokenFormat {
    /// The format's name in the configuration.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            TokenFormat::Integer => "integer",
            TokenFormat::Hex => "hex",
            TokenFormat::Pair => "pair",
        }
    }

    /// The format with this name in the configuration.
    #[must_use]
    pub fn named(name: &str) -> Option<TokenFormat> {
        let all = [TokenFormat::Integer, TokenFormat::Hex, TokenFormat::Pair];
        all.into_iter().find(|format| format.as_str() == name)
    }

    /// Whether tokens of both formats can be compared. `integer` and `hex` are two ways to write one number;
    /// a `pair` can only be compared with another `pair`.
    #[must_use]
    pub fn same_kind(self, other: TokenFormat) -> bool {
        (self == TokenFormat::Pair) == (other == TokenFormat::Pair)
    }

    /// Reads a token. Spaces and tabs around it are ignored.
    ///
    /// # Errors
    /// [`MalformedTokenError`] unless the text is exactly one token in this format.
    pub fn parse(self, text: &[u8]) -> Result<Token, MalformedTokenError> {
        let text = trim(text);
        match self {
            TokenFormat::Integer => Ok(Token(integer(text)?.into())),
            TokenFormat::Hex => Ok(Token(hex(text)?.into())),
            TokenFormat::Pair => {
                let at = text
                    .iter()
                    .position(|b| matches!(b, b'.' | b'-' | b':'))
                    .ok_or(MalformedTokenError)?;
                let epoch = integer(&text[..at])?;
                let counter = integer(&text[at + 1..])?;
                Ok(Token(u128::from(epoch) << 64 | u128::from(counter)))
            }
        }
    }

    /// Writes a token so that [`TokenFormat::parse`] reads it back.
    #[must_use]
    pub fn show(self, token: Token) -> TokenDisplay {
        TokenDisplay { format: self, token }
    }
}

/// A token in its written form; see [`TokenFormat::show`].
#[derive(Clone, Copy, Debug)]
pub struct TokenDisplay {
    format: TokenFormat,
    token: Token,
}

impl fmt::Display for TokenDisplay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let high = self.token.0 >> 64;
        let low = self.token.0 & u128::from(u64::MAX);
        match self.format {
            TokenFormat::Integer => write!(f, "{}", { self.token.0 }),
            TokenFormat::Hex => write!(f, "{:x}", { self.token.0 }),
            TokenFormat::Pair => write!(f, "{high}.{low}"),
        }
    }
}

fn trim(mut text: &[u8]) -> &[u8] {
    while let [b' ' | b'\t', rest @ ..] = text {
        text = rest;
    }
    while let [rest @ .., b' ' | b'\t'] = text {
        text = rest;
    }
    text
}

fn integer(text: &[u8]) -> Result<u64, MalformedTokenError> {
    if text.starts_with(b"0") && text != b"0" {
        return Err(MalformedTokenError);
    }
    number(text, 10)
}

fn hex(text: &[u8]) -> Result<u64, MalformedTokenError> {
    let digits = match text {
        [b'0', b'x' | b'X', digits @ ..] => digits,
        digits => digits,
    };
    if digits.len() > 16 {
        return Err(MalformedTokenError);
    }
    number(digits, 16)
}

fn number(digits: &[u8], radix: u32) -> Result<u64, MalformedTokenError> {
    // The standard library would also take a plus sign.
    if digits.starts_with(b"+") {
        return Err(MalformedTokenError);
    }
    let digits = std::str::from_utf8(digits).map_err(|_| MalformedTokenError)?;
    u64::from_str_radix(digits, radix).map_err(|_| MalformedTokenError)
}

#[cfg(test)]
mod tests {
    use super::{MalformedTokenError, Token, TokenFormat};

    #[test]
    fn integers_are_read_exactly_and_nothing_else_is() {
        let read = |s: &str| TokenFormat::Integer.parse(s.as_bytes());
        assert_eq!(read("0"), Ok(Token(0)));
        assert_eq!(read(" \t34 "), Ok(Token(34)));
        assert_eq!(read("18446744073709551615"), Ok(Token(u128::from(u64::MAX))));
        for bad in [
            "",
            " ",
            "x",
            "-1",
            "+1",
            "1.5",
            "18446744073709551616",
            "99999999999999999999",
            "1,2",
            "0x10",
            "01",
            "00",
            "1 2",
            "١",
        ] {
            assert_eq!(read(bad), Err(MalformedTokenError), "{bad:?}");
        }
    }

    #[test]
    fn hex_is_one_to_sixteen_digits() {
        let read = |s: &str| TokenFormat::Hex.parse(s.as_bytes());
        assert_eq!(read("0x10"), Ok(Token(16)));
        assert_eq!(read("fF"), Ok(Token(255)));
        assert_eq!(read("0000000000000001"), Ok(Token(1)));
        for bad in ["", "0x", "g", "0x0x1", "00000000000000001", "-1", "1_0"] {
            assert_eq!(read(bad), Err(MalformedTokenError), "{bad:?}");
        }
    }

    #[test]
    fn a_pair_compares_its_epoch_first() {
        let read = |s: &str| TokenFormat::Pair.parse(s.as_bytes()).unwrap();
        assert!(read("2.0") > read("1.18446744073709551615"));
        assert_eq!(read("3-4"), read("3:4"));
        for bad in ["", "1", "1.", ".1", "1.2.3", "1..2", "01.2"] {
            assert_eq!(
                TokenFormat::Pair.parse(bad.as_bytes()),
                Err(MalformedTokenError),
                "{bad:?}"
            );
        }
    }

    #[test]
    fn what_is_shown_is_read_back() {
        for (format, text) in [
            (TokenFormat::Integer, "18446744073709551614"),
            (TokenFormat::Hex, "ff"),
            (TokenFormat::Pair, "7.9"),
        ] {
            let token = format.parse(text.as_bytes()).unwrap();
            assert_eq!(format.show(token).to_string(), text);
        }
    }
}
