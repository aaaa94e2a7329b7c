//! Turns a lock's PostgreSQL URL into connection settings. It accepts the URLs of libpq and of drivers such as pgjdbc,
//! psycopg, pgx and Prisma. A service file and libpq's environment variables supply missing values.
//!
//! A *fixed* URL has both a host and the lock's name. Variables never change its address. If they would do so for
//! libpq, the URL is refused, because two holders must never use different locks for one URL.

mod error;
mod option_names;
mod tls;

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio_postgres::config::ChannelBinding;

pub(crate) use self::error::PostgresUrlError;
use self::option_names::{ADDRESS_VARIABLES, ALLOWED_VALUES, KNOWN_OPTIONS, VARIABLES};
use super::SERVICE;
use crate::base::url::UrlHost;
use crate::endpoint::lock_url::LockUrl;
use crate::endpoint::options::{UrlOptions, normalize};
use crate::endpoint::tls::DatabaseTls;
use crate::locks::password::{self, OsAccount};
use crate::locks::sql::LOGIN_MAX;
use crate::locks::sql::options::{self, AmbiguousLockError, VariableLookup};

/// The settings for connecting to the lock's servers. The type has no `Debug`, because that would show the passwords.
pub(super) struct PostgresUrlSettings {
    pub(super) servers: Vec<PostgresAddress>,
    pub(super) user: String,
    pub(super) database: String,
    pub(super) application: String,
    /// The user's startup options for the server, without a search path.
    pub(super) options: String,
    /// The application's schema.
    pub(super) schema: Option<String>,
    pub(super) tls: DatabaseTls,
    /// `sslnegotiation=direct`: the handshake begins without an `SSLRequest`.
    pub(super) is_direct: bool,
    pub(super) binding: ChannelBinding,
    pub(super) login_max: Duration,
}

/// The address of one server, and the password for it.
pub(super) struct PostgresAddress {
    /// The host's name, as a certificate and `.pgpass` have it.
    pub(super) name: String,
    /// `HOST:PORT`, or the path of a socket.
    pub(super) address: String,
    port: u16,
    pub(super) password: Option<String>,
}

/// The inputs from which the settings are built.
struct PostgresSettingSources<'a> {
    url: &'a LockUrl,
    options: UrlOptions,
    variables: VariableLookup<'a>,
    is_fixed: bool,
}

impl PostgresUrlSettings {
    pub(super) fn read(
        url: &LockUrl,
        variables: VariableLookup<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<PostgresUrlSettings, PostgresUrlError> {
        let sources = PostgresSettingSources::gather(url, variables)?;
        sources.check_supported_options()?;
        let options = &sources.options;
        let user = sources.user()?;
        let database = options.get("dbname").unwrap_or(&user).to_owned();
        let mut servers = sources.servers()?;
        sources.check_address_variables(&database)?;
        sources.find_passwords(&mut servers, [&database, &user], warnings);
        let (for_server, search_path) = without_search_path(options.get("options").unwrap_or_default());
        let search_path = options.get("currentschema searchpath").or(search_path.as_deref());
        let application = options.get("applicationname");
        let limit = options.limit("connecttimeout logintimeout", Duration::from_secs(1))?;
        Ok(PostgresUrlSettings {
            application: application.unwrap_or("fencegate hold").to_owned(),
            options: for_server,
            schema: options
                .get("schema")
                .map(str::to_owned)
                .or_else(|| first_schema(search_path?)),
            tls: sources.tls(warnings)?,
            is_direct: options.get("sslnegotiation") == Some("direct"),
            binding: sources.binding()?,
            login_max: limit.unwrap_or(LOGIN_MAX),
            servers,
            user,
            database,
        })
    }
}

impl<'a> PostgresSettingSources<'a> {
    /// Collects the options in libpq's order of precedence: the query, the rest of the URL, the service file, the variables.
    fn gather(
        url: &'a LockUrl,
        variables: VariableLookup<'a>,
    ) -> Result<PostgresSettingSources<'a>, PostgresUrlError> {
        let is_fixed = options::is_fixed(url);
        let mut options = KNOWN_OPTIONS
            .read(&url.options)
            .map_err(PostgresUrlError::UnknownOption)?;
        // The driver pg8000 names the socket's file, and not its folder.
        if let Some(socket) = options.get("unixsock").map(str::to_owned) {
            let (folder, port) = socket
                .rsplit_once("/.s.PGSQL.")
                .ok_or(PostgresUrlError::SocketPath)?;
            options.set_default("host", Some(folder.to_owned()));
            options.set_default("port", Some(port.to_owned()));
        }
        let (hosts, ports) = hosts_and_ports(url, &options);
        options.set_default("host", Some(hosts));
        options.set_default("port", Some(ports));
        options.set_default("user", url.user.clone());
        options.set_default("password", url.password());
        options.set_default("dbname", options.get("database").map(str::to_owned));
        options.set_default("dbname", Some(url.database.clone()));
        options.set_default("service", variables("PGSERVICE").filter(|_| !is_fixed));
        if let Some(service) = options.get("service") {
            for filed in in_service_file(service, variables)?.0 {
                options.set_default(&filed.name, Some(filed.value));
            }
        }
        for (option, name) in VARIABLES
            .iter()
            .chain(ADDRESS_VARIABLES.iter().filter(|_| !is_fixed))
        {
            options.set_default(option, variables(name));
        }
        Ok(PostgresSettingSources {
            url,
            options,
            variables,
            is_fixed,
        })
    }

