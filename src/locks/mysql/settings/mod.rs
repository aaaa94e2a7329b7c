//! Turns a lock's MySQL or MariaDB URL into connection settings. It accepts the URLs of drivers such as Connector/J,
//! PyMySQL, mysql2 and Prisma. `~/.my.cnf` and the variables of the `mysql` program supply missing values.
//!
//! A *legacy* URL is one that every version of fencegate accepts. It must keep its server and its certificate checks,
//! so that two versions never use different locks.

mod error;

use std::path::Path;
use std::time::Duration;

pub(crate) use self::error::MysqlUrlError;
use super::SERVICE;
use crate::endpoint::lock_url::LockUrl;
use crate::endpoint::options::{UrlOptions, flag};
use crate::endpoint::tls::{DatabaseTls, DatabaseTlsMode};
use crate::locks::password::{self, OsAccount};
use crate::locks::sql::LOGIN_MAX;
use crate::locks::sql::options::{self, KnownOptions, VariableLookup, ignored_setting_warning};

/// The settings for connecting to the lock's servers. The type has no `Debug`, because that would show the password.
pub(super) struct MysqlUrlSettings {
    pub(super) addresses: Vec<MysqlAddress>,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    pub(super) database: String,
    pub(super) tls: DatabaseTls,
    pub(super) login_max: Duration,
    pub(super) is_legacy_url: bool,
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
    is_legacy_url: bool,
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
            is_legacy_url: options::is_legacy_url(url, &["mysql", "mariadb"], LEGACY_OPTIONS),
        };
        let option = |names| sources.options.get(names).map(str::to_owned);
        let database = option("database db").or(Some(url.database.clone()).filter(|name| !name.is_empty()));
        let user = option("user username")
            .or(url.user.clone())
            .or_else(|| sources.in_my_cnf("user"));
        let password = url.password().or_else(|| option("password passwd"));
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
            is_legacy_url: sources.is_legacy_url,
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

    fn warning(&self) -> Option<String> {
        let lacks_port = self.url.written_hosts.iter().any(|host| host.port.is_none())
            && self
                .options
                .get("port")
                .or(self.options.get(SOCKET_OPTION))
                .is_none();
        // The `mysql` program uses its socket for `localhost`, but drivers with URLs use TCP.
        let is_local = self.url.written_hosts.iter().any(|host| host.name == "localhost");
        let port = self.in_my_cnf_or_variable("port", "MYSQL_TCP_PORT");
        if lacks_port
            && is_local
            && port.is_none()
            && self.in_my_cnf_or_variable("socket", "MYSQL_UNIX_PORT").is_some()
        {
            return Some(NOT_THE_SOCKET.into());
        }
        let port = port.filter(|port| options::is_fixed(self.url) && lacks_port && port != "3306")?;
        let source = match self.in_my_cnf("port") {
            Some(_) => format!("port={port} in ~/.my.cnf"),
            None => format!("MYSQL_TCP_PORT={port}"),
        };
        let form = format!("HOST:{port} or HOST:3306 for each host");
        Some(ignored_setting_warning(&source, "at port 3306", &form))
    }

    fn login_max(&self) -> Result<Duration, MysqlUrlError> {
        // Drivers for Java and JavaScript write `connectTimeout`, and count in milliseconds.
        let in_milliseconds = self.url.options.iter().any(|(name, _)| name == "connectTimeout");
        let unit = Duration::from_millis(if in_milliseconds { 1 } else { 1000 });
        Ok(self.options.limit("connecttimeout", unit)?.unwrap_or(LOGIN_MAX))
    }

    /// A TLS option from the URL, or else from `~/.my.cnf`. A legacy URL ignores the file.
    fn tls_option(&self, names: &str, key: &str) -> Option<String> {
        let filed = || self.in_my_cnf(key).filter(|_| !self.is_legacy_url);
        self.options.get(names).map(str::to_owned).or_else(filed)
    }

    fn tls(&self) -> Result<DatabaseTls, MysqlUrlError> {
        let file = |names, key| self.tls_option(names, key).map(password::named_file);
        let authorities = file("sslca sslrootcert serversslcert", "ssl-ca");
        let (authorities, pair) = match (file("sslcert", "ssl-cert"), file("sslkey", "ssl-key")) {
            (Some(certificate), Some(key)) => (authorities, Some((certificate, key))),
            (None, None) => (authorities, None),
            // Prisma names the CA's file `sslcert`.
            (certificate @ Some(_), None) if authorities.is_none() => (certificate, None),
            _ => return Err(MysqlUrlError::IncompleteKeyPair),
        };
        let mode = match self.mode(authorities.is_some())? {
            Some(mode) if mode >= DatabaseTlsMode::Require && self.is_legacy_url => {
                DatabaseTlsMode::VerifyFull
            }
            Some(mode) => mode,
            None if self.is_legacy_url => DatabaseTlsMode::Allow,
            None if authorities.is_some() => DatabaseTlsMode::VerifyCa,
            None => DatabaseTlsMode::Prefer,
        };
        let used = authorities.iter().filter(|_| mode >= DatabaseTlsMode::VerifyCa);
        for path in used.chain(pair.iter().flat_map(|(certificate, key)| [certificate, key])) {
            std::fs::File::open(path).map_err(|error| MysqlUrlError::TlsFile {
                path: path.clone(),
                error,
            })?;
        }
        Ok(DatabaseTls::new(mode, authorities, pair))
    }

    fn mode(&self, has_authorities: bool) -> Result<Option<DatabaseTlsMode>, MysqlUrlError> {
        let is = |names, value| Ok::<_, MysqlUrlError>(self.options.flag(names)? == Some(value));
        self.options
            .require_one_of("sslaccept", "strict acceptinvalidcerts", MysqlUrlError::SslAccept)?;
        let accept = self.options.get("sslaccept");
        let said = self.options.get("sslmode").or(self.options.get("ssl tls"));
        let said = said
            .map(str::to_owned)
            .or_else(|| self.tls_option("sslmode", "ssl-mode"));
        let is_unchecked = is("trustservercertificate", true)? || accept == Some("accept_invalid_certs");
        let mode = match said {
            Some(word) => Some(mode_of(&word)?),
            None if is("usessl", false)? || is("ssldisabled", true)? => {
                return Ok(Some(DatabaseTlsMode::Disable));
            }
            // MariaDB's driver verifies the certificate and the name by default. MySQL's driver verifies nothing.
            None if is("usessl", true)? && self.url.scheme == "jdbc:mariadb" => {
                Some(DatabaseTlsMode::VerifyFull)
            }
            None if is("usessl", true)? || is("requiressl", true)? || is_unchecked => {
                Some(DatabaseTlsMode::Require)
            }
            None => None,
        };
        Ok(match mode {
            Some(DatabaseTlsMode::Disable) => mode,
            Some(mode) if mode >= DatabaseTlsMode::Require && is_unchecked => Some(DatabaseTlsMode::Require),
            _ if is(VERIFY_NAME_OPTION, true)? || accept == Some("strict") => {
                Some(DatabaseTlsMode::VerifyFull)
            }
            Some(DatabaseTlsMode::VerifyFull) if is(VERIFY_NAME_OPTION, false)? && has_authorities => {
                Some(DatabaseTlsMode::VerifyCa)
            }
            _ if is("sslverifycert verifyservercertificate", true)? => {
                mode.max(Some(DatabaseTlsMode::VerifyCa))
            }
            Some(DatabaseTlsMode::Require) if has_authorities => Some(DatabaseTlsMode::VerifyCa),
            _ => mode,
        })
    }
}

