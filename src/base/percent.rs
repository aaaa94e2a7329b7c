//! Percent-encoding for URLs.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The bytes that are encoded: all except the unreserved characters of RFC 3986.
pub(crate) const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Encodes every byte except letters, digits and `-._~`.
#[must_use]
pub fn encoded(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).collect()
}

/// Decodes each `%` with its two hex digits. `None` if a `%` lacks them.
#[must_use]
pub fn decoded(text: &str) -> Option<Vec<u8>> {
    let bytes: Vec<u8> = percent_decode_str(text).collect();
    // The crate leaves an invalid `%` as it is. Each valid one makes the text two bytes shorter.
    (text.len() - bytes.len() == 2 * text.matches('%').count()).then_some(bytes)
}

/// Encodes each segment of a path for a URL. The result is empty for the root.
pub(crate) fn encoded_path(path: &str) -> String {
    let segments = path.split('/').filter(|segment| !segment.is_empty());
    segments
        .flat_map(|segment| ["/".into(), encoded(segment)])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{decoded, encoded};

    #[test]
    fn a_name_survives_the_query() {
        assert_eq!(encoded("bucket/a b&c=+é"), "bucket%2Fa%20b%26c%3D%2B%C3%A9");
        assert_eq!(encoded("aZ0-._~*%"), "aZ0-._~%2A%25");
    }

    #[test]
    fn a_text_is_decoded_once() {
        assert_eq!(decoded("a+%2f%2F%2541%ff").unwrap(), b"a+//%41\xff");
    }

    #[test]
    fn a_percent_sign_without_two_hex_digits_is_refused() {
        for text in ["%", "a%4", "%4g", "%g4", "%+4", "%%41", "%41%", "%4%41", "%é"] {
            assert_eq!(decoded(text), None, "{text}");
        }
    }
}
