//! Parses the URL of a gate or a store, as an application writes it, into an [`Endpoint`]: hosts, login, TLS and path.
//!
//! `fencegate hold` runs the user's command, the *job*, under a lock. It connects to that URL itself, and gives the job
//! a URL that points to a *local port*, where it adds the token. If the job runs another `hold`, the first is the
//! *outer* and the second the *inner* one.
//!
//! `query.rs` reads the options, and `hosts.rs` finds the addresses. [`EndpointHost`] connects to one of them.

mod connector;
mod error;
mod host;
mod hosts;
pub(crate) mod lock_url;
mod login;
pub(crate) mod options;
mod parts;
mod query;
mod rewritten;
mod store;
pub(crate) mod tls;
mod tls_options;
mod variants;

use std::fmt::Display;
use std::path::PathBuf;

use self::error::ENCODE;
pub(crate) use self::error::{UrlError, UrlWarning};
pub(crate) use self::host::EndpointHost;
pub(crate) use self::login::UrlLogin;
use self::query::UrlQuery;
use self::tls::DatabaseTlsMode;
pub(crate) use self::tls_options::{AS_LIBPQ, CA_OPTIONS, CHECKS_NAME, waives_name};
use self::tls_options::{UrlTlsOptions, node_reject_unauthorized};
use crate::base::url::UrlParts;

/// The parsed URL of a gate or a store. The type has no `Debug`, because that would show the password.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) protocol: UrlProtocol,
    /// The hosts, in the order in which they are tried. There is at least one.
    pub(crate) hosts: Vec<EndpointHost>,
    /// The path and all that follows it, without the options that only `hold` uses.
    pub(crate) rest: String,
    pub(crate) warnings: Vec<UrlWarning>,
    /// The scheme of the job's URL, which points to the local port.
    scheme: String,
    /// `USER:PASSWORD@`, or nothing.
    written_login: String,
    login: UrlLogin,
    /// The options in `rest`.
    options: options::UrlOptions,
    /// The name by which Sentinels know the store, if the host is one of them.
    pub(crate) master_name: Option<String>,
    /// The job's driver inspects the server behind each host, and chooses one. So each host needs its own local port.
    client_picks_host: bool,
    /// The host and the path may be pieces of a password with an unescaped `/`, so messages must not show them.
    may_show_password: bool,
}

/// The protocol of a URL, which decides how the token is sent to a gate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum UrlProtocol {
    /// In a header field.
    Http,
    /// By the command `FENCE`.
    Redis,
    /// In an option of the startup packet.
    Postgres,
    /// In a connection attribute.
    Mysql,
    /// In a first line.
    Tcp,
}

/// What a URL leads to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EndpointKind {
    /// A gate. Its certificate always has to name its host.
    Gate,
    /// A store, as the job names it. `PGPORT` and `MYSQL_TCP_PORT` describe that store, so they supply a missing port.
    Store,
    /// The server behind a listener, or behind a local port of an outer `hold`. Another process connects with this
    /// URL, so our variables say nothing about its port.
    Upstream,
}

/// A parsed scheme, such as `jdbc:postgresql` or `mysql+pymysql`.
struct UrlScheme {
    protocol: UrlProtocol,
    /// The name without `jdbc:` and without a driver.
    family: String,
    /// `jdbc`, what follows a `+`, or nothing.
    driver: String,
    has_tls: bool,
    usual_port: Option<u16>,
}

impl UrlProtocol {
    /// The value of a listener's key `protocol`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            UrlProtocol::Http => "http",
            UrlProtocol::Redis => "redis",
            UrlProtocol::Postgres => "postgres",
            UrlProtocol::Mysql => "mysql",
            UrlProtocol::Tcp => "tcp",
        }
    }
}

impl Endpoint {
    /// Reads a URL. If it leads to a local port of an outer `hold`, the result leads to the gate behind that
    /// port. Otherwise the outer `hold` would replace the token.
    pub(crate) fn read(text: &str) -> Result<Endpoint, UrlError> {
        Endpoint::parse(text, EndpointKind::Gate)?.resolve_outer_hold_ports()
    }

    fn resolve_outer_hold_ports(self) -> Result<Endpoint, UrlError> {
        self.behind(&variable(GATES).unwrap_or_default())
    }

