//! Prepares each request to the Kubernetes API server: the HTTP client with its TLS, the namespace's path, and the
//! credentials. Bearer tokens and certificates are rotated while fencegate runs, so their files are read again. If a
//! file is unusable at that moment, its last good content stays in use.

use std::error::Error;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::HeaderValue;
use http::header::{AUTHORIZATION, HOST};
use http::request::Builder;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::client::ApiServerClient;
use super::credentials::{ContextConfig, KubeconfigSource};
use super::kubeconfig::{DataOrFileError, KubeconfigUser, data_or_file};
use super::plugin::CredentialPlugin;
use super::record::is_namespace;
use crate::clients::tls::warn_of_renewal;
use crate::locks::LockError;
use crate::net::{CertRules, CertVerifier, ClientTls, FileContents, TlsFileError, VerifyLevel};

/// The cached settings, client and credentials for one API server. No file is read before the first request.
pub(super) struct ApiConnection {
    source: KubeconfigSource,
    /// The namespace, from the URL or else from the context. It never changes once it is known.
    namespace: Option<String>,
    config: Option<ContextConfig>,
    /// The client, and the credential plugin's certificate that it presents. `None` if the files must be read again.
    client: Option<(Arc<ApiServerClient>, Option<String>)>,
    /// The TLS settings of the last client. They stay in use while a certificate and its key are being replaced.
    last_tls: Option<Arc<ClientTls>>,
    plugin: CredentialPlugin,
    /// The last text of the token file.
    token: Option<String>,
}

/// Everything that is needed to send one request.
pub(super) struct ApiRequestContext {
    pub(super) client: Arc<ApiServerClient>,
    /// `HOST:PORT`, for messages.
    pub(super) server: String,
    /// The path of the namespace's Leases.
    pub(super) path: String,
    /// A request builder that already has the `Host` header and the credentials.
    pub(super) request: Builder,
}

impl ApiConnection {
    pub(super) fn new(source: KubeconfigSource, namespace: Option<String>) -> ApiConnection {
        ApiConnection {
            source,
            namespace,
            config: None,
            client: None,
            last_tls: None,
            plugin: CredentialPlugin::default(),
            token: None,
        }
    }

    /// Makes the next request read the files again and use a new connection.
    pub(super) fn reset(&mut self) {
        self.client = None;
    }

    /// Does a [`ApiConnection::reset`], and also makes the next request run the credential plugin again.
    pub(super) fn forget_credentials(&mut self) {
        self.reset();
        self.plugin.forget();
    }

    pub(super) async fn request_context(&mut self) -> Result<ApiRequestContext, LockError> {
        if self.client.is_none() {
            match self.source.load() {
                Ok(config) => self.config = Some(config),
                Err(error) if self.config.is_none() => return Err(LockError::refused(error)),
                // The last settings stay: the file may be half written, or may have been removed since the start.
                Err(_) => {}
            }
        }
        let config = self.config.as_ref().expect("it was just loaded");
        let namespace = match (&self.namespace, config.namespace.trim()) {
            (Some(namespace), _) => namespace.clone(),
            (None, "") => "default".into(),
            (None, namespace) if is_namespace(namespace) => namespace.into(),
            (None, _) => {
                return Err(LockError::Refused(
                    "the context's namespace is no valid name; give one in the URL".into(),
                ));
            }
        };
        self.namespace = Some(namespace.clone());
        let user = &config.user;
        let mut token = None;
        let mut pair = None;
        let file = &user.token_file;
        if !file.is_empty() {
            // The file is read for each request, because the kubelet replaces the token.
            match std::fs::read_to_string(file) {
                Ok(text) if !text.trim().is_empty() => self.token = Some(text),
                Err(error) if self.token.is_none() => {
                    return Err(LockError::Refused(format!(
                        "the token file {file} can't be read: {error}"
                    )));
                }
                _ => {}
            }
            token = self.token.as_deref();
        } else if !user.token.is_empty() {
            token = Some(&user.token);
        } else if let Some(plugin) = &user.exec {
            let issued = self.plugin.credentials(plugin, config).await?;
            token = issued.token.as_deref();
            pair = issued
                .client_certificate_data
                .as_ref()
                .zip(issued.client_key_data.as_ref());
        }
        let certificate = pair.map(|(certificate, _)| certificate);
        let client = match &self.client {
            Some((client, shown)) if shown.as_ref() == certificate => client.clone(),
            _ => Arc::new(client_of(config, pair, &mut self.last_tls)?),
        };
        self.client = Some((client.clone(), certificate.cloned()));
        let authority = config
            .server
            .authority()
            .map_or("", |authority| authority.as_str());
        let server = authority.rsplit('@').next().unwrap_or_default();
        let base = config.server.path().trim_end_matches('/');
        Ok(ApiRequestContext {
            client,
            server: server.to_owned(),
            path: format!("{base}/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases"),
            request: request_of(user, token)?.header(HOST, server),
        })
    }
}

