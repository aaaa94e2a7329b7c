//! Derives variants of a parsed URL, with another login, path or TLS setting, for fencegate's own connections. The URL
//! that fencegate passes on to the user's own program stays as it is written.

use std::path::PathBuf;

use super::tls::DatabaseTlsMode;
use super::tls_options::UrlTlsOptions;
use super::{Endpoint, UrlError, UrlProtocol};

impl Endpoint {
    /// The same URL with another login. An empty `user` means no user.
    pub(crate) fn with_login(&self, user: &str, password: Option<&str>) -> Endpoint {
        let mut url = self.clone();
        url.login.user = (!user.is_empty()).then(|| user.to_owned());
        url.login.password = password.map(str::to_owned);
        url
    }

    /// The same URL for another folder or database.
    pub(crate) fn with_path(&self, place: &str) -> Endpoint {
        let mut url = self.clone();
        place.clone_into(&mut url.login.path);
        url
    }

    /// For a URL whose TLS mode is `prefer`, two variants: one with a checked certificate, and one without TLS. `None`
    /// for other URLs.
    pub(crate) fn with_and_without_tls(&self) -> Option<[Result<Endpoint, UrlError>; 2]> {
        let off = UrlTlsOptions::off(self.protocol == UrlProtocol::Postgres);
        (self.hosts[0].tls_mode == DatabaseTlsMode::Prefer)
            .then(|| [self.checking_certificate(), self.with_tls(&off)])
    }

    /// The same URL, but with TLS it always checks the server's certificate, even if an option turns that check off.
    pub(crate) fn checking_certificate(&self) -> Result<Endpoint, UrlError> {
        match self.hosts[0].tls_mode {
            DatabaseTlsMode::Disable => Ok(self.clone()),
            DatabaseTlsMode::Require if self.checks_certificate() => Ok(self.clone()),
            _ => self.with_tls(&self.hosts[0].tls_options.with_certificate_check()),
        }
    }

    /// The same URL with TLS, and with verification of the certificate and the host name. URLs that are printed from
    /// the result demand that verification too.
    pub(crate) fn checking_name(&self) -> Result<Endpoint, UrlError> {
        self.with_tls(&UrlTlsOptions {
            waives_name: false,
            demands_check: Some("sslmode".into()),
            ..self.hosts[0].tls_options.with_certificate_check()
        })
    }

    /// The same URL with verified TLS, as the key `upstream.tls` gives it. `authority` is that key's `ca_file`. With
    /// `waives_name`, the certificate need not name the host.
    pub(crate) fn with_checked_tls(
        &self,
        authority: Option<PathBuf>,
        waives_name: bool,
    ) -> Result<Endpoint, UrlError> {
        let own = &self.hosts[0].tls_options;
        self.with_tls(&UrlTlsOptions {
            ca: authority.or(own.ca.clone()),
            waives_name,
            ..own.with_certificate_check()
        })
    }

    /// The same URL without a certificate check. It is for a gate that this process has started, because this host
    /// may not trust the CA of that gate's certificate.
    pub(crate) fn trusting_any_certificate(&self) -> Result<Endpoint, UrlError> {
        self.with_tls(&UrlTlsOptions {
            checks_certificate: false,
            ..UrlTlsOptions::with(self.hosts[0].tls_mode)
        })
    }

    /// The same URL without the client's certificate.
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
