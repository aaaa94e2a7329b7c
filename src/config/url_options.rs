//! The login and the options in the URL of Redis or of a database. Those for TLS stand for the keys under
//! `upstream.tls`. All others are refused by their names. No problem quotes a value, which may be a password.

use std::path::PathBuf;

use super::paths::file_named;
use super::reader::{Places, Reader};
use super::tls::ClientTlsKeys;
use crate::base::percent::decoded;
use crate::base::url::{Parts, has_secret_inside, is_secret};
use crate::clients::options::{Options, Setting, flag, plain};
use crate::clients::tls::Mode;

/// What a URL says about TLS.
#[derive(Debug, Default)]
pub(super) struct UrlTls {
    /// Each mode, with the part of the URL that asks for it.
    pub(super) modes: Vec<(Mode, String)>,
    /// In the order of [`FILES`].
    files: [Option<String>; 3],
    /// The host, if `hostaddr` has taken its place.
    pub(super) server_name: Option<String>,
}

/// Each key under `tls`, and the options that stand for it.
const FILES: [(&str, &str); 3] = [
    ("ca_file", "sslrootcert sslca sslcacerts sslcafile serversslcert"),
    ("cert_file", "sslcert sslcertfile"),
    ("key_file", "sslkey sslkeyfile"),
];

/// The decoded options of a URL without a login. `keys` are those of the gate's own login.
pub(super) fn without_login(parts: &Parts<'_>, keys: &str) -> Result<Options, String> {
    let text =
        |part: &str| decoded(part).map_or(part.into(), |bytes| String::from_utf8_lossy(&bytes).into_owned());
    let options = parts
        .options()
        .map(|(name, value)| Setting::new(&text(name), &text(value)));
    let options = Options(options.collect());
    let is_login = |one: &Setting| is_secret(&one.name) || one.is_named("user username pass");
    let place = if !parts.login.is_empty() || parts.rest.contains('@') {
        ""
    } else if options.find("sslpassword").is_some() {
        return Err("the option sslpassword can't be used; give fencegate a key without a passphrase".into());
    } else if options.0.iter().any(is_login) || has_secret_inside(&text(parts.rest)) {
        ", also not as an option"
    } else {
        return Ok(options);
    };
    Err(format!(
        "the backend's URL can't have a user or a password{place}; clients log in with their own. For the gate's \
         login, use the keys {keys}"
    ))
}

/// Why the gate doesn't use this option, and what to do.
pub(super) fn refusal(option: &Setting) -> String {
    let is_about_tls = ["ssl", "tls", "cert", "verify", "store"]
        .iter()
        .any(|word| option.name.contains(word));
    let cure = match &*option.name {
        "connecttimeout" | "socketconnecttimeout" => "use the key connect_timeout",
        "host" | "port" | "hostaddr" | "socket" | "unixsock" | "unixsocket" => {
            "write HOST:PORT after the ://, or a socket as unix:/PATH"
        }
        _ if is_about_tls => {
            "fencegate either has no TLS, or checks the server's certificate and name. Write sslmode=disable or \
             sslmode=verify-full, and use the keys tls.ca_file and tls.server_name"
        }
        _ => "it belongs in the URL with which the application reaches the gate",
    };
    let name = option
        .written_name
        .split(|sign: char| !sign.is_ascii_alphanumeric() && !"-_.".contains(sign));
    let name: String = name.take(1).collect();
    format!("the option {name:?} can't be used as it is written; {cure}")
}

impl UrlTls {
    /// Takes the options that the gate can follow.
    pub(super) fn take(options: &mut Options) -> Result<UrlTls, String> {
        let mut tls = UrlTls::default();
        for option in &options.0 {
            let is_file = !option.value.is_empty() && FILES.iter().any(|(_, names)| option.is_named(names));
            let mode = mode_of(option).or(is_file.then_some(Mode::Require));
            tls.modes
                .extend(mode.map(|mode| (mode, format!("the option {}", option.written_name))));
        }
        options.0.retain(|option| mode_of(option).is_none());
        for (file, (_, names)) in tls.files.iter_mut().zip(FILES) {
            *file = options.take_one(names)?;
        }
        Ok(tls)
    }

    /// The keys under `tls`, with what the URL adds. `None` without TLS. The map `above` has both.
    pub(super) fn keys(
        self,
        reader: &mut Reader,
        above: &Places,
        written: Option<&ClientTlsKeys>,
    ) -> Result<Option<ClientTlsKeys>, String> {
        let part = |is: fn(Mode) -> bool| {
            self.modes
                .iter()
                .find(|(mode, _)| is(*mode))
                .map(|(_, part)| &**part)
        };
        let Some(on) = part(|mode| mode >= Mode::Require).or(written.map(|_| "the key tls")) else {
            let warning = part(|mode| mode != Mode::Disable).map(|part| {
                format!("{part} leaves TLS open, so fencegate uses none; write sslmode=verify-full or sslmode=disable")
            });
            reader.warn_at_value(above, "url", warning);
            return Ok(None);
        };
        if let Some(off) = part(|mode| mode == Mode::Disable) {
            return Err(format!(
                "{off} turns TLS off, and {on} turns it on; leave one out"
            ));
        }
        reader.imply(above, "tls", serde_json::Map::new());
        let mut keys = written.cloned().unwrap_or_else(|| ClientTlsKeys::none(above));
        let [ca, cert, key] = self.files;
        // One file may have both.
        let key = key.or(cert.clone().filter(|_| keys.key_file.is_none()));
        let slots = [
            (&mut keys.ca_file, ca),
            (&mut keys.cert_file, cert),
            (&mut keys.key_file, key),
        ];
        for ((slot, file), (key, _)) in slots.into_iter().zip(FILES) {
            match file {
                Some(_) if slot.is_some() => {
                    return Err(format!(
                        "an option names the file that tls.{key} names too; leave one out"
                    ));
                }
                Some(file) if (key, &*file) != ("ca_file", "system") => {
                    let path = slot.insert(file_named(PathBuf::from(file), reader.home.as_deref())?);
                    reader.imply(above, &format!("tls.{key}"), path.display().to_string());
                }
                Some(_) | None => {}
            }
        }
        if keys.cert_file.is_none() && keys.key_file.is_some() && !keys.places.has("key_file") {
            return Err("the option sslkey needs sslcert too".into());
        }
        if let (None, Some(name)) = (&keys.server_name, self.server_name) {
            reader.imply(above, "tls.server_name", &*name);
            keys.server_name = Some(name);
        }
        Ok(Some(keys))
    }
}

/// `None` also for an option that turns the check of the certificate off.
fn mode_of(option: &Setting) -> Option<Mode> {
    let value = plain(&option.value);
    let mode = match flag(&value) {
        Some(true) => Mode::Require,
        Some(false) => Mode::Disable,
        None if ["noverify", "skipverify", "trust"].contains(&&*value) => return None,
        None => Mode::read(value.trim_start_matches("cert"))?,
    };
    let checks =
        "requiressl sslcertreqs sslcheckhostname sslverifycert sslverifyidentity verifyservercertificate";
    (option.is_named("sslmode ssl usessl tls") || option.is_named(checks) && mode >= Mode::Require)
        .then_some(mode)
}
