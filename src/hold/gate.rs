//! The URL of a gate, as an application has it, and the same URL for a local port.
//!
//! `options.rs` reads the query, `hosts.rs` finds the gate's addresses, and `place.rs` connects to one of them.

mod hosts;
mod options;
mod parts;
mod place;
mod rewritten;
mod tls;
mod upstream;

use std::fmt::Display;

use self::options::Options;
pub(super) use self::place::Place;
use super::tls_options::{TlsOptions, checks_as_node};
use crate::base::url::Parts;
use crate::clients::tls::Mode;

/// A URL that leads to a gate. It has no `Debug`, because that would show the password.
#[derive(Clone)]
pub(crate) struct GateUrl {
    pub(crate) protocol: Protocol,
    /// The gates, in the order in which they are tried. There is at least one.
    pub(super) places: Vec<Place>,
    /// The path and all that follows it, without the options that only `hold` uses.
    pub(super) rest: String,
    /// The scheme for the local port.
    scheme: String,
    /// `USER:PASSWORD@`, or nothing.
    login: String,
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

/// What a scheme says.
struct Scheme {
    protocol: Protocol,
    /// The name without `jdbc:` and without a driver.
    family: String,
    /// `jdbc`, what follows a `+`, or nothing.
    driver: String,
    has_tls: bool,
    usual_port: Option<u16>,
}

impl GateUrl {
    /// Reads a URL. If it leads to a local port of an outer `hold`, the result leads to the gate behind that
    /// port. Otherwise the outer `hold` would replace the token.
    ///
    /// # Errors
    /// What is wrong. The text repeats no part of the URL, because a password could stand in any part of a
    /// wrong one.
    pub(crate) fn read(text: &str) -> Result<GateUrl, String> {
        GateUrl::read_behind(text, &std::env::var(GATES).unwrap_or_default())
    }

    fn read_behind(text: &str, gates: &str) -> Result<GateUrl, String> {
        let mut url = GateUrl::parse(text)?;
        for place in std::mem::take(&mut url.places) {
            let mut entries = gates.split_whitespace().filter_map(|entry| entry.split_once('='));
            let Some((_, origin)) = entries.find(|(port, _)| place.is_local_port(port)) else {
                url.places.push(place);
                continue;
            };
            let behind = GateUrl::parse(origin)?;
            if behind.protocol != url.protocol {
                return Err("the URL leads to a port of an outer hold that has another protocol".into());
            }
            if url.login.is_empty() {
                url.login = behind.login;
            }
            url.places.extend(behind.places);
        }
        Ok(url)
    }

    fn parse(text: &str) -> Result<GateUrl, String> {
        let parts = Parts::split(text).ok_or("this is not the URL of a gate, as http://gate:8080")?;
        GateUrl::of(&parts).map_err(|error| match parts.has_late_login() {
            true => format!("{error}. {ENCODE}"),
            false => error,
        })
    }

    fn of(parts: &Parts<'_>) -> Result<GateUrl, String> {
        let scheme = Scheme::read(parts)?;
        let may_show_password = parts.has_late_login();
        let mut options = Options::read(parts, scheme.protocol);
        let hosts = hosts::take(parts, &scheme, &mut options)?;
        let tls = take_tls(&scheme, &mut options)?;
        let places = hosts.into_iter().map(|host| Place::new(host, &scheme, &tls));
        let places = places
            .collect::<Result<_, _>>()
            .map_err(|error| match may_show_password {
                true => "the host or a file for TLS is wrong".into(),
                false => error,
            })?;
        Ok(GateUrl {
            protocol: scheme.protocol,
            places,
            client_picks_host: options.has("targetsessionattrs targetservertype"),
            rest: options.rest(),
            scheme: scheme.local(parts.scheme),
            login: parts.login.to_owned(),
            may_show_password,
        })
    }

    /// The URL for each local port that this one needs.
    pub(super) fn for_each_port(&self) -> Vec<GateUrl> {
        match self.client_picks_host {
            true => self.for_each_host(),
            false => vec![self.clone()],
        }
    }

    pub(crate) fn for_each_host(&self) -> Vec<GateUrl> {
        let for_one = |place: &Place| GateUrl {
            places: vec![place.clone()],
            ..self.clone()
        };
        self.places.iter().map(for_one).collect()
    }

    /// The same URL for another Redis listener of this gate.
    pub(crate) fn beside(&self, host: &str, port: u16) -> Result<GateUrl, String> {
        Ok(GateUrl {
            places: vec![self.places[0].beside(host, port)?],
            ..self.clone()
        })
    }

    /// The same URL for these local ports, which have no TLS.
    pub(super) fn local(&self, ports: &[u16]) -> String {
        let hosts: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        format!("{}://{}{}{}", self.scheme, self.login, hosts.join(","), self.rest)
    }

    /// The URL for an inner `hold`: without a path and without spaces.
    pub(super) fn origin(&self) -> String {
        let login = self.login.split_inclusive(char::is_whitespace);
        let login = login.map(|piece| {
            let (word, space) = piece.split_at(piece.trim_end().len());
            word.to_owned() + &crate::base::percent::encoded(space)
        });
        place::origin(&self.places, &login.collect::<String>())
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
    pub(super) fn unreachable(&self, error: impl Display) -> String {
        if self.may_show_password {
            return format!("the gate can't be reached: {error}. {ENCODE}");
        }
        let hosts: Vec<_> = self.places.iter().map(|place| &*place.host).collect();
        format!("the gate at {} can't be reached: {error}", hosts.join(","))
    }
}

impl Scheme {
    fn read(parts: &Parts<'_>) -> Result<Scheme, String> {
        let (family, written) = (parts.family(), parts.scheme.to_ascii_lowercase());
        let driver = match written.split_once('+') {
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
        let (_, protocol, has_tls, usual_port) = known.ok_or(
            "this scheme is not known; there are http://, https://, redis://, rediss://, postgres://, mysql:// and \
             tcp://HOST:PORT/RESOURCE. Clients for Sentinel or for SRV records would go past the gate. For a cluster, give the \
             redis:// URL of one listener",
        )?;
        Ok(Scheme {
            protocol,
            family,
            driver: driver.to_owned(),
            has_tls,
            usual_port,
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
fn take_tls(scheme: &Scheme, options: &mut Options) -> Result<TlsOptions, String> {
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
pub(super) const GATES: &str = "FENCEGATE_HOLD_GATES";
const ENCODE: &str = "If the password has a /, ? or #, write it as %2F, %3F or %23";

#[cfg(test)]
mod tests {
    use super::GateUrl;

    /// The job's URL, and the one for an inner `hold`.
    fn both(text: &str, gates: &str) -> String {
        let url = GateUrl::read_behind(text, gates).unwrap();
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
            assert!(GateUrl::read(wrong).is_err(), "{wrong}");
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
