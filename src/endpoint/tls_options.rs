//! Parses the TLS options in the URL of Redis or of a database, in the spellings of the usual drivers. `hold` has to
//! add the token to the traffic of its job (the user's command). So it makes the TLS connection instead of the job's
//! driver, and follows these options itself. A lock's URL in a database is read by the same rules.
//!
//! Where drivers differ, the strictest reading counts. So `require` checks the certificate and its name, although
//! libpq would check nothing. Only an option that says so turns a check off.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::options::{UrlOption, UrlOptions, first, flag};
use super::tls::{DatabaseTls, DatabaseTlsMode};
use super::{UrlError, UrlProtocol, UrlScheme};
use crate::base::percent::decoded;

/// What a URL says about TLS.
#[derive(Clone)]
pub(super) struct UrlTlsOptions {
    /// `Disable`, `Prefer` or `Require`. The certificate check is a separate field, because it also works with `Prefer`.
    pub(super) mode: DatabaseTlsMode,
    pub(super) checks_certificate: bool,
    /// The certificate is checked against the CA, but not for the host's name: see [`waives_name`].
    pub(super) waives_name: bool,
    /// The first option that demands a check of the certificate. Without one, the job's own driver may make no check.
    pub(super) demands_check: Option<String>,
    /// The options about trust that `hold` doesn't use.
    pub(super) unused: Vec<String>,
    /// The other options that our connections don't follow, such as a list of ciphers.
    pub(super) unknown: Vec<String>,
    pub(super) ca: Option<PathBuf>,
    /// The client's certificate and its key.
    pub(super) pair: Option<(PathBuf, PathBuf)>,
    /// The option to add to the job's URL, so that its driver doesn't insist on TLS to the local port.
    pub(super) option_to_disable_tls: Option<String>,
    /// These settings as URL options, for a nested `hold` that the job starts. It may be of the last release.
    pub(super) query: Vec<UrlOption>,
}

impl UrlTlsOptions {
    pub(super) fn with(mode: DatabaseTlsMode) -> UrlTlsOptions {
        UrlTlsOptions {
            mode,
            checks_certificate: true,
            waives_name: false,
            demands_check: None,
            unused: Vec::new(),
            unknown: Vec::new(),
            ca: None,
            pair: None,
            option_to_disable_tls: None,
            query: Vec::new(),
        }
    }

    /// Whether an option is about TLS.
    pub(super) fn is_for_tls(setting: &UrlOption) -> bool {
        let mut starts = "ssl tls truststore keystore trustcertificate clientcertificate".split(' ');
        starts.any(|start| setting.name.starts_with(start)) || setting.is_named(OTHER_NAMES)
    }

    /// Parses the options of a `rediss://` URL.
    pub(super) fn of_redis(scheme: &UrlScheme, given: &UrlOptions) -> UrlTlsOptions {
        UrlTlsOptions::with(DatabaseTlsMode::Require).with_files(scheme, given)
    }

    /// Parses the options for PostgreSQL or MySQL, and takes their defaults from libpq's variables.
    pub(super) fn of_database(scheme: &UrlScheme, given: &UrlOptions) -> Result<UrlTlsOptions, UrlError> {
        let (is_postgres, driver) = (scheme.protocol == UrlProtocol::Postgres, &*scheme.driver);
        let inherited = from_environment(is_postgres && driver != "jdbc");
        let has_own_mode = given.find("sslmode ssl").is_some();
        let counts = |one: &&UrlOption| !has_own_mode || one.name != "sslmode";
        let defaults = inherited.0.iter().filter(counts);
        let all = UrlOptions(defaults.chain(&given.0).cloned().collect());
        let mut options = UrlTlsOptions::of_complete(scheme, &all)?;
        let own = given.find("sslmode").map(|own| &*own.written_name);
        let name = own.unwrap_or(if is_postgres { "sslmode" } else { "ssl-mode" });
        let off = word_for_off(is_postgres);
        let is_inherited = inherited.find("sslmode").is_some();
        let word = match options.mode {
            DatabaseTlsMode::Disable => Some(off),
            DatabaseTlsMode::Allow | DatabaseTlsMode::Prefer if is_postgres => {
                has_own_mode.then_some("prefer")
            }
            DatabaseTlsMode::Allow | DatabaseTlsMode::Prefer => options.ca.is_some().then_some("PREFERRED"),
            DatabaseTlsMode::Require | DatabaseTlsMode::VerifyCa | DatabaseTlsMode::VerifyFull => {
                Some("require")
            }
        };
        options
            .query
            .splice(0..0, word.map(|word| UrlOption::new(name, word)));
        if options.mode == DatabaseTlsMode::Disable {
            return Ok(options);
        }
        options.option_to_disable_tls = match driver {
            "asyncpg" => is_inherited.then(|| "ssl=disable".to_owned()),
            // These drivers fail if they get this option.
            "pg8000" | "pymysql" | "aiomysql" | "asyncmy" | "mysqlconnector" => None,
            _ => (own.is_some() || is_inherited).then(|| format!("{name}={off}")),
        };
        Ok(options)
    }

