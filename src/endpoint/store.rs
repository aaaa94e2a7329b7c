//! The URL of a store, and where the commands read one differently. `tests/released/urls/` keeps each reading.

use super::options::Setting;
use super::query::Query;
use super::tls::Mode;
use super::tls_options::TlsOptions;
use super::{Endpoint, Peer, Protocol, Scheme, UrlError, variable};
use crate::base::percent::decoded;
use crate::base::url::{Parts, has_secret_inside, is_secret};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    /// For `hold`, `init` and `verify`. The URL says whether a certificate is checked. A port of an outer `hold` stands
    /// for the gate behind it, and what could lead a client to another address is refused.
    Application,
    /// Each certificate is checked, `PGPORT` and `MYSQL_TCP_PORT` count, and a driver's name in the scheme doesn't.
    Bypass,
}

impl Endpoint {
    /// One endpoint for each host of a store. A failover can make any of them the primary.
    pub(crate) fn of_servers(text: &str, reading: Reading) -> Result<Vec<Endpoint>, UrlError> {
        let all = Endpoint::of_store(Parts::split(text).ok_or(UrlError::NoStore)?, reading)?;
        Ok(all.iter().flat_map(Endpoint::for_each_host).collect())
    }

    /// At least one endpoint. There are several if the store's clients take only one host, and the URL has more.
    pub(crate) fn of_store(parts: Parts<'_>, reading: Reading) -> Result<Vec<Endpoint>, UrlError> {
        match &*parts.family() {
            _ if parts.has_late_login() => return Err(UrlError::LateLogin),
            _ if parts.scheme.contains("sentinel") => return Err(UrlError::Sentinels),
            "s3" => return Err(UrlError::BucketWithoutServer),
            "unix" => return Err(UrlError::NoStore),
            _ => {}
        }
        let scheme = Scheme::read(&parts, reading).map_err(|_| UrlError::NoStore)?;
        let lists = match scheme.protocol {
            Protocol::Redis | Protocol::Tcp => parts.hosts.split(',').collect(),
            Protocol::Http | Protocol::Postgres | Protocol::Mysql => vec![parts.hosts],
        };
        let read = |hosts| {
            let parts = Parts { hosts, ..parts };
            match reading {
                Reading::Application => Endpoint::of(&parts, reading, Peer::Store)?.behind_outer_hold(),
                Reading::Bypass => Endpoint::for_bypass(&parts),
            }
        };
        let all: Result<_, _> = lists.into_iter().map(read).collect();
        all.map_err(|error| match error {
            UrlError::WrongHost | UrlError::NotOneHost => UrlError::WrongServer,
            other => other,
        })
    }

    fn for_bypass(parts: &Parts<'_>) -> Result<Endpoint, UrlError> {
        let is_text = |part| decoded(part).is_some_and(|bytes| String::from_utf8(bytes).is_ok());
        if !is_text(parts.login) || !is_text(parts.rest) || has_secret_inside(parts.path()) {
            return Err(UrlError::WrongServer);
        }
        let endpoint = Endpoint::of(parts, Reading::Bypass, Peer::Store)?;
        if endpoint.places.iter().any(|place| place.host_and_port().1 == 0) {
            return Err(UrlError::WrongServer);
        }
        if endpoint.is_database() {
            let is_password = |one: &Setting| is_secret(&one.name) || has_secret_inside(&one.value);
            if endpoint.options.0.iter().any(is_password) {
                return Err(UrlError::PasswordOption);
            }
            if let Some(option) = endpoint.places[0].tls_options.unused.first() {
                return Err(UrlError::UnusableOption(option.clone()));
            }
        }
        Ok(endpoint)
    }
}

impl Reading {
    /// The port of a host that names none, if it is not the usual one.
    pub(super) fn port(self, protocol: Protocol) -> Option<u16> {
        let name = match (self, protocol) {
            (Reading::Bypass, Protocol::Postgres) => "PGPORT",
            (Reading::Bypass, Protocol::Mysql) => "MYSQL_TCP_PORT",
            _ => return None,
        };
        variable(name)?.parse().ok()
    }
}

/// The URL names only the files. A database is tried with TLS and without.
pub(super) fn tls_for_bypass(scheme: &Scheme, query: &mut Query) -> TlsOptions {
    let mode = match scheme.protocol {
        Protocol::Postgres | Protocol::Mysql => Mode::Prefer,
        _ if scheme.has_tls => Mode::Require,
        _ => Mode::Disable,
    };
    let given = query.take_all(TlsOptions::is_for_tls);
    TlsOptions::always_checking(mode, given, scheme.protocol == Protocol::Postgres)
}
