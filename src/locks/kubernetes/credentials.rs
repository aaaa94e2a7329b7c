//! Finds the Kubernetes API server and the credentials for it where kubectl finds them: in the kubeconfig files, or
//! else in the pod's service account. No error shows the content of a file, which may be secret.

use std::io;
use std::path::{Path, PathBuf};

use http::Uri;

use super::kubeconfig::{
    DataOrFileError, Kubeconfig, KubeconfigCluster, KubeconfigEntry, KubeconfigError, KubeconfigUser,
    data_or_file,
};
use crate::endpoint::{variable, variable_os};

/// Where the settings come from. The first [`KubeconfigSource::load`] pins one context, so that `kubectl config use-context`
/// can't move a running client to another cluster.
pub(super) enum KubeconfigSource {
    /// The options of the URL, before the first load.
    Options {
        kubeconfig: Option<PathBuf>,
        context: Option<String>,
    },
    Files {
        files: Vec<PathBuf>,
        context: String,
    },
    ServiceAccount,
}

/// The settings of one context.
pub(super) struct ContextConfig {
    pub(super) server: Uri,
    /// The certificates of the authorities to trust, in PEM.
    pub(super) authorities: Option<Vec<u8>>,
    pub(super) cluster: KubeconfigCluster,
    pub(super) user: KubeconfigUser,
    pub(super) namespace: String,
}

/// Why the settings can't be loaded.
#[derive(Debug, thiserror::Error)]
pub(super) enum CredentialsError {
    #[error(transparent)]
    File(#[from] KubeconfigError),
    #[error(
        "there are no credentials for Kubernetes: no file in KUBECONFIG or at ~/.kube/config, and no service \
         account of a pod; set KUBECONFIG, or add ?kubeconfig=FILE to the URL"
    )]
    NotFound,
    #[error(
        "the pod's service account can't be used: {error}; set automountServiceAccountToken: true, or add \
         ?kubeconfig=FILE to the URL"
    )]
    ServiceAccount { error: KubeContextError },
    #[error("the kubeconfig has no current context; add ?context=NAME to the URL")]
    NoCurrentContext,
    #[error(
        "the kubeconfig has a proxy-url, and fencegate uses no proxy; connect directly, or through `kubectl \
         proxy`"
    )]
    Proxy,
    #[error("the kubeconfig's user has an auth-provider; use a credential plugin (exec) in its place")]
    AuthProvider,
    #[error("the kubeconfig has no context {name:?}; `kubectl config get-contexts` lists them")]
    UnknownContext { name: String },
    #[error("the kubeconfig's context {name:?} can't be used: {error}")]
    InvalidContext { name: String, error: KubeContextError },
}

