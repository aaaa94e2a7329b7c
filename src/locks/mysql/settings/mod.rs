//! Turns a lock's MySQL or MariaDB URL into connection settings. It accepts the URLs of drivers such as Connector/J,
//! PyMySQL, mysql2 and Prisma. `~/.my.cnf` and the variables of the `mysql` program supply missing values.
//!
//! A *fixed* URL has both a host and the lock's name. Those sources never change its port. If they would do so for the
//! `mysql` program, the URL is refused, because two holders must never use different locks for one URL.

mod error;

use std::path::Path;
use std::time::Duration;

pub(crate) use self::error::MysqlUrlError;
use super::SERVICE;
use crate::endpoint::lock_url::LockUrl;
use crate::endpoint::options::{UrlOptions, first};
use crate::endpoint::tls::DatabaseTls;
use crate::endpoint::{CA_OPTIONS, UrlError};
use crate::locks::password::{self, OsAccount};
use crate::locks::sql::LOGIN_MAX;
use crate::locks::sql::options::{self, AmbiguousLockError, KnownOptions, VariableLookup};

/// The settings for connecting to the lock's servers. The type has no `Debug`, because that would show the password.
pub(super) struct MysqlUrlSettings {
    pub(super) addresses: Vec<MysqlAddress>,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    pub(super) database: String,
    pub(super) tls: DatabaseTls,
    pub(super) login_max: Duration,
    /// The URL has both a host and the lock's name.
    pub(super) is_fixed: bool,
    /// A warning that the lock may be on another server than the user thinks.
    pub(super) warning: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum MysqlAddress {
    Tcp(String, u16),
    Socket(String),
}

/// The inputs from which the settings are built.
struct MysqlSettingSources<'a> {
    url: &'a LockUrl,
    options: UrlOptions,
    variables: VariableLookup<'a>,
    /// The text of `~/.my.cnf`. Empty if the file is missing or can't be used.
    my_cnf: String,
}

impl MysqlUrlSettings {
    pub(super) fn read(
        url: &LockUrl,
        variables: VariableLookup<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<MysqlUrlSettings, MysqlUrlError> {
        let sources = MysqlSettingSources {
            url,
            options: KNOWN_OPTIONS
                .read(&url.options)
                .map_err(MysqlUrlError::UnknownOption)?,
            variables,
            my_cnf: password::read_private(&password::home_path(".my.cnf", variables), warnings)
                .unwrap_or_default(),
        };
        let option = |names| sources.options.get(names).map(str::to_owned);
        let database = option("database db").or(Some(url.database.clone()).filter(|name| !name.is_empty()));
        let user = option("user username")
            .or(url.user.clone())
            .or_else(|| sources.in_my_cnf("user"));
        let password = option("password passwd").or_else(|| url.password());
        sources.check_port()?;
        Ok(MysqlUrlSettings {
            database: database.ok_or(MysqlUrlError::NoDatabase)?,
            addresses: sources.addresses()?,
            user: user
                .or_else(|| variables("USER"))
                .or_else(|| Some(OsAccount::own()?.name)),
            password: password
                .or_else(|| variables("MYSQL_PWD"))
                .or_else(|| sources.in_my_cnf("password")),
            tls: sources.tls()?,
            login_max: sources.login_max()?,
            is_fixed: options::is_fixed(url),
            warning: sources.warning(),
        })
    }
}

impl MysqlSettingSources<'_> {
    fn in_my_cnf(&self, key: &str) -> Option<String> {
        password::in_my_cnf(&self.my_cnf, key)
    }

    /// A value from `~/.my.cnf`, or else from the variable. The `mysql` program has the same order.
    fn in_my_cnf_or_variable(&self, key: &str, variable: &str) -> Option<String> {
        self.in_my_cnf(key).or_else(|| (self.variables)(variable))
    }

