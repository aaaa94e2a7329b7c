//! Extracts the addresses of the hosts from a URL. `hold` gives its job (the user's command) a URL that points to a
//! local port, where it adds the token. But many drivers also take an address from an option, and would then bypass
//! that port. So each such option is either used and removed, or refused.

use std::net::IpAddr;

use super::query::UrlQuery;
use super::tls_options::unescaped;
use super::{EndpointKind, UrlError, UrlProtocol, UrlScheme, UrlWarning, variable};
use crate::base::url::{UrlHost, UrlParts};

/// The address of one host: TCP, or the path of a Unix socket.
#[derive(Clone)]
pub(super) enum HostAddress {
    /// If `ip` is set, the connection goes there, but the certificate must still have the host's name.
    Tcp {
        host: UrlHost,
        ip: Option<IpAddr>,
    },
    Unix(String),
}

/// Returns the URL's addresses, and removes the options that name an address from `options`.
pub(super) fn take(
    parts: &UrlParts<'_>,
    scheme: &UrlScheme,
    kind: EndpointKind,
    options: &mut UrlQuery,
) -> Result<Vec<HostAddress>, UrlError> {
    let hosts = parts.parse_hosts().ok_or(UrlError::WrongHost)?;
    let addresses = match scheme.protocol {
        UrlProtocol::Postgres => of_postgres(hosts, scheme, kind, options)?,
        UrlProtocol::Mysql => of_mysql(hosts, kind, options)?,
        UrlProtocol::Redis => of_redis(hosts, scheme, options)?,
        UrlProtocol::Http | UrlProtocol::Tcp => only_one(hosts)?,
    };
    let is_whole = |address: &HostAddress| match address {
        HostAddress::Tcp { host, .. } => !host.name.is_empty() && host.port.or(scheme.usual_port).is_some(),
        HostAddress::Unix(path) => !path.is_empty(),
    };
    if addresses.is_empty() || !addresses.iter().all(is_whole) {
        return Err(UrlError::WrongHost);
    }
    let is_socket = |address: &HostAddress| matches!(address, HostAddress::Unix(_));
    if addresses.iter().any(is_socket) {
        options.warnings.push(UrlWarning::Socket);
    }
    Ok(addresses)
}

fn of_postgres(
    hosts: Vec<UrlHost>,
    scheme: &UrlScheme,
    kind: EndpointKind,
    options: &mut UrlQuery,
) -> Result<Vec<HostAddress>, UrlError> {
    refuse(options, "service socketfactory")?;
    let ips = list(options.take("hostaddr").pop());
    let ips: Vec<IpAddr> =
        (ips.iter().map(|ip| ip.parse()).collect::<Result<_, _>>()).map_err(|_| UrlError::WrongHostaddr)?;
    let mut named = options.take("host pghost");
    // SQLAlchemy repeats the option for several hosts. For libpq, the last one counts.
    if scheme.driver.is_empty() {
        named = named.pop().into_iter().collect();
    }
    let mut hosts = with_names(hosts, &list(named))?;
    if hosts.is_empty() {
        hosts.resize(ips.len(), UrlHost::read("").ok_or(UrlError::WrongHost)?);
    }
    if !ips.is_empty() && ips.len() != hosts.len() {
        return Err(UrlError::HostaddrCount);
    }
    set_ports(&mut hosts, &list(options.take("port pgport").pop()))?;
    // The job's libpq would connect to that address, whatever the URL's host is.
    if scheme.driver != "jdbc" && variable("PGHOSTADDR").is_some_and(|address| address != "127.0.0.1") {
        return Err(UrlError::HostaddrVariable);
    }
    if let Some(path) = options.take("unixsock").pop() {
        return Ok(vec![HostAddress::Unix(path)]);
    }
    complete_port(&mut hosts, ("PGPORT", "5432"), kind)?;
    let address = |(at, host): (usize, UrlHost)| postgres_address(host, ips.get(at).copied());
    Ok(hosts.into_iter().enumerate().map(address).collect())
}

/// A host that begins with a slash is the folder of a socket.
fn postgres_address(mut host: UrlHost, ip: Option<IpAddr>) -> HostAddress {
    let folder = unescaped(&host.name);
    match ip {
        None if folder.starts_with('/') => {
            return HostAddress::Unix(format!("{folder}/.s.PGSQL.{}", host.port.unwrap_or(5432)));
        }
        Some(ip) if folder.is_empty() || folder.starts_with('/') => host.name = ip.to_string(),
        Some(_) | None => {}
    }
    HostAddress::Tcp { host, ip }
}

