//! The URL of a gate or a store, as an application has it: its hosts, its login, TLS and the place. It is parsed once.
//!
//! `query.rs` reads the query, `hosts.rs` finds the addresses, and `place.rs` connects to one of them.

mod changed;
mod connector;
mod error;
mod hosts;
pub(crate) mod lock_url;
mod login;
pub(crate) mod options;
mod parts;
mod place;
mod query;
mod rewritten;
mod store;
pub(crate) mod tls;
mod tls_options;

use std::fmt::Display;
use std::path::PathBuf;

use self::error::ENCODE;
pub(crate) use self::error::{UrlError, UrlWarning};
pub(crate) use self::login::Login;
pub(crate) use self::place::Place;
use self::query::Query;
pub(crate) use self::store::Reading;
use self::tls::Mode;
pub(crate) use self::tls_options::{AS_LIBPQ, CHECKS_NAME, waives_name};
use self::tls_options::{TlsOptions, checks_as_node};
use crate::base::url::Parts;

/// It has no `Debug`, because that would show the password.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) protocol: Protocol,
    /// The hosts, in the order in which they are tried. There is at least one.
    pub(crate) places: Vec<Place>,
    /// The path and all that follows it, without the options that only `hold` uses.
    pub(crate) rest: String,
    pub(crate) warnings: Vec<UrlWarning>,
    /// The scheme for the local port.
    scheme: String,
    /// `USER:PASSWORD@`, or nothing.
    written_login: String,
    login: Login,
    /// The options in `rest`.
    options: options::Options,
    /// The name by which Sentinels know the store, if the host is one of them.
    pub(crate) master_name: Option<String>,
    /// The client looks at the server behind each host, and chooses one. So each host needs a local port.
    client_picks_host: bool,
    /// The host and the path may be pieces of a password with a plain `/`.
    may_show_password: bool,
}

/// How a gate takes the token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocol {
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

/// What a URL leads to. A gate's certificate always needs its name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Peer {
    Gate,
    Store,
}

/// What a scheme says.
struct Scheme {
    protocol: Protocol,
    /// The name without `jdbc:` and without a driver.
    family: String,
    /// `jdbc`, what follows a `+`, or nothing.
    driver: String,
    has_tls: bool,
    usual_port: Option<u16>,
    reading: Reading,
}

impl Protocol {
    /// The value of a listener's key `protocol`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Protocol::Http => "http",
            Protocol::Redis => "redis",
            Protocol::Postgres => "postgres",
            Protocol::Mysql => "mysql",
            Protocol::Tcp => "tcp",
        }
    }
}

impl Endpoint {
    /// Reads a URL. If it leads to a local port of an outer `hold`, the result leads to the gate behind that
    /// port. Otherwise the outer `hold` would replace the token.
    pub(crate) fn read(text: &str) -> Result<Endpoint, UrlError> {
        Endpoint::parse(text)?.behind_outer_hold()
    }

    fn behind_outer_hold(self) -> Result<Endpoint, UrlError> {
        self.behind(&variable(GATES).unwrap_or_default())
    }

    fn behind(self, gates: &str) -> Result<Endpoint, UrlError> {
        let mut url = self;
        for place in std::mem::take(&mut url.places) {
            let mut entries = gates.split_whitespace().filter_map(|entry| entry.split_once('='));
            let Some((_, origin)) = entries.find(|(port, _)| place.is_local_port(port)) else {
                url.places.push(place);
                continue;
            };
            let behind = Endpoint::parse(origin)?;
            if behind.protocol != url.protocol {
                return Err(UrlError::OuterProtocol);
            }
            if url.written_login.is_empty() {
                url.written_login = behind.written_login;
                url.login = Login::read(url.protocol, &url.written_login, &url.rest);
            }
            url.places.extend(behind.places);
        }
        Ok(url)
    }

    fn parse(text: &str) -> Result<Endpoint, UrlError> {
        let parts = Parts::split(text).ok_or(UrlError::NoUrl)?;
        Endpoint::of(&parts, Reading::Application, Peer::Gate).map_err(|error| match parts.has_late_login() {
            true => UrlError::AfterLateLogin(Box::new(error)),
            false => error,
        })
    }

