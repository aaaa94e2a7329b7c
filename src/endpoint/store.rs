//! Parses the URL of a store, which may have several hosts.

use super::options::UrlOption;
use super::tls::DatabaseTlsMode;
use super::{Endpoint, EndpointKind, UrlError, UrlProtocol, UrlScheme};
use crate::base::percent::decoded;
use crate::base::url::{UrlParts, has_secret_inside, is_secret};

impl Endpoint {
    /// One endpoint for each host of a store. A failover can make any of them the primary.
    pub(crate) fn of_servers(text: &str) -> Result<Vec<Endpoint>, UrlError> {
        let all = Endpoint::of_store(
            UrlParts::split(text).ok_or(UrlError::NoStore)?,
            EndpointKind::Store,
        )?;
        Ok(all.iter().flat_map(Endpoint::for_each_host).collect())
    }

    /// Parses a store's URL into at least one endpoint. There are several if the store's clients take only one host.
    pub(crate) fn of_store(parts: UrlParts<'_>, kind: EndpointKind) -> Result<Vec<Endpoint>, UrlError> {
        match &*parts.family() {
            _ if parts.has_at_sign_after_hosts() => return Err(UrlError::LateLogin),
            _ if parts.scheme.contains("sentinel") => return Err(UrlError::Sentinels),
            "s3" => return Err(UrlError::BucketWithoutServer),
            "unix" => return Err(UrlError::NoStore),
            _ => {}
        }
        let scheme = UrlScheme::read(parts.scheme).map_err(|_| UrlError::NoStore)?;
        let lists = match scheme.protocol {
            UrlProtocol::Redis | UrlProtocol::Tcp => parts.hosts.split(',').collect(),
            UrlProtocol::Http | UrlProtocol::Postgres | UrlProtocol::Mysql => vec![parts.hosts],
        };
        let read = |hosts| Endpoint::of(&UrlParts { hosts, ..parts }, kind)?.resolve_outer_hold_ports();
        let all: Result<_, _> = lists.into_iter().map(read).collect();
        all.map_err(|error| match error {
            UrlError::WrongHost | UrlError::NotOneHost => UrlError::WrongServer,
            other => other,
        })
    }

    /// This server as `bypass` tries it. That command sends a login to an address that should be closed, so it checks
    /// a database's certificate even if the job's own client would not.
    ///
    /// # Errors
    /// The server could look closed because of a mistake in the URL, or the verdict would show a password.
    pub(crate) fn for_bypass(mut self) -> Result<Endpoint, UrlError> {
        let is_text = |part| decoded(part).is_some_and(|bytes| String::from_utf8(bytes).is_ok());
        let has_no_port = self.hosts[0].host_and_port().1 == 0;
        if !is_text(&self.written_login)
            || !is_text(&self.rest)
            || has_no_port
            || has_secret_inside(&self.login.path)
        {
            return Err(UrlError::WrongServer);
        }
        if !self.is_database() {
            return Ok(self);
        }
        let hides_password = |one: &UrlOption| !is_secret(&one.name) && has_secret_inside(&one.value);
        if self.options.0.iter().any(hides_password) {
            return Err(UrlError::MisplacedPassword);
        }
        let host = &mut self.hosts[0];
        if let Some(option) = host.tls_options.unused.first() {
            return Err(UrlError::UnusableOption(option.clone()));
        }
        host.tls_mode = host.tls_mode.max(DatabaseTlsMode::Prefer);
        host.tls_options.checks_certificate = true;
        Ok(self)
    }
}