    /// Parses options for PostgreSQL or MySQL that already have their defaults.
    fn of_complete(scheme: &UrlScheme, all: &UrlOptions) -> Result<UrlTlsOptions, UrlError> {
        let mut options = UrlTlsOptions::with(mode(scheme, all)?).with_files(scheme, all);
        options.waives_name = options.ca.is_some() && waives_name(all);
        if options.mode != DatabaseTlsMode::Disable {
            return Ok(options);
        }
        // A direct write is tried with TLS in any case, so it needs the files.
        Ok(UrlTlsOptions {
            ca: options.ca,
            pair: options.pair,
            ..UrlTlsOptions::with(DatabaseTlsMode::Disable)
        })
    }

    /// The same files, for TLS with a checked certificate.
    pub(super) fn with_certificate_check(&self) -> UrlTlsOptions {
        let mut options = self.clone();
        options.mode = DatabaseTlsMode::Require;
        options.checks_certificate = true;
        options.query.retain(|one| !one.is_named("sslmode sslcertreqs"));
        options.query.insert(0, UrlOption::new("sslmode", "require"));
        options
    }

    pub(super) fn off(is_postgres: bool) -> UrlTlsOptions {
        UrlTlsOptions {
            query: vec![UrlOption::new("sslmode", word_for_off(is_postgres))],
            ..UrlTlsOptions::with(DatabaseTlsMode::Disable)
        }
    }

    fn with_files(mut self, scheme: &UrlScheme, given: &UrlOptions) -> UrlTlsOptions {
        let mut file = |names: &str| {
            let path = given.get(names).filter(|path| *path != "system")?;
            self.query.push(UrlOption::new(first(names), path));
            Some(super::named_file(path))
        };
        self.ca = file(CA_OPTIONS);
        let cert = file("sslcert sslcertfile");
        // One file may have both the certificate and its key.
        let key = file("sslkey sslkeyfile").or(cert.clone());
        self.pair = cert.zip(key);
        // As in the databases' own clients: a check gains nothing if a connection without TLS is accepted too.
        self.checks_certificate = self.mode == DatabaseTlsMode::Require || self.ca.is_some();
        let skips_check = skips_check(scheme, given);
        if skips_check {
            self.checks_certificate = false;
            self.query.push(UrlOption::new("ssl_cert_reqs", "none"));
        }
        let demand = given
            .0
            .iter()
            .find(|one| demands_check(one))
            .filter(|_| !skips_check);
        self.demands_check = demand.map(|one| one.written_name.clone());
        let unused = given
            .0
            .iter()
            .filter(|setting| setting.is_named(UNUSED_TRUST_OPTIONS));
        self.unused = unused.map(|setting| setting.written_name.clone()).collect();
        let unknown = given
            .0
            .iter()
            .filter(|setting| !setting.is_named(FOLLOWED_OR_HARMLESS));
        self.unknown = unknown.map(|setting| setting.written_name.clone()).collect();
        self
    }
}

impl DatabaseTls {
    /// What the options of a database's URL say about TLS. They must already have their defaults from variables and
    /// files. The rules are those for the URL of a store.
    pub(crate) fn of_options(scheme: &str, options: &UrlOptions) -> Result<DatabaseTls, UrlError> {
        let tls = UrlTlsOptions::of_complete(&UrlScheme::read(scheme)?, options)?;
        let checks = tls.mode != DatabaseTlsMode::Disable && tls.checks_certificate;
        Ok(DatabaseTls {
            mode: match tls.mode {
                DatabaseTlsMode::Require if checks && tls.waives_name => DatabaseTlsMode::VerifyCa,
                DatabaseTlsMode::Require if checks => DatabaseTlsMode::VerifyFull,
                mode => mode,
            },
            ca_file: tls.ca.filter(|_| checks),
            pair: tls.pair.filter(|_| tls.mode != DatabaseTlsMode::Disable),
        })
    }
}

fn word_for_off(is_postgres: bool) -> &'static str {
    if is_postgres { "disable" } else { "DISABLED" }
}

