//! A lock's URL: `SCHEME://[USER[:PASSWORD]@]HOST[:PORT][,HOST[:PORT]…]/NAME`, and in a database
//! `…/DATABASE?lock=NAME[&OPTION=VALUE…]`. Pure.

use crate::base::Secret;

/// The parts of a lock's URL.
#[derive(Debug)]
pub(super) struct Url<'u> {
    pub(super) scheme: &'u str,
    /// The user that logs in.
    pub(super) user: Option<String>,
    password: Option<Secret>,
    /// Each with its port.
    pub(super) hosts: Vec<String>,
    /// The lock's name, decoded; empty in the URL of a service.
    pub(super) name: String,
    /// The name of the database; empty if the URL names none.
    pub(super) database: String,
    /// The options of a database's URL without `lock`.
    options: Vec<(String, String)>,
}

/// How the rest of the URL is read.
#[derive(Clone, Copy)]
pub(super) enum Form {
    /// `/NAME`
    Name,
    /// `/DATABASE?lock=NAME`
    Database,
}

impl<'u> Url<'u> {
    /// Reads a URL whose hosts have this port unless they name one. No error shows a password.
    pub(super) fn read(text: &'u str, port: u16, form: Form) -> Result<Url<'u>, String> {
        let url = Url::parse(text, port, form)?;
        let scheme = url.scheme;
        if url.name.is_empty() {
            return Err(match form {
                Form::Name => format!("{WRONG}: this one lacks the lock's name"),
                Form::Database => {
                    format!("the URL lacks the lock's name, as {scheme}://me@db/app?lock=nightly")
                }
            });
        }
        Ok(url)
    }

    /// Reads the URL of a service, which names no lock. `password` replaces the one in the URL.
    pub(super) fn of_service(
        text: &'u str,
        port: u16,
        form: Form,
        password: Option<Secret>,
    ) -> Result<Url<'u>, String> {
        let url = Url::parse(text, port, form)?;
        if !url.name.is_empty() {
            return Err("this URL must not name a lock; the key `lock` does that".into());
        }
        Ok(Url {
            password: password.or(url.password),
            ..url
        })
    }