/// Why a context of the kubeconfig, or the pod's service account, can't be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum KubeContextError {
    #[error("it needs a cluster with a server such as https://HOST:6443")]
    NoServer,
    #[error(transparent)]
    Authorities(#[from] DataOrFileError),
    /// The pod lacks this environment variable.
    #[error("{0} is not set")]
    UnsetVariable(&'static str),
    /// The file with the pod's namespace can't be read.
    #[error(transparent)]
    Namespace(io::Error),
}

impl KubeconfigSource {
    /// Reads the files. It connects to nothing and runs nothing.
    pub(super) fn load(&mut self) -> Result<ContextConfig, CredentialsError> {
        match self {
            KubeconfigSource::Options { kubeconfig, context } => {
                *self = find(kubeconfig.as_deref(), context.as_deref())?;
                self.load()
            }
            KubeconfigSource::Files { files, context } => load_context(Kubeconfig::read(files)?, context),
            KubeconfigSource::ServiceAccount => {
                load_service_account().map_err(|error| CredentialsError::ServiceAccount { error })
            }
        }
    }
}

fn find(kubeconfig: Option<&Path>, context: Option<&str>) -> Result<KubeconfigSource, CredentialsError> {
    let files: Vec<PathBuf> = match (kubeconfig, variable_os("KUBECONFIG"), variable_os("HOME")) {
        (Some(file), ..) => vec![file.into()],
        (None, Some(list), _) => std::env::split_paths(&list)
            .filter(|file| file.exists())
            .collect(),
        (None, None, home) => {
            let file = home.map(|home| Path::new(&home).join(".kube/config"));
            file.into_iter().filter(|file| file.exists()).collect()
        }
    };
    let all = Kubeconfig::read(&files)?;
    let current = Some(all.current_context).filter(|context| !context.is_empty());
    let is_in_pod = variable("KUBERNETES_SERVICE_HOST").is_some();
    match context.map(str::to_owned).or(current) {
        Some(context) if !files.is_empty() => Ok(KubeconfigSource::Files { files, context }),
        None if is_in_pod && kubeconfig.is_none() && all.clusters.is_empty() => {
            Ok(KubeconfigSource::ServiceAccount)
        }
        _ if files.is_empty() => Err(CredentialsError::NotFound),
        _ => Err(CredentialsError::NoCurrentContext),
    }
}

fn load_context(all: Kubeconfig, name: &str) -> Result<ContextConfig, CredentialsError> {
    let find = |list: Vec<KubeconfigEntry>, name: &str| list.into_iter().find(|named| named.name == name);
    let Some(KubeconfigEntry { context, .. }) = find(all.contexts, name) else {
        return Err(CredentialsError::UnknownContext {
            name: name.to_owned(),
        });
    };
    let cluster = find(all.clusters, &context.cluster).unwrap_or_default().cluster;
    let user = find(all.users, &context.user).unwrap_or_default().user;
    if !cluster.proxy_url.is_empty() {
        return Err(CredentialsError::Proxy);
    }
    let config = ContextConfig::new(cluster, user, context.namespace).map_err(|error| {
        CredentialsError::InvalidContext {
            name: name.to_owned(),
            error,
        }
    })?;
    let provider = &config.user.auth_provider;
    if !provider.is_null() && (provider["name"] != "oidc" || !provider["config"]["id-token"].is_string()) {
        return Err(CredentialsError::AuthProvider);
    }
    Ok(config)
}

fn load_service_account() -> Result<ContextConfig, KubeContextError> {
    let file = |name: &str| format!("/var/run/secrets/kubernetes.io/serviceaccount/{name}");
    let set = |name: &'static str| variable(name).ok_or(KubeContextError::UnsetVariable(name));
    let host = set("KUBERNETES_SERVICE_HOST")?;
    let port = set("KUBERNETES_SERVICE_PORT")?;
    let mut cluster = KubeconfigCluster::default();
    let mut user = KubeconfigUser::default();
    cluster.server = match host.parse::<std::net::Ipv6Addr>() {
        Ok(_) => format!("https://[{host}]:{port}"),
        Err(_) => format!("https://{host}:{port}"),
    };
    cluster.certificate_authority = file("ca.crt");
    user.token_file = file("token");
    let namespace = std::fs::read_to_string(file("namespace")).map_err(KubeContextError::Namespace)?;
    ContextConfig::new(cluster, user, namespace)
}

impl ContextConfig {
    fn new(
        cluster: KubeconfigCluster,
        user: KubeconfigUser,
        namespace: String,
    ) -> Result<ContextConfig, KubeContextError> {
        let server: Uri = cluster.server.parse().unwrap_or_default();
        let user = match server.scheme_str() {
            Some("https") => user,
            // Like kubectl, the client sends no credentials without TLS.
            Some("http") => KubeconfigUser::default(),
            _ => return Err(KubeContextError::NoServer),
        };
        let data = &cluster.certificate_authority_data;
        let file = &cluster.certificate_authority;
        let authorities = data_or_file("certificate-authority", data, file)?;
        Ok(ContextConfig {
            server,
            authorities,
            cluster,
            user,
            namespace,
        })
    }
}
