//! The parts of a URL, for the commands that log in with it, or that print one like it.

use std::io;
use std::net::SocketAddr;

use super::{GateUrl, Protocol, place};
use crate::base::percent::{decoded, encoded};
use crate::base::url::{Host, Parts, is_secret};
use crate::clients::tls::Mode;
use crate::hold::tls_options::{TlsOptions, setting};
use crate::locks::variable;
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

impl GateUrl {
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

    /// For a direct connection to the first host. It has TLS if the URL demands it, and then checks the certificate.
    pub(crate) fn mysql_options(&self) -> mysql_async::OptsBuilder {
        let ((host, port), options) = (self.places[0].host_and_port(), self.places[0].tls_options.clone());
        let ca = options.ca.or(variable("SSL_CERT_FILE").map(Into::into));
        let tls = (options.mode == Mode::Require).then(|| crate::clients::mysql::tls(ca, options.pair, None));
        mysql_async::OptsBuilder::default()
            .ip_or_hostname(host)
            .tcp_port(port)
            .ssl_opts(tls)
    }

    pub(crate) fn has_login(&self) -> bool {
        !self.login.is_empty()
    }

    pub(crate) fn with_login(&self, user: &str, password: Option<&str>) -> GateUrl {
        GateUrl {
            login: format!("{}:{}@", encoded(user), encoded(password.unwrap_or_default())),
            ..self.clone()
        }
    }

    /// A URL for the same hosts and the same TLS. The user and the path may be empty.
    pub(crate) fn with_parts(&self, user: &str, path: &str) -> String {
        let login = if user.is_empty() {
            String::new()
        } else {
            encoded(user) + "@"
        };
        let mut url = place::origin(&self.places, &login);
        let path = path.split('/').filter(|segment| !segment.is_empty());
        let path: String = path.map(|segment| format!("/{}", encoded(segment))).collect();
        url.insert_str(url.find('?').unwrap_or(url.len()), &path);
        url
    }

    /// If the URL leaves TLS to the server: the same hosts with a checked certificate, and without TLS.
    pub(crate) fn with_and_without_tls(&self) -> Option<[Result<GateUrl, String>; 2]> {
        let origin = self.with_parts("", "");
        let (hosts, query) = origin.split_once('?').unwrap_or((&origin, ""));
        let with = |mode| {
            let options = query
                .split('&')
                .filter(|option| !setting(option).is_named("sslmode sslcertreqs"));
            let options: Vec<&str> = options
                .filter(|option| !option.is_empty())
                .chain([mode])
                .collect();
            GateUrl::read(&format!("{hosts}?{}", options.join("&")))
        };
        (self.places[0].tls_mode == Mode::Prefer).then(|| ["sslmode=require", "sslmode=disable"].map(with))
    }

    /// The application's URL for a listener without TLS. It has no password.
    pub(crate) fn for_listener(&self, address: SocketAddr, user: &str) -> String {
        let (path, query) = self.rest.split_once('?').unwrap_or((&self.rest, ""));
        let is_kept = |option: &&str| {
            let name = option.split('=').next().unwrap_or_default();
            self.protocol != Protocol::Http
                && !name.is_empty()
                && !is_secret(name)
                && !TlsOptions::is_for_tls(&setting(option))
        };
        let query = query.split('&').filter(is_kept).collect::<Vec<_>>().join("&");
        // JDBC takes no login before the host.
        let login = if user.is_empty() || self.scheme.starts_with("jdbc:") {
            String::new()
        } else {
            encoded(user) + "@"
        };
        format!("{}://{login}{address}{path}?{query}", self.scheme)
            .trim_end_matches('?')
            .to_owned()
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