    fn check_supported_options(&self) -> Result<(), PostgresUrlError> {
        ALLOWED_VALUES
            .into_iter()
            .try_for_each(|(name, right, why)| self.options.require_one_of(name, right, why.into()))
    }

    fn user(&self) -> Result<String, PostgresUrlError> {
        if let Some(user) = self.options.get("user") {
            return Ok(user.to_owned());
        }
        // The user's name is also the default database, so it can decide where the lock is. Drivers disagree on
        // which of these two they take.
        match ((self.variables)("USER"), OsAccount::own()) {
            (Some(said), Some(own)) if said != own.name => Err(PostgresUrlError::AmbiguousUser),
            (said, own) => said.or(own.map(|own| own.name)).ok_or(PostgresUrlError::NoUser),
        }
    }

    fn servers(&self) -> Result<Vec<PostgresAddress>, PostgresUrlError> {
        let list = |name| {
            self.options
                .get(name)
                .map_or(Vec::new(), |all| all.split(',').collect())
        };
        let addresses = list("hostaddr");
        let ports = list("port");
        // SQLAlchemy repeats the option for each host.
        let each = self.options.each("host").filter(|all| !all.is_empty());
        let hosts: Vec<&str> = each.flat_map(|all| all.split(',')).collect();
        let count = hosts.len().max(addresses.len()).max(1);
        let fits = |length: usize| length == 0 || length == count;
        if !fits(hosts.len()) || !fits(addresses.len()) || !(fits(ports.len()) || ports.len() == 1) {
            return Err(PostgresUrlError::UnevenLists);
        }
        let nth = |all: &[&str], at: usize| all.get(at).copied().unwrap_or_default().to_owned();
        let port = |at| nth(&ports, if ports.len() == 1 { 0 } else { at });
        let server = |at| PostgresAddress::new(&nth(&hosts, at), &nth(&addresses, at), &port(at));
        (0..count).map(server).collect()
    }

    /// Refuses the URL if a variable that it doesn't obey names another server or database.
    fn check_address_variables(&self, database: &str) -> Result<(), AmbiguousLockError> {
        let set = |name| (self.variables)(name);
        let refuse = |setting, form, kept| Err(AmbiguousLockError { setting, form, kept });
        let lacks_port = self
            .options
            .get("port")
            .is_none_or(|all| all.split(',').any(str::is_empty));
        if let Some(port) = set("PGPORT").filter(|port| lacks_port && port != "5432") {
            return refuse(
                format!("PGPORT={port}"),
                "HOST:PORT for each host",
                "port 5432".into(),
            );
        }
        if !self.is_fixed {
            return Ok(());
        }
        let lacks = |option| self.options.get(option).is_none();
        if let Some(other) = set("PGDATABASE").filter(|other| lacks("dbname") && other != database) {
            return refuse(
                format!("PGDATABASE={other}"),
                "HOST/DATABASE",
                format!("the database {database}"),
            );
        }
        if set("PGHOSTADDR")
            .is_some_and(|address| lacks("hostaddr") && self.options.get("host") != Some(&address))
        {
            return refuse(
                "PGHOSTADDR".into(),
                "hostaddr=ADDRESS",
                "the address of the URL's host".into(),
            );
        }
        if set("PGSERVICE").is_some() && lacks("service") && (lacks_port || lacks("dbname")) {
            let kept = format!("the database {database}, and port 5432 for a host without one");
            return refuse("PGSERVICE".into(), "HOST:PORT/DATABASE", kept);
        }
        Ok(())
    }

    /// Gives each server its password: the one from the URL or the options, or else the one from `.pgpass`.
    fn find_passwords(
        &self,
        servers: &mut [PostgresAddress],
        [database, user]: [&str; 2],
        warnings: &mut Vec<String>,
    ) {
        let known = self.options.get("password").map(str::to_owned);
        let path = self.options.get("passfile").map(password::named_file);
        let path = path.unwrap_or_else(|| password::home_path(".pgpass", self.variables));
        let file = known
            .is_none()
            .then(|| password::read_private(&path, warnings))
            .flatten();
        for server in servers {
            let port = server.port.to_string();
            let filed = |host: &str| password::in_pgpass(file.as_deref()?, [host, &port, database, user]);
            let is_usual_socket = SOCKET_FOLDERS.contains(&&*server.name);
            let for_usual_socket = || filed("localhost").filter(|_| is_usual_socket);
            server.password = known
                .clone()
                .or_else(for_usual_socket)
                .or_else(|| filed(&server.name));
        }
    }
}

