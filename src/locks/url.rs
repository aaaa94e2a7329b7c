//! What the URL of a lock or of a lock service means. Pure.
//!
//! Two versions of `hold` must never take different locks for the same URL. So the reading of a URL that one
//! version has accepted never changes, even where it is probably not what the user meant. New meanings need
//! a spelling that earlier versions refuse: `--name`, another scheme, or another option.

use crate::base::Secret;
use crate::base::url::{Host, Parts, has_secret_inside, is_secret};

/// The parts of a lock's URL, decoded.
#[derive(Clone)]
pub(super) struct Url {
    /// In small letters, with `jdbc:` and a driver's name if the URL has them.
    pub(super) scheme: String,
    /// The user that logs in.
    pub(super) user: Option<String>,
    password: Option<Secret>,
    /// Each with its port. Only the URL of a database may have none.
    pub(super) hosts: Vec<String>,
    /// The same hosts as the URL has them.
    pub(super) written: Vec<Host>,
    /// The lock's name; empty in the URL of a service.
    pub(super) name: String,
    /// The path without its first slash, unless the path is the lock's name.
    pub(super) database: String,
    /// The options without `lock`.
    pub(super) options: Vec<(String, String)>,
    /// The name comes from `--name`. Only then may variables such as `PGPORT` complete a URL that has a host.
    pub(super) is_named_apart: bool,
    /// The URL is that of a store, so errors speak of no lock.
    pub(super) is_of_store: bool,
}

/// Where the URLs of a service name their lock, unless `--name` does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// `/NAME`
    Name,
    /// `/DATABASE?lock=NAME`
    Database,
    /// `NAMESPACE/NAME`, where the namespace stands in place of a host and may be left out
    Namespace,
}

impl Url {
    /// Reads the URL of a lock whose hosts have this port unless they name one. No error shows a password.
    pub(super) fn of_lock(
        text: &str,
        name: Option<&str>,
        (port, form): (u16, Form),
        warnings: &mut Vec<String>,
    ) -> Result<Url, String> {
        let parts = Parts::split(text).ok_or(WRONG)?;
        let scheme = parts.scheme.to_ascii_lowercase();
        let mut url = match name.is_none() && ALL_IS_NAME.contains(&&*scheme) {
            true => Url::with_path_as_name(parts, port, warnings)?,
            false => Url::with_options(parts, port, form)?,
        };
        match name {
            Some("") => return Err("--name is empty".into()),
            Some(_) if !url.name.is_empty() => {
                return Err("--name and the option lock both name the lock; leave one out".into());
            }
            Some(name) => (url.name, url.is_named_apart) = (name.to_owned(), true),
            None if url.name.is_empty() && scheme == "rediss" => url.take_path_as_name()?,
            None if url.name.is_empty() && form == Form::Namespace => {
                url.name = std::mem::take(&mut url.database)
            }
            None => {}
        }
        if url.name.is_empty() {
            let example = match ALL_IS_NAME.contains(&&*scheme) {
                true => format!("as {scheme}://HOST/nightly"),
                false if form == Form::Namespace => format!("as {scheme}://NAMESPACE/nightly"),
                false => "as the option ?lock=nightly".into(),
            };
            return Err(format!(
                "the URL lacks the lock's name; give it {example}, or with --name nightly"
            ));
        }
        if url.name.trim() != url.name {
            warnings
                .push("the lock's name begins or ends with white space, which is part of the name".into());
        }
        Ok(url)
    }

    /// Reads the URL of a service, which names no lock. `password` replaces the one in the URL.
    pub(super) fn of_service(
        text: &str,
        (port, form): (u16, Form),
        password: Option<Secret>,
        warnings: &mut Vec<String>,
    ) -> Result<Url, String> {
        let mut parts = Parts::split(text).ok_or(WRONG)?;
        if ALL_IS_NAME.contains(&parts.scheme) && !parts.rest.is_empty() && !parts.rest.contains('/') {
            warnings.push("the options directly after the host are ignored; put a / before the ?".into());
            parts.rest = "";
        }
        let mut url = Url::with_options(parts, port, form)?;
        if !url.name.is_empty() {
            return Err("this URL must not name a lock; the key `lock` does that".into());
        }
        url.password = password.or(url.password);
        Ok(url)
    }

    /// Reads a URL as applications have it: with a path, and options after a `?`.
    pub(super) fn with_options(parts: Parts<'_>, port: u16, form: Form) -> Result<Url, String> {
        let written = parts.each_host();
        if form == Form::Namespace
            && (written.is_none() || !parts.login.is_empty() || parts.hosts.contains([':', ',']))
        {
            return Err(NO_NAMESPACE.into());
        }
        let mut url = Url::new(parts, written.ok_or(NO_HOST)?, port, form)?;
        // A password with a plain `/`. But `?lock=` is a released form, in which a database may have an `@`.
        if parts.path().contains('@') && !parts.options().any(|(name, _)| name == "lock") {
            return Err(format!("the lock's URL has an @ after its host; {ENCODE}"));
        }
        url.database = decoded(parts.path().strip_prefix('/').unwrap_or(parts.path()))?;
        // These drivers read their options like a web form.
        let is_form = ["jdbc:postgresql", "jdbc:mysql"].contains(&&*url.scheme);
        for (name, value) in parts.options() {
            let plus = if is_form && name != "lock" { " " } else { "+" };
            url.options
                .push((decoded(name)?, decoded(&value.replace('+', plus))?));
        }
        // Messages would repeat such a part.
        let is_mistyped = |(name, value): &(String, String)| {
            has_secret_inside(name) || !is_secret(name) && name != "lock" && has_secret_inside(value)
        };
        if has_secret_inside(&url.database) || url.options.iter().any(is_mistyped) {
            return Err("the lock's URL has a password inside another part; write its options as ?NAME=VALUE&NAME=VALUE".into());
        }
        if url.options.iter().filter(|(key, _)| key == "lock").count() > 1 {
            return Err("the lock's URL has the option lock twice".into());
        }
        let mut options = url.options.iter();
        if let Some(at) = options.position(|(key, name)| key == "lock" && !name.is_empty()) {
            url.name = url.options.remove(at).1;
        }
        Ok(url)
    }

