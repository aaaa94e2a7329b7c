//! A wrapper for passwords and access tokens. It keeps them out of logs, errors of the configuration, and
//! responses of the admin address.

use std::fmt;
use std::hint::black_box;

/// A secret text. Its `Debug` form doesn't show it.
#[derive(Clone)]
pub struct Secret(Box<str>);

impl Secret {
    /// Takes the text of a file without the white space around it. `None` if the rest is empty, or holds
    /// characters that can't stand in a header field.
    #[must_use]
    pub fn of_file(text: &[u8]) -> Option<Secret> {
        let text = std::str::from_utf8(text.trim_ascii()).ok()?;
        let sound = !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic());
        sound.then(|| Secret(text.into()))
    }

    /// Takes a password as it is, with spaces and accents. `None` if it is empty.
    pub(crate) fn of_password(text: &str) -> Option<Secret> {
        (!text.is_empty()).then(|| Secret(text.into()))
    }

    /// Whether the guess is right. The time that this takes tells an attacker the length of the secret, and
    /// nothing else.
    #[must_use]
    pub fn is(&self, guess: &[u8]) -> bool {
        let secret = self.0.as_bytes();
        if secret.len() != guess.len() {
            return false;
        }
        let (own_words, own_rest) = secret.as_chunks();
        let (words, rest) = guess.as_chunks();
        let mut differs = 0;
        // Without `black_box`, the compiler could end a loop at the first difference.
        for (own, word) in own_words.iter().zip(words) {
            differs = black_box(differs | (u64::from_ne_bytes(*own) ^ u64::from_ne_bytes(*word)));
        }
        for (own, byte) in own_rest.iter().zip(rest) {
            differs = black_box(differs | u64::from(own ^ byte));
        }
        differs == 0
    }

    /// The secret text. Use it only to send the secret to the server that it belongs to.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// The length in bytes.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Secret) -> bool {
        self.is(other.0.as_bytes())
    }
}

impl Eq for Secret {}

#[cfg(test)]
mod tests {
    use super::Secret;

    #[test]
    fn each_byte_of_a_guess_counts() {
        let text = *b"0123456789abcdefghi";
        let secret = Secret::of_file(&text).unwrap();
        assert!(secret.is(&text));
        for at in 0..text.len() {
            let mut guess = text;
            guess[at] ^= 1;
            assert!(!secret.is(&guess) && !secret.is(&text[..at]));
        }
    }

    #[test]
    fn only_the_whole_secret_is_right_and_it_is_not_shown() {
        let secret = Secret::of_file(b" s3cret-token\n").unwrap();
        assert!(secret.is(b"s3cret-token"));
        for wrong in ["", "s3cret-toke", "s3cret-token ", "s3cret-tokem", "S3cret-token"] {
            assert!(!secret.is(wrong.as_bytes()), "{wrong:?}");
        }
        assert!(!secret.is(b"s3cret-token\0"));
        assert!(!format!("{secret:?}").contains("s3cret"));
        assert_eq!(secret, secret.clone());
    }

    #[test]
    fn what_is_no_secret_is_none() {
        for bad in [
            &b""[..],
            b" \n",
            b"a b",
            b"a\nb",
            "\u{e9}".as_bytes(),
            b"\xff",
            b"a\0",
        ] {
            assert!(Secret::of_file(bad).is_none(), "{bad:?}");
        }
    }
}
