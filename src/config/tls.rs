//! Reads the keys under `tls`, both towards clients and towards the store, and merges them with the TLS options of
//! the store's URL. Certificates and keys are loaded together with the configuration, so that a missing or invalid file
//! is reported with its line and column.

use std::path::PathBuf;
use std::sync::Arc;

use super::kinds::Optional;
use super::paths::resolve_file_path;
use super::reader::{ConfigReader, KeyPlaces};
use super::server_urls::SENTINELS_WITH_TLS;
use super::url::{UpstreamTarget, UpstreamUrl};
use super::url_options::{TLS_FILE_OPTIONS, UrlTls};
use super::values::{File, Text};
use crate::base::clock::wall_ms;
use crate::endpoint::tls::DatabaseTlsMode;
use crate::net::{ClientTls, ClientTlsFiles, ServerTls, ServerTlsFiles, TlsFileError, WatchedFiles};
use crate::section;

/// The protocols that fencegate offers inside of TLS (ALPN), the best one first. Empty if it offers none.
pub(crate) type Alpn = &'static [&'static [u8]];

section! {
    /// TLS towards clients.
    pub struct ServerTlsKeys = "tls" {
        /// The certificate of fencegate, followed by its intermediate certificates, in PEM.
        cert_file: File => "/etc/fencegate/cert.pem",
        /// The private key of this certificate, in PEM: PKCS#8, PKCS#1 or SEC1.
        key_file: File => "/etc/fencegate/key.pem",
        /// Certificate authorities, in PEM. If set, each client must show a certificate that one of them has
        /// issued.
        client_ca_file: Optional<File> => "/etc/fencegate/clients.pem",
    }
}

section! {
    /// TLS towards a server.
    pub struct ClientTlsKeys = "tls" {
        /// The certificate authorities that may have issued the server's certificate, in PEM. If left out,
        /// those that this machine trusts.
        ca_file: Optional<File> => "/etc/fencegate/store-ca.pem",
        /// The certificate that fencegate shows to the server, in PEM.
        cert_file: Optional<File> => "/etc/fencegate/gate.pem",
        /// The private key of this certificate, in PEM.
        key_file: Optional<File> => "/etc/fencegate/gate.key",
        /// The name that the server's certificate must be valid for. If left out, the host in the URL.
        server_name: Optional<Text> => "store.internal",
    }
}

impl ServerTlsKeys {
    /// Reads the files. `None` means that a problem was reported.
    pub(crate) fn load(&self, reader: &mut ConfigReader, alpn: Alpn) -> Option<Arc<ServerTls>> {
        let files = ServerTlsFiles {
            cert: self.cert_file.clone(),
            key: self.key_file.clone(),
            client_ca: self.client_ca_file.clone(),
        };
        let tls = report_file_error(reader, &self.places, ServerTls::load(files, alpn))?;
        warn_if_expired(reader, &self.places, &tls);
        Some(Arc::new(tls))
    }
}

impl ClientTlsKeys {
    /// The certificate and its key. The outer `None` means that a problem was reported: only one of them is
    /// set.
    #[allow(clippy::option_option)]
    pub(super) fn pair(&self, reader: &mut ConfigReader) -> Option<Option<(PathBuf, PathBuf)>> {
        let (there, lacks) = match (&self.cert_file, &self.key_file) {
            (Some(cert), Some(key)) => return Some(Some((cert.clone(), key.clone()))),
            (None, None) => return Some(None),
            (Some(_), None) => ("cert_file", "key_file"),
            (None, Some(_)) => ("key_file", "cert_file"),
        };
        reader.problem_at_key(&self.places, there, &format!("needs {lacks} too"));
        None
    }

    /// Loads the files for the server at `host`. `above` has the positions of the enclosing map, where the server's URL
    /// stands. With `waives_name`, the certificate may be for any name. `None` means that a problem was reported.
    fn load(
        &self,
        reader: &mut ConfigReader,
        above: &KeyPlaces,
        host: &str,
        alpn: Alpn,
        waives_name: bool,
    ) -> Option<Arc<ClientTls>> {
        let files = ClientTlsFiles {
            ca: self.ca_file.clone(),
            pair: self.pair(reader)?,
            // Towards the backend, the gate offers only the oldest of the protocols that it offers to clients.
            alpn: alpn.last().and_then(|name| str::from_utf8(name).ok()),
        };
        let load = match waives_name {
            true if self.ca_file.is_none() => {
                reader.problem_at_value(above, "url", CA_FILE_REQUIRED);
                return None;
            }
            true => {
                reader.imply(above, "tls.checks_name", false);
                ClientTls::load_for_any_name
            }
            false => ClientTls::load,
        };
        let loaded = match load(files, self.server_name.as_deref().unwrap_or(host)) {
            // The faulty name or file comes from the URL and not from a key, so the problem is reported at `url`.
            Err(invalid)
                if !self.places.has(invalid.key) && (invalid.key != "ca_file" || self.ca_file.is_some()) =>
            {
                reader.problem_at_value(above, "url", &invalid.problem);
                return None;
            }
            loaded => loaded,
        };
        let tls = report_file_error(reader, &self.places, loaded)?;
        warn_if_expired(reader, &self.places, &tls);
        Some(Arc::new(tls))
    }
}

