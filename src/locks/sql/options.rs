//! The options in the URL of a database, and what the variables of its clients may add to them.

use std::time::Duration;

use crate::base::url::is_secret;
use crate::locks::url::Url;

/// Looks up a variable of the environment.
pub(in crate::locks) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Options by their plain names. Drivers spell one option in several ways: `ssl-mode`, `ssl_mode`, `sslMode`.
#[derive(Default)]
pub(in crate::locks) struct Options(Vec<(String, String)>);

/// The plain names of a service's options, separated by spaces.
pub(in crate::locks) struct Known {
    pub(in crate::locks) used: &'static str,
    /// They change neither which lock is taken nor how safely. A `*` at the end fits every rest.
    pub(in crate::locks) ignored: &'static str,
    /// Some of the options, for the error about an unknown one.
    pub(in crate::locks) examples: &'static str,
}

impl Options {
    /// # Errors
    /// An option is unknown.
    pub(in crate::locks) fn read(all: &[(String, String)], known: &Known) -> Result<Options, String> {
        for (at, (name, _)) in all.iter().enumerate() {
            let plain = plain(name);
            let fits = |word: &str| {
                word.strip_suffix('*')
                    .map_or(word == plain, |head| plain.starts_with(head))
            };
            if known.used.split(' ').chain(known.ignored.split(' ')).any(fits) {
                continue;
            }
            // After a password with a plain `&`, the name is a piece of that password.
            let which = match all[..at].iter().any(|(name, _)| is_secret(name)) {
                true => "after its password (write %26 for & in a password)".to_owned(),
                false => format!("{name:?}"),
            };
            return Err(format!(
                "the lock's URL has an unknown option {which}; leave it out. Among the options are lock, {}",
                known.examples
            ));
        }
        let all = all.iter().map(|(name, value)| (plain(name), value.clone()));
        Ok(Options(all.collect()))
    }

    /// The last value of the options with these names, unless it is empty.
    pub(in crate::locks) fn get(&self, names: &str) -> Option<&str> {
        self.each(names).last().filter(|value| !value.is_empty())
    }

    /// All values of the options with these names, which are separated by spaces.
    pub(in crate::locks) fn each(&self, names: &str) -> impl Iterator<Item = &str> {
        let named = self
            .0
            .iter()
            .filter(move |(name, _)| names.split(' ').any(|one| one == name));
        named.map(|(_, value)| &**value)
    }

    /// Gives the option this value, unless it has one.
    pub(in crate::locks) fn complete(&mut self, name: &str, value: Option<String>) {
        if self.get(name).is_none() {
            self.0.extend(value.map(|value| (name.to_owned(), value)));
        }
    }

    /// Adds those of `other` that are missing.
    pub(in crate::locks) fn complete_from(&mut self, other: Options) {
        for (name, value) in other.0 {
            self.complete(&name, Some(value));
        }
    }

    pub(in crate::locks) fn flag(&self, names: &str) -> Result<Option<bool>, String> {
        let wrong = || format!("the option {} must be true or false", first(names));
        self.get(names)
            .map(|value| flag(value).ok_or_else(wrong))
            .transpose()
    }

    /// A time limit that is written in this unit. `None` for 0, which means that there is no limit.
    pub(in crate::locks) fn limit(&self, names: &str, unit: Duration) -> Result<Option<Duration>, String> {
        let wrong = |_| format!("the option {} must be a whole number", first(names));
        let count = self
            .get(names)
            .map(str::parse::<i32>)
            .transpose()
            .map_err(wrong)?;
        let count = count.filter(|count| *count > 0);
        Ok(count.map(|count| unit * count.unsigned_abs()))
    }

    /// # Errors
    /// The option has a value that is not among the plain words in `right`.
    pub(in crate::locks) fn demand(&self, name: &str, right: &str, why: &str) -> Result<(), String> {
        match self.get(name).map(plain) {
            Some(value) if !right.split(' ').any(|word| word == value) => Err(why.to_owned()),
            _ => Ok(()),
        }
    }
}

/// Whether every version accepts the URL. Then its server and its checks of certificates must stay as they are.
pub(in crate::locks) fn is_original(url: &Url, schemes: &[&str], options: [&str; 2]) -> bool {
    is_fixed(url) && schemes.contains(&&*url.scheme) && url.options(options).is_ok()
}

/// Whether the URL alone says where the lock is. Otherwise variables and files complete it, as for the
/// database's own clients.
pub(in crate::locks) fn is_fixed(url: &Url) -> bool {
    let is_named = |name: &str| !name.is_empty() && socket_in(name).is_none();
    !url.is_named_apart && url.written.iter().any(|host| is_named(&host.name))
}

/// The path, if a URL's host is a percent-encoded one.
pub(in crate::locks) fn socket_in(host: &str) -> Option<String> {
    let path = String::from_utf8(crate::base::percent::decoded(host)?).ok()?;
    path.starts_with('/').then_some(path)
}

/// The warning for a variable or a file that other clients obey.
pub(in crate::locks) fn not_obeyed(source: &str, instead: &str, form: &str) -> String {
    format!(
        "this is probably not the lock that you mean: {source} is ignored, and the lock is {instead}. To leave no \
        doubt, write {form} in the URL; hold also obeys it if the lock's name is given with --name. If that is \
        another lock, change all its holders at once"
    )
}

pub(in crate::locks) fn port(text: &str) -> Result<u16, String> {
    let port = text.trim().parse().ok().filter(|port| *port != 0);
    port.ok_or_else(|| "the port of the lock's server must be a number from 1 to 65535".into())
}

/// In small letters, without `-` and `_`.
pub(in crate::locks) fn plain(word: &str) -> String {
    word.replace(['-', '_'], "").to_ascii_lowercase()
}

pub(in crate::locks) fn flag(value: &str) -> Option<bool> {
    match &*value.to_ascii_lowercase() {
        "true" | "1" | "yes" | "on" => Some(true),
        "false" | "0" | "no" | "off" => Some(false),
        _ => None,
    }
}

fn first(names: &str) -> &str {
    names.split(' ').next().unwrap_or_default()
}
