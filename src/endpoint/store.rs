//! Parses the URL of a store, which may have several hosts. The command `bypass` reads such a URL by slightly different
//! rules than `hold`, `init` and `verify` do. The tests in `tests/released/urls/` pin both sets of rules.

use super::options::UrlOption;
use super::query::UrlQuery;
use super::tls::DatabaseTlsMode;
use super::tls_options::UrlTlsOptions;
use super::{Endpoint, EndpointKind, UrlError, UrlProtocol, UrlScheme, variable};
use crate::base::percent::decoded;
use crate::base::url::{UrlParts, has_secret_inside, is_secret};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UrlDialect {
    /// The rules of `hold`, `init` and `verify`. The URL says whether a certificate is checked. A local port of an outer
    /// `hold` stands for the gate behind it. Options that could lead a client to another address are refused.
    Application,
    /// The rules of `bypass`. Certificates are always checked, `PGPORT` and `MYSQL_TCP_PORT` apply, and a driver's
    /// name in the scheme is ignored.
    Bypass,
}

impl Endpoint {
    /// One endpoint for each host of a store. A failover can make any of them the primary.
    pub(crate) fn of_servers(text: &str, dialect: UrlDialect) -> Result<Vec<Endpoint>, UrlError> {
        let all = Endpoint::of_store(UrlParts::split(text).ok_or(UrlError::NoStore)?, dialect)?;
        Ok(all.iter().flat_map(Endpoint::for_each_host).collect())
    }

    /// Parses a store's URL into at least one endpoint. There are several if the store's clients take only one host.
    pub(crate) fn of_store(parts: UrlParts<'_>, dialect: UrlDialect) -> Result<Vec<Endpoint>, UrlError> {
        match &*parts.family() {
            _ if parts.has_at_sign_after_hosts() => return Err(UrlError::LateLogin),
            _ if parts.scheme.contains("sentinel") => return Err(UrlError::Sentinels),
            "s3" => return Err(UrlError::BucketWithoutServer),
            "unix" => return Err(UrlError::NoStore),
            _ => {}
        }
        let scheme = UrlScheme::read(&parts, dialect).map_err(|_| UrlError::NoStore)?;
        let lists = match scheme.protocol {
            UrlProtocol::Redis | UrlProtocol::Tcp => parts.hosts.split(',').collect(),
            UrlProtocol::Http | UrlProtocol::Postgres | UrlProtocol::Mysql => vec![parts.hosts],
        };
        let read = |hosts| {
            let parts = UrlParts { hosts, ..parts };
            match dialect {
                UrlDialect::Application => {
                    Endpoint::of(&parts, dialect, EndpointKind::Store)?.resolve_outer_hold_ports()
                }
                UrlDialect::Bypass => Endpoint::for_bypass(&parts),
            }
        };
        let all: Result<_, _> = lists.into_iter().map(read).collect();
        all.map_err(|error| match error {
            UrlError::WrongHost | UrlError::NotOneHost => UrlError::WrongServer,
            other => other,
        })
    }

    fn for_bypass(parts: &UrlParts<'_>) -> Result<Endpoint, UrlError> {
        let is_text = |part| decoded(part).is_some_and(|bytes| String::from_utf8(bytes).is_ok());
        if !is_text(parts.login) || !is_text(parts.rest) || has_secret_inside(parts.path()) {
            return Err(UrlError::WrongServer);
        }
        let endpoint = Endpoint::of(parts, UrlDialect::Bypass, EndpointKind::Store)?;
        if endpoint.hosts.iter().any(|host| host.host_and_port().1 == 0) {
            return Err(UrlError::WrongServer);
        }
        if endpoint.is_database() {
            let is_password = |one: &UrlOption| is_secret(&one.name) || has_secret_inside(&one.value);
            if endpoint.options.0.iter().any(is_password) {
                return Err(UrlError::PasswordOption);
            }
            if let Some(option) = endpoint.hosts[0].tls_options.unused.first() {
                return Err(UrlError::UnusableOption(option.clone()));
            }
        }
        Ok(endpoint)
    }
}

impl UrlDialect {
    /// The default port from an environment variable, if these rules obey one.
    pub(super) fn port(self, protocol: UrlProtocol) -> Option<u16> {
        let name = match (self, protocol) {
            (UrlDialect::Bypass, UrlProtocol::Postgres) => "PGPORT",
            (UrlDialect::Bypass, UrlProtocol::Mysql) => "MYSQL_TCP_PORT",
            _ => return None,
        };
        variable(name)?.parse().ok()
    }
}

/// The TLS options for `bypass`. Only the URL's files count. A database is tried both with and without TLS.
pub(super) fn tls_for_bypass(scheme: &UrlScheme, query: &mut UrlQuery) -> UrlTlsOptions {
    let mode = match scheme.protocol {
        UrlProtocol::Postgres | UrlProtocol::Mysql => DatabaseTlsMode::Prefer,
        _ if scheme.has_tls => DatabaseTlsMode::Require,
        _ => DatabaseTlsMode::Disable,
    };
    let given = query.take_all(UrlTlsOptions::is_for_tls);
    UrlTlsOptions::always_checking(mode, given, scheme.protocol == UrlProtocol::Postgres)
}
