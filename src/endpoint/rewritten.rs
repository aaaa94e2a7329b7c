//! Writes new URLs from the parsed URL that the job (the user's program) has for its store: for `upstream.url` in a
//! generated configuration, for the job's connection to the gate, and for commands that fencegate prints. None of them
//! contains a password.

use std::borrow::Borrow;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::options::UrlOption;
use super::tls_options::{AS_LIBPQ, UrlTlsOptions, parse_option};
use super::variable;
use super::{Endpoint, UrlProtocol, host};
use crate::base::percent::{encoded, encoded_path};
use crate::base::url::is_secret;

impl Endpoint {
    /// A URL for a command on the job's host. Its certificate check is no weaker than this URL's. `user` may be empty.
    pub(crate) fn for_job(&self, user: &str, path: &str) -> String {
        let (start, _) = host::origin(&self.hosts, &login_prefix(user));
        start + &encoded_path(path) + &self.query_for_job()
    }

    /// The query of [`Endpoint::for_job`]. It is empty, or begins with `?`.
    pub(crate) fn query_for_job(&self) -> String {
        let (_, mut options) = host::origin(&self.hosts, "");
        if self.hosts[0].tls_options.demands_check.is_some() || self.waives_name() {
            self.demand_check(&mut options);
        }
        if let Some(authority) = options.iter_mut().find(|option| option.is_named("sslrootcert")) {
            match self.protocol {
                UrlProtocol::Mysql => authority.written_name = "ssl-ca".into(),
                UrlProtocol::Redis => authority.written_name = "ssl_ca_certs".into(),
                UrlProtocol::Http | UrlProtocol::Postgres | UrlProtocol::Tcp => {}
            }
        }
        with_options(String::new(), &options)
    }

    /// A URL for the configuration's key `upstream.url`.
    pub(crate) fn for_upstream(&self, path: &str) -> String {
        let (start, _) = host::origin(&self.hosts, "");
        start + &encoded_path(path) + &self.query_for_upstream()
    }

    /// The query of [`Endpoint::for_upstream`]. It is empty, or begins with `?`. The [`Endpoint::authority`] is left out,
    /// because its path may be relative.
    pub(crate) fn query_for_upstream(&self) -> String {
        let (_, mut options) = host::origin(&self.hosts, "");
        options.retain(|option| !option.is_named("sslrootcert"));
        if self.checks_certificate() {
            self.demand_check(&mut options);
        }
        with_options(String::new(), &options)
    }

    /// The application's URL for a listener at this `HOST:PORT`. It has no password.
    pub(crate) fn for_listener(&self, address: &str, user: &str, has_tls: bool) -> String {
        let (path, query) = self.rest.split_once('?').unwrap_or((&self.rest, ""));
        let is_kept = |option: &&str| {
            let name = option.split('=').next().unwrap_or_default();
            self.protocol != UrlProtocol::Http
                && !name.is_empty()
                && !is_secret(name)
                && !UrlTlsOptions::is_for_tls(&parse_option(option))
                && !parse_option(option).is_named(AS_LIBPQ)
        };
        let mut options: Vec<_> = query.split('&').filter(is_kept).collect();
        let mut scheme = self.scheme.clone();
        match has_tls {
            true if self.is_database() => options.push(self.full_check()),
            true => scheme.push('s'),
            false if self.protocol == UrlProtocol::Postgres && variable("PGSSLMODE").is_some() => {
                options.push("sslmode=disable")
            }
            false => {}
        }
        // JDBC takes no login before the host.
        let login = login_prefix(if scheme.starts_with("jdbc:") { "" } else { user });
        let url = with_query(format!("{scheme}://{login}{address}{path}"), &options);
        // SQLAlchemy, which names its driver after a plus, doesn't decode a database's name.
        match scheme.contains('+') {
            true => url,
            false => utf8_percent_encode(&url, NOT_IN_URLS).collect(),
        }
    }

    pub(crate) fn without_path(&self) -> Endpoint {
        Endpoint {
            rest: String::new(),
            ..self.with_path("")
        }
    }

    fn demand_check(&self, options: &mut Vec<UrlOption>) {
        if self.is_database() {
            options.retain(|option| !option.is_named("sslmode"));
            let without_name = self.check_without_name().filter(|_| self.waives_name());
            let wanted = without_name.unwrap_or(self.full_check());
            options.splice(0..0, wanted.split('&').map(parse_option));
        }
    }

    /// The options that make a database's driver check the certificate against the CA, but not for the host's name.
    pub(crate) fn check_without_name(&self) -> Option<&'static str> {
        match self.protocol {
            UrlProtocol::Mysql => Some("ssl-mode=VERIFY_CA&ssl_verify_identity=false"),
            UrlProtocol::Postgres => Some("sslmode=verify-ca&uselibpqcompat=true"),
            UrlProtocol::Http | UrlProtocol::Redis | UrlProtocol::Tcp => None,
        }
    }

    fn full_check(&self) -> &'static str {
        match self.protocol {
            UrlProtocol::Mysql => "ssl-mode=VERIFY_IDENTITY",
            _ => "sslmode=verify-full",
        }
    }
}

pub(super) fn with_options(url: String, options: &[UrlOption]) -> String {
    let written = |option: &UrlOption| match &*option.name {
        // Addresses need no encoding.
        "hostaddr" => format!("hostaddr={}", option.value),
        _ => format!("{}={}", option.written_name, encoded(&option.value)),
    };
    with_query(url, &options.iter().map(written).collect::<Vec<_>>())
}

fn login_prefix(user: &str) -> String {
    if user.is_empty() {
        String::new()
    } else {
        encoded(user) + "@"
    }
}

fn with_query(url: String, options: &[impl Borrow<str>]) -> String {
    if options.is_empty() {
        url
    } else {
        format!("{url}?{}", options.join("&"))
    }
}

/// Characters that users type in URLs, but that drivers refuse unless they are percent-encoded.
const NOT_IN_URLS: &AsciiSet = &CONTROLS.add(b' ').add(b'<').add(b'>');