    /// Replaces each host that is a local port in `gates` with the gate behind it. `gates` is the value of [`GATES`].
    fn behind(self, gates: &str) -> Result<Endpoint, UrlError> {
        let mut url = self;
        for host in std::mem::take(&mut url.hosts) {
            let mut entries = gates.split_whitespace().filter_map(|entry| entry.split_once('='));
            let Some((_, origin)) = entries.find(|(port, _)| host.is_local_port(port)) else {
                url.hosts.push(host);
                continue;
            };
            let behind = Endpoint::parse(origin, EndpointKind::Upstream)?;
            if behind.protocol != url.protocol {
                return Err(UrlError::OuterProtocol);
            }
            if url.written_login.is_empty() {
                url.written_login = behind.written_login;
                url.login = UrlLogin::read(url.protocol, &url.scheme, &url.written_login, &url.rest);
            }
            url.hosts.extend(behind.hosts);
        }
        Ok(url)
    }

    fn parse(text: &str, kind: EndpointKind) -> Result<Endpoint, UrlError> {
        let parts = UrlParts::split(text).ok_or(UrlError::NoUrl)?;
        Endpoint::of(&parts, kind).map_err(|error| match parts.has_at_sign_after_hosts() {
            true => UrlError::AfterLateLogin(Box::new(error)),
            false => error,
        })
    }

    fn of(parts: &UrlParts<'_>, kind: EndpointKind) -> Result<Endpoint, UrlError> {
        let scheme = UrlScheme::read(parts.scheme)?;
        let may_show_password = parts.has_at_sign_after_hosts();
        let mut options = UrlQuery::read(parts, scheme.protocol);
        let hosts = hosts::take(parts, &scheme, kind, &mut options)?;
        let mut tls = take_tls(&scheme, &mut options)?;
        tls.waives_name &= kind != EndpointKind::Gate;
        options
            .warnings
            .extend(tls.unused.iter().cloned().map(UrlWarning::UnusedOption));
        let places = hosts
            .into_iter()
            .map(|host| EndpointHost::new(host, &scheme, &tls));
        let places = places
            .collect::<Result<_, _>>()
            .map_err(|error| match may_show_password {
                true => UrlError::Hidden,
                false => error,
            })?;
        Ok(Endpoint {
            protocol: scheme.protocol,
            hosts: places,
            client_picks_host: options.has("targetsessionattrs targetservertype"),
            login: UrlLogin::read(scheme.protocol, parts.scheme, parts.login, &options.rest()),
            rest: options.rest(),
            options: options.take_all(|_| true),
            warnings: options.warnings,
            scheme: scheme.local(parts.scheme),
            written_login: parts.login.to_owned(),
            master_name: None,
            may_show_password,
        })
    }

    /// One URL for each local port that `hold` has to open for this URL.
    pub(crate) fn for_each_port(&self) -> Vec<Endpoint> {
        match self.client_picks_host {
            true => self.for_each_host(),
            false => vec![self.clone()],
        }
    }

    pub(crate) fn for_each_host(&self) -> Vec<Endpoint> {
        let for_one = |host: &EndpointHost| Endpoint {
            hosts: vec![host.clone()],
            ..self.clone()
        };
        self.hosts.iter().map(for_one).collect()
    }

    /// The same URL for another Redis listener of this gate.
    pub(crate) fn for_sibling_listener(&self, host: &str, port: u16) -> Result<Endpoint, UrlError> {
        Ok(Endpoint {
            hosts: vec![self.hosts[0].for_sibling_listener(host, port)?],
            ..self.clone()
        })
    }

    /// The URL for the job: it points to these local ports, which have no TLS.
    pub(crate) fn local(&self, ports: &[u16]) -> String {
        let hosts: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        format!(
            "{}://{}{}{}",
            self.scheme,
            self.written_login,
            hosts.join(","),
            self.rest
        )
    }

    /// The URL that an inner `hold` gets in [`GATES`]. It has no path and no spaces.
    pub(crate) fn origin(&self) -> String {
        let login = self.written_login.split_inclusive(char::is_whitespace);
        let login = login.map(|piece| {
            let (word, space) = piece.split_at(piece.trim_end().len());
            word.to_owned() + &crate::base::percent::encoded(space)
        });
        let (start, options) = host::origin(&self.hosts, &login.collect::<String>());
        rewritten::with_options(start, &options)
    }