    fn addresses(&self) -> Result<Vec<MysqlAddress>, MysqlUrlError> {
        if let Some(path) = self.options.get(SOCKET_OPTION) {
            return Ok(vec![MysqlAddress::Socket(
                path.trim_matches(['(', ')']).to_owned(),
            )]);
        }
        let usual = self
            .in_my_cnf_or_variable("port", "MYSQL_TCP_PORT")
            .filter(|_| !options::is_fixed(self.url));
        let usual = self.options.get("port").or(usual.as_deref());
        let address = |name: &str, port: Option<u16>| -> Result<MysqlAddress, MysqlUrlError> {
            let path = name.starts_with('/').then(|| name.to_owned());
            if let Some(path) = path.or_else(|| options::socket_in(name)) {
                return Ok(MysqlAddress::Socket(path));
            }
            let port = port.map(Ok).or_else(|| usual.map(options::port));
            let name = if name.is_empty() { "localhost" } else { name };
            Ok(MysqlAddress::Tcp(
                name.to_owned(),
                port.unwrap_or(Ok(SERVICE.port))?,
            ))
        };
        match (self.options.get("host"), &self.url.written_hosts[..]) {
            (Some(name), written) => Ok(vec![address(name, written.first().and_then(|host| host.port))?]),
            (None, []) => match self.in_my_cnf_or_variable("host", "MYSQL_HOST") {
                Some(name) if name != "localhost" => Ok(vec![address(&name, None)?]),
                _ if self.options.get("port").is_some() => Ok(vec![address("", None)?]),
                _ => Ok(vec![self.default_socket()]),
            },
            (None, written) => written
                .iter()
                .map(|host| address(&host.name, host.port))
                .collect(),
        }
    }

    fn default_socket(&self) -> MysqlAddress {
        let in_folder = |path: &&str| Path::new(path).parent().is_some_and(Path::is_dir);
        let usual = || {
            DEFAULT_SOCKET_PATHS
                .into_iter()
                .find(in_folder)
                .unwrap_or("/tmp/mysql.sock")
        };
        let named = self.in_my_cnf_or_variable("socket", "MYSQL_UNIX_PORT");
        MysqlAddress::Socket(named.unwrap_or_else(|| usual().to_owned()))
    }

    fn lacks_port(&self) -> bool {
        let is_named = self
            .options
            .get("port")
            .or(self.options.get(SOCKET_OPTION))
            .is_some();
        !is_named && self.url.written_hosts.iter().any(|host| host.port.is_none())
    }

    /// Refuses the URL if a source that it doesn't obey names another port.
    fn check_port(&self) -> Result<(), AmbiguousLockError> {
        let refuse = |setting, port| {
            let (form, kept) = ("only HOST:PORT for each host", format!("port {port}"));
            Err(AmbiguousLockError { setting, form, kept })
        };
        if let Some(option) = self.options.get("port") {
            let mut written = self.url.written_hosts.iter().filter_map(|host| host.port);
            if let Some(port) = written.find(|port| option.trim().parse() != Ok(*port)) {
                return refuse("the option port".into(), port);
            }
        }
        let port = self.in_my_cnf_or_variable("port", "MYSQL_TCP_PORT");
        match port.filter(|port| options::is_fixed(self.url) && self.lacks_port() && port != "3306") {
            Some(port) if self.in_my_cnf("port").is_some() => {
                refuse(format!("port={port} in ~/.my.cnf"), SERVICE.port)
            }
            Some(port) => refuse(format!("MYSQL_TCP_PORT={port}"), SERVICE.port),
            None => Ok(()),
        }
    }

    fn warning(&self) -> Option<String> {
        // The `mysql` program uses its socket for `localhost`, but drivers with URLs use TCP.
        let is_local = self.url.written_hosts.iter().any(|host| host.name == "localhost");
        let names_only_socket = self.in_my_cnf_or_variable("port", "MYSQL_TCP_PORT").is_none()
            && self.in_my_cnf_or_variable("socket", "MYSQL_UNIX_PORT").is_some();
        (self.lacks_port() && is_local && names_only_socket).then(|| NOT_THE_SOCKET.into())
    }

    fn login_max(&self) -> Result<Duration, MysqlUrlError> {
        // Drivers for Java and JavaScript write `connectTimeout`, and count in milliseconds.
        let in_milliseconds = self.url.options.iter().any(|(name, _)| name == "connectTimeout");
        let unit = Duration::from_millis(if in_milliseconds { 1 } else { 1000 });
        Ok(self.options.limit("connecttimeout", unit)?.unwrap_or(LOGIN_MAX))
    }