/// Reads `NAME=VALUE`.
pub(super) fn parse_option(option: &str) -> UrlOption {
    let (name, value) = option.split_once('=').unwrap_or((option, ""));
    UrlOption {
        written_name: name.to_owned(),
        ..UrlOption::new(&unescaped(name), &unescaped(value))
    }
}

/// Parses `ssl={"rejectUnauthorized":true}` of node's mysql2, and returns whether the certificate is to be checked.
/// `None` for other values, also if the object has more members.
pub(super) fn node_reject_unauthorized(setting: &UrlOption) -> Option<bool> {
    let mut members: BTreeMap<String, bool> = serde_json::from_str(&setting.value).ok()?;
    let checks = members.remove("rejectUnauthorized").unwrap_or(true);
    (setting.name == "ssl" && members.is_empty()).then_some(checks)
}

fn demands_check(setting: &UrlOption) -> bool {
    let value = setting.value.to_ascii_lowercase();
    match &*setting.name {
        "sslmode" => value.starts_with("verify"),
        "ssl" | "tls" => {
            value.starts_with("verify")
                || flag(&value) == Some(true)
                || node_reject_unauthorized(setting) == Some(true)
        }
        "sslrootcert" => value == "system",
        "sslaccept" => value == "strict",
        "sslfactory" => true,
        name => (name.contains("verify") || name == "sslcheckhostname") && setting.is_on(),
    }
}

/// Whether the options turn off host name verification for a certificate from their CA file. The mode alone can't
/// do that, because fencegate verifies the host name even with `verify-ca`.
pub(crate) fn waives_name(options: &UrlOptions) -> bool {
    let mode = options.get("sslmode").and_then(DatabaseTlsMode::read);
    let is_asked_for = options.flag(AS_LIBPQ).is_ok_and(|flag| flag == Some(true))
        || options.flag(CHECKS_NAME).is_ok_and(|flag| flag == Some(false));
    is_asked_for
        && !demands_name(options)
        && matches!(mode, Some(DatabaseTlsMode::Require | DatabaseTlsMode::VerifyCa))
}

/// Whether an option besides the mode demands a check of the certificate's name.
fn demands_name(given: &UrlOptions) -> bool {
    is_on(given, "sslverifyidentity sslcheckhostname sslverifyservercert")
        || has_value(given, "sslaccept", "strict")
        || has_value(given, "sslfactory", "org.postgresql.ssl.defaultjavasslfactory")
}

/// Whether an option besides the mode demands a check of the certificate.
fn demands_certificate(given: &UrlOptions) -> bool {
    demands_name(given) || is_on(given, "sslverifycert verifyservercertificate")
}

/// Whether the options say that the certificate is not to be checked.
fn skips_check(scheme: &UrlScheme, given: &UrlOptions) -> bool {
    let is_jdbc = scheme.driver == "jdbc";
    let overrides_mode = has_value(given, "sslcertreqs", "none cert_none 0")
        || has_value(given, "skipverify trustservercertificate", "true 1 yes on")
        || has_value(given, "sslfactory", "org.postgresql.ssl.nonvalidatingfactory")
        || scheme.protocol == UrlProtocol::Postgres && has_value(given, "sslmode", "no-verify");
    // These spellings count only if nothing else in the URL suggests a check.
    let is_hinted = has_value(given, "tls", "trust no-verify skip-verify")
        || is_jdbc && has_value(given, "sslmode", "trust")
        || given.find("ssl").and_then(node_reject_unauthorized) == Some(false)
        || scheme.family != "mariadb" && has_value(given, "verifyservercertificate", "false 0 no off")
        || given.find(MODE_OPTIONS).is_none() && has_value(given, "sslaccept", "accept_invalid_certs");
    let suggests_check = given.get(CA_OPTIONS).is_some() || given.0.iter().any(demands_check);
    overrides_mode && !demands_certificate(given) || is_hinted && !suggests_check
}

/// Whether the last option with one of these names has one of these values, in any letter case.
fn has_value(given: &UrlOptions, names: &str, values: &str) -> bool {
    let is_among = |own: &str| values.split(' ').any(|value| value.eq_ignore_ascii_case(own));
    given.get(names).is_some_and(is_among)
}

/// Whether any option with one of these names is on.
fn is_on(given: &UrlOptions, names: &str) -> bool {
    given.0.iter().any(|one| one.is_named(names) && one.is_on())
}

/// Decodes a part of a URL. Clients take a part with a stray `%` as it is.
pub(super) fn unescaped(text: &str) -> String {
    let plain = decoded(text).and_then(|bytes| String::from_utf8(bytes).ok());
    plain.unwrap_or_else(|| text.to_owned())
}

