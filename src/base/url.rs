//! Splits the URLs of locks, gates, stores and backends into their parts, and hides their passwords in messages.
//!
//! No part is normalised or decoded, so `..` in a name stays. A URL may list several hosts. The caller decides what
//! the parts mean.

use std::net::Ipv6Addr;

use super::percent::decoded;

/// The parts of `SCHEME://[LOGIN@]HOST[:PORT][,HOST[:PORT]…][/PATH][?QUERY]`, as they are written. It has no
/// `Debug`, because that would show the password.
#[derive(Clone, Copy)]
pub(crate) struct UrlParts<'u> {
    /// Everything before `://`, such as `redis` or `jdbc:postgresql`.
    pub(crate) scheme: &'u str,
    /// `USER:PASSWORD@`, `USER@`, or nothing.
    pub(crate) login: &'u str,
    /// The hosts with their ports, separated by commas. It may be empty.
    pub(crate) hosts: &'u str,
    /// Everything after the hosts.
    pub(crate) rest: &'u str,
}

/// One host of a URL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct UrlHost {
    /// The name or IP address, without the brackets of an IPv6 address. It may be empty.
    pub(crate) name: String,
    pub(crate) port: Option<u16>,
}

impl<'u> UrlParts<'u> {
    /// Splits a URL. Returns `None` if the text doesn't begin with a scheme.
    pub(crate) fn split(text: &'u str) -> Option<UrlParts<'u>> {
        let (scheme, after) = text.split_once("://")?;
        let is_word = |word: &str| {
            let mut bytes = word.bytes();
            !word.is_empty() && bytes.all(|byte| byte.is_ascii_alphanumeric() || b"+-._".contains(&byte))
        };
        if !is_word(scheme.strip_prefix("jdbc:").unwrap_or(scheme)) {
            return None;
        }
        // The clients of other protocols than HTTP take a plain `?` or `#` as part of a password.
        let ends: &[char] = match scheme.to_ascii_lowercase().starts_with("http") || has_at_in_query(after) {
            true => &['/', '?', '#'],
            false => &['/'],
        };
        let head = after.split(ends).next().unwrap_or_default();
        let (login, after) = after.split_at(head.rfind('@').map_or(0, |at| at + 1));
        let (hosts, rest) = after.split_at(after.find(['/', '?', '#']).unwrap_or(after.len()));
        Some(UrlParts {
            scheme,
            login,
            hosts,
            rest,
        })
    }

    /// The scheme in lower case, without `jdbc:` before it and without a driver's name after a `+`.
    pub(crate) fn family(&self) -> String {
        let scheme = self.scheme.strip_prefix("jdbc:").unwrap_or(self.scheme);
        scheme.split('+').next().unwrap_or_default().to_ascii_lowercase()
    }

    /// The user and the password, not decoded. Each may be empty.
    pub(crate) fn user_and_password(&self) -> (&'u str, &'u str) {
        let login = self.login.strip_suffix('@').unwrap_or_default();
        login.split_once(':').unwrap_or((login, ""))
    }

    /// Parses the list of hosts. Returns `None` if a host is invalid.
    pub(crate) fn parse_hosts(&self) -> Option<Vec<UrlHost>> {
        match self.hosts {
            "" => Some(Vec::new()),
            hosts => hosts.split(',').map(UrlHost::read).collect(),
        }
    }

    /// The path with its first slash, not decoded.
    pub(crate) fn path(&self) -> &'u str {
        self.rest.split('?').next().unwrap_or_default()
    }

