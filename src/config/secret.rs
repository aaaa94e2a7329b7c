//! Reads passwords and other secrets from the files that a configuration names, with a limit on their size. No problem
//! or warning ever shows a secret.

use std::fmt::Display;
use std::io::Read;
use std::path::Path;

use super::own_password::OwnPassword;
use super::reader::{ConfigReader, KeyPlaces};
use super::secret_text::{of_file, password};
use super::shape::ScalarForm;
use super::values::File;
use crate::base::Secret;
use crate::base::encoding::text_of;
use crate::scalars;

scalars! {
    /// A secret in the configuration itself, or in an environment variable.
    pub(crate) InlineSecret(Secret): "a secret", "secrets", ScalarForm::Secret, inline;
    /// A file with a random secret that is also written into an access policy of the store. It is read at each
    /// start and reload.
    pub RandomFile(Secret): "a file", "files", ScalarForm::Text, |path| read_random_secret(&File::parse(path)?)
        => |reader, item, path| read_random_secret(&reader.file(item, File::parse(path)?)?);
}

/// Reads a secret that is also written into the store's access policy. It must be long enough, and alphanumeric.
fn read_random_secret(path: &Path) -> Result<Secret, String> {
    let secret = read_secret(path)?;
    // In an access policy, other characters than letters and digits can have a special meaning.
    let is_plain = secret.reveal().bytes().all(|byte| byte.is_ascii_alphanumeric());
    match is_plain && secret.bytes() >= SAFE_BYTES_MIN {
        true => Ok(secret),
        false => Err(format!(
            "{} must hold at least {SAFE_BYTES_MIN} random letters and digits, as from `openssl rand -hex 20`",
            path.display()
        )),
    }
}

fn inline(text: &str) -> Result<Secret, String> {
    Secret::of_file(text.as_bytes())
        .ok_or_else(|| "a secret must have only visible ASCII characters, without spaces".into())
}

/// Reads the secret in the file that a key names. `None` means that a problem was reported.
pub(crate) fn in_file(
    reader: &mut ConfigReader,
    places: &KeyPlaces,
    name: &str,
    path: &Path,
) -> Option<Secret> {
    let secret = reader.made(places, name, read_secret(path))?;
    if secret.bytes() < SAFE_BYTES_MIN {
        let message = format!("the secret has less than {SAFE_BYTES_MIN} characters and can be guessed");
        reader.warn_at_value(places, name, Some(message));
    }
    Some(secret)
}

/// Like [`in_file`], for the password of the gate's own user. The file is then watched for changes.
pub(super) fn own_password_in(
    reader: &mut ConfigReader,
    places: &KeyPlaces,
    name: &'static str,
    path: &Path,
) -> Option<OwnPassword> {
    Some(OwnPassword::watching(
        name,
        path,
        in_file(reader, places, name, path)?,
    ))
}

impl ConfigReader {
    /// Reads `upstream.password_file`, and keeps the password in the reader until the current listener is built.
    pub(crate) fn own_password(&mut self, upstream: &KeyPlaces, path: &Path) -> Option<OwnPassword> {
        self.own_password = own_password_in(self, upstream, "password_file", path);
        self.own_password.clone()
    }
}

/// Reads the password of another service: one line, which may have spaces and accents.
pub(super) fn read_password(path: &Path) -> Result<Secret, String> {
    let shown = path.display();
    let bytes = read_bounded(path, &shown, FILE_BYTES_MAX)?;
    password(&bytes)
        .ok_or_else(|| format!("{shown} must hold the password as one line of UTF-8 text, and nothing else"))
}

/// Reads a secret from a file.
///
/// # Errors
/// The file can't be read, or holds no valid secret. The message never shows the content.
pub(crate) fn read_secret(path: &Path) -> Result<Secret, String> {
    let shown = path.display();
    let bytes = read_bounded(path, &shown, FILE_BYTES_MAX)?;
    if text_of(&bytes).is_some_and(|text| text.trim_ascii().is_empty()) {
        return Err(format!("{shown} is empty; it must hold the secret"));
    }
    of_file(&bytes).ok_or_else(|| {
        format!("{shown} must hold one line of visible ASCII characters, without spaces, and nothing else")
    })
}

/// Reads a whole file, unless it is too large. `name` is the file's name in an error.
pub(super) fn read_bounded(path: &Path, name: &dyn Display, bytes_max: u64) -> Result<Vec<u8>, String> {
    let unread = |error: std::io::Error| format!("{name} can't be read: {error}");
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map_err(unread)?;
    file.take(bytes_max + 1).read_to_end(&mut bytes).map_err(unread)?;
    match bytes.len() as u64 > bytes_max {
        true => Err(format!("{name} is larger than {bytes_max} bytes")),
        false => Ok(bytes),
    }
}

const FILE_BYTES_MAX: u64 = 4096;
/// A shorter secret counts as guessable.
const SAFE_BYTES_MIN: usize = 16;

/// Reports a file that can't be read.
pub(super) fn check_readable(reader: &mut ConfigReader, places: &KeyPlaces, name: &str, path: Option<&Path>) {
    if let Some(path) = path
        && let Err(error) = std::fs::File::open(path).and_then(|mut file| file.read(&mut [0]))
    {
        let message = format!("{}: the file can't be read: {error}", path.display());
        reader.problem_at_value(places, name, &message);
    }
}
