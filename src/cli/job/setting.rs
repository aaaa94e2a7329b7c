//! A *setting* is one value of a flag of `fencegate hold`, or of the same key in the job's file (`-f FILE`). This file
//! also finds the settings that exclude each other.

use std::ffi::{OsStr, OsString};
use std::fmt;

use super::keys::{JobKey, KeyShape};
use crate::config::{FilePosition, PlacedValue};

#[derive(Clone)]
pub(super) struct JobSetting {
    pub(super) key: &'static JobKey,
    /// The value. For a switch it means nothing, because a switch has a setting only if it is on.
    pub(super) value: OsString,
    /// The position in the job's file. `None` for a flag or a default.
    pub(super) at: Option<FilePosition>,
}

impl JobSetting {
    pub(super) fn of_flag(key: &'static JobKey, value: impl AsRef<OsStr>) -> JobSetting {
        JobSetting {
            key,
            value: value.as_ref().into(),
            at: None,
        }
    }

    pub(super) fn of_file(key: &'static JobKey, written: PlacedValue<String>) -> JobSetting {
        JobSetting {
            key,
            value: written.value.into(),
            at: Some(written.at),
        }
    }

    pub(super) fn is(&self, name: &str) -> bool {
        self.key.name == name
    }

    /// The value as text. It is empty if the value is not UTF-8, which only a path or a word of the command can be.
    pub(super) fn text(&self) -> &str {
        self.value.to_str().unwrap_or_default()
    }

    /// The `NAME` of `NAME=URL`.
    pub(super) fn pair_name(&self) -> &str {
        self.text().split('=').next().unwrap_or_default()
    }

    pub(super) fn conflicts_with(&self, other: &JobSetting) -> bool {
        self.key.excludes(other.key) || self.key_for_conflicts().excludes(other.key_for_conflicts())
    }

    /// The key whose conflicts apply. `if_busy` with `fail` or `skip` excludes all that `--try` excludes, but clap
    /// can't declare conflicts for single values.
    fn key_for_conflicts(&self) -> &'static JobKey {
        match self.is("if_busy") && self.value != "wait" {
            true => JobKey::named("try"),
            false => self.key,
        }
    }

    /// The setting as one argument. It has the form `--key=value`, so that the value can begin with a dash.
    pub(super) fn word(&self) -> OsString {
        let mut word = OsString::from(self.key.flag_name());
        if self.key.shape() != KeyShape::Switch {
            word.push("=");
            word.push(&self.value);
        }
        word
    }
}

/// The setting's name as the user wrote it. Values can be secret, so a value is shown only if it is from a fixed
/// list.
impl fmt::Display for JobSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.at, self.key.shape()) {
            (Some(_), KeyShape::Word(_)) => write!(f, "{}: {}", self.key.name, self.text()),
            (Some(_), _) => f.write_str(&self.key.name),
            (None, KeyShape::Word(_)) => write!(f, "{} {}", self.key.flag_name(), self.text()),
            (None, _) => f.write_str(&self.key.flag_name()),
        }
    }
}

/// The arguments that give these settings.
pub(super) fn words(settings: &[JobSetting]) -> Vec<OsString> {
    let (command, flags): (Vec<_>, Vec<_>) = settings.iter().partition(|setting| setting.is("command"));
    let mut words = Vec::from_iter(flags.into_iter().map(JobSetting::word));
    if !command.is_empty() {
        words.push("--".into());
        words.extend(command.into_iter().map(|word| word.value.clone()));
    }
    words
}

/// A message for each pair of keys that exclude each other, with a position if one of them is in the file.
pub(super) fn conflicts(settings: &[JobSetting]) -> impl Iterator<Item = (Option<FilePosition>, String)> {
    let mut firsts: Vec<&JobSetting> = Vec::new();
    let mut found = Vec::new();
    for setting in settings {
        if firsts.iter().any(|first| first.is(&setting.key.name)) {
            continue;
        }
        for earlier in firsts.iter().filter(|earlier| earlier.conflicts_with(setting)) {
            let message = format!("{earlier} cannot be used with {setting}; leave one out");
            found.push((earlier.at.max(setting.at), message));
        }
        firsts.push(setting);
    }
    found.into_iter()
}