/// Loads the TLS settings for the backend at `url`. `https://` always has TLS. `tcp://` has it if the URL's options ask
/// for it, or if the key `tls` is there. `above` has the positions of the map with `url` and `tls`. The outer `None`
/// means that a problem was reported.
#[allow(clippy::option_option)]
pub(super) fn load_upstream_tls(
    reader: &mut ConfigReader,
    above: &KeyPlaces,
    url: &UpstreamUrl,
    keys: Option<&ClientTlsKeys>,
    alpn: Alpn,
) -> Option<Option<Arc<ClientTls>>> {
    let of_url = std::mem::take(&mut reader.url_tls);
    let waives_name = of_url.waives_name;
    if waives_name {
        // The displayed URL has no TLS options, so this setting is displayed separately.
        let name = format!("{}.checks_name", above.path("tls"));
        reader.shown.push((name, false.into()));
    }
    let keys = of_url.keys(reader, above, keys);
    let keys = reader.made(above, "url", keys)?;
    let keys = keys.as_ref();
    let by_default = ClientTlsKeys::none(above);
    if url.has_several_servers() {
        return match keys.or((url.scheme == SENTINELS_WITH_TLS).then_some(&by_default)) {
            Some(keys) => keys
                .load_for_server_list(reader, above, url, alpn, waives_name)
                .map(Some),
            None => Some(None),
        };
    }
    let (host, keys) = match (&url.target, url.scheme, keys) {
        (UpstreamTarget::Tcp { host, .. }, "https", None) => (host, &by_default),
        (UpstreamTarget::Tcp { host, .. }, "https" | "tcp", Some(keys)) => (host, keys),
        (_, _, None) => return Some(None),
        (_, scheme, Some(_)) => {
            let secure = if scheme == "http" {
                "https://"
            } else {
                "https:// or tcp://"
            };
            let message = format!(
                "is for a store with {secure}, and {} has another scheme",
                above.path("url")
            );
            reader.problem_at_key(above, "tls", &message);
            return None;
        }
    };
    let tls = keys.load(reader, above, host, alpn, waives_name)?;
    if keys.server_name.is_none() {
        let name = format!("{}.server_name", above.path("tls"));
        reader.shown.push((name, host.clone().into()));
    }
    Some(Some(tls))
}

impl ClientTlsKeys {
    /// Reads the files for the servers of `url`. Each server's certificate must be for its host, or for `server_name`.
    pub(super) fn load_for_server_list(
        &self,
        reader: &mut ConfigReader,
        above: &KeyPlaces,
        url: &UpstreamUrl,
        alpn: Alpn,
        waives_name: bool,
    ) -> Option<Arc<ClientTls>> {
        let tls = self.load(
            reader,
            above,
            url.server_list()?.hosts.first()?.host()?,
            alpn,
            waives_name,
        )?;
        Some(match self.server_name {
            Some(_) => tls,
            None => Arc::new(tls.for_any_host()),
        })
    }

    /// The keys of an empty map, as in `tls: {}`.
    pub(super) fn none(above: &KeyPlaces) -> ClientTlsKeys {
        ClientTlsKeys {
            places: above.clone(),
            ca_file: None,
            cert_file: None,
            key_file: None,
            server_name: None,
        }
    }
}

impl UrlTls {
    /// Merges the URL's TLS options with the keys that are `written` under `tls`. `None` if TLS is off. `above` has the
    /// positions of the map with `url` and `tls`.
    fn keys(
        self,
        reader: &mut ConfigReader,
        above: &KeyPlaces,
        written: Option<&ClientTlsKeys>,
    ) -> Result<Option<ClientTlsKeys>, String> {
        let part = |is: fn(DatabaseTlsMode) -> bool| {
            self.modes
                .iter()
                .find(|(mode, _)| is(*mode))
                .map(|(_, part)| &**part)
        };
        let Some(on) = part(|mode| mode >= DatabaseTlsMode::Require).or(written.map(|_| "the key tls"))
        else {
            let warning = part(|mode| mode != DatabaseTlsMode::Disable).map(|part| {
                format!("{part} leaves TLS open, so fencegate uses none; write sslmode=verify-full or sslmode=disable")
            });
            reader.warn_at_value(above, "url", warning);
            return Ok(None);
        };
        if let Some(off) = part(|mode| mode == DatabaseTlsMode::Disable) {
            return Err(format!(
                "{off} turns TLS off, and {on} turns it on; leave one out"
            ));
        }
        reader.imply(above, "tls", serde_json::Map::new());
        let mut keys = written.cloned().unwrap_or_else(|| ClientTlsKeys::none(above));
        let [ca, cert, key] = self.files;
        // One file may hold both the certificate and its key.
        let key = key.or(cert.clone().filter(|_| keys.key_file.is_none()));
        let slots = [
            (&mut keys.ca_file, ca),
            (&mut keys.cert_file, cert),
            (&mut keys.key_file, key),
        ];
        for ((slot, file), (key, _)) in slots.into_iter().zip(TLS_FILE_OPTIONS) {
            match file {
                Some(_) if slot.is_some() => {
                    return Err(format!(
                        "an option names the file that tls.{key} names too; leave one out"
                    ));
                }
                Some(file) if (key, &*file) != ("ca_file", "system") => {
                    let path = slot.insert(resolve_file_path(PathBuf::from(file), reader.home.as_deref())?);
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

/// Unwraps `loaded`. An error is reported at the key that names the faulty file.
pub(super) fn report_file_error<T>(
    reader: &mut ConfigReader,
    places: &KeyPlaces,
    loaded: Result<T, TlsFileError>,
) -> Option<T> {
    loaded
        .map_err(|invalid| reader.problem_at_value(places, invalid.key, &invalid.problem))
        .ok()
}

fn warn_if_expired(reader: &mut ConfigReader, places: &KeyPlaces, tls: &dyn WatchedFiles) {
    let now = (wall_ms() / 1000).cast_signed();
    if tls.not_after().is_some_and(|not_after| not_after < now) {
        let message = "the certificate has expired; whoever checks it will refuse it";
        reader.warn_at_value(places, "cert_file", Some(message.into()));
    }
}

const CA_FILE_REQUIRED: &str = "anybody can get a certificate from a public authority, so a check without the name needs your own in tls.ca_file";
