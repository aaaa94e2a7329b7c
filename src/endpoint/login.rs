//! Extracts the user, the password, and the database or path from a URL. As in the usual drivers, they can also come
//! from the URL's options, or from libpq's environment variables.

use super::{UrlProtocol, variable};
use crate::base::percent::decoded;
use crate::base::url::UrlParts;

/// The decoded login of a URL. The type has no `Debug`, because that would show the password.
#[derive(Clone)]
pub(crate) struct UrlLogin {
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    /// The database, or the path without slashes at its ends.
    pub(crate) path: String,
    /// PostgreSQL's startup options.
    pub(crate) options: String,
}

impl UrlLogin {
    /// Reads the login. An option overrides the rest of the URL, and libpq's variable is the last resort.
    pub(super) fn read(protocol: UrlProtocol, scheme: &str, login: &str, rest: &str) -> UrlLogin {
        let parts = UrlParts {
            scheme: "",
            login,
            hosts: "",
            rest,
        };
        let part = |names: &[&str], written: &str, of_libpq: &str| {
            let options = parts.options().filter(|_| protocol != UrlProtocol::Http);
            let mut values = options
                .filter(|(name, _)| names.contains(name))
                .map(|(_, value)| value);
            // Of a repeated option, redis-py takes the first value, and libpq the last.
            let option = match protocol {
                UrlProtocol::Redis => values.next(),
                _ => values.last(),
            };
            let option = option.map(|value| value.replace('+', plus_in_options(scheme)));
            text(option.as_deref().unwrap_or(written))
                .or_else(|| variable(of_libpq).filter(|_| protocol == UrlProtocol::Postgres))
        };
        let (user, password) = parts.user_and_password();
        // For Redis, the login before the host wins, as in redis-py.
        let first = |written| text(written).filter(|_| protocol == UrlProtocol::Redis);
        let path = parts.path().trim_matches('/');
        UrlLogin {
            user: first(user).or_else(|| part(&["user", "username"], user, "PGUSER")),
            password: first(password).or_else(|| part(&["password", "passwd"], password, "PGPASSWORD")),
            path: part(&["dbname", "database", "db"], path, "PGDATABASE").unwrap_or_default(),
            options: part(&["options"], "", "PGOPTIONS").unwrap_or_default(),
        }
    }
}

/// What a `+` in an option's value stands for. Two drivers decode their options like a web form.
pub(super) fn plus_in_options(scheme: &str) -> &'static str {
    match &*scheme.to_ascii_lowercase() {
        "jdbc:postgresql" | "jdbc:mysql" => " ",
        _ => "+",
    }
}

fn text(written: &str) -> Option<String> {
    let bytes = decoded(written).unwrap_or_else(|| written.into());
    (!bytes.is_empty()).then(|| String::from_utf8_lossy(&bytes).into_owned())
}
