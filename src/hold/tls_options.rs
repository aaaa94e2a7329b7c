//! The options for TLS in the URL of Redis or of a database, as the usual clients spell them. `hold` makes the
//! TLS connection in the client's place, because it has to add the token.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::say::say;
use crate::base::percent::{decoded, encoded};

/// What a URL says about TLS.
#[derive(Clone)]
pub(super) struct TlsOptions {
    pub(super) mode: Mode,
    pub(super) checks_certificate: bool,
    pub(super) ca: Option<PathBuf>,
    /// The client's certificate and its key.
    pub(super) pair: Option<(PathBuf, PathBuf)>,
    /// The option that the job's URL needs, so that its client doesn't insist on TLS.
    pub(super) switch_off: Option<String>,
    /// All this as options for an inner `hold`, spelled so that older versions read them too.
    pub(super) query: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mode {
    Off,
    /// TLS is used if the gate offers it.
    Preferred,
    Required,
}

/// One option of a URL.
#[derive(Clone)]
pub(super) struct Setting {
    /// In small letters and without signs, because clients spell one option in several ways: `ssl-mode`,
    /// `ssl_mode`, `sslMode`.
    pub(super) name: String,
    pub(super) value: String,
    written_name: String,
}

impl TlsOptions {
    pub(super) fn with(mode: Mode) -> TlsOptions {
        TlsOptions {
            mode,
            checks_certificate: true,
            ca: None,
            pair: None,
            switch_off: None,
            query: Vec::new(),
        }
    }

    /// Whether an option with this [plain name](Setting::name) is about TLS.
    pub(super) fn is_for_tls(name: &str) -> bool {
        let starts = [
            "ssl",
            "tls",
            "truststore",
            "keystore",
            "trustcertificate",
            "clientcertificate",
        ];
        starts.iter().any(|start| name.starts_with(start)) || OTHER_NAMES.contains(&name)
    }

    /// For `rediss://`.
    pub(super) fn of_redis(given: &[Setting]) -> TlsOptions {
        TlsOptions::with(Mode::Required).with_files(given)
    }

    /// For PostgreSQL or MySQL. `driver` is `jdbc`, what follows the `+` in the scheme, or nothing.
    pub(super) fn of_database(
        given: &[Setting],
        is_postgres: bool,
        driver: &str,
    ) -> Result<TlsOptions, String> {
        let inherited = from_environment(is_postgres && driver != "jdbc");
        let has_own_mode = find(given, &["sslmode", "ssl"]).is_some();
        let defaults = inherited
            .iter()
            .filter(|one| !has_own_mode || one.name != "sslmode");
        let all: Vec<Setting> = defaults.chain(given).cloned().collect();
        // Given such a file, SQLAlchemy's drivers for MySQL insist on TLS.
        let has_file = !is_postgres && !driver.is_empty() && find(&all, &["sslca", "sslcert"]).is_some();
        let mode = mode(&all)?.unwrap_or(if has_file { Mode::Required } else { Mode::Preferred });
        let own = find(given, &["sslmode"]).map(|own| &*own.written_name);
        let name = own.unwrap_or(if is_postgres { "sslmode" } else { "ssl-mode" });
        let off = if is_postgres { "disable" } else { "DISABLED" };
        let is_inherited = find(&inherited, &["sslmode"]).is_some();
        let mut options = TlsOptions::with(mode);
        options.query.extend(match mode {
            Mode::Off => Some(format!("{name}={off}")),
            Mode::Preferred => (is_postgres && has_own_mode).then(|| format!("{name}=prefer")),
            Mode::Required => Some(format!("{name}=require")),
        });
        if mode == Mode::Off {
            return Ok(options);
        }
        options.switch_off = match driver {
            "asyncpg" => is_inherited.then(|| "ssl=disable".to_owned()),
            // These fail if they get this option.
            "pg8000" | "pymysql" | "aiomysql" | "asyncmy" | "mysqlconnector" => None,
            _ => (own.is_some() || is_inherited).then(|| format!("{name}={off}")),
        };
        Ok(options.with_files(&all))
    }

    fn with_files(mut self, given: &[Setting]) -> TlsOptions {
        let mut file = |names: &[&str]| {
            let path = find(given, names).map(|file| &file.value);
            let path = path.filter(|path| !matches!(&***path, "" | "system"))?;
            self.query.push(format!("{}={}", names[0], encoded(path)));
            Some(crate::locks::named_file(path))
        };
        self.ca = file(&["sslrootcert", "sslca", "sslcacerts", "sslcafile", "serversslcert"]);
        let cert = file(&["sslcert", "sslcertfile"]);
        // One file may have both.
        let key = file(&["sslkey", "sslkeyfile"]).or(cert.clone());
        self.pair = cert.zip(key);
        // As in the databases' own clients: who takes a connection without TLS gains nothing from a check.
        self.checks_certificate = self.mode == Mode::Required || self.ca.is_some();
        if given.iter().any(Setting::waives_check) {
            self.checks_certificate = false;
            self.query.push("ssl_cert_reqs=none".to_owned());
        }
        for unused in given.iter().filter(|setting| UNUSED.contains(&&*setting.name)) {
            let name = &unused.written_name;
            say!("warning: hold makes the TLS connection to the gate, and doesn't use the option {name}");
        }
        self
    }
}

impl Setting {
    /// Reads `NAME=VALUE`.
    pub(super) fn read(option: &str) -> Setting {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        Setting {
            name: unescaped(name).replace(['-', '_'], "").to_ascii_lowercase(),
            value: unescaped(value),
            written_name: name.to_owned(),
        }
    }