    /// The resource of a plain TCP session, or the name of a database with the options.
    pub(crate) fn resource(&self) -> &str {
        self.rest.trim_start_matches('/')
    }

    /// The URL as messages show it: without its login and its query, which may be secret.
    pub(crate) fn shown(&self) -> Option<String> {
        let path = self.rest.split(['?', '#']).next().unwrap_or_default();
        let host = &self.hosts[0];
        (!self.may_show_password).then(|| format!("{}://{}{path}", host.scheme, host.display_name))
    }

    /// The message for a gate that can't be reached.
    pub(crate) fn unreachable(&self, error: impl Display) -> String {
        if self.may_show_password {
            return format!("the gate can't be reached: {error}. {ENCODE}");
        }
        let hosts: Vec<_> = self.hosts.iter().map(|host| &*host.display_name).collect();
        format!("the gate at {} can't be reached: {error}", hosts.join(","))
    }
}

impl UrlScheme {
    fn read(scheme: &str) -> Result<UrlScheme, UrlError> {
        let parts = UrlParts {
            scheme,
            login: "",
            hosts: "",
            rest: "",
        };
        let family = parts.family();
        let written = scheme.to_ascii_lowercase();
        let driver = match written.split_once('+') {
            Some((_, driver)) => driver,
            None if written.starts_with("jdbc:") => "jdbc",
            None => "",
        };
        let known = SCHEMES.into_iter().find(|(name, ..)| *name == family);
        let known = known.filter(|(_, protocol, ..)| match protocol {
            UrlProtocol::Postgres | UrlProtocol::Mysql => driver != "srv",
            UrlProtocol::Redis => matches!(driver, "" | "unix" | "socket"),
            UrlProtocol::Http | UrlProtocol::Tcp => driver.is_empty(),
        });
        let (_, protocol, has_tls, usual_port) = known.ok_or(UrlError::UnknownScheme)?;
        Ok(UrlScheme {
            protocol,
            family,
            driver: driver.to_owned(),
            has_tls,
            usual_port,
        })
    }

    /// Whether the URL's path is that of a Unix socket.
    fn is_for_socket(&self) -> bool {
        self.protocol == UrlProtocol::Redis && (self.family == "unix" || !self.driver.is_empty())
    }

    /// The scheme for a local port.
    fn local(&self, written: &str) -> String {
        match self.protocol {
            UrlProtocol::Http => "http",
            UrlProtocol::Redis if self.family.starts_with("valkey") => "valkey",
            UrlProtocol::Redis => "redis",
            UrlProtocol::Postgres | UrlProtocol::Mysql | UrlProtocol::Tcp => written,
        }
        .to_owned()
    }
}

/// Removes the TLS options from the query, and turns TLS off there: the job's connection to the local port has none.
fn take_tls(scheme: &UrlScheme, options: &mut UrlQuery) -> Result<UrlTlsOptions, UrlError> {
    match scheme.protocol {
        UrlProtocol::Redis if scheme.has_tls => Ok(UrlTlsOptions::of_redis(
            scheme,
            &options.take_all(UrlTlsOptions::is_for_tls),
        )),
        UrlProtocol::Http if scheme.has_tls => Ok(UrlTlsOptions::with(DatabaseTlsMode::Require)),
        UrlProtocol::Http | UrlProtocol::Redis | UrlProtocol::Tcp => {
            Ok(UrlTlsOptions::with(DatabaseTlsMode::Disable))
        }
        UrlProtocol::Postgres | UrlProtocol::Mysql => {
            let given = options
                .clone()
                .take_all(|one| UrlTlsOptions::is_for_tls(one) || one.is_named(AS_LIBPQ));
            let is_postgres = scheme.protocol == UrlProtocol::Postgres;
            let tls = UrlTlsOptions::of_database(scheme, &given)?;
            if tls.mode != DatabaseTlsMode::Disable {
                options.take_all(UrlTlsOptions::is_for_tls);
                options.extend(tls.option_to_disable_tls.clone());
                // Without TLS, these drivers send a password that the server has not cached only with this option.
                let is_node = given.0.iter().any(|one| node_reject_unauthorized(one).is_some());
                let needs_key = !is_postgres && (scheme.driver == "jdbc" || is_node);
                if needs_key && !options.has("allowpublickeyretrieval") {
                    options.extend(Some("allowPublicKeyRetrieval=true".into()));
                }
            }
            Ok(tls)
        }
    }
}

