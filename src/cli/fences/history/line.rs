//! Parses one line of the gate's log, in text or JSON, for `fencegate fences history`.
//!
//! Values contain text from clients, which can look like fields or like whole lines. So the parser never searches
//! within a line. It reads from the first character, and skips only known prefixes.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use jiff::Timestamp;
use regex::Regex;
use serde_json::Value;

pub(super) type LogTime = Timestamp;

/// A line that fencegate wrote.
pub(super) struct ParsedLogLine {
    pub(super) time: LogTime,
    pub(super) message: String,
    /// `None` if the fields can't be parsed.
    pub(super) fields: Option<BTreeMap<String, String>>,
}

/// The reason why a line can't be used.
pub(super) enum LogLineError {
    /// Another program wrote the line.
    Foreign,
    /// A part of the line is missing.
    Damaged,
    /// The systemd journal wrote this line in place of lines of fencegate that it has dropped.
    Suppressed,
}

impl ParsedLogLine {
    pub(super) fn parse(text: &str) -> Result<ParsedLogLine, LogLineError> {
        // After a loss of power, a file can have zeros in place of its last lines.
        let text = text.trim_start_matches('\0').trim_end();
        let own = &text[PREFIX.find(text).map_or(0, |prefix| prefix.end())..];
        if own.starts_with("{\"timestamp\":") {
            return from_json(own).ok_or(LogLineError::Damaged);
        }
        from_text(own).ok_or_else(|| match SUPPRESSED.is_match(text) {
            true => LogLineError::Suppressed,
            false => LogLineError::Foreign,
        })
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.fields.as_ref()?.get(name).map(String::as_str)
    }
}

/// Formats a time as the log does, so that a person can search for it there.
pub(super) fn format_time(time: LogTime) -> String {
    format!("{time:.6}")
}

fn from_json(text: &str) -> Option<ParsedLogLine> {
    let members: BTreeMap<String, Value> = serde_json::from_str(text).ok()?;
    let texts = members.into_iter().map(|(name, value)| match value {
        Value::String(text) => (name, text),
        other => (name, other.to_string()),
    });
    let mut fields: BTreeMap<String, String> = texts.collect();
    Some(ParsedLogLine {
        time: fields.remove("timestamp")?.parse().ok()?,
        message: fields.remove("message").unwrap_or_default(),
        fields: Some(fields),
    })
}

fn from_text(text: &str) -> Option<ParsedLogLine> {
    let (time, rest) = text.split_once(' ')?;
    let (level, rest) = rest.trim_start().split_once(' ')?;
    if !["ERROR", "WARN", "INFO", "DEBUG", "TRACE"].contains(&level) {
        return None;
    }
    let first_field = rest.split_once('=').and_then(|(before, _)| before.rfind(' '));
    let (message, rest) = rest.split_at(first_field.unwrap_or(rest.len()));
    Some(ParsedLogLine {
        time: time.parse().ok()?,
        message: message.to_owned(),
        fields: fields(rest),
    })
}

/// Reads ` name=value name="a value"`.
fn fields(mut rest: &str) -> Option<BTreeMap<String, String>> {
    let mut fields = BTreeMap::new();
    while !rest.is_empty() {
        let (name, text) = rest.strip_prefix(' ')?.split_once('=')?;
        let (value, after) = match text.strip_prefix('"') {
            Some(quoted) => unquote(quoted)?,
            None => {
                let (word, after) = text.split_at(text.find(' ').unwrap_or(text.len()));
                (word.to_owned(), after)
            }
        };
        if name.contains(' ') || fields.insert(name.to_owned(), value).is_some() {
            return None;
        }
        rest = after;
    }
    Some(fields)
}

/// Undoes the escapes of `{:?}` up to the closing quote. Also returns the text after it.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut chars = text.chars();
    loop {
        let next = match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => match chars.next()? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                '0' => '\0',
                'u' => {
                    let (digits, after) = chars.as_str().strip_prefix('{')?.split_once('}')?;
                    chars = after.chars();
                    char::from_u32(u32::from_str_radix(digits, 16).ok()?)?
                }
                other => other,
            },
            other => other,
        };
        value.push(next);
    }
}

/// The time and the host, as syslog and the `short` formats of journalctl write them.
const JOURNAL: &str = r"(\w+ +\d+ [\d:.]+|\d[\dTZ:.+-]+|\w+ [\d-]+ [\d:]+ [\w+-]+|\[ *[\d.]+\]) ([\w.-]+ )?";

/// The prefixes that the journal, `docker compose logs` and the log files of Kubernetes put before a line.
static PREFIX: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = format!(r"^({JOURNAL}fencegate\[\d+\]: |[\w.-]+ +\| |\d[\dTZ:.+-]+ stderr F )");
    Regex::new(&pattern).expect("the pattern is valid")
});

static SUPPRESSED: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = format!(r"^({JOURNAL}systemd-journald\[\d+\]: )?Suppressed \d+ messages from fencegate");
    Regex::new(&pattern).expect("the pattern is valid")
});