    fn of(parts: &Parts<'_>, reading: Reading, peer: Peer) -> Result<Endpoint, UrlError> {
        let scheme = Scheme::read(parts, reading)?;
        let may_show_password = parts.has_late_login();
        let mut options = Query::read(parts, scheme.protocol);
        let hosts = hosts::take(parts, &scheme, &mut options)?;
        let given = options.clone().take_all(|_| true);
        let mut tls = match reading {
            Reading::Application => take_tls(&scheme, &mut options)?,
            Reading::Bypass => store::tls_for_bypass(&scheme, &mut options),
        };
        if peer == Peer::Store && matches!(scheme.protocol, Protocol::Postgres | Protocol::Mysql) {
            tls.waive_name(given, scheme.protocol == Protocol::Postgres);
        }
        options
            .warnings
            .extend(tls.unused.iter().cloned().map(UrlWarning::UnusedOption));
        let places = hosts.into_iter().map(|host| Place::new(host, &scheme, &tls));
        let places = places
            .collect::<Result<_, _>>()
            .map_err(|error| match may_show_password {
                true => UrlError::Hidden,
                false => error,
            })?;
        Ok(Endpoint {
            protocol: scheme.protocol,
            places,
            client_picks_host: options.has("targetsessionattrs targetservertype"),
            login: Login::read(scheme.protocol, parts.login, &options.rest()),
            rest: options.rest(),
            options: options.take_all(|_| true),
            warnings: options.warnings,
            scheme: scheme.local(parts.scheme),
            written_login: parts.login.to_owned(),
            master_name: None,
            may_show_password,
        })
    }

    /// The URL for each local port that this one needs.
    pub(crate) fn for_each_port(&self) -> Vec<Endpoint> {
        match self.client_picks_host {
            true => self.for_each_host(),
            false => vec![self.clone()],
        }
    }

    pub(crate) fn for_each_host(&self) -> Vec<Endpoint> {
        let for_one = |place: &Place| Endpoint {
            places: vec![place.clone()],
            ..self.clone()
        };
        self.places.iter().map(for_one).collect()
    }

    /// The same URL for another Redis listener of this gate.
    pub(crate) fn beside(&self, host: &str, port: u16) -> Result<Endpoint, UrlError> {
        Ok(Endpoint {
            places: vec![self.places[0].beside(host, port)?],
            ..self.clone()
        })
    }

    /// The same URL for these local ports, which have no TLS.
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

    /// The URL for an inner `hold`: without a path and without spaces.
    pub(crate) fn origin(&self) -> String {
        let login = self.written_login.split_inclusive(char::is_whitespace);
        let login = login.map(|piece| {
            let (word, space) = piece.split_at(piece.trim_end().len());
            word.to_owned() + &crate::base::percent::encoded(space)
        });
        let (start, options) = place::origin(&self.places, &login.collect::<String>());
        rewritten::with_options(start, &options)
    }

    /// The resource of a plain TCP session, or the name of a database with the options.
    pub(crate) fn resource(&self) -> &str {
        self.rest.trim_start_matches('/')
    }

    /// The URL as messages show it: without its login and its query, which may be secret.
    pub(crate) fn shown(&self) -> Option<String> {
        let path = self.rest.split(['?', '#']).next().unwrap_or_default();
        let place = &self.places[0];
        (!self.may_show_password).then(|| format!("{}://{}{path}", place.scheme, place.host))
    }

    /// The message for a gate that can't be reached.
    pub(crate) fn unreachable(&self, error: impl Display) -> String {
        if self.may_show_password {
            return format!("the gate can't be reached: {error}. {ENCODE}");
        }
        let hosts: Vec<_> = self.places.iter().map(|place| &*place.host).collect();
        format!("the gate at {} can't be reached: {error}", hosts.join(","))
    }
}

