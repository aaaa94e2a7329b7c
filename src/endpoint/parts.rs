//! The parts of a URL, for the commands that log in with it.

use std::io;
use std::path::PathBuf;

use super::tls::Mode;
use super::tls_options::setting;
use super::variable;
use super::{Endpoint, Protocol};
use crate::base::percent::{decoded, encoded};
use crate::base::url::{Host, Parts};
use crate::net::Stream;

/// The parts are decoded. It has no `Debug`, because that would show the password.
pub(crate) struct Login {
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    /// The database, or the path without slashes at its ends.
    pub(crate) place: String,
    /// PostgreSQL's startup options.
    pub(crate) options: String,
}

impl Endpoint {
    /// `HOST:PORT` of the first host.
    pub(crate) fn address(&self) -> String {
        let (name, port) = self.places[0].host_and_port();
        Host { name, port: None }.address(port)
    }

    /// The first host as it is written.
    pub(crate) fn host(&self) -> &str {
        &self.places[0].host
    }

    /// The scheme without a driver's name.
    pub(crate) fn family(&self) -> &str {
        &self.places[0].scheme
    }

    pub(crate) async fn connect(&self) -> io::Result<Stream> {
        self.places[0].connect().await
    }

    pub(crate) fn checks_certificate(&self) -> bool {
        self.places[0].tls_mode != Mode::Disable && self.places[0].tls_options.checks_certificate
    }

    /// The client's certificate and its key.
    pub(crate) fn pair(&self) -> Option<(PathBuf, PathBuf)> {
        self.places[0].tls_options.pair.clone()
    }

    pub(crate) fn has_login(&self) -> bool {
        !self.login.is_empty()
    }

    pub(crate) fn with_login(&self, user: &str, password: Option<&str>) -> Endpoint {
        Endpoint {
            login: format!("{}:{}@", encoded(user), encoded(password.unwrap_or_default())),
            ..self.clone()
        }
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.places[0].tls_options.pair.is_some()
    }

    /// The file with the authorities for the server's certificate, if that is checked.
    pub(crate) fn authority(&self) -> Option<PathBuf> {
        self.named_authority().filter(|_| self.checks_certificate())
    }

    pub(crate) fn named_authority(&self) -> Option<PathBuf> {
        let own = self.places[0].tls_options.ca.clone();
        own.or(variable("SSL_CERT_FILE").map(Into::into))
    }

    /// An option that asks for a check which our connections don't make.
    pub(crate) fn unheeded_check(&self) -> Option<&str> {
        let options = &self.places[0].tls_options;
        let demand = options
            .demands_check
            .as_deref()
            .filter(|_| !options.checks_certificate);
        let query = self.rest.split(['?', '&']).skip(1);
        let own = query
            .map(setting)
            .find(|option| option.is_named("channelbinding"));
        let binding = own
            .map(|option| option.value)
            .or_else(|| variable("PGCHANNELBINDING"));
        let binds = self.protocol == Protocol::Postgres && binding.as_deref() == Some("require");
        options
            .unused
            .first()
            .map(String::as_str)
            .or(demand)
            .or(binds.then_some("channel_binding=require"))
    }

    pub(crate) fn has_tls_of(&self, other: &Endpoint) -> bool {
        let tls = |url: &Endpoint| (url.places[0].tls_mode, url.checks_certificate(), url.authority());
        tls(self) == tls(other)
    }

    pub(crate) fn login(&self) -> Login {
        let parts = Parts {
            scheme: "",
            login: &self.login,
            hosts: "",
            rest: &self.rest,
        };
        let text = |written: &str| {
            let bytes = decoded(written).unwrap_or_else(|| written.into());
            (!bytes.is_empty()).then(|| String::from_utf8_lossy(&bytes).into_owned())
        };
        let part = |options: &[&str], written: &str, of_libpq: &str| {
            let option = parts
                .options()
                .find(|(name, _)| self.protocol != Protocol::Http && options.contains(name));
            text(option.map_or(written, |(_, value)| value))
                .or_else(|| variable(of_libpq).filter(|_| self.protocol == Protocol::Postgres))
        };
        let (user, password) = parts.user_and_password();
        Login {
            user: part(&["user", "username"], user, "PGUSER"),
            password: part(&["password"], password, "PGPASSWORD"),
            place: part(
                &["dbname", "database", "db"],
                parts.path().trim_matches('/'),
                "PGDATABASE",
            )
            .unwrap_or_default(),
            options: part(&["options"], "", "PGOPTIONS").unwrap_or_default(),
        }
    }
}