    /// The names and values of the query's options, not decoded.
    pub(crate) fn options(&self) -> impl Iterator<Item = (&'u str, &'u str)> + use<'u> {
        let query = self.rest.split_once('?').map_or("", |(_, query)| query);
        let options = query.split('&').filter(|option| !option.is_empty());
        options.map(|option| option.split_once('=').unwrap_or((option, "")))
    }

    /// Whether an `@` comes after the hosts. Then an unescaped `/` in a password may have ended the login early, and
    /// the other parts may contain pieces of the password.
    pub(crate) fn has_at_sign_after_hosts(&self) -> bool {
        let may_have_at = |name: &str| ["lock", "user", "username"].contains(&name) || is_secret(name);
        self.path().contains('@')
            || self
                .options()
                .any(|(name, value)| name.contains('@') || value.contains('@') && !may_have_at(name))
    }

    /// The URL without its login, and without the options that are secret.
    pub(crate) fn redacted(&self) -> String {
        if self.has_at_sign_after_hosts() {
            let after = self.rest.rsplit('@').next().unwrap_or_default();
            let place = after.split(['?', '&']).next().unwrap_or_default();
            return format!("{}://{place}", self.scheme);
        }
        let options = self.options().filter(|(name, _)| !is_secret(name));
        let query: Vec<String> = options.map(|(name, value)| format!("{name}={value}")).collect();
        let mark = if query.is_empty() { "" } else { "?" };
        let scheme = self.scheme;
        let hosts = self.hosts;
        let path = self.path();
        format!("{scheme}://{hosts}{path}{mark}{}", query.join("&"))
    }
}

impl UrlHost {
    /// Reads `NAME`, `NAME:PORT`, `[::1]`, `[::1]:PORT` or `::1`.
    pub(crate) fn read(text: &str) -> Option<UrlHost> {
        let is_ipv6 = |text: &str| {
            text.split('%')
                .next()
                .is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok())
        };
        let (name, port) = match text.strip_prefix('[') {
            Some(inside) => inside.split_once(']').filter(|(name, _)| is_ipv6(name))?,
            None if is_ipv6(text) => (text, ""),
            None => text.split_at(text.find(':').unwrap_or(text.len())),
        };
        let port = match port {
            "" | ":" => None,
            port => Some(port.strip_prefix(':')?.parse().ok()?),
        };
        let name = name.to_owned();
        Some(UrlHost { name, port })
    }

    /// `NAME:PORT`, with `default_port` if the host names no port.
    pub(crate) fn address(&self, default_port: u16) -> String {
        let name = &self.name;
        let port = self.port.unwrap_or(default_port);
        match name.contains(':') {
            true => format!("[{name}]:{port}"),
            false => format!("{name}:{port}"),
        }
    }
}

/// Decides what the first `@` after a `?` means. True if it belongs to the query, as in `HOST?password=a@b`. False if
/// it ends a login, as in `USER:a?b=c@HOST/PATH`. `text` is what follows `://`.
fn has_at_in_query(text: &str) -> bool {
    let Some((head, query)) = text.split_once('?') else {
        return false;
    };
    let Some((option, after_at)) = query.split_once('@') else {
        return false;
    };
    let mut hosts = head.rsplit('@').next().unwrap_or_default().split(',');
    let has_hosts = hosts.all(|host| UrlHost::read(host).is_some_and(|host| !host.name.is_empty()));
    let has_later_host = after_at
        .split_once('/')
        .is_some_and(|(host, _)| !host.contains('&'));
    has_hosts && option.contains('=') && !has_later_host
}

/// Whether an option of this name has a password or a token.
pub(crate) fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    ["password", "passwd", "pwd", "token", "secret", "auth"]
        .iter()
        .any(|end| name.ends_with(end))
}

/// Whether a text has a password inside, as `app;password=x` has where a separator is mistyped.
pub(crate) fn has_secret_inside(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let is_marked = |word: &str| text.contains(&format!("{word}=")) || text.contains(&format!("{word}:"));
    ["password", "passwd", "pwd"].into_iter().any(is_marked)
}

/// Hides words in messages that may belong to a URL's password. In a malformed URL, pieces of the password can be
/// parsed as a host, a port or a name, and the errors of servers and libraries repeat those parts.
#[derive(Default)]
pub(crate) struct UrlRedactor(Vec<String>);

impl UrlRedactor {
    pub(crate) fn of(text: &str) -> UrlRedactor {
        let Some(parts) = UrlParts::split(text) else {
            return UrlRedactor::default();
        };
        let secrets = parts.options().filter(|(name, _)| is_secret(name));
        let mut pieces: Vec<&str> = secrets.map(|(_, value)| value).collect();
        // The whole login may be percent-encoded, including the colon before the password.
        let (user, _) = parts.user_and_password();
        pieces.extend(user.to_ascii_uppercase().find("%3A").map(|at| &user[at + 3..]));
        if parts.has_at_sign_after_hosts() {
            let login = text[parts.scheme.len() + "://".len()..].rsplit_once('@');
            pieces.extend(login.and_then(|(login, _)| Some(login.split_once(':')?.1)));
        }
        let written = pieces.join(" ");
        let plain = decoded(&written).unwrap_or_default();
        let both = format!("{written} {}", String::from_utf8_lossy(&plain));
        // Masking the word "a" would garble each message, and readers could guess it from the context.
        let words = both
            .split(is_word_separator)
            .filter(|word| !["", "a"].contains(word));
        UrlRedactor(words.map(str::to_lowercase).collect())
    }