    fn tls(&self) -> Result<DatabaseTls, MysqlUrlError> {
        let tls =
            DatabaseTls::of_options(&self.url.scheme, &self.tls_options()?).map_err(|error| match error {
                UrlError::UnknownTlsMode => MysqlUrlError::UnknownMode,
                error => MysqlUrlError::Tls(error),
            })?;
        let pair = tls.pair.iter().flat_map(|(certificate, key)| [certificate, key]);
        for path in tls.ca_file.iter().chain(pair) {
            std::fs::File::open(path).map_err(|error| MysqlUrlError::TlsFile {
                path: path.clone(),
                error,
            })?;
        }
        Ok(tls)
    }

    /// The URL's options, with the defaults for TLS from `~/.my.cnf`.
    fn tls_options(&self) -> Result<UrlOptions, MysqlUrlError> {
        let mut options = self.options.clone();
        options.require_one_of("sslaccept", "strict acceptinvalidcerts", MysqlUrlError::SslAccept)?;
        for (names, key) in [
            ("sslmode ssl tls", "ssl-mode"),
            (CA_OPTIONS, "ssl-ca"),
            ("sslcert", "ssl-cert"),
            ("sslkey", "ssl-key"),
        ] {
            if options.get(names).is_none() {
                options.set_default(first(names), self.in_my_cnf(key));
            }
        }
        match ["sslcert", "sslkey", CA_OPTIONS].map(|names| options.get(names).is_some()) {
            [true, true, _] | [false, false, _] => {}
            // Prisma names the CA's file `sslcert`.
            [true, false, false] => {
                let file = options.take("sslcert").pop();
                options.set_default("sslca", file);
            }
            _ => return Err(MysqlUrlError::IncompleteKeyPair),
        }
        Ok(options)
    }
}

/// The spellings of one option, separated by spaces. Such lists leave out `-` and `_`, and are in lower case.
const SOCKET_OPTION: &str = "socket unixsocket socketpath localsocket";
const DEFAULT_SOCKET_PATHS: [&str; 2] = ["/run/mysqld/mysqld.sock", "/var/lib/mysql/mysql.sock"];

const KNOWN_OPTIONS: KnownOptions = KnownOptions {
    used: "host port socket unixsocket socketpath localsocket database db user username password passwd \
        connecttimeout ssl tls sslmode sslca sslrootcert serversslcert sslcert sslkey sslaccept usessl requiressl \
        ssldisabled sslverifycert sslverifyidentity sslcheckhostname sslverifyservercert verifyservercertificate \
        trustservercertificate",
    // These are ignored: options for pools, caches and value formats; timeouts, which the ttl replaces; and settings that
    // each session makes itself. The lock's name is always sent in UTF-8, so a character set can't make it another lock.
    ignored: "pool* maxpool* minpool* connectionlimit maxconnectionlifetime maxidleconnectionlifetime \
        waitforconnections queuelimit cache* prepstmt* statementcache* useserverprepstmts uselocalsessionstate \
        rewritebatchedstatements elidesetautocommits maintaintimestats usecursorfetch defaultfetchsize \
        allowmultiqueries multistatements multiplestatements interpolateparams allowpublickeyretrieval \
        createdatabaseifnotexist permitmysqlscheme charset encoding characterencoding charactersetresults useunicode \
        binaryprefix collation connectioncollation timezone servertimezone connectiontimezone loc parsetime \
        uselegacydatetimecode usejdbccompliant* zerodatetimebehavior tinyint1isbit datestrings supportbignumbers \
        bignumberstrings decimalnumbers nullcatalogmeanscurrent autocommit sqlmode autoreconnect* reconnect \
        maxreconnects failoverreadonly tcpkeepalive tcpnodelay sockettimeout readtimeout writetimeout \
        maxallowedpacket compress usecompression localinfile allowloadlocalinfile programname connectionattributes \
        serverversion",
    examples: "socket, user, ssl-mode, ssl-ca, ssl-cert, ssl-key, connect_timeout, charset",
};
const NOT_THE_SOCKET: &str = "the lock is at TCP port 3306, and not at the socket in MYSQL_UNIX_PORT or ~/.my.cnf. \
    To leave no doubt, write localhost:3306 or socket=PATH in the URL";

#[cfg(test)]
mod tests;
