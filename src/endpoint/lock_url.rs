//! Splits the URL of a lock or of a lock service. Unlike an [`super::Endpoint`], it has a lock's name. This file does no
//! I/O.
//!
//! During an upgrade, two versions of `hold` run side by side, and must never acquire different locks for the same URL.
//! So a URL either keeps its lock, even if that is probably not what the user meant, or is refused.

mod error;

pub(crate) use self::error::LockUrlError;
use self::error::{ENCODE, SEPARATE_NAME_HINT};
use super::login::plus_in_options;
use crate::base::Secret;
use crate::base::url::{UrlHost, UrlParts, has_secret_inside, is_secret};

/// The parts of a lock's URL, decoded.
#[derive(Clone)]
pub(crate) struct LockUrl {
    /// The scheme in lower case, with `jdbc:` and a driver's name if the URL has them.
    pub(crate) scheme: String,
    /// The user that logs in.
    pub(crate) user: Option<String>,
    password: Option<Secret>,
    /// The `HOST:PORT` of each host. Only the URL of a database may have no host.
    pub(crate) hosts: Vec<String>,
    /// The same hosts as they are written, without a default port.
    pub(crate) written_hosts: Vec<UrlHost>,
    /// The lock's name; empty in the URL of a service.
    pub(crate) name: String,
    /// The path without its first slash, unless the path is the lock's name.
    pub(crate) database: String,
    /// The options without `lock`.
    pub(crate) options: Vec<(String, String)>,
    /// The name comes from `--name`. Only then may variables such as `PGPORT` complete a URL that has a host.
    pub(crate) has_separate_name: bool,
}

/// Where a service's URLs have the lock's name, unless `--name` gives it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockUrlForm {
    /// `/NAME`
    Name,
    /// `/DATABASE?lock=NAME`
    Database,
    /// `NAMESPACE/NAME`, where the namespace stands in place of a host and may be left out
    Namespace,
}

impl LockUrl {
    /// Parses the URL of a lock. `port` is the default port, and `name` the value of `--name`. No error shows a password.
    pub(crate) fn of_lock(
        text: &str,
        name: Option<&str>,
        (port, form): (u16, LockUrlForm),
        warnings: &mut Vec<String>,
    ) -> Result<LockUrl, LockUrlError> {
        let parts = UrlParts::split(text).ok_or(LockUrlError::NoUrl)?;
        let scheme = parts.scheme.to_ascii_lowercase();
        let mut url = match name.is_none() && ALL_IS_NAME.contains(&&*scheme) {
            true => LockUrl::with_path_as_name(parts, port, warnings)?,
            false => LockUrl::with_options(parts, port, form)?,
        };
        match name {
            Some("") => return Err(LockUrlError::EmptyName),
            Some(_) if !url.name.is_empty() => {
                return Err(LockUrlError::NamedTwice);
            }
            Some(name) => {
                url.name = name.to_owned();
                url.has_separate_name = true;
            }
            None if url.name.is_empty() && scheme == "rediss" => url.take_path_as_name()?,
            None if url.name.is_empty() && form == LockUrlForm::Namespace => {
                url.name = std::mem::take(&mut url.database)
            }
            None => {}
        }
        if url.name.is_empty() {
            return Err(match ALL_IS_NAME.contains(&&*scheme) {
                true => LockUrlError::NoNameAfterHost { scheme },
                false if form == LockUrlForm::Namespace => LockUrlError::NoNameAfterNamespace { scheme },
                false => LockUrlError::NoNameInOptions,
            });
        }
        if url.name.trim() != url.name {
            warnings
                .push("the lock's name begins or ends with white space, which is part of the name".into());
        }
        Ok(url)
    }

