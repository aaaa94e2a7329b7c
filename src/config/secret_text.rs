//! Extracts a secret or a password from the bytes of a file. The file may be in any Unicode encoding, and must hold
//! exactly one line.

use crate::base::Secret;
use crate::base::encoding::text_of;
use crate::net::{FileContents, TlsFileError};

/// The secret in a file with these bytes, in any encoding of Unicode.
pub(super) fn of_file(bytes: &[u8]) -> Option<Secret> {
    Secret::of_file(text_of(bytes)?.as_bytes())
}

/// The password in a file with these bytes. Unlike other secrets, it may have spaces and accents.
pub(super) fn password(bytes: &[u8]) -> Option<Secret> {
    let text = text_of(bytes)?;
    let line = text.trim_ascii().trim_start_matches('\u{feff}');
    Secret::of_password(line).filter(|_| !line.contains(char::is_control))
}

/// The password in a file that is watched for changes.
pub(super) fn password_in(files: &FileContents, key: &'static str) -> Result<Secret, TlsFileError> {
    let secret = password(files.bytes(key)?).filter(|secret| secret.bytes() <= WATCHED_BYTES_MAX);
    secret.ok_or_else(|| {
        files.error(
            key,
            format!("the file must hold one line of 1 to {WATCHED_BYTES_MAX} bytes of text"),
        )
    })
}

/// The secret in a file that is watched for changes. It must fit into a header field: visible ASCII without spaces.
pub(super) fn ascii_secret_in(files: &FileContents, key: &'static str) -> Result<Secret, TlsFileError> {
    let secret = of_file(files.bytes(key)?).filter(|secret| secret.bytes() <= WATCHED_BYTES_MAX);
    secret.ok_or_else(|| {
        let what = format!(
            "the file must hold one line of 1 to {WATCHED_BYTES_MAX} visible ASCII characters, without spaces"
        );
        files.error(key, what)
    })
}

/// The longest secret in a watched file. Session tokens can have several thousand bytes.
const WATCHED_BYTES_MAX: usize = 16 * 1024;
