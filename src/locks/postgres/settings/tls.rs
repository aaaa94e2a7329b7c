//! Derives the TLS settings of a lock in PostgreSQL: the mode, the CA, the client's certificate, and channel binding.
//! They come from the URL's options, libpq's variables, and the files in `~/.postgresql`. A *legacy* URL is one that
//! every version of fencegate accepts. All versions must make the same TLS checks for it.

use std::path::PathBuf;

use tokio_postgres::config::ChannelBinding;

use super::{PostgresSettingSources, PostgresUrlError};
use crate::endpoint::options::{flag, normalize};
use crate::endpoint::tls::{DatabaseTls, DatabaseTlsMode};
use crate::locks::password;
use crate::net::as_libpq;

impl PostgresSettingSources<'_> {
    pub(super) fn tls(&self, warnings: &mut Vec<String>) -> Result<DatabaseTls, PostgresUrlError> {
        let root = self.options.get("sslrootcert");
        let is_system = root == Some("system") || self.has_factory("DefaultJavaSSLFactory");
        let usual = || self.default_file("root.crt").filter(|_| !self.is_legacy_url);
        let authorities = root
            .map(password::named_file)
            .or_else(usual)
            .filter(|_| !is_system);
        let is_unchecked = self.has_factory("NonValidatingFactory")
            || self.options.get("sslmode") == Some("no-verify")
            || self.options.get("sslaccept") == Some("accept_invalid_certs");
        let is_strict = is_system || self.options.get("sslaccept") == Some("strict");
        let mode = match self.mode()? {
            Some(mode) if mode >= DatabaseTlsMode::Require && is_unchecked => DatabaseTlsMode::Require,
            Some(mode) if mode >= DatabaseTlsMode::Require && (is_strict || self.is_legacy_url) => {
                DatabaseTlsMode::VerifyFull
            }
            Some(DatabaseTlsMode::Require) if authorities.is_some() => DatabaseTlsMode::VerifyCa,
            None if is_strict && !self.is_legacy_url => DatabaseTlsMode::VerifyFull,
            mode => mode.unwrap_or(DatabaseTlsMode::Prefer),
        };
        if mode < DatabaseTlsMode::Require && self.options.get("sslnegotiation") == Some("direct") {
            return Err(PostgresUrlError::DirectWithoutTls);
        }
        let pair = if mode == DatabaseTlsMode::Disable {
            None
        } else {
            self.pair(warnings)?
        };
        Ok(DatabaseTls::new(mode, authorities, pair))
    }

    fn mode(&self) -> Result<Option<DatabaseTlsMode>, PostgresUrlError> {
        let is_mode = self.is_in_url("sslmode") || self.options.get("ssl").is_none();
        let names = if is_mode { "sslmode" } else { "ssl" };
        let Some(word) = self.options.get(names) else {
            return Ok(None);
        };
        let mode = match flag(word).filter(|_| names == "ssl") {
            Some(true) if self.url.scheme.starts_with("jdbc:") => Some(DatabaseTlsMode::VerifyFull),
            Some(true) => Some(DatabaseTlsMode::Require),
            Some(false) => Some(DatabaseTlsMode::Disable),
            None => DatabaseTlsMode::read(word),
        };
        let unknown = PostgresUrlError::UnknownMode {
            names,
            word: word.to_owned(),
        };
        mode.map(Some).ok_or(unknown)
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
            // Channel binding fails behind a proxy that terminates TLS, and legacy URLs must keep working there.
            None if self.is_legacy_url => Ok(ChannelBinding::Disable),
            Some("disable") => Ok(ChannelBinding::Disable),
            None | Some("prefer") => Ok(ChannelBinding::Prefer),
            Some("require") => Ok(ChannelBinding::Require),
            Some(_) => Err(PostgresUrlError::ChannelBinding),
        }
    }
}
