//! Percent-encoding for URLs.

use std::fmt::Write as _;

/// Encodes every byte except letters, digits and `-._~`.
#[must_use]
pub fn encoded(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                encoded.push(char::from(byte));
            }
            _ => {
                let _to_a_string = write!(encoded, "%{byte:02X}");
            }
        }
    }
    encoded
}

/// Decodes each `%` with its two hex digits. `None` if a `%` lacks them.
#[must_use]
pub fn decoded(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        let mut digit = || char::from(rest.next()?).to_digit(16);
        bytes.push(match byte {
            b'%' => u8::try_from(digit()? * 16 + digit()?).expect("two hex digits are a byte"),
            _ => byte,
        });
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::encoded;

    #[test]
    fn a_name_survives_the_query() {
        assert_eq!(encoded("bucket/a b&c=+é"), "bucket%2Fa%20b%26c%3D%2B%C3%A9");
    }
}