fn mode_of(word: &str) -> Result<DatabaseTlsMode, MysqlUrlError> {
    // The driver mysql2 takes a JSON object here.
    let as_flag = match &*word.replace([' ', '"'], "") {
        "{rejectUnauthorized:false}" => return Ok(DatabaseTlsMode::Require),
        "{rejectUnauthorized:true}" | "{}" => Some(true),
        word => flag(word),
    };
    let mode = as_flag.map(|is_on| {
        if is_on {
            DatabaseTlsMode::VerifyFull
        } else {
            DatabaseTlsMode::Disable
        }
    });
    let mode = mode.or_else(|| DatabaseTlsMode::read(word));
    // The JSON is not shown, because it may contain a private key.
    let shown = if word.starts_with('{') { "{…}" } else { word };
    mode.ok_or_else(|| MysqlUrlError::UnknownMode {
        shown: shown.to_owned(),
    })
}

/// The options that a legacy URL may have. Every version knows them.
pub(super) const LEGACY_OPTIONS: [&str; 2] = ["ssl-mode", "ssl-ca"];
/// The spellings of one option, separated by spaces. Such lists leave out `-` and `_`, and are in lower case.
const SOCKET_OPTION: &str = "socket unixsocket socketpath localsocket";
const DEFAULT_SOCKET_PATHS: [&str; 2] = ["/run/mysqld/mysqld.sock", "/var/lib/mysql/mysql.sock"];
const VERIFY_NAME_OPTION: &str = "sslverifyidentity sslcheckhostname sslverifyservercert";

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