    /// Reads the URL of a service, which names no lock. `password` replaces the one in the URL.
    pub(crate) fn of_service(
        text: &str,
        (port, form): (u16, LockUrlForm),
        password: Option<Secret>,
        warnings: &mut Vec<String>,
    ) -> Result<LockUrl, LockUrlError> {
        let mut parts = UrlParts::split(text).ok_or(LockUrlError::NoUrl)?;
        if ALL_IS_NAME.contains(&parts.scheme) && !parts.rest.is_empty() && !parts.rest.contains('/') {
            warnings.push("the options directly after the host are ignored; put a / before the ?".into());
            parts.rest = "";
        }
        let mut url = LockUrl::with_options(parts, port, form)?;
        if !url.name.is_empty() {
            return Err(LockUrlError::NameInService);
        }
        if password.is_some() {
            url.password = password;
            url.options.retain(|(name, _)| !is_password_option(name));
        }
        Ok(url)
    }

    /// Parses a URL as applications do: with a path, and options after a `?`.
    pub(crate) fn with_options(
        parts: UrlParts<'_>,
        port: u16,
        form: LockUrlForm,
    ) -> Result<LockUrl, LockUrlError> {
        let written = parts.parse_hosts();
        if form == LockUrlForm::Namespace
            && (written.is_none() || !parts.login.is_empty() || parts.hosts.contains([':', ',']))
        {
            return Err(LockUrlError::NoNamespace);
        }
        let mut url = LockUrl::new(parts, written.ok_or(LockUrlError::NoHost)?, port, form)?;
        // An `@` in the path suggests a password with an unescaped `/`. But `?lock=` shows that the path is a
        // database's name.
        if parts.path().contains('@') && !parts.options().any(|(name, _)| name == "lock") {
            return Err(LockUrlError::LateLogin);
        }
        url.database = decoded(parts.path().strip_prefix('/').unwrap_or(parts.path()))?;
        for (name, value) in parts.options() {
            let plus = if name == "lock" {
                "+"
            } else {
                plus_in_options(&url.scheme)
            };
            url.options
                .push((decoded(name)?, decoded(&value.replace('+', plus))?));
        }
        // A password in the wrong part of the URL is refused, because messages would repeat that part.
        let is_mistyped = |(name, value): &(String, String)| {
            has_secret_inside(name) || !is_secret(name) && name != "lock" && has_secret_inside(value)
        };
        if has_secret_inside(&url.database) || url.options.iter().any(is_mistyped) {
            return Err(LockUrlError::MisplacedPassword);
        }
        if url.options.iter().filter(|(key, _)| key == "lock").count() > 1 {
            return Err(LockUrlError::LockOptionTwice);
        }
        let mut options = url.options.iter();
        if let Some(at) = options.position(|(key, name)| key == "lock" && !name.is_empty()) {
            url.name = url.options.remove(at).1;
        }
        Ok(url)
    }

    /// Parses a URL in which everything after the first slash is the lock's name, even a `?`.
    fn with_path_as_name(
        parts: UrlParts<'_>,
        port: u16,
        warnings: &mut Vec<String>,
    ) -> Result<LockUrl, LockUrlError> {
        let after_login = format!("{}{}", parts.hosts, parts.rest);
        let (hosts, path) = after_login.split_once('/').unwrap_or((&after_login, ""));
        let plain = hosts.split(',').map(|host| host.split(['?', '#']).next());
        let written = plain.map(|host| UrlHost::read(host?)).collect::<Option<_>>();
        let mut url = LockUrl::new(
            parts,
            written.ok_or(LockUrlError::NoHost)?,
            port,
            LockUrlForm::Name,
        )?;
        url.name = decoded(path)?;
        let warning = if parts.has_at_sign_after_hosts() && (parts.login.contains(':') || hosts.contains(':'))
        {
            format!("the @ after the host is part of the lock's name; {ENCODE}")
        } else if hosts.contains(['?', '#']) {
            "the options directly after the host are ignored, and the lock's name is all after the first /"
                .into()
        } else if path.contains(['?', '#']) {
            "all after the host is the lock's name, also the ? or # and what follows it: no option is read"
                .into()
        } else if url.scheme == "redis" && begins_with_number(path) {
            "the lock is in Redis' database 0, and the number after the host is part of its name".into()
        } else {
            return Ok(url);
        };
        warnings.push(format!(
            "this is probably not the lock that you mean: {warning}. {SEPARATE_NAME_HINT}"
        ));
        Ok(url)
    }

