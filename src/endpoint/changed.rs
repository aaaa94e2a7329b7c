//! The same endpoint with another login, place or TLS, for our own connections. The job's URL stays as it is written.

use std::path::PathBuf;

use super::tls::Mode;
use super::tls_options::TlsOptions;
use super::{Endpoint, Protocol, UrlError};

impl Endpoint {
    /// The user may be empty.
    pub(crate) fn with_login(&self, user: &str, password: Option<&str>) -> Endpoint {
        let mut url = self.clone();
        url.login.user = (!user.is_empty()).then(|| user.to_owned());
        url.login.password = password.map(str::to_owned);
        url
    }

    /// For another folder or database.
    pub(crate) fn with_place(&self, place: &str) -> Endpoint {
        let mut url = self.clone();
        place.clone_into(&mut url.login.place);
        url
    }

    /// If the URL leaves TLS to the server: the same hosts with a checked certificate, and without TLS.
    pub(crate) fn with_and_without_tls(&self) -> Option<[Result<Endpoint, UrlError>; 2]> {
        let off = TlsOptions::off(self.protocol == Protocol::Postgres);
        (self.places[0].tls_mode == Mode::Prefer).then(|| [self.checking_certificate(), self.with_tls(&off)])
    }

    /// If the URL has TLS, the server's certificate is checked, even if an option waives that.
    pub(crate) fn checking_certificate(&self) -> Result<Endpoint, UrlError> {
        match self.places[0].tls_mode {
            Mode::Disable => Ok(self.clone()),
            Mode::Require if self.checks_certificate() => Ok(self.clone()),
            _ => self.with_tls(&self.places[0].tls_options.checking()),
        }
    }

    /// With TLS, and a check of the certificate and its name that printed URLs keep.
    pub(crate) fn checking_name(&self) -> Result<Endpoint, UrlError> {
        self.with_tls(&TlsOptions {
            waives_name: false,
            demands_check: Some("sslmode".into()),
            ..self.places[0].tls_options.checking()
        })
    }

    /// With TLS, as for the key `upstream.tls` with this `ca_file`.
    pub(crate) fn with_checked_tls(
        &self,
        authority: Option<PathBuf>,
        waives_name: bool,
    ) -> Result<Endpoint, UrlError> {
        let own = &self.places[0].tls_options;
        self.with_tls(&TlsOptions {
            ca: authority.or(own.ca.clone()),
            waives_name,
            ..own.checking()
        })
    }

    /// For a gate that this process has started itself. Its authority may be unknown on this host.
    pub(crate) fn trusting_any_certificate(&self) -> Result<Endpoint, UrlError> {
        self.with_tls(&TlsOptions {
            checks_certificate: false,
            ..TlsOptions::with(self.places[0].tls_mode)
        })
    }

    /// Without the client's certificate.
    pub(crate) fn without_certificate(&self) -> Result<Endpoint, UrlError> {
        let mut options = self.places[0].tls_options.clone();
        match options.pair.take() {
            Some(_) => self.with_tls(&options),
            None => Ok(self.clone()),
        }
    }

    fn with_tls(&self, options: &TlsOptions) -> Result<Endpoint, UrlError> {
        let places = self.places.iter().map(|place| place.with_tls(options));
        Ok(Endpoint {
            places: places.collect::<Result<_, _>>()?,
            ..self.clone()
        })
    }
}