/// Creates the client. `issued` is the certificate and the key from a credential plugin.
fn client_of(
    config: &ContextConfig,
    issued: Option<(&String, &String)>,
    last_tls: &mut Option<Arc<ClientTls>>,
) -> Result<ApiServerClient, LockError> {
    let server = config.server.clone();
    if server.scheme_str() == Some("http") {
        return Ok(ApiServerClient::new(server, None));
    }
    match tls_of(config, issued) {
        Ok(tls) => *last_tls = Some(Arc::new(tls)),
        Err(error) if last_tls.is_some() => warn_of_renewal(&error.to_string()),
        Err(error) => {
            return Err(LockError::Refused(format!(
                "the certificates or credentials for Kubernetes can't be used: {error}"
            )));
        }
    }
    Ok(ApiServerClient::new(server, last_tls.clone()))
}

/// Why the certificates of a context can't be used for TLS.
#[derive(Debug, thiserror::Error)]
enum ApiTlsError {
    #[error(transparent)]
    Unreadable(#[from] DataOrFileError),
    #[error("the user needs both client-certificate and client-key, or neither")]
    IncompletePair,
    #[error("{}", .0.for_options("certificate-authority", "client-certificate"))]
    Invalid(TlsFileError),
}

fn tls_of(config: &ContextConfig, issued: Option<(&String, &String)>) -> Result<ClientTls, ApiTlsError> {
    let cluster = &config.cluster;
    let user = &config.user;
    let (certificate, key) = match issued {
        Some((certificate, key)) => (Some(certificate.clone().into()), Some(key.clone().into())),
        None => (
            data_or_file(
                "client-certificate",
                &user.client_certificate_data,
                &user.client_certificate,
            )?,
            data_or_file("client-key", &user.client_key_data, &user.client_key)?,
        ),
    };
    if certificate.is_some() != key.is_some() {
        return Err(ApiTlsError::IncompletePair);
    }
    let mut contents = FileContents(Vec::new());
    for (role, name, pem) in [
        ("ca_file", "certificate-authority", config.authorities.clone()),
        ("cert_file", "client-certificate", certificate),
        ("key_file", "client-key", key),
    ] {
        contents.0.extend(pem.map(|pem| (role, name.into(), Ok(pem))));
    }
    let name = Some(&*cluster.tls_server_name).filter(|name| !name.is_empty());
    let checked = if cluster.insecure_skip_tls_verify {
        VerifyLevel::Nothing
    } else {
        VerifyLevel::OriginAndName
    };
    CertVerifier::new(&contents, CertRules::Go, checked)
        .and_then(|check| ClientTls::of_contents(contents, check, name, Some("http/1.1")))
        .map_err(ApiTlsError::Invalid)
}

/// Begins a request with the headers for authorization and impersonation.
fn request_of(user: &KubeconfigUser, token: Option<&str>) -> Result<Builder, LockError> {
    let mut request = Builder::new();
    let authorization = match user.auth_provider["config"]["id-token"].as_str() {
        None if !user.username.is_empty() && !user.password.is_empty() => {
            let login = format!("{}:{}", user.username, user.password);
            Some(format!("Basic {}", BASE64_STANDARD.encode(login)))
        }
        provided => provided.or(token).map(|token| format!("Bearer {}", token.trim())),
    };
    if let Some(authorization) = authorization {
        let value = HeaderValue::try_from(authorization)
            .map_err(|_| LockError::Refused("the token for Kubernetes must be one line of text".into()))?;
        request = request.header(AUTHORIZATION, value);
    }
    let mut others = vec![("user".to_owned(), &user.r#as), ("uid".into(), &user.as_uid)];
    others.extend(user.as_groups.iter().map(|group| ("group".into(), group)));
    for (key, values) in &user.as_user_extra {
        let name = format!("extra-{}", utf8_percent_encode(key, NON_ALPHANUMERIC));
        others.extend(values.iter().map(|value| (name.clone(), value)));
    }
    for (name, value) in others.into_iter().filter(|(_, value)| !value.is_empty()) {
        request = request.header(format!("impersonate-{name}"), value);
    }
    Ok(request)
}

/// The innermost error, which says what has happened.
pub(super) fn cause_of(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause_of)
}
