//! Parses a file of environment variables for the job, which is the user's command that `fencegate hold` runs under a
//! lock. The file has `NAME=VALUE` lines, as people write them for sh, systemd and docker.
//!
//! The parser runs no command and replaces no variable, and it refuses a value that would need either. Its errors
//! never quote a line, because the line may hold a secret.

use std::path::Path;

use super::text_of_file;
use crate::config::problem::{ConfigError, ConfigProblem};
use crate::config::tree::end_of;

/// The variables in the order of the file.
pub(crate) fn read_env_file(path: &Path) -> Result<Vec<(String, String)>, ConfigError> {
    let text = text_of_file(path, "the file of variables")?;
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let (variables, errors) = parse(&text);
    let problem = |(start, error): (usize, EnvLineError)| ConfigProblem {
        file: path.display().to_string(),
        at: Some(end_of(&text[..start])),
        message: error.to_string(),
    };
    match errors.is_empty() {
        true => Ok(variables),
        false => Err(ConfigError(errors.into_iter().map(problem).collect())),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
enum EnvLineError {
    #[error("this line is not NAME=VALUE; correct it, or make it a comment with #")]
    NoAssignment,
    #[error(
        "this value has $, ` or ~, but hold replaces nothing in this file; write the final value, in single quotes if \
         it has such a sign"
    )]
    Substitution,
    #[error("sh, systemd and docker read this value differently; put all of it in single quotes")]
    Ambiguous,
    #[error("a quote in this value is not closed; close it, or put the value in quotes of the other kind")]
    OpenQuote,
    #[error("this value has a NUL character, which no variable can hold; remove it")]
    Nul,
}

/// An error, with the offset of its line.
type PlacedEnvLineError = (usize, EnvLineError);

fn parse(text: &str) -> (Vec<(String, String)>, Vec<PlacedEnvLineError>) {
    let mut scanner = EnvFileScanner {
        rest: text,
        variables: Vec::new(),
    };
    let mut errors = Vec::new();
    while !scanner.rest.is_empty() && errors.len() < ERRORS_MAX {
        let start = text.len() - scanner.rest.len();
        errors.extend(scanner.line().err().map(|error| (start, error)));
        scanner.take_until(|sign| sign == '\n');
        scanner.skip("\n");
    }
    (scanner.variables, errors)
}

struct EnvFileScanner<'t> {
    rest: &'t str,
    variables: Vec<(String, String)>,
}

impl<'t> EnvFileScanner<'t> {
    /// Reads one line, up to its end or its comment. A quoted value can span further lines.
    fn line(&mut self) -> Result<(), EnvLineError> {
        if self.is_at_end() || self.skip(";") {
            return Ok(());
        }
        if self.skip("export ") || self.skip("export\t") {
            return self.exports();
        }
        let name = self.name()?;
        self.skip_blanks();
        if !self.skip("=") {
            return Err(EnvLineError::NoAssignment);
        }
        let value = match self.rest.trim_start_matches(BLANKS).starts_with(QUOTES) {
            true => {
                self.skip_blanks();
                self.shell_word()?
            }
            false => self.bare_value()?,
        };
        self.set(name, value)?;
        self.is_at_end().then_some(()).ok_or(EnvLineError::Ambiguous)
    }

    /// Reads the rest of an `export` line by the rules of sh. It can set several variables, or name one that was
    /// set above.
    fn exports(&mut self) -> Result<(), EnvLineError> {
        while !self.is_at_end() {
            let name = self.name()?;
            if self.skip("=") {
                let value = self.shell_word()?;
                self.set(name, value)?;
            } else if !self.variables.iter().any(|(known, _)| known == name) {
                return Err(EnvLineError::NoAssignment);
            }
        }
        Ok(())
    }

