//! Looks up the options in the URL of Redis or of a database. Drivers spell one option in several ways (`ssl-mode`,
//! `ssl_mode`, `sslMode`), so options are found by their normalized names: see [`normalize`]. A parameter `names` is a list
//! of such names, separated by spaces.
//!
//! The caller decides which option overrides which, because each caller follows the drivers of its own service.

use std::time::Duration;

/// Options in the order in which they are written.
#[derive(Clone)]
pub(crate) struct UrlOptions(pub(crate) Vec<UrlOption>);

/// One option.
#[derive(Clone)]
pub(crate) struct UrlOption {
    /// The name as [`normalize`] returns it.
    pub(crate) name: String,
    pub(crate) written_name: String,
    pub(crate) value: String,
}

/// Why an option is invalid. Each variant has the option's name.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum OptionError {
    #[error("the URL has the option {0} twice; leave one out")]
    Twice(String),
    #[error("the option {0} must be true or false")]
    NoFlag(String),
    #[error("the option {0} must be a whole number")]
    NoNumber(String),
}

impl From<OptionError> for String {
    fn from(error: OptionError) -> String {
        error.to_string()
    }
}

impl UrlOption {
    pub(crate) fn new(name: &str, value: &str) -> UrlOption {
        UrlOption {
            name: normalize(name),
            written_name: name.to_owned(),
            value: value.to_owned(),
        }
    }

    pub(crate) fn is_named(&self, names: &str) -> bool {
        names.split(' ').any(|name| name == self.name)
    }

    /// Whether the option is on. A value that [`flag`] doesn't know counts as on.
    pub(crate) fn is_on(&self) -> bool {
        flag(&self.value) != Some(false)
    }
}

impl UrlOptions {
    pub(crate) fn new(all: &[(String, String)]) -> UrlOptions {
        UrlOptions(
            all.iter()
                .map(|(name, value)| UrlOption::new(name, value))
                .collect(),
        )
    }

    /// The last option with one of these names.
    pub(crate) fn find(&self, names: &str) -> Option<&UrlOption> {
        self.0.iter().rfind(|one| one.is_named(names))
    }

    /// The value of the last option with one of these names, unless that value is empty.
    pub(crate) fn get(&self, names: &str) -> Option<&str> {
        Some(&*self.find(names)?.value).filter(|value| !value.is_empty())
    }

    /// All values of the options with these names.
    pub(crate) fn each(&self, names: &str) -> impl Iterator<Item = &str> {
        let named = self.0.iter().filter(move |one| one.is_named(names));
        named.map(|one| &*one.value)
    }

    /// Removes the options with these names. Returns their values that are not empty.
    pub(crate) fn take(&mut self, names: &str) -> Vec<String> {
        let values = self
            .0
            .extract_if(.., |one| one.is_named(names))
            .map(|one| one.value);
        values.filter(|value| !value.is_empty()).collect()
    }

    /// Removes an option that can have only one value, and returns it. Fails if it has different values.
    pub(crate) fn take_one(&mut self, names: &str) -> Result<Option<String>, OptionError> {
        let mut values = self.take(names);
        values.dedup();
        match values.len() {
            0 | 1 => Ok(values.pop()),
            _ => Err(OptionError::Twice(first(names).into())),
        }
    }

    /// Gives the option this value, unless it has one.
    pub(crate) fn set_default(&mut self, name: &str, value: Option<String>) {
        if self.get(name).is_none() {
            self.0.extend(value.map(|value| UrlOption::new(name, &value)));
        }
    }

    pub(crate) fn flag(&self, names: &str) -> Result<Option<bool>, OptionError> {
        let wrong = || OptionError::NoFlag(first(names).into());
        self.get(names)
            .map(|value| flag(value).ok_or_else(wrong))
            .transpose()
    }

    /// Reads a timeout that is written in this unit. `None` for 0, which means no timeout.
    pub(crate) fn limit(&self, names: &str, unit: Duration) -> Result<Option<Duration>, OptionError> {
        let wrong = |_| OptionError::NoNumber(first(names).into());
        let count = self
            .get(names)
            .map(str::parse::<i32>)
            .transpose()
            .map_err(wrong)?;
        let count = count.filter(|count| *count > 0);
        Ok(count.map(|count| unit * count.unsigned_abs()))
    }

    /// Checks that the option, if it is set, has one of the normalized values in `right`.
    ///
    /// # Errors
    /// Returns `error` if the option has another value.
    pub(crate) fn require_one_of<E>(&self, name: &str, right: &str, error: E) -> Result<(), E> {
        match self.get(name).map(normalize) {
            Some(value) if !right.split(' ').any(|word| word == value) => Err(error),
            _ => Ok(()),
        }
    }
}

/// Normalizes a name or a value: lower case, without `-` and `_`.
pub(crate) fn normalize(word: &str) -> String {
    word.replace(['-', '_'], "").to_ascii_lowercase()
}

pub(crate) fn flag(value: &str) -> Option<bool> {
    match &*value.to_ascii_lowercase() {
        "true" | "1" | "yes" | "on" => Some(true),
        "false" | "0" | "no" | "off" => Some(false),
        _ => None,
    }
}

pub(crate) fn first(names: &str) -> &str {
    names.split(' ').next().unwrap_or_default()
}
