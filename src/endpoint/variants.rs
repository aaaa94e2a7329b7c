//! The same endpoint with another login, place or TLS, for our own connections. The job's URL stays as it is written.

use std::path::PathBuf;

use super::tls::DatabaseTlsMode;
use super::tls_options::UrlTlsOptions;
use super::{Endpoint, UrlError, UrlProtocol};

impl Endpoint {
    /// The user may be empty.
    pub(crate) fn with_login(&self, user: &str, password: Option<&str>) -> Endpoint {
        let mut url = self.clone();
        url.login.user = (!user.is_empty()).then(|| user.to_owned());
        url.login.password = password.map(str::to_owned);
        url
    }

    /// For another folder or database.
    pub(crate) fn with_path(&self, place: &str) -> Endpoint {
        let mut url = self.clone();
        place.clone_into(&mut url.login.path);
        url
    }

    /// If the URL leaves TLS to the server: the same hosts with a checked certificate, and without TLS.
    pub(crate) fn with_and_without_tls(&self) -> Option<[Result<Endpoint, UrlError>; 2]> {
        let off = UrlTlsOptions::off(self.protocol == UrlProtocol::Postgres);
        (self.hosts[0].tls_mode == DatabaseTlsMode::Prefer)
            .then(|| [self.checking_certificate(), self.with_tls(&off)])
    }

    /// If the URL has TLS, the server's certificate is checked, even if an option waives that.
    pub(crate) fn checking_certificate(&self) -> Result<Endpoint, UrlError> {
        match self.hosts[0].tls_mode {
            DatabaseTlsMode::Disable => Ok(self.clone()),
            DatabaseTlsMode::Require if self.checks_certificate() => Ok(self.clone()),
            _ => self.with_tls(&self.hosts[0].tls_options.checking()),
        }
    }

    /// With TLS, and a check of the certificate and its name that printed URLs keep.
    pub(crate) fn checking_name(&self) -> Result<Endpoint, UrlError> {
        self.with_tls(&UrlTlsOptions {
            waives_name: false,
            demands_check: Some("sslmode".into()),
            ..self.hosts[0].tls_options.checking()
        })
    }

    /// With TLS, as for the key `upstream.tls` with this `ca_file`.
    pub(crate) fn with_checked_tls(
        &self,
        authority: Option<PathBuf>,
        waives_name: bool,
    ) -> Result<Endpoint, UrlError> {
        let own = &self.hosts[0].tls_options;
        self.with_tls(&UrlTlsOptions {
            ca: authority.or(own.ca.clone()),
            waives_name,
            ..own.checking()
        })
    }

    /// For a gate that this process has started itself. Its authority may be unknown on this host.
    pub(crate) fn trusting_any_certificate(&self) -> Result<Endpoint, UrlError> {
        self.with_tls(&UrlTlsOptions {
            checks_certificate: false,
            ..UrlTlsOptions::with(self.hosts[0].tls_mode)
        })
    }

    /// Without the client's certificate.
    pub(crate) fn without_certificate(&self) -> Result<Endpoint, UrlError> {
        let mut options = self.hosts[0].tls_options.clone();
        match options.pair.take() {
            Some(_) => self.with_tls(&options),
            None => Ok(self.clone()),
        }
    }

    fn with_tls(&self, options: &UrlTlsOptions) -> Result<Endpoint, UrlError> {
        let hosts = self.hosts.iter().map(|place| place.with_tls(options));
        Ok(Endpoint {
            hosts: hosts.collect::<Result<_, _>>()?,
            ..self.clone()
        })
    }
}