    fn name(&mut self) -> Result<&'t str, EnvLineError> {
        let name = self.take_until(|sign| !is_name_char(sign));
        is_name(name).then_some(name).ok_or(EnvLineError::NoAssignment)
    }

    /// Reads an unquoted value as systemd and docker do: the rest of the line, without its comment.
    fn bare_value(&mut self) -> Result<String, EnvLineError> {
        let line = self.take_until(|sign| sign == '\n');
        let comment = [" #", "\t#"].iter().filter_map(|start| line.find(start)).min();
        let value = line[..comment.unwrap_or(line.len())].trim_matches(BLANKS);
        let is_assignment = |word: &str| word.split_once('=').is_some_and(|(name, _)| is_name(name));
        if value.contains(['$', '`']) || value.starts_with('~') {
            Err(EnvLineError::Substitution)
        } else if value.contains(['\'', '"', '\\']) || value.split(BLANKS).skip(1).any(is_assignment) {
            Err(EnvLineError::Ambiguous)
        } else {
            Ok(value.to_owned())
        }
    }

    /// Reads one word by the rules of sh. Its pieces can have different quotes.
    fn shell_word(&mut self) -> Result<String, EnvLineError> {
        if self.rest.starts_with('~') {
            return Err(EnvLineError::Substitution);
        }
        let mut word = String::new();
        while !self.rest.starts_with([' ', '\t', '\n']) {
            match self.next_char() {
                None => break,
                Some('\'') => {
                    word += self.take_until(|sign| sign == '\'');
                    self.next_char().ok_or(EnvLineError::OpenQuote)?;
                }
                Some('"') => word += &self.double_quoted()?,
                Some('\\') if self.skip("'") => word.push('\''),
                Some('$' | '`') => return Err(EnvLineError::Substitution),
                Some('\\' | ';' | '&' | '|' | '<' | '>' | '(' | ')') => return Err(EnvLineError::Ambiguous),
                Some(sign) => word.push(sign),
            }
        }
        Ok(word)
    }

    /// Reads a text in double quotes. After an error it continues to the closing quote, so that no further line of the
    /// value is mistaken for an assignment.
    fn double_quoted(&mut self) -> Result<String, EnvLineError> {
        let mut text = String::new();
        let mut error = None;
        loop {
            match self.next_char().ok_or(EnvLineError::OpenQuote)? {
                '"' => return error.map_or(Ok(text), Err),
                '$' | '`' => error = Some(EnvLineError::Substitution),
                '\\' => match self.next_char() {
                    Some(sign @ ('"' | '\\' | '$' | '`')) => text.push(sign),
                    _ => error = Some(EnvLineError::Ambiguous),
                },
                sign => text.push(sign),
            }
        }
    }

    fn set(&mut self, name: &str, value: String) -> Result<(), EnvLineError> {
        if value.contains('\0') {
            return Err(EnvLineError::Nul);
        }
        self.variables.push((name.to_owned(), value));
        Ok(())
    }

    /// Skips blanks, and returns whether the rest of the line is empty or a comment.
    fn is_at_end(&mut self) -> bool {
        self.skip_blanks();
        self.rest.is_empty() || self.rest.starts_with(['\n', '#'])
    }

    fn skip_blanks(&mut self) {
        self.rest = self.rest.trim_start_matches(BLANKS);
    }

    fn skip(&mut self, text: &str) -> bool {
        self.rest
            .strip_prefix(text)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    fn next_char(&mut self) -> Option<char> {
        let mut signs = self.rest.chars();
        let sign = signs.next();
        self.rest = signs.as_str();
        sign
    }

    fn take_until(&mut self, is_end: impl Fn(char) -> bool) -> &'t str {
        let (taken, rest) = self
            .rest
            .split_at(self.rest.find(is_end).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }
}

fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| !first.is_ascii_digit()) && text.chars().all(is_name_char)
}

fn is_name_char(sign: char) -> bool {
    sign.is_ascii_alphanumeric() || sign == '_'
}

const BLANKS: [char; 2] = [' ', '\t'];
const QUOTES: [char; 2] = ['\'', '"'];
const ERRORS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::{EnvLineError, parse};

    #[test]
    fn lines_for_sh_systemd_and_docker_give_their_values() {
        for (text, wanted) in [
            ("A=b", "A=b"),
            ("# x\n; y\n\n  A=b  \n", "A=b"),
            ("A = b c", "A=b c"),
            ("A=\nB= # none\nC=''", "A=|B=|C="),
            ("A=b#c # d", "A=b#c"),
            ("A=#b", "A=#b"),
            ("A=x://h/d?a=1&b=2;c", "A=x://h/d?a=1&b=2;c"),
            ("A='$b \"c\" \\n' # d", "A=$b \"c\" \\n"),
            (r#"A="b \"c\" \$d \\ 'e' #f""#, r#"A=b "c" $d \ 'e' #f"#),
            (r#"A='it'\''s'"'""#, "A=it's'"),
            ("A='b\nC=d'\nE=ü", "A=b\nC=d|E=ü"),
            ("export A=b C='d e'\tF= # g", "A=b|C=d e|F="),
            ("A=b\nexport A\nexported=c", "A=b|exported=c"),
        ] {
            let (variables, errors) = parse(text);
            let all = Vec::from_iter(variables.iter().map(|(name, value)| format!("{name}={value}")));
            assert_eq!((all.join("|").as_str(), errors), (wanted, vec![]), "{text}");
        }
    }

    #[test]
    fn what_has_no_sure_reading_is_refused() {
        let no_assignments = ["word", "set -a", "1A=b", "A-B=c", "A: b", "export A=b c", "=b"];
        let substitutions = [
            "A=$(id)",
            "A=$B:c",
            "A=\"${B}\nc\"",
            "A=`id`",
            "A=~/b",
            "export A=$B",
        ];
        let ambiguous = [
            "A=b C=d",
            "A=it's",
            "A=b\\",
            "A=\"b\\n\"",
            "A='b' c",
            "export A=b&c",
        ];
        for (texts, error) in [
            (&no_assignments[..], EnvLineError::NoAssignment),
            (&substitutions, EnvLineError::Substitution),
            (&ambiguous, EnvLineError::Ambiguous),
            (&["A='b\nC=d", "A=\"b"], EnvLineError::OpenQuote),
            (&["A=b\0"], EnvLineError::Nul),
        ] {
            for text in texts {
                assert_eq!(parse(&format!("Z=1\n{text}\n")).1, [(4, error)], "{text}");
            }
        }
    }
}