    pub(super) fn parse(text: &'u str, port: u16, form: Form) -> Result<Url<'u>, String> {
        let (scheme, rest) = text.split_once("://").ok_or(WRONG)?;
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (user, password) = (decoded(user)?, decoded(password)?);
        let secret = Secret::of_file(password.as_bytes());
        if secret.is_none() && !password.is_empty() {
            return Err("a password in a lock's URL can only have visible characters".into());
        }
        if hosts.split(',').any(str::is_empty) {
            return Err(format!("{WRONG}: this one lacks its host"));
        }
        let (database, mut options) = match form {
            Form::Name => (String::new(), vec![("lock".to_owned(), decoded(path)?)]),
            Form::Database => {
                let (database, query) = path.split_once('?').unwrap_or((path, ""));
                (decoded(database)?, options(query)?)
            }
        };
        let at = options
            .iter()
            .position(|(key, name)| key == "lock" && !name.is_empty());
        Ok(Url {
            scheme,
            user: Some(user).filter(|user| !user.is_empty()),
            password: secret,
            hosts: hosts.split(',').map(|host| with_port(host, port)).collect(),
            name: at.map(|at| options.swap_remove(at).1).unwrap_or_default(),
            database,
            options,
        })
    }

    /// The password, if the URL has one.
    pub(super) fn password(&self) -> Option<String> {
        self.password
            .as_ref()
            .map(|password| password.reveal().to_owned())
    }

    /// The values of the options `known`, in that order.
    ///
    /// # Errors
    /// The URL has an option that is not in `known`.
    pub(super) fn options<const N: usize>(&self, known: [&str; N]) -> Result<[Option<&str>; N], String> {
        let mut values = [None; N];
        for (key, value) in &self.options {
            match known.iter().position(|known| known == key) {
                Some(at) => values[at] = Some(&**value),
                None => {
                    return Err(format!(
                        "the lock's URL has an unknown option {key:?}; the options are lock, {}",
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
        .ok_or_else(|| format!("{host:?} is not HOST:PORT"))
}

/// `HOST`, `HOST:PORT`, `[::1]`, `[::1]:PORT`.
fn with_port(host: &str, port: u16) -> String {
    match host.rsplit_once(':') {
        Some((before, _)) if !before.contains(':') || before.ends_with(']') => host.to_owned(),
        _ => format!("{host}:{port}"),
    }
}

fn options(query: &str) -> Result<Vec<(String, String)>, String> {
    let options = query.split('&').filter(|option| !option.is_empty());
    options
        .map(|option| {
            let (key, value) = option.split_once('=').unwrap_or((option, ""));
            Ok((decoded(key)?, decoded(value)?))
        })
        .collect()
}

fn decoded(text: &str) -> Result<String, String> {
    let bytes = crate::base::percent::decoded(text)
        .ok_or("a % in a lock's URL must be followed by two hex digits, as %2F")?;
    String::from_utf8(bytes).map_err(|_| "a lock's name must be UTF-8 text".to_owned())
}

const WRONG: &str = "a lock must be a URL, as etcd://10.0.0.1:2379/nightly";

#[cfg(test)]
mod tests {
    use super::{Form, Url, name_and_port};
    use crate::base::percent::encoded;

    fn read(text: &str) -> Result<Url<'_>, String> {
        Url::read(text, 2379, Form::Name)
    }

    #[test]
    fn a_url_is_split_into_its_parts() {
        let url = read("etcd://10.0.0.1,b:1,[::1],[::1]:2/jobs/nightly%20one").unwrap();
        assert_eq!(url.hosts, ["10.0.0.1:2379", "b:1", "[::1]:2379", "[::1]:2"]);
        assert_eq!((url.scheme, &*url.name), ("etcd", "jobs/nightly one"));
        assert_eq!((&url.user, url.password()), (&None, None));
        assert_eq!(name_and_port(&url.hosts[3]), Ok(("::1", 2)));
        assert!(name_and_port("a:b").is_err());
        let url = read("redis://me:p%40ss@h/x").unwrap();
        assert_eq!(url.user.as_deref(), Some("me"));
        assert_eq!(url.password().as_deref(), Some("p@ss"));
        assert!(!format!("{url:?}").contains("p@ss"));
    }

    #[test]
    fn the_url_of_a_database_names_the_lock_in_an_option() {
        let read = |text| Url::read(text, 5432, Form::Database);
        let url = read("postgres://me@db/app?sslmode=require&lock=a%26b").unwrap();
        assert_eq!((&*url.database, &*url.name), ("app", "a&b"));
        assert_eq!(url.options(["x", "sslmode"]), Ok([None, Some("require")]));
        assert!(url.options(["x"]).unwrap_err().contains("sslmode"));
        for wrong in ["postgres://db/app", "postgres://db/app?lock=", "postgres://db"] {
            assert!(read(wrong).unwrap_err().contains("?lock=nightly"), "{wrong}");
        }
    }

    #[test]
    fn errors_never_show_the_password() {
        for wrong in [
            "nightly",
            "etcd://",
            "etcd://h",
            "etcd://h/",
            "etcd://h,,i/x",
            "redis://me:secret@/x",
            "redis://me:sec%20ret@/x",
            "etcd://h/%2",
            "etcd://h/%zz",
            "etcd://h/%ff",
        ] {
            let said = read(wrong).unwrap_err();
            assert!(
                !said.contains("secret") && said.contains("lock"),
                "{wrong}: {said}"
            );
        }
    }

    #[test]
    fn an_encoded_name_is_decoded() {
        let text = "a b/ü%@:";
        let url = format!("etcd://h/{}", encoded(text));
        assert_eq!(read(&url).unwrap().name, text);
    }
}
