//! The connections to the API server, and the credentials that each request carries.

use std::error::Error;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use kube::{Client, Config};

use super::credentials::Source;
use super::plugin::Plugin;
use super::record::is_namespace;
use crate::locks::Trouble;

/// It reads no file before its first use.
pub(super) struct Connection {
    source: Source,
    /// It never changes once it is known.
    namespace: Option<String>,
    config: Option<Config>,
    /// The files may have changed since `config` was read.
    is_stale: bool,
    /// With the plugin's certificate that it shows.
    client: Option<(Client, Option<String>)>,
    plugin: Plugin,
    /// The last text of the token file.
    token: Option<String>,
}

/// All that one request needs.
pub(super) struct Route {
    pub(super) client: Client,
    /// `HOST:PORT`, for messages.
    pub(super) server: String,
    pub(super) namespace: String,
    pub(super) authorization: Option<HeaderValue>,
}

impl Connection {
    pub(super) fn new(source: Source, namespace: Option<String>) -> Connection {
        Connection {
            source,
            namespace,
            config: None,
            is_stale: false,
            client: None,
            plugin: Plugin::default(),
            token: None,
        }
    }

    /// The next request reads the files again and uses a new connection.
    pub(super) fn reset(&mut self) {
        (self.client, self.is_stale) = (None, true);
    }

    /// Like [`Connection::reset`], and a plugin is run again.
    pub(super) fn forget_credentials(&mut self) {
        self.reset();
        self.plugin.forget();
    }

    pub(super) async fn route(&mut self) -> Result<Route, Trouble> {
        if self.config.is_none() || std::mem::take(&mut self.is_stale) {
            match self.source.load() {
                Ok(config) => self.config = Some(config),
                Err(error) if self.config.is_none() => return Err(Trouble::Refused(error)),
                // The file may be half written, or removed since the start.
                Err(_) => {}
            }
        }
        let config = self.config.as_ref().expect("it was just loaded");
        let namespace = match (&self.namespace, config.default_namespace.trim()) {
            (Some(namespace), _) => namespace.clone(),
            (None, "") => "default".into(),
            (None, namespace) if is_namespace(namespace) => namespace.into(),
            (None, _) => {
                return Err(Trouble::Refused(
                    "the context's namespace is no valid name; give one in the URL".into(),
                ));
            }
        };
        self.namespace = Some(namespace.clone());
        let (user, mut token, mut pair) = (&config.auth_info, None, None);
        if let Some(file) = &user.token_file {
            // For each request, because the kubelet replaces the token. `kube` would keep it for a minute.
            match std::fs::read_to_string(file) {
                Ok(text) if !text.trim().is_empty() => self.token = Some(text),
                Err(error) if self.token.is_none() => {
                    return Err(Trouble::Refused(format!(
                        "the token file {file} can't be read: {error}"
                    )));
                }
                _ => {}
            }
            token = self.token.as_deref();
        } else if let Some(plugin) = user.exec.as_ref().filter(|_| user.token.is_none()) {
            let issued = self.plugin.credentials(plugin).await?;
            token = issued.token.as_deref();
            pair = issued
                .client_certificate_data
                .as_ref()
                .zip(issued.client_key_data.as_ref());
        }
        let certificate = pair.map(|(certificate, _)| certificate);
        let client = match &self.client {
            Some((client, shown)) if shown.as_ref() == certificate => client.clone(),
            _ => client_of(config.clone(), pair)?,
        };
        self.client = Some((client.clone(), certificate.cloned()));
        let authority = config
            .cluster_url
            .authority()
            .map_or("", |authority| authority.as_str());
        Ok(Route {
            client,
            server: authority.rsplit('@').next().unwrap_or_default().to_owned(),
            namespace,
            authorization: token.map(bearer).transpose()?,
        })
    }
}

fn client_of(mut config: Config, pair: Option<(&String, &String)>) -> Result<Client, Trouble> {
    // Its pauses would use up a lease.
    config.default_retry = false;
    let user = &mut config.auth_info;
    user.exec = None;
    if user.token_file.take().is_some() {
        user.token = None;
    }
    if let Some((certificate, key)) = pair {
        user.client_certificate_data = Some(STANDARD.encode(certificate));
        user.client_key_data = Some(STANDARD.encode(key).into());
    }
    Client::try_from(config).map_err(|error| {
        Trouble::Refused(format!(
            "the certificates or credentials for Kubernetes can't be used: {error}"
        ))
    })
}

fn bearer(token: &str) -> Result<HeaderValue, Trouble> {
    let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim()))
        .map_err(|_| Trouble::Refused("the token for Kubernetes must be one line of text".into()))?;
    value.set_sensitive(true);
    Ok(value)
}

/// The innermost error, which says what has happened.
pub(super) fn cause_of(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause_of)
}