    fn is(&self, values: &[&str]) -> bool {
        values.iter().any(|value| self.value.eq_ignore_ascii_case(value))
    }

    fn is_on(&self) -> bool {
        !self.is(&["false", "0", "no", "off"])
    }

    /// For `ssl={"rejectUnauthorized":true}` of node's mysql2: whether the certificate is to be checked. `None` for
    /// other values, also if the object has more members.
    pub(super) fn checks_as_node(&self) -> Option<bool> {
        let mut members: BTreeMap<String, bool> = serde_json::from_str(&self.value).ok()?;
        let checks = members.remove("rejectUnauthorized").unwrap_or(true);
        (self.name == "ssl" && members.is_empty()).then_some(checks)
    }

    /// Whether it says that the certificate is not to be checked.
    fn waives_check(&self) -> bool {
        match &*self.name {
            "sslcertreqs" => self.is(&["none", "cert_none", "0"]),
            "sslmode" | "tls" => self.is(&["trust", "no-verify", "skip-verify"]),
            "ssl" => self.checks_as_node() == Some(false),
            "sslfactory" => self.value.ends_with(".NonValidatingFactory"),
            "skipverify" | "trustservercertificate" => self.is_on(),
            "verifyservercertificate" => !self.is_on(),
            _ => false,
        }
    }
}

/// Decodes a part of a URL. Clients take a part with a stray `%` as it is.
pub(super) fn unescaped(text: &str) -> String {
    let plain = decoded(text).and_then(|bytes| String::from_utf8(bytes).ok());
    plain.unwrap_or_else(|| text.to_owned())
}

/// The mode that the options ask for, if they do.
fn mode(given: &[Setting]) -> Result<Option<Mode>, String> {
    let is_on = |names| find(given, names).is_some_and(Setting::is_on);
    let Some(setting) = find(given, &["sslmode"]).or_else(|| find(given, &["ssl", "usessl", "tls"])) else {
        let is_required = is_on(&["requiressl", "sslverifycert", "sslverifyidentity"])
            || find(given, &["sslrootcert"]).is_some_and(|file| file.value == "system");
        let off = is_on(&["ssldisabled"]).then_some(Mode::Off);
        return Ok(off.or(is_required.then_some(Mode::Required)));
    };
    let value = setting.value.to_ascii_lowercase();
    Ok(Some(match &*value {
        _ if !setting.is_on() || value.starts_with("disable") => Mode::Off,
        "" if setting.name == "sslmode" => return Ok(None),
        "allow" | "prefer" | "preferred" => Mode::Preferred,
        "" | "true" | "1" | "yes" | "on" | "trust" | "no-verify" | "skip-verify" => Mode::Required,
        _ if setting.checks_as_node().is_some() => Mode::Required,
        _ if value.starts_with("require") || value.starts_with("verify") => Mode::Required,
        _ => {
            return Err(
                "the mode of TLS is not known; there are disable, prefer, require and verify-full".into(),
            );
        }
    }))
}

/// libpq's variables, as options.
fn from_environment(is_read: bool) -> Vec<Setting> {
    let names = ["sslmode", "sslrootcert", "sslcert", "sslkey"].into_iter();
    let read = |name: &str| {
        let value = std::env::var(format!("PG{}", name.to_ascii_uppercase())).ok()?;
        (is_read && !value.is_empty()).then(|| Setting::read(&format!("{name}={}", encoded(&value))))
    };
    names.filter_map(read).collect()
}

/// The last option with one of these names.
fn find<'s>(given: &'s [Setting], names: &[&str]) -> Option<&'s Setting> {
    given.iter().rfind(|setting| names.contains(&&*setting.name))
}

const OTHER_NAMES: [&str; 6] = [
    "usessl",
    "requiressl",
    "serversslcert",
    "skipverify",
    "trustservercertificate",
    "verifyservercertificate",
];
/// Options that decide whom the client trusts or what it shows.
const UNUSED: [&str; 10] = [
    "sslcrl",
    "sslcrldir",
    "sslpassword",
    "sslcapath",
    "sslcadata",
    "sslvalidateocsp",
    "truststore",
    "keystore",
    "trustcertificatekeystoreurl",
    "clientcertificatekeystoreurl",
];