/// The value of a variable that is set to some text. Bytes that aren't UTF-8 are replaced, so that the variable
/// doesn't count as unset.
pub(crate) fn variable(name: &str) -> Option<String> {
    variable_os(name).map(|value| value.to_string_lossy().into_owned())
}

/// The exact value of a variable that isn't empty, as a path needs it.
pub(crate) fn variable_os(name: &str) -> Option<std::ffi::OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// The file that an option of a URL names. A leading `~/` is expanded here, because no shell does that inside a URL.
pub(crate) fn named_file(path: impl Into<PathBuf>) -> PathBuf {
    let path = path.into();
    match crate::base::home::expand(&path, std::env::var_os("HOME").as_deref()) {
        Some(Ok(at_home)) if !path.exists() => at_home,
        Some(_) | None => path,
    }
}

/// Each scheme with its protocol, whether it has TLS, and its default port.
pub(crate) const SCHEMES: [(&str, UrlProtocol, bool, Option<u16>); 14] = [
    ("http", UrlProtocol::Http, false, Some(80)),
    ("https", UrlProtocol::Http, true, Some(443)),
    ("redis", UrlProtocol::Redis, false, Some(6379)),
    ("rediss", UrlProtocol::Redis, true, Some(6379)),
    ("valkey", UrlProtocol::Redis, false, Some(6379)),
    ("valkeys", UrlProtocol::Redis, true, Some(6379)),
    ("unix", UrlProtocol::Redis, false, None),
    ("postgres", UrlProtocol::Postgres, false, Some(5432)),
    ("postgresql", UrlProtocol::Postgres, false, Some(5432)),
    ("postgis", UrlProtocol::Postgres, false, Some(5432)),
    ("mysql2", UrlProtocol::Mysql, false, Some(3306)),
    ("mysql", UrlProtocol::Mysql, false, Some(3306)),
    ("mariadb", UrlProtocol::Mysql, false, Some(3306)),
    ("tcp", UrlProtocol::Tcp, false, None),
];
/// The variable that tells an inner `hold` which gate is behind each local port: `PORT=ORIGIN`, separated by
/// spaces. The inner `hold` may be of the last release.
pub(crate) const GATES: &str = "FENCEGATE_HOLD_GATES";
#[cfg(test)]
mod tests {
    use super::{Endpoint, EndpointKind};

    /// The job's URL, and the one for an inner `hold`.
    fn both(text: &str, gates: &str) -> String {
        let url = Endpoint::parse(text, EndpointKind::Gate)
            .unwrap()
            .behind(gates)
            .unwrap();
        format!("{} {}", url.local(&[9]), url.origin())
    }

    #[test]
    fn a_gates_url_is_read_in_its_parts() {
        for (text, wanted) in [
            ("http://gate", "http://127.0.0.1:9 http://gate"),
            (
                "https://[::1]:81/a?b&&",
                "http://127.0.0.1:9/a?b&& https://[::1]:81",
            ),
            ("redis://:p w@g/0", "redis://:p w@127.0.0.1:9/0 redis://:p%20w@g"),
            (
                "redis://g?password=a@b",
                "redis://127.0.0.1:9?password=a@b redis://g",
            ),
            ("tcp://g:7/r?host=x", "tcp://127.0.0.1:9/r?host=x tcp://g:7"),
        ] {
            assert_eq!(both(text, ""), wanted);
        }
        for wrong in [
            "g:80",
            "ftp://g",
            "tcp://g/r",
            "http://",
            "http://:80",
            "http://h:xx",
        ] {
            assert!(Endpoint::read(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_inner_hold_writes_to_the_gate_itself() {
        let gates = "4=http://x 41=https://gate:8443 42=redis://:pw@gate:6380";
        for (text, wanted) in [
            ("http://127.0.0.1:41/a", "http://127.0.0.1:9/a https://gate:8443"),
            (
                "redis://localhost:42/0",
                "redis://:pw@127.0.0.1:9/0 redis://:pw@gate:6380",
            ),
            (
                "http://127.0.0.1:411/a",
                "http://127.0.0.1:9/a http://127.0.0.1:411",
            ),
        ] {
            assert_eq!(both(text, gates), wanted);
        }
    }
}