/// The mode that the options ask for: `Disable`, `Prefer` or `Require`.
fn mode(scheme: &UrlScheme, given: &UrlOptions) -> Result<DatabaseTlsMode, UrlError> {
    let written = match given.find("sslmode").filter(|one| !one.value.is_empty()) {
        Some(setting) => Some(mode_of(setting)?),
        None => {
            let switches = given.0.iter().filter(|one| one.is_named("ssl usessl tls"));
            switches
                .map(mode_of)
                .collect::<Result<Vec<_>, _>>()?
                .into_iter()
                .max()
        }
    };
    // MySQL's own client insists on TLS if it gets a CA file. SQLAlchemy's drivers also do so for a client certificate.
    let is_implied_for_mysql = given.get(CA_OPTIONS).is_some()
        || !scheme.driver.is_empty() && given.find("sslcert").is_some()
        || is_on(given, "trustservercertificate")
        || has_value(given, "sslaccept", "accept_invalid_certs");
    let is_implied = is_on(given, "requiressl")
        || has_value(given, "sslrootcert", "system")
        || scheme.protocol == UrlProtocol::Mysql && is_implied_for_mysql;
    Ok(match written {
        Some(DatabaseTlsMode::Disable) => DatabaseTlsMode::Disable,
        None if given.find("ssldisabled").is_some_and(UrlOption::is_on) => DatabaseTlsMode::Disable,
        _ if demands_certificate(given) => DatabaseTlsMode::Require,
        Some(mode) => mode,
        None if is_implied => DatabaseTlsMode::Require,
        None => DatabaseTlsMode::Prefer,
    })
}

/// The mode in one of the [`MODE_OPTIONS`].
fn mode_of(setting: &UrlOption) -> Result<DatabaseTlsMode, UrlError> {
    let value = setting.value.to_ascii_lowercase();
    Ok(match &*value {
        _ if !setting.is_on() || value.starts_with("disable") => DatabaseTlsMode::Disable,
        "allow" | "prefer" | "preferred" => DatabaseTlsMode::Prefer,
        "" | "trust" | "no-verify" | "skip-verify" => DatabaseTlsMode::Require,
        _ if flag(&value).is_some() || node_reject_unauthorized(setting).is_some() => {
            DatabaseTlsMode::Require
        }
        _ if value.starts_with("require") || value.starts_with("verify") => DatabaseTlsMode::Require,
        _ => return Err(UrlError::UnknownTlsMode),
    })
}

/// libpq's variables, as options.
fn from_environment(is_read: bool) -> UrlOptions {
    let names = ["sslmode", "sslrootcert", "sslcert", "sslkey"].into_iter();
    let read = |name: &str| {
        let value = super::variable(&format!("PG{}", name.to_ascii_uppercase()))?;
        is_read.then(|| UrlOption::new(name, &value))
    };
    UrlOptions(names.filter_map(read).collect())
}

const MODE_OPTIONS: &str = "sslmode ssl usessl tls";
/// The spellings of the option for the CA file.
pub(crate) const CA_OPTIONS: &str = "sslrootcert sslca sslcacerts sslcafile serversslcert";
/// The options about TLS that [`UrlTlsOptions::is_for_tls`] can't recognise by their prefix.
const OTHER_NAMES: &str =
    "usessl requiressl serversslcert skipverify trustservercertificate verifyservercertificate";
/// The two options that [`waives_name`] reads: that of node-postgres, and that of MySQL's drivers for Python.
pub(crate) const AS_LIBPQ: &str = "uselibpqcompat";
pub(crate) const CHECKS_NAME: &str = "sslverifyidentity";
/// The options that our connections follow, or that make no connection less safe.
const FOLLOWED_OR_HARMLESS: &str = "sslmode ssl usessl tls requiressl ssldisabled sslverifycert sslverifyidentity sslcheckhostname \
    sslverifyservercert sslcertreqs sslaccept sslfactory skipverify trustservercertificate verifyservercertificate \
    sslrootcert sslca sslcacerts sslcafile serversslcert sslcert sslcertfile sslkey sslkeyfile sslsni sslcompression \
    uselibpqcompat";
/// Options that decide which servers the client trusts or which certificate it presents. `hold` doesn't use them.
const UNUSED_TRUST_OPTIONS: &str = "sslcrl sslcrldir sslpassword sslcapath sslcadata sslvalidateocsp truststore keystore \
    trustcertificatekeystoreurl clientcertificatekeystoreurl";