impl Scheme {
    fn read(parts: &Parts<'_>, reading: Reading) -> Result<Scheme, UrlError> {
        let family = parts.family();
        let written = parts.scheme.to_ascii_lowercase();
        let driver = match written.split_once('+') {
            _ if reading == Reading::Bypass => "",
            Some((_, driver)) => driver,
            None if written.starts_with("jdbc:") => "jdbc",
            None => "",
        };
        let known = SCHEMES.into_iter().find(|(name, ..)| *name == family);
        let known = known.filter(|(_, protocol, ..)| match protocol {
            Protocol::Postgres | Protocol::Mysql => driver != "srv",
            Protocol::Redis => matches!(driver, "" | "unix" | "socket"),
            Protocol::Http | Protocol::Tcp => driver.is_empty(),
        });
        let (_, protocol, has_tls, usual_port) = known.ok_or(UrlError::UnknownScheme)?;
        Ok(Scheme {
            protocol,
            family,
            driver: driver.to_owned(),
            has_tls,
            usual_port: reading.port(protocol).or(usual_port),
            reading,
        })
    }

    /// Whether the URL's path is that of a Unix socket.
    fn is_for_socket(&self) -> bool {
        self.protocol == Protocol::Redis && (self.family == "unix" || !self.driver.is_empty())
    }

    /// The scheme for a local port.
    fn local(&self, written: &str) -> String {
        match self.protocol {
            Protocol::Http => "http",
            Protocol::Redis if self.family.starts_with("valkey") => "valkey",
            Protocol::Redis => "redis",
            Protocol::Postgres | Protocol::Mysql | Protocol::Tcp => written,
        }
        .to_owned()
    }
}

/// Takes the options for TLS out of the query, and turns TLS off in it.
fn take_tls(scheme: &Scheme, options: &mut Query) -> Result<TlsOptions, UrlError> {
    match scheme.protocol {
        Protocol::Redis if scheme.has_tls => {
            Ok(TlsOptions::of_redis(&options.take_all(TlsOptions::is_for_tls)))
        }
        Protocol::Http if scheme.has_tls => Ok(TlsOptions::with(Mode::Require)),
        Protocol::Http | Protocol::Redis | Protocol::Tcp => Ok(TlsOptions::with(Mode::Disable)),
        Protocol::Postgres | Protocol::Mysql => {
            let given = options.clone().take_all(TlsOptions::is_for_tls);
            let is_postgres = scheme.protocol == Protocol::Postgres;
            let tls = TlsOptions::of_database(&given, is_postgres, &scheme.driver)?;
            if tls.mode != Mode::Disable {
                options.take_all(TlsOptions::is_for_tls);
                options.extend(tls.switch_off.clone());
                // Without TLS, these drivers send a password that the server has not cached only with this option.
                let is_node = given.0.iter().any(|one| checks_as_node(one).is_some());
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

/// The file that an option of a URL names. No shell replaces a `~/` in there.
pub(crate) fn named_file(path: impl Into<PathBuf>) -> PathBuf {
    let path = path.into();
    match crate::base::home::expand(&path, std::env::var_os("HOME").as_deref()) {
        Some(Ok(at_home)) if !path.exists() => at_home,
        Some(_) | None => path,
    }
}

/// Each scheme, whether it has TLS, and its usual port.
pub(crate) const SCHEMES: [(&str, Protocol, bool, Option<u16>); 14] = [
    ("http", Protocol::Http, false, Some(80)),
    ("https", Protocol::Http, true, Some(443)),
    ("redis", Protocol::Redis, false, Some(6379)),
    ("rediss", Protocol::Redis, true, Some(6379)),
    ("valkey", Protocol::Redis, false, Some(6379)),
    ("valkeys", Protocol::Redis, true, Some(6379)),
    ("unix", Protocol::Redis, false, None),
    ("postgres", Protocol::Postgres, false, Some(5432)),
    ("postgresql", Protocol::Postgres, false, Some(5432)),
    ("postgis", Protocol::Postgres, false, Some(5432)),
    ("mysql2", Protocol::Mysql, false, Some(3306)),
    ("mysql", Protocol::Mysql, false, Some(3306)),
    ("mariadb", Protocol::Mysql, false, Some(3306)),
    ("tcp", Protocol::Tcp, false, None),
];
/// The variable that tells an inner `hold` which gate is behind each local port: `PORT=ORIGIN`, separated by
/// spaces. Older versions read it too.
pub(crate) const GATES: &str = "FENCEGATE_HOLD_GATES";
#[cfg(test)]
mod tests {
    use super::Endpoint;

    /// The job's URL, and the one for an inner `hold`.
    fn both(text: &str, gates: &str) -> String {
        let url = Endpoint::parse(text).unwrap().behind(gates).unwrap();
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