    fn new(
        parts: UrlParts<'_>,
        written: Vec<UrlHost>,
        port: u16,
        form: LockUrlForm,
    ) -> Result<LockUrl, LockUrlError> {
        let lacks_host = written.is_empty() || written.iter().any(|host| host.name.is_empty());
        if lacks_host && form == LockUrlForm::Name {
            return Err(LockUrlError::NoHost);
        }
        let (user, password) = parts.user_and_password();
        let password = decoded(password).map_err(|_| LockUrlError::PasswordEncoding)?;
        Ok(LockUrl {
            scheme: parts.scheme.to_ascii_lowercase(),
            user: Some(decoded(user)?).filter(|user| !user.is_empty()),
            password: Secret::of_password(&password),
            hosts: written.iter().map(|host| host.address(port)).collect(),
            written_hosts: written,
            name: String::new(),
            database: String::new(),
            options: Vec::new(),
            has_separate_name: false,
        })
    }

    /// Uses the path as the lock's name, so that `rediss://HOST/NAME` is the same lock as `redis://HOST/NAME`.
    fn take_path_as_name(&mut self) -> Result<(), LockUrlError> {
        if begins_with_number(&self.database) {
            return Err(LockUrlError::NumberInPath);
        }
        self.name = std::mem::take(&mut self.database);
        Ok(())
    }

    /// The password, if the URL's login has one.
    pub(crate) fn password(&self) -> Option<String> {
        self.password
            .as_ref()
            .map(|password| password.reveal().to_owned())
    }

    /// The values of the options `known`, in that order.
    ///
    /// # Errors
    /// The URL has an option that is not in `known`.
    pub(crate) fn options<const N: usize>(
        &self,
        known: [&'static str; N],
    ) -> Result<[Option<&str>; N], LockUrlError> {
        let mut values = [None; N];
        for (key, value) in &self.options {
            match known.iter().position(|known| known == key) {
                Some(at) => values[at] = Some(&**value),
                None if N == 0 => return Err(LockUrlError::TakesNoOptions { key: key.clone() }),
                None => {
                    return Err(LockUrlError::UnknownOption {
                        key: key.clone(),
                        known: ["lock"].into_iter().chain(known).collect(),
                    });
                }
            }
        }
        Ok(values)
    }
}

/// The name in `HOST:PORT`, without the brackets of an IPv6 address.
pub(crate) fn name_in(address: &str) -> Result<&str, LockUrlError> {
    let (name, port) = address.rsplit_once(':').ok_or(LockUrlError::NoHost)?;
    port.parse::<u16>().map_err(|_| LockUrlError::NoHost)?;
    Ok(name.trim_matches(['[', ']']))
}

fn is_password_option(name: &str) -> bool {
    ["password", "passwd"].contains(&&*super::options::normalize(name))
}

fn begins_with_number(path: &str) -> bool {
    path.split('/')
        .next()
        .is_some_and(|first| first.parse::<u16>().is_ok())
}

fn decoded(text: &str) -> Result<String, LockUrlError> {
    let bytes = crate::base::percent::decoded(text).ok_or(LockUrlError::PercentEncoding)?;
    String::from_utf8(bytes).map_err(|_| LockUrlError::NoUtf8)
}

/// The schemes for which, without `--name`, everything after the host is the lock's name. A change of this list
/// would move locks.
const ALL_IS_NAME: [&str; 5] = ["etcd", "etcds", "zookeeper", "consul", "redis"];

#[cfg(test)]
mod tests;
