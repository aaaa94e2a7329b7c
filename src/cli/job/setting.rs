//! One value of a flag or of a key, and how it fits the others.

use std::ffi::{OsStr, OsString};
use std::fmt;

use super::keys::{JobKey, KeyShape};
use crate::config::{FilePosition, PlacedValue};

#[derive(Clone)]
pub(super) struct JobSetting {
    pub(super) key: &'static JobKey,
    /// A switch is only there if it is on, and its value means nothing.
    pub(super) value: OsString,
    /// Its place in the job's file. A flag and a default have none.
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

    /// Empty if the value is not UTF-8. That can happen only for a path, or for a word of the command.
    pub(super) fn text(&self) -> &str {
        self.value.to_str().unwrap_or_default()
    }

    /// The `NAME` of `NAME=URL`.
    pub(super) fn pair_name(&self) -> &str {
        self.text().split('=').next().unwrap_or_default()
    }

    pub(super) fn conflicts_with(&self, other: &JobSetting) -> bool {
        self.key.excludes(other.key) || self.acting_key().excludes(other.acting_key())
    }

    /// `fail` and `skip` exclude all that `--try` excludes. The definition can't say that of single values.
    fn acting_key(&self) -> &'static JobKey {
        match self.is("if_busy") && self.value != "wait" {
            true => JobKey::named("try"),
            false => self.key,
        }
    }

    /// As an argument. With `=`, a value can begin with a dash.
    pub(super) fn word(&self) -> OsString {
        let mut word = OsString::from(self.key.flag_name());
        if self.key.shape() != KeyShape::Switch {
            word.push("=");
            word.push(&self.value);
        }
        word
    }
}

/// Its name as the user has written it. A value can be secret, so only one of a few words is shown.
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

/// A message for each two keys that exclude each other, with a place if one of them is in the file.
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