    /// Reads a URL in which all after the first slash is the lock's name, even a `?`.
    fn with_path_as_name(parts: Parts<'_>, port: u16, warnings: &mut Vec<String>) -> Result<Url, String> {
        let after_login = format!("{}{}", parts.hosts, parts.rest);
        let (hosts, path) = after_login.split_once('/').unwrap_or((&after_login, ""));
        let plain = hosts.split(',').map(|host| host.split(['?', '#']).next());
        let written = plain.map(|host| Host::read(host?)).collect::<Option<_>>();
        let mut url = Url::new(parts, written.ok_or(NO_HOST)?, port, Form::Name)?;
        url.name = decoded(path)?;
        let warning = if parts.has_late_login() && (parts.login.contains(':') || hosts.contains(':')) {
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
            "this is probably not the lock that you mean: {warning}. {APART}"
        ));
        Ok(url)
    }

    fn new(parts: Parts<'_>, written: Vec<Host>, port: u16, form: Form) -> Result<Url, String> {
        let lacks_host = written.is_empty() || written.iter().any(|host| host.name.is_empty());
        if lacks_host && form == Form::Name {
            return Err(NO_HOST.into());
        }
        let (user, password) = parts.user_and_password();
        let password =
            decoded(password).map_err(|_| format!("the lock's password is wrongly written; {ENCODE}"))?;
        Ok(Url {
            scheme: parts.scheme.to_ascii_lowercase(),
            user: Some(decoded(user)?).filter(|user| !user.is_empty()),
            password: Secret::of_password(&password),
            hosts: written.iter().map(|host| host.address(port)).collect(),
            written,
            name: String::new(),
            database: String::new(),
            options: Vec::new(),
            is_named_apart: false,
            is_of_store: false,
        })
    }

    /// `rediss://HOST/NAME` is the same lock as `redis://HOST/NAME`.
    fn take_path_as_name(&mut self) -> Result<(), String> {
        if begins_with_number(&self.database) {
            return Err(format!(
                "the number after the host can be a database or part of the lock's name. {APART}"
            ));
        }
        self.name = std::mem::take(&mut self.database);
        Ok(())
    }

    /// The password, if the URL's login has one.
    pub(super) fn password(&self) -> Option<String> {
        self.password
            .as_ref()
            .map(|password| password.reveal().to_owned())
    }

    /// What errors put before "URL" or "host".
    pub(super) fn whose(&self) -> &'static str {
        if self.is_of_store { "the" } else { "the lock's" }
    }

    /// The values of the options `known`, in that order.
    ///
    /// # Errors
    /// The URL has an option that is not in `known`.
    pub(super) fn options<const N: usize>(&self, known: [&str; N]) -> Result<[Option<&str>; N], String> {
        let (mut values, whose) = ([None; N], self.whose());
        for (key, value) in &self.options {
            match known.iter().position(|known| known == key) {
                Some(at) => values[at] = Some(&**value),
                None if N == 0 => return Err(format!("{whose} URL can't have the option {key:?}")),
                None => {
                    let lock = if self.is_of_store { "" } else { "lock, " };
                    return Err(format!(
                        "{whose} URL has an unknown option {key:?}; the options are {lock}{}",
                        known.join(", ")
                    ));
                }
            }
        }
        Ok(values)
    }
}

/// The name and the port of `HOST:PORT`, without the brackets of an IPv6 address.
pub(super) fn name_and_port(host: &str) -> Result<(&str, u16), String> {
    host.rsplit_once(':')
        .and_then(|(name, port)| Some((name.trim_matches(['[', ']']), port.parse().ok()?)))
        .ok_or_else(|| NO_HOST.into())
}

fn begins_with_number(path: &str) -> bool {
    path.split('/')
        .next()
        .is_some_and(|first| first.parse::<u16>().is_ok())
}

fn decoded(text: &str) -> Result<String, String> {
    let bytes = crate::base::percent::decoded(text)
        .ok_or("a % in a lock's URL must be followed by two hex digits, as %2F")?;
    String::from_utf8(bytes).map_err(|_| "a lock's name must be UTF-8 text".to_owned())
}

/// Without `--name`, all after the host of these URLs is the lock's name. This list never changes.
const ALL_IS_NAME: [&str; 5] = ["etcd", "etcds", "zookeeper", "consul", "redis"];
const WRONG: &str = "a lock must be a URL, as etcd://10.0.0.1:2379/nightly";
const NO_HOST: &str = "the lock's URL lacks a right HOST or HOST:PORT; in a password, write %2F for /";
pub(super) const NO_NAMESPACE: &str = "the URL must have a namespace after the //, as kubernetes://default/nightly, and no \
    host, port or login; the API server and the credentials come from the service account, or from ?kubeconfig=FILE";
const ENCODE: &str = "in a password, write %2F for /, %40 for @ and %25 for %";
const APART: &str = "To leave no doubt, give the service's URL to --lock and the lock's name to --name, as \
    --lock redis://HOST/2 --name nightly. If that is another lock, change all its holders at once";

#[cfg(test)]
mod tests;
