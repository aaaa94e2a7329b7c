//! Derives the TLS settings of a lock in PostgreSQL: the mode, the CA, the client's certificate, and channel binding.
//! They come from the URL's options, libpq's variables, and the files in `~/.postgresql`.

use std::path::PathBuf;

use tokio_postgres::config::ChannelBinding;

use super::{PostgresSettingSources, PostgresUrlError};
use crate::endpoint::options::{UrlOptions, normalize};
use crate::endpoint::tls::{DatabaseTls, DatabaseTlsMode};
use crate::locks::password;
use crate::net::as_libpq;

impl PostgresSettingSources<'_> {
    pub(super) fn tls(&self, warnings: &mut Vec<String>) -> Result<DatabaseTls, PostgresUrlError> {
        let mut options = self.options.clone();
        // The URL's `ssl` overrides a mode from a variable.
        if !self.is_in_url("sslmode") && options.get("ssl").is_some() {
            options.take("sslmode");
        }
        let read = |options: &UrlOptions| DatabaseTls::of_options(&self.url.scheme, options);
        if read(&options)?.mode >= DatabaseTlsMode::Require && !self.has_factory("DefaultJavaSSLFactory") {
            let usual = self.default_file("root.crt");
            options.set_default("sslrootcert", usual.map(|path| path.to_string_lossy().into()));
        }
        let DatabaseTls { mode, ca_file, .. } = read(&options)?;
        if mode < DatabaseTlsMode::Require && self.options.get("sslnegotiation") == Some("direct") {
            return Err(PostgresUrlError::DirectWithoutTls);
        }
        let pair = if mode == DatabaseTlsMode::Disable {
            None
        } else {
            self.pair(warnings)?
        };
        Ok(DatabaseTls { mode, ca_file, pair })
    }

    /// The client's certificate and key. Unusable files that the URL doesn't name cause only a warning, because they may
    /// be meant for other programs.
    fn pair(&self, warnings: &mut Vec<String>) -> Result<Option<(PathBuf, PathBuf)>, PostgresUrlError> {
        let file = |option, usual| {
            self.options
                .get(option)
                .map(password::named_file)
                .or_else(|| self.default_file(usual))
        };
        let Some(certificate) = file("sslcert", "postgresql.crt") else {
            return Ok(None);
        };
        let pair = file("sslkey", "postgresql.key")
            .ok_or(PostgresUrlError::NoKey)
            .and_then(|key| {
                let pair = (certificate, key);
                as_libpq::check_pair(&pair)?;
                Ok(pair)
            });
        match pair {
            Ok(pair) => Ok(Some(pair)),
            Err(why) if self.is_in_url("sslcert") => Err(why),
            Err(why) => {
                warnings.push(format!("the client's certificate is not used: {why}"));
                Ok(None)
            }
        }
    }

    fn is_in_url(&self, option: &str) -> bool {
        self.url.options.iter().any(|(name, _)| normalize(name) == option)
    }

    fn default_file(&self, name: &str) -> Option<PathBuf> {
        Some(password::home_path(".postgresql", self.variables).join(name)).filter(|path| path.exists())
    }

    fn has_factory(&self, class: &str) -> bool {
        self.options
            .get("sslfactory")
            .is_some_and(|factory| factory.ends_with(class))
    }

    pub(super) fn binding(&self) -> Result<ChannelBinding, PostgresUrlError> {
        match self.options.get("channelbinding") {
            Some("disable") => Ok(ChannelBinding::Disable),
            None | Some("prefer") => Ok(ChannelBinding::Prefer),
            Some("require") => Ok(ChannelBinding::Require),
            Some(_) => Err(PostgresUrlError::ChannelBinding),
        }
    }
}
