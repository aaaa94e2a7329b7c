//! The URL of a store, for `fencegate bypass`. It is read like the URL of a lock, and the passwords of
//! databases come from the same places.

use std::fmt;

use super::url::{Form, Url, name_and_port};
use super::{mysql, postgres};

/// The URL of one server. It is shown without its login and its options.
pub struct StoreUrl<'u> {
    text: &'u str,
    port: u16,
    url: Url<'u>,
}

impl<'u> StoreUrl<'u> {
    /// Reads a URL whose host has this port unless it names one.
    ///
    /// # Errors
    /// What is wrong with the URL. The text shows no part of it.
    pub fn read(text: &'u str, port: u16) -> Result<StoreUrl<'u>, String> {
        let url = Url::parse(text, port, Form::Database).map_err(|_| WRONG)?;
        let is_one_server = matches!(&url.hosts[..], [host]
            if !host.contains(['?', '#']) && name_and_port(host).is_ok_and(|(_, port)| port != 0));
        // After a password with a plain `/`, the rest of the password would be shown as the path.
        let has_late_login = text.splitn(4, '/').nth(3).is_some_and(|path| path.contains('@'));
        if !is_one_server || has_late_login {
            return Err(WRONG.into());
        }
        Ok(StoreUrl { text, port, url })
    }

    /// The word before `://`.
    pub fn scheme(&self) -> &str {
        self.url.scheme
    }

    /// `HOST:PORT`, or `HOST` if the port is the usual one.
    pub fn host(&self) -> &str {
        let host = &self.url.hosts[0];
        host.strip_suffix(&format!(":{}", self.port)).unwrap_or(host)
    }

    /// `HOST:PORT`.
    pub fn address(&self) -> &str {
        &self.url.hosts[0]
    }

    /// The host without its port, as a certificate names it.
    pub fn server_name(&self) -> &str {
        name_and_port(&self.url.hosts[0])
            .expect("`read` has checked the host")
            .0
    }

    /// The decoded path without its first slash.
    pub fn path(&self) -> &str {
        &self.url.database
    }

    /// The user, if the URL has one.
    pub fn user(&self) -> Option<&str> {
        self.url.user.as_deref()
    }

    /// The password, if the URL has one.
    pub fn password(&self) -> Option<String> {
        self.url.password()
    }

    /// The login to a PostgreSQL server, with or without TLS.
    ///
    /// # Errors
    /// The user is missing, or an option is wrong.
    pub fn postgres(&self, tls: bool, warnings: &mut Vec<String>) -> Result<postgres::Server, String> {
        let mode = if tls {
            "sslmode=verify-full"
        } else {
            "sslmode=disable"
        };
        self.with_option(mode, |url| postgres::server(url, warnings))
    }

    /// The login to a MySQL server, with or without TLS.
    ///
    /// # Errors
    /// An option is wrong.
    pub fn mysql(&self, tls: bool, warnings: &mut Vec<String>) -> Result<mysql_async::Opts, String> {
        let mode = if tls {
            "ssl-mode=VERIFY_IDENTITY"
        } else {
            "ssl-mode=DISABLED"
        };
        self.with_option(mode, |url| mysql::server(url, warnings))
    }

    /// Calls `open` with one more option. It replaces an earlier option of the same name.
    fn with_option<T>(
        &self,
        option: &str,
        open: impl FnOnce(&Url<'_>) -> Result<T, String>,
    ) -> Result<T, String> {
        if self.path().is_empty() {
            return Err(format!(
                "the URL lacks the database, as {}://me@db/app",
                self.scheme()
            ));
        }
        let separator = if self
            .text
            .rsplit('@')
            .next()
            .is_some_and(|rest| rest.contains('?'))
        {
            '&'
        } else {
            '?'
        };
        let text = format!("{}{separator}{option}", self.text);
        let url = Url::parse(&text, self.port, Form::Database)?;
        // These errors were written for the URL of a lock.
        open(&url).map_err(|error| {
            ["lock's ", "lock, ", "?lock=nightly"]
                .iter()
                .fold(error, |error, words| error.replace(words, ""))
        })
    }
}

impl fmt::Display for StoreUrl<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}/{}", self.scheme(), self.host(), self.path())
    }
}

const WRONG: &str = "the URL must name one server, as SCHEME://USER@HOST:PORT/PATH; \
    in a password or a name, write %2F for /, %40 for @ and %25 for %";
