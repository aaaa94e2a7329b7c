//! Finds and reads one file of the AWS tools, such as `~/.aws/credentials`. Errors are kept for later, so that the caller
//! decides whether a missing or broken file matters.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::ini::IniFile;
use super::profile_error::ProfileError;
use crate::endpoint::{variable, variable_os};

/// A parsed file. A file that is missing or can't be read counts as empty.
#[derive(Default)]
pub(super) struct AwsFile {
    pub(crate) path: PathBuf,
    pub(crate) ini: IniFile,
    /// The environment variable that names the file, if the file doesn't exist.
    missing_from_variable: Option<&'static str>,
    read_error: Option<ErrorKind>,
}

impl AwsFile {
    /// The file that this variable names, or else the `usual` one.
    pub(crate) fn find(variable: &'static str, usual: &str) -> AwsFile {
        let named = variable_os(variable);
        let mut file = AwsFile::at(named.clone().unwrap_or_else(|| usual.into()));
        file.missing_from_variable = named.filter(|_| !file.path.exists()).map(|_| variable);
        file
    }

    pub(crate) fn at(written: OsString) -> AwsFile {
        let path = expand_path(written);
        let text = text_of(&path);
        AwsFile {
            ini: text.as_deref().map(IniFile::read).unwrap_or_default(),
            read_error: text.err().map(|error| error.kind()),
            missing_from_variable: None,
            path,
        }
    }

    /// Fails if the file may have settings that were not read.
    pub(crate) fn check(&self) -> Result<(), ProfileError> {
        let path = self.path.clone();
        match (self.read_error, self.ini.syntax_error) {
            (Some(ErrorKind::InvalidData), _) => Err(ProfileError::NoText { path }),
            (Some(cause), _) => Err(ProfileError::Unread { path, cause }),
            (None, Some((line, syntax_error))) => Err(ProfileError::Syntax {
                path,
                line,
                syntax_error,
            }),
            (None, None) => Ok(()),
        }
    }

    /// Fails if a variable names the file, and it doesn't exist.
    pub(crate) fn check_exists(&self) -> Result<(), ProfileError> {
        let path = self.path.clone();
        self.missing_from_variable
            .map_or(Ok(()), |variable| Err(ProfileError::Missing { variable, path }))
    }
}

fn text_of(path: &Path) -> io::Result<String> {
    match fs::read_to_string(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(String::new())
        }
        text => text,
    }
}

/// Expands `$NAME`, `${NAME}` and `~/` in a path. botocore does that too, because cron and systemd don't.
fn expand_path(written: OsString) -> PathBuf {
    let path = PathBuf::from(
        written
            .to_str()
            .map(with_variables)
            .map_or(written, OsString::from),
    );
    match (path.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) => home.join(rest),
        _ => path,
    }
}

/// Expands the variables in a text. A variable that is not set stays as it is written.
fn with_variables(text: &str) -> String {
    let replaced = |after_dollar: &str| {
        let (name, rest) = match after_dollar.strip_prefix('{') {
            Some(braced) => braced.split_once('}')?,
            None => {
                let end = after_dollar.find(|sign: char| !sign.is_ascii_alphanumeric() && sign != '_');
                after_dollar.split_at(end.unwrap_or(after_dollar.len()))
            }
        };
        Some(variable(name)? + rest)
    };
    let mut parts = text.split('$');
    let start = parts.next().unwrap_or_default().to_owned();
    parts.fold(start, |whole, part| {
        whole + &replaced(part).unwrap_or_else(|| format!("${part}"))
    })
}
