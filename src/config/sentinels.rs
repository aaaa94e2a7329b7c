//! The keys under `upstream` for Redis Sentinel: the login and the TLS with which the gate connects to the Sentinels.
//! They are allowed only if `upstream.url` names Sentinels.

use std::sync::Arc;

use super::kinds::{Either, Optional};
use super::own_password::OwnPassword;
use super::reader::ConfigReader;
use super::secret::own_password_in;
use super::tls::ClientTlsKeys;
use super::url::UpstreamUrl;
use super::values::{File, Flag, Text};
use crate::net::ClientTls;
use crate::section;

section! {
    /// How the gate reaches Sentinels.
    pub struct SentinelKeys = "an upstream" {
        /// The gate's user at the Sentinels. If left out, their default user.
        sentinel_username: Optional<Text> => "gate",
        /// The file with the password for the Sentinels. If left out, a Sentinel that asks for a login gets that
        /// of the servers.
        sentinel_password_file: Optional<File> => "/run/secrets/sentinel",
        /// TLS towards the Sentinels: true, false, or the same keys as in tls. If left out, as towards the servers.
        sentinel_tls: Optional<Either<Flag, ClientTlsKeys>> => "{ ca_file: /etc/fencegate/sentinel-ca.pem }",
    }
}

/// The login and the TLS for the Sentinels, loaded from the files that [`SentinelKeys`] names.
#[derive(Clone, Debug)]
pub(crate) struct SentinelAccess {
    /// A user's name, and the password.
    pub(crate) login: Option<(Option<String>, OwnPassword)>,
    pub(crate) tls: Option<Arc<ClientTls>>,
}

impl SentinelKeys {
    /// Reads the files. `of_servers` is the TLS towards the servers. `None` means that a problem was reported.
    pub(super) fn load(
        &self,
        reader: &mut ConfigReader,
        url: &UpstreamUrl,
        of_servers: Option<&Arc<ClientTls>>,
    ) -> Option<SentinelAccess> {
        let places = &self.places;
        let first = places.first_of(&["sentinel_username", "sentinel_password_file", "sentinel_tls"]);
        if let Some(key) = first.filter(|_| !url.has_several_servers()) {
            let right = "redis+sentinel://HOST:PORT,HOST:PORT,HOST:PORT/MASTER_NAME";
            reader.problem_at_key(places, key, &format!("needs a url such as {right}"));
            return None;
        }
        let login = match (&self.sentinel_username, &self.sentinel_password_file) {
            (username, Some(path)) => Some((
                username.clone(),
                own_password_in(reader, places, "sentinel_password_file", path)?,
            )),
            (None, None) => None,
            (Some(_), None) => {
                let message = "needs a sentinel_password_file too";
                reader.problem_at_key(places, "sentinel_username", message);
                return None;
            }
        };
        let tls = match (&self.sentinel_tls, of_servers) {
            (Some(Either::Value(false)), _) | (None, None) => None,
            (Some(Either::Value(true)) | None, Some(tls)) => Some(Arc::clone(tls)),
            (Some(Either::Value(true)), None) => {
                Some(ClientTlsKeys::none(places).load_for_server_list(reader, places, url, &[], false)?)
            }
            (Some(Either::Map(keys)), _) => {
                Some(keys.load_for_server_list(reader, places, url, &[], false)?)
            }
        };
        Some(SentinelAccess { login, tls })
    }
}
