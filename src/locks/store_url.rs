//! Parses the URL of a store by the rules for a lock's URL. This public type remains only for older callers of the
//! library. The commands use `Endpoint` instead.

use std::fmt;

use super::{mysql, postgres};
use crate::base::url::UrlParts;
use crate::endpoint::lock_url::{LockUrl, LockUrlForm};

/// The URL of one server. `Display` leaves out the login and the options.
pub struct StoreUrl<'u> {
    scheme: &'u str,
    port: u16,
    url: LockUrl,
}

impl<'u> StoreUrl<'u> {
    /// Parses a URL. `port` is the default port.
    ///
    /// # Errors
    /// The URL is invalid. The text shows no part of it.
    pub fn read(text: &'u str, port: u16) -> Result<StoreUrl<'u>, String> {
        let parts = UrlParts::split(text).ok_or(INVALID_URL)?;
        let mut url = LockUrl::with_options(parts, port, LockUrlForm::Database).map_err(|_| INVALID_URL)?;
        url.is_of_store = true;
        let is_one_server = matches!(&url.written_hosts[..], [host] if !host.name.is_empty() && host.port.unwrap_or(port) != 0);
        // If a password has an unescaped `/`, the rest of the password would be shown as the path.
        if !is_one_server || parts.has_at_sign_after_hosts() {
            return Err(INVALID_URL.into());
        }
        let scheme = parts.scheme;
        Ok(StoreUrl { scheme, port, url })
    }

    /// The word before `://`.
    pub fn scheme(&self) -> &str {
        self.scheme
    }

    /// `HOST:PORT`, or `HOST` if the port is the default.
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
        self.url.written_hosts[0].name.trim_matches(['[', ']'])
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

    /// The settings for a login to this PostgreSQL server, with or without TLS.
    ///
    /// # Errors
    /// The user is missing, or an option is wrong.
    pub fn postgres(
        &self,
        tls: bool,
        warnings: &mut Vec<String>,
    ) -> Result<postgres::PostgresConnector, String> {
        let mode = ("sslmode", if tls { "verify-full" } else { "disable" });
        postgres::server(&self.with_option(mode)?, warnings).map_err(|error| error.to_string())
    }

    /// The settings for a login to this MySQL server, with or without TLS.
    ///
    /// # Errors
    /// An option is wrong.
    pub fn mysql(&self, tls: bool, warnings: &mut Vec<String>) -> Result<mysql_async::Opts, String> {
        let mode = ("ssl-mode", if tls { "VERIFY_IDENTITY" } else { "DISABLED" });
        mysql::server(&self.with_option(mode)?, warnings).map_err(|error| error.to_string())
    }

    /// The URL with one more option. It replaces an earlier option of the same name.
    fn with_option(&self, option: (&str, &str)) -> Result<LockUrl, String> {
        if self.path().is_empty() {
            return Err(format!(
                "the URL lacks the database, as {}://me@db/app",
                self.scheme()
            ));
        }
        let mut url = self.url.clone();
        url.options.push((option.0.to_owned(), option.1.to_owned()));
        Ok(url)
    }
}

impl fmt::Display for StoreUrl<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}/{}", self.scheme(), self.host(), self.path())
    }
}

const INVALID_URL: &str = "the URL must name one server, as SCHEME://USER@HOST:PORT/PATH; \
    in a password or a name, write %2F for /, %40 for @ and %25 for %";