impl PostgresAddress {
    /// Builds the address from libpq's `host`, `hostaddr` and `port`. Each of them may be empty.
    fn new(host: &str, address: &str, port: &str) -> Result<PostgresAddress, PostgresUrlError> {
        let wrong = || PostgresUrlError::Host;
        let usual = Some(port).filter(|port| !port.is_empty());
        let usual = usual.map_or(Ok(SERVICE.port), options::port)?;
        let host = match (host, address) {
            ("", "") => default_socket_folder(),
            ("", address) => address,
            (host, _) => host,
        };
        let (name, port) = match host.starts_with('/') {
            true => (host.to_owned(), usual),
            // SQLAlchemy writes `host=NAME:PORT`.
            false => UrlHost::read(host)
                .map(|host| (host.name, host.port.unwrap_or(usual)))
                .ok_or_else(wrong)?,
        };
        let address = match address {
            "" if name.starts_with('/') => format!("{}/.s.PGSQL.{port}", name.trim_end_matches('/')),
            "" => UrlHost {
                name: name.clone(),
                port: None,
            }
            .address(port),
            address => std::net::SocketAddr::new(address.parse().map_err(|_| wrong())?, port).to_string(),
        };
        let password = None;
        Ok(PostgresAddress {
            name,
            address,
            port,
            password,
        })
    }
}

/// The hosts before the URL's path, as the options `host` and `port` would have them.
fn hosts_and_ports(url: &LockUrl, options: &UrlOptions) -> (String, String) {
    let name = |host: &UrlHost| options::socket_in(&host.name).unwrap_or_else(|| host.name.clone());
    let port = |host: &UrlHost| host.port.map(|port| port.to_string()).unwrap_or_default();
    let hosts: Vec<String> = url.written_hosts.iter().map(name).collect();
    let mut ports: Vec<String> = url.written_hosts.iter().map(port).collect();
    if options.get("host").is_some() && ports.iter().all(String::is_empty) {
        ports.clear();
    }
    (hosts.join(","), ports.join(","))
}

fn default_socket_folder() -> &'static str {
    let found = SOCKET_FOLDERS
        .into_iter()
        .find(|folder| Path::new(folder).is_dir());
    found.unwrap_or("/tmp")
}

/// Whether a service in libpq's files has `sslnegotiation=direct`.
pub(crate) fn is_direct_service(service: &str) -> bool {
    let options = in_service_file(service, &crate::endpoint::variable);
    options.is_ok_and(|options| options.get("sslnegotiation") == Some("direct"))
}

/// The options of a service in the first of libpq's service files that has it.
fn in_service_file(service: &str, variables: VariableLookup<'_>) -> Result<UrlOptions, PostgresUrlError> {
    let own = variables("PGSERVICEFILE").map(PathBuf::from);
    let own = own.unwrap_or_else(|| password::home_path(".pg_service.conf", variables));
    let folder = variables("PGSYSCONFDIR").unwrap_or_else(|| "/etc/postgresql-common".into());
    for path in [own, Path::new(&folder).join("pg_service.conf")] {
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let mut lines = text
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        if lines.any(|line| line == format!("[{service}]")) {
            let service = service.to_owned();
            let mut pairs = Vec::new();
            for line in lines.take_while(|line| !line.starts_with('[')) {
                let Some((name, value)) = line.split_once('=') else {
                    return Err(PostgresUrlError::ServiceLine { path, service });
                };
                pairs.push((name.to_owned(), value.to_owned()));
            }
            return KNOWN_OPTIONS
                .read(&pairs)
                .map_err(|unknown| PostgresUrlError::ServiceOption {
                    path,
                    service,
                    unknown,
                });
        }
    }
    Err(PostgresUrlError::NoService {
        service: service.to_owned(),
    })
}

/// Splits the search path off the startup options. The path would decide which `fencegate_locks` is used, so holders
/// with different options would get their tokens from different tables.
fn without_search_path(options: &str) -> (String, Option<String>) {
    let options = options
        .replace("-c+", "-c ")
        .replace("+-c", " -c")
        .replace("\\ ", "\0");
    let mut kept = Vec::new();
    let mut path = None;
    for word in options.split_whitespace() {
        let setting = word
            .strip_prefix("--")
            .or(word.strip_prefix("-c"))
            .unwrap_or(word);
        match setting.split_once('=') {
            Some((name, value)) if normalize(name) == "searchpath" => {
                kept.pop_if(|last| *last == "-c");
                path = Some(value.replace('\0', " "));
            }
            _ => kept.push(word),
        }
    }
    (kept.join(" ").replace('\0', "\\ "), path)
}

fn first_schema(search_path: &str) -> Option<String> {
    let first = search_path
        .split(',')
        .map(str::trim)
        .find(|name| !name.contains("$user"))?;
    let quoted = first.strip_prefix('"').and_then(|name| name.strip_suffix('"'));
    Some(quoted.map_or_else(|| first.to_ascii_lowercase(), str::to_owned))
}

const SOCKET_FOLDERS: [&str; 3] = ["/var/run/postgresql", "/run/postgresql", "/tmp"];

#[cfg(test)]
mod tests;