/// Gives a store's only host the port from the variable `name`, as the store's own client does. For a gate or for several
/// hosts, the variable may be meant or not, so the URL has to name the port.
fn complete_port(
    hosts: &mut [UrlHost],
    (name, usual): (&'static str, &str),
    kind: EndpointKind,
) -> Result<(), UrlError> {
    let lacks_port = kind != EndpointKind::Upstream && hosts.iter().any(|host| host.port.is_none());
    let Some(port) = variable(name).filter(|port| lacks_port && port != usual) else {
        return Ok(());
    };
    match (hosts, port.trim().parse(), kind) {
        ([host], Ok(port), EndpointKind::Store) => host.port = Some(port),
        _ => return Err(UrlError::PortVariable(name)),
    }
    Ok(())
}

fn of_mysql(
    hosts: Vec<UrlHost>,
    kind: EndpointKind,
    options: &mut UrlQuery,
) -> Result<Vec<HostAddress>, UrlError> {
    refuse(options, "socketfactory pipe namedpipe dnssrv")?;
    if options.has("readdefaultfile readdefaultgroup optionfiles") {
        options.warnings.push(UrlWarning::OptionFile);
    }
    let mut hosts = with_names(hosts, &list(options.take("host").pop()))?;
    set_ports(&mut hosts, &list(options.take("port").pop()))?;
    if let Some(path) = options.take("unixsocket socket socketpath localsocket").pop() {
        // MySQL Shell has the path in parentheses.
        return Ok(vec![HostAddress::Unix(path.trim_matches(['(', ')']).to_owned())]);
    }
    complete_port(&mut hosts, ("MYSQL_TCP_PORT", "3306"), kind)?;
    let address = |host: UrlHost| match unescaped(&host.name) {
        path if path.starts_with('/') => HostAddress::Unix(path),
        _ => HostAddress::Tcp { host, ip: None },
    };
    Ok(hosts.into_iter().map(address).collect())
}

fn of_redis(
    hosts: Vec<UrlHost>,
    scheme: &UrlScheme,
    options: &mut UrlQuery,
) -> Result<Vec<HostAddress>, UrlError> {
    refuse(
        options,
        "host port path addr sentinels mastername sentinelmasterid",
    )?;
    if !scheme.is_for_socket() {
        return match options.path.contains('@') {
            true => Err(UrlError::NoDatabaseNumber),
            false => only_one(hosts),
        };
    }
    if !hosts.is_empty() {
        return Err(UrlError::HostOfSocket);
    }
    let database = options.take("db virtualhost").pop();
    let database = database.map(|number| format!("/{number}")).unwrap_or_default();
    let path = std::mem::replace(&mut options.path, database);
    Ok(vec![HostAddress::Unix(unescaped(&path))])
}

fn only_one(hosts: Vec<UrlHost>) -> Result<Vec<HostAddress>, UrlError> {
    match <[UrlHost; 1]>::try_from(hosts) {
        Ok([host]) => Ok(vec![HostAddress::Tcp { host, ip: None }]),
        Err(_) => Err(UrlError::NotOneHost),
    }
}

fn refuse(options: &UrlQuery, names: &'static str) -> Result<(), UrlError> {
    match names.split(' ').find(|name| options.has(name)) {
        Some(name) => Err(UrlError::AddressOption(name)),
        None => Ok(()),
    }
}

/// Replaces the hosts by those in `names`. As in libpq, the ports stay.
fn with_names(hosts: Vec<UrlHost>, names: &[String]) -> Result<Vec<UrlHost>, UrlError> {
    if names.is_empty() {
        return Ok(hosts);
    }
    let read = |(at, name): (usize, &String)| {
        let mut host = UrlHost::read(name).ok_or(UrlError::WrongHost)?;
        host.port = host
            .port
            .or(hosts.get(at).or(hosts.first()).and_then(|host| host.port));
        Ok(host)
    };
    names.iter().enumerate().map(read).collect()
}

fn set_ports(hosts: &mut [UrlHost], ports: &[String]) -> Result<(), UrlError> {
    if ports.len() > 1 && ports.len() != hosts.len() {
        return Err(UrlError::PortCount);
    }
    for (host, port) in hosts.iter_mut().zip(ports.iter().cycle()) {
        host.port = match &**port {
            "" => None,
            port => Some(port.parse().map_err(|_| UrlError::WrongHost)?),
        };
    }
    Ok(())
}

/// Splits comma-separated values into their elements.
fn list(values: impl IntoIterator<Item = String>) -> Vec<String> {
    let elements = |value: String| value.split(',').map(str::to_owned).collect::<Vec<_>>();
    values.into_iter().flat_map(elements).collect()
}
