//! URLs that are made from the job's own: for the gate's configuration, for printed commands, and for trials.

use super::tls::Mode;
use super::tls_options::{TlsOptions, setting};
use super::variable;
use super::{Endpoint, Protocol, UrlError, place};
use crate::base::percent::{encoded, encoded_path};
use crate::base::url::is_secret;

impl Endpoint {
    /// For a command on the job's host. It checks the certificate no less than this URL. The user may be empty.
    pub(crate) fn for_job(&self, user: &str, path: &str) -> String {
        let options = &self.places[0].tls_options;
        let url = match options.demands_check.is_some() && self.is_database() {
            true => self.rewritten(user, path, "sslmode", Some(self.full_check())),
            false => self.rewritten(user, path, "", None),
        };
        match self.protocol {
            // The user, the path and the values are encoded, so only an option's name can have this text.
            Protocol::Mysql => url.replace("sslrootcert=", "ssl-ca="),
            _ => url,
        }
    }

    /// For `upstream.url`. The [`Endpoint::authority`] is left out, because its path may be relative.
    pub(crate) fn for_upstream(&self, path: &str) -> String {
        match self.checks_certificate() && self.is_database() {
            true => self.rewritten("", path, "sslmode sslrootcert", Some(self.full_check())),
            false => self.rewritten("", path, "sslrootcert", None),
        }
    }

    /// The application's URL for a listener at this `HOST:PORT`. It has no password.
    pub(crate) fn for_listener(&self, address: &str, user: &str, has_tls: bool) -> String {
        let (path, query) = self.rest.split_once('?').unwrap_or((&self.rest, ""));
        let is_kept = |option: &&str| {
            let name = option.split('=').next().unwrap_or_default();
            self.protocol != Protocol::Http
                && !name.is_empty()
                && !is_secret(name)
                && !TlsOptions::is_for_tls(&setting(option))
        };
        let mut options = Vec::from_iter(query.split('&').filter(is_kept));
        let mut scheme = self.scheme.clone();
        match has_tls {
            true if self.is_database() => options.push(self.full_check()),
            true => scheme.push('s'),
            false if self.protocol == Protocol::Postgres && variable("PGSSLMODE").is_some() => {
                options.push("sslmode=disable")
            }
            false => {}
        }
        // JDBC takes no login before the host.
        let login = before_host(if scheme.starts_with("jdbc:") { "" } else { user });
        with_query(format!("{scheme}://{login}{address}{path}"), &options)
    }

    /// If the URL leaves TLS to the server: the same hosts with a checked certificate, and without TLS.
    pub(crate) fn with_and_without_tls(&self) -> Option<[Result<Endpoint, UrlError>; 2]> {
        let with = |mode| Endpoint::read(&self.rewritten("", "", "sslmode sslcertreqs", Some(mode)));
        (self.places[0].tls_mode == Mode::Prefer).then(|| ["sslmode=require", "sslmode=disable"].map(with))
    }

    pub(crate) fn without_certificate(&self) -> Result<Endpoint, UrlError> {
        let places = self.places.iter().map(place::Place::without_certificate);
        Ok(Endpoint {
            places: places.collect::<Result<_, _>>()?,
            ..self.clone()
        })
    }

    pub(crate) fn without_path(&self) -> Endpoint {
        Endpoint {
            rest: String::new(),
            ..self.clone()
        }
    }

    /// The same hosts and options for TLS. `dropped` has names with spaces between them.
    fn rewritten(&self, user: &str, path: &str, dropped: &str, added: Option<&str>) -> String {
        let origin = place::origin(&self.places, &before_host(user));
        let (hosts, query) = origin.split_once('?').unwrap_or((&origin, ""));
        let kept = query
            .split('&')
            .filter(|option| !option.is_empty() && !setting(option).is_named(dropped));
        let options = Vec::from_iter(added.into_iter().chain(kept));
        with_query(hosts.to_owned() + &encoded_path(path), &options)
    }

    fn is_database(&self) -> bool {
        matches!(self.protocol, Protocol::Postgres | Protocol::Mysql)
    }

    fn full_check(&self) -> &'static str {
        match self.protocol {
            Protocol::Mysql => "ssl-mode=VERIFY_IDENTITY",
            _ => "sslmode=verify-full",
        }
    }
}

fn before_host(user: &str) -> String {
    if user.is_empty() {
        String::new()
    } else {
        encoded(user) + "@"
    }
}

fn with_query(url: String, options: &[&str]) -> String {
    if options.is_empty() {
        url
    } else {
        format!("{url}?{}", options.join("&"))
    }
}