    /// The message with `***` in place of each word that may belong to the password.
    pub(crate) fn redact(&self, message: &str) -> String {
        let hide = |piece: &str| {
            let word = piece.trim_end_matches(is_word_separator);
            match self.0.contains(&word.to_lowercase()) {
                true => format!("***{}", &piece[word.len()..]),
                false => piece.to_owned(),
            }
        };
        message.split_inclusive(is_word_separator).map(hide).collect()
    }
}

fn is_word_separator(character: char) -> bool {
    !character.is_alphanumeric()
}

#[cfg(test)]
mod tests {
    use super::{UrlHost, UrlParts, UrlRedactor};

    fn split(text: &str) -> [&str; 4] {
        let parts = UrlParts::split(text).unwrap();
        [parts.scheme, parts.login, parts.hosts, parts.rest]
    }

    #[test]
    fn no_part_is_changed() {
        assert_eq!(split("etcd://a,b:1/x/../y"), ["etcd", "", "a,b:1", "/x/../y"]);
        assert_eq!(split("redis://:a?b@c@h?x"), ["redis", ":a?b@c@", "h", "?x"]);
        assert_eq!(split("http://h?x=a@b"), ["http", "", "h", "?x=a@b"]);
        assert_eq!(
            split("redis://h?password=a@b"),
            ["redis", "", "h", "?password=a@b"]
        );
        assert_eq!(split("redis://me:1?a=b@h/x"), ["redis", "me:1?a=b@", "h", "/x"]);
        assert_eq!(split("jdbc:mysql:///db"), ["jdbc:mysql", "", "", "/db"]);
        for wrong in ["h:1", "://h", "me:secret@h/x://y"] {
            assert!(UrlParts::split(wrong).is_none(), "{wrong}");
        }
    }

    #[test]
    fn a_drivers_name_does_not_change_the_family() {
        for text in ["jdbc:postgresql://h", "postgresql+psycopg://h", "PostgreSQL://h"] {
            assert_eq!(UrlParts::split(text).unwrap().family(), "postgresql");
        }
    }

    #[test]
    fn a_host_has_a_port_or_gets_the_usual_one() {
        let address = |text| UrlHost::read(text).map(|host| host.address(7));
        for (text, wanted) in [
            ("h", "h:7"),
            ("h:1", "h:1"),
            ("::1", "[::1]:7"),
            ("[::1]:2", "[::1]:2"),
        ] {
            assert_eq!(address(text).as_deref(), Some(wanted));
        }
        for wrong in ["h:x", "h:1:2", "h:65536", "[h]", "[::1]2"] {
            assert_eq!(address(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_url_is_shown_without_its_secrets() {
        for (text, wanted) in [
            ("redis://me:secret@h/0", "redis://h/0"),
            ("redis://me:12/secret@h/0?password=secret", "redis://h/0"),
            ("mysql://h/db?user=a@b&password=se@cret", "mysql://h/db?user=a@b"),
        ] {
            assert_eq!(UrlParts::split(text).unwrap().redacted(), wanted);
        }
    }

    #[test]
    fn pieces_of_a_password_with_a_plain_slash_are_hidden() {
        let hidden = |url| UrlRedactor::of(url).redact("me:12 and ss:6379 refuse \"wörd@h\"");
        assert_eq!(
            hidden("redis://me:12/w%C3%B6rd@h/x"),
            "me:*** and ss:6379 refuse \"***@h\""
        );
        assert_eq!(
            hidden("redis://me:p@ss/wörd@h/x"),
            "me:12 and ***:6379 refuse \"***@h\""
        );
        assert_eq!(
            hidden("redis://me:12/wörd"),
            "me:12 and ss:6379 refuse \"wörd@h\""
        );
    }
}
