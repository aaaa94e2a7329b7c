//! Checks the login and the query options in an `upstream.url` of Redis or of a database.
//!
//! TLS options such as `sslmode` are accepted as aliases for the keys under `upstream.tls`. A login and all other
//! options are refused. An error names the option but never quotes its value, which may be a password.

use super::url_error::UpstreamUrlError;
use crate::base::percent::decoded;
use crate::base::url::{UrlParts, has_secret_inside, is_secret};
use crate::endpoint::options::{UrlOption, UrlOptions, flag, normalize};
use crate::endpoint::tls::DatabaseTlsMode;
use crate::endpoint::{AS_LIBPQ, CHECKS_NAME, waives_name};

/// The TLS settings that a URL's scheme and options ask for.
#[derive(Debug, Default)]
pub(super) struct UrlTls {
    /// Each mode, with the part of the URL that asks for it.
    pub(super) modes: Vec<(DatabaseTlsMode, String)>,
    /// The paths of the TLS files, in the order of [`TLS_FILE_OPTIONS`].
    pub(super) files: [Option<String>; 3],
    /// The URL's host name, if the option `hostaddr` has replaced it with an IP address.
    pub(super) server_name: Option<String>,
    /// Whether the server's certificate only has to be issued by `ca_file`, and may be for any name.
    pub(super) waives_name: bool,
}

impl UrlTls {
    /// Whether the URL names a certificate for the gate.
    pub(super) fn has_certificate(&self) -> bool {
        let [_ca_file, cert_file, _key_file] = &self.files;
        cert_file.is_some()
    }
}

/// Each key under `tls`, and the names of the URL options that stand for it, separated by spaces.
pub(super) const TLS_FILE_OPTIONS: [(&str, &str); 3] = [
    ("ca_file", "sslrootcert sslca sslcacerts sslcafile serversslcert"),
    ("cert_file", "sslcert sslcertfile"),
    ("key_file", "sslkey sslkeyfile"),
];

/// Returns the URL's decoded options, or an error if it has a login. That error suggests the configuration keys `keys`.
pub(super) fn options_unless_login(
    parts: &UrlParts<'_>,
    keys: &'static str,
) -> Result<UrlOptions, UpstreamUrlError> {
    let text =
        |part: &str| decoded(part).map_or(part.into(), |bytes| String::from_utf8_lossy(&bytes).into_owned());
    let options = parts
        .options()
        .map(|(name, value)| UrlOption::new(&text(name), &text(value)));
    let options = UrlOptions(options.collect());
    let is_login = |one: &UrlOption| is_secret(&one.name) || one.is_named("user username pass");
    let is_option = if !parts.login.is_empty() || parts.rest.contains('@') {
        false
    } else if options.find("sslpassword").is_some() {
        return Err(UpstreamUrlError::Passphrase);
    } else if options.0.iter().any(is_login) || has_secret_inside(&text(parts.rest)) {
        true
    } else {
        return Ok(options);
    };
    Err(UpstreamUrlError::ClientLogin { is_option, keys })
}

/// The error for an option that the gate doesn't support, with a hint.
pub(super) fn refusal(option: &UrlOption) -> UpstreamUrlError {
    let is_about_tls = ["ssl", "tls", "cert", "verify", "store"]
        .iter()
        .any(|word| option.name.contains(word));
    let hint = match &*option.name {
        "connecttimeout" | "socketconnecttimeout" => "use the key connect_timeout",
        "host" | "port" | "hostaddr" | "socket" | "unixsock" | "unixsocket" => {
            "write HOST:PORT after the ://, or a socket as unix:/PATH"
        }
        _ if is_about_tls => {
            "fencegate either has no TLS, or checks the server's certificate and name. Leave the option out or write \
             sslmode=verify-full, and use the keys tls.ca_file and tls.server_name"
        }
        _ => "it belongs in the URL with which the application reaches the gate",
    };
    let name = option
        .written_name
        .split(|sign: char| !sign.is_ascii_alphanumeric() && !"-_.".contains(sign));
    let name: String = name.take(1).collect();
    UpstreamUrlError::UnusableOption { name, hint }
}

impl UrlTls {
    /// Removes the supported TLS options from `options`, and returns their meaning.
    pub(super) fn take(options: &mut UrlOptions) -> Result<UrlTls, UpstreamUrlError> {
        let mut tls = UrlTls {
            waives_name: waives_name(options),
            ..UrlTls::default()
        };
        if tls.waives_name {
            options.take(AS_LIBPQ);
            options.take(CHECKS_NAME);
        }
        for option in &options.0 {
            let is_file =
                !option.value.is_empty() && TLS_FILE_OPTIONS.iter().any(|(_, names)| option.is_named(names));
            let mode = mode_of(option).or(is_file.then_some(DatabaseTlsMode::Require));
            tls.modes
                .extend(mode.map(|mode| (mode, format!("the option {}", option.written_name))));
        }
        options.0.retain(|option| mode_of(option).is_none());
        for (file, (_, names)) in tls.files.iter_mut().zip(TLS_FILE_OPTIONS) {
            *file = options.take_one(names)?;
        }
        Ok(tls)
    }
}

/// The TLS mode that an option asks for. `None` for other options, and for one that turns the certificate check off.
fn mode_of(option: &UrlOption) -> Option<DatabaseTlsMode> {
    let value = normalize(&option.value);
    let mode = match flag(&value) {
        Some(true) => DatabaseTlsMode::Require,
        Some(false) => DatabaseTlsMode::Disable,
        None if ["noverify", "skipverify", "trust"].contains(&&*value) => return None,
        None => DatabaseTlsMode::read(value.trim_start_matches("cert"))?,
    };
    let checks =
        "requiressl sslcertreqs sslcheckhostname sslverifycert sslverifyidentity verifyservercertificate";
    (option.is_named("sslmode ssl usessl tls") || option.is_named(checks) && mode >= DatabaseTlsMode::Require)
        .then_some(mode)
}
